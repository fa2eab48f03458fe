// The names and numbers of the protobuf fields of common Kubernetes kinds, as of Kubernetes 1.34.
//
// A field is written NUMBER=NAME:TYPE and a mark, and each part may be absent:
//
//   NUMBER  The default is one more than that of the field before, or 1.
//   NAME    As in JSON. Without one, the fields of the type belong to the enclosing message.
//   TYPE    A message, or a type that decoder.js knows. The default is a string or an integer.
//   mark    [] is a list and {} a map. With !, a zero or empty value has a meaning and is shown.
//
// The browser decodes the objects, so the member knows nothing of their encoding. To name the
// fields of another kind:
//
// 1. Look up the field numbers in the kind's generated.proto, in the Go module k8s.io/api.
// 2. Add the kind and its messages to this file.
// 3. Add an example to NAMED in tests/console/support/objects.js. A test creates it through the API
//    server, and compares the console's decoding with the server's JSON.

export const KINDS = new Map([
  ["v1", "ConfigMap Event Namespace Node PersistentVolumeClaim Pod Secret Service ServiceAccount"],
  ["apps/v1", "DaemonSet Deployment ReplicaSet StatefulSet"],
  ["batch/v1", "CronJob Job"],
  ["coordination.k8s.io/v1", "Lease"],
  ["discovery.k8s.io/v1", "EndpointSlice"],
  ["rbac.authorization.k8s.io/v1", "ClusterRole ClusterRoleBinding Role RoleBinding"],
]);

export const MESSAGES = {
  Affinity: `nodeAffinity:NodeAffinity! podAffinity:PodAffinity! podAntiAffinity:PodAntiAffinity!`,
  AggregationRule: `clusterRoleSelectors:LabelSelector[]`,
  AnyObject: `metadata:ObjectMeta`,
  AppArmorProfile: `type localhostProfile!`,
  AttachedVolume: `name devicePath`,
  CSIVolumeSource: `driver readOnly:bool! fsType! volumeAttributes{}
    nodePublishSecretRef:LocalObjectReference!`,
  Capabilities: `add[] drop[]`,
  ClientIPConfig: `timeoutSeconds!`,
  ClusterRole: `metadata:ObjectMeta rules:PolicyRule[] aggregationRule:AggregationRule!`,
  ClusterRoleBinding: `metadata:ObjectMeta subjects:Subject[] roleRef:RoleRef`,
  ClusterTrustBundleProjection: `name! signerName! labelSelector:LabelSelector! path
    optional:bool!`,
  Condition: `type status observedGeneration lastTransitionTime:Time reason message`,
  ConfigMap: `metadata:ObjectMeta data{} binaryData{} immutable:bool!`,
  ConfigMapEnvSource: `:LocalObjectReference optional:bool!`,
  ConfigMapKeySelector: `:LocalObjectReference key optional:bool!`,
  ConfigMapNodeConfigSource: `namespace name uid resourceVersion kubeletConfigKey`,
  ConfigMapProjection: `:LocalObjectReference items:KeyToPath[] 4=optional:bool!`,
  ConfigMapVolumeSource: `:LocalObjectReference items:KeyToPath[] defaultMode! optional:bool!`,
  Container: `name image command[] args[] workingDir ports:ContainerPort[] env:EnvVar[]
    resources:ResourceRequirements volumeMounts:VolumeMount[] livenessProbe:Probe!
    readinessProbe:Probe! lifecycle:Lifecycle! terminationMessagePath imagePullPolicy
    securityContext:SecurityContext! stdin:bool stdinOnce:bool tty:bool envFrom:EnvFromSource[]
    terminationMessagePolicy volumeDevices:VolumeDevice[] startupProbe:Probe!
    resizePolicy:ContainerResizePolicy[] restartPolicy! restartPolicyRules:ContainerRestartRule[]`,
  ContainerExtendedResourceRequest: `containerName resourceName requestName`,
  ContainerImage: `names[] sizeBytes`,
  ContainerPort: `name hostPort containerPort! protocol hostIP`,
  ContainerResizePolicy: `resourceName restartPolicy`,
  ContainerRestartRule: `action exitCodes:ContainerRestartRuleOnExitCodes!`,
  ContainerRestartRuleOnExitCodes: `operator values[]`,
  ContainerState: `waiting:ContainerStateWaiting! running:ContainerStateRunning!
    terminated:ContainerStateTerminated!`,
  ContainerStateRunning: `startedAt:Time`,
  ContainerStateTerminated: `exitCode! signal reason message startedAt:Time finishedAt:Time
    containerID`,
  ContainerStateWaiting: `reason message`,
  ContainerStatus: `name state:ContainerState lastState:ContainerState ready:bool! restartCount!
    image imageID containerID started:bool! allocatedResources:Quantity{}
    resources:ResourceRequirements! volumeMounts:VolumeMountStatus[] user:ContainerUser!
    allocatedResourcesStatus:ResourceStatus[] stopSignal!`,
  ContainerUser: `linux:LinuxContainerUser!`,
  CronJob: `metadata:ObjectMeta spec:CronJobSpec status:CronJobStatus`,
  CronJobSpec: `schedule startingDeadlineSeconds! concurrencyPolicy suspend:bool!
    jobTemplate:JobTemplateSpec successfulJobsHistoryLimit! failedJobsHistoryLimit! timeZone!`,
  CronJobStatus: `active:ObjectReference[] 4=lastScheduleTime:Time! lastSuccessfulTime:Time!`,
  DaemonEndpoint: `Port!`,
  DaemonSet: `metadata:ObjectMeta spec:DaemonSetSpec status:DaemonSetStatus`,
  DaemonSetCondition: `type status lastTransitionTime:Time reason message`,
  DaemonSetSpec: `selector:LabelSelector! template:PodTemplateSpec
    updateStrategy:DaemonSetUpdateStrategy minReadySeconds 6=revisionHistoryLimit!`,
  DaemonSetStatus: `currentNumberScheduled! numberMisscheduled! desiredNumberScheduled! numberReady!
    observedGeneration updatedNumberScheduled numberAvailable numberUnavailable collisionCount!
    conditions:DaemonSetCondition[]`,
  DaemonSetUpdateStrategy: `type rollingUpdate:RollingUpdateDaemonSet!`,
  Deployment: `metadata:ObjectMeta spec:DeploymentSpec status:DeploymentStatus`,
  DeploymentCondition: `type status 4=reason message lastUpdateTime:Time lastTransitionTime:Time`,
  DeploymentSpec: `replicas! selector:LabelSelector! template:PodTemplateSpec
    strategy:DeploymentStrategy minReadySeconds revisionHistoryLimit! paused:bool
    9=progressDeadlineSeconds!`,
  DeploymentStatus: `observedGeneration replicas updatedReplicas availableReplicas
    unavailableReplicas conditions:DeploymentCondition[] readyReplicas collisionCount!
    terminatingReplicas!`,
  DeploymentStrategy: `type rollingUpdate:RollingUpdateDeployment!`,
  DownwardAPIProjection: `items:DownwardAPIVolumeFile[]`,
  DownwardAPIVolumeFile: `path fieldRef:ObjectFieldSelector! resourceFieldRef:ResourceFieldSelector!
    mode!`,
  DownwardAPIVolumeSource: `items:DownwardAPIVolumeFile[] defaultMode!`,
  EmptyDirVolumeSource: `medium sizeLimit:Quantity!`,
  Endpoint: `addresses[] conditions:EndpointConditions hostname! targetRef:ObjectReference!
    deprecatedTopology{} nodeName! zone! hints:EndpointHints!`,
  EndpointConditions: `ready:bool! serving:bool! terminating:bool!`,
  EndpointHints: `forZones:ForZone[] forNodes:ForNode[]`,
  EndpointPort: `name! protocol! port! appProtocol!`,
  EndpointSlice: `metadata:ObjectMeta endpoints:Endpoint[] ports:EndpointPort[] addressType`,
  EnvFromSource: `prefix configMapRef:ConfigMapEnvSource! secretRef:SecretEnvSource!`,
  EnvVar: `name value valueFrom:EnvVarSource!`,
  EnvVarSource: `fieldRef:ObjectFieldSelector! resourceFieldRef:ResourceFieldSelector!
    configMapKeyRef:ConfigMapKeySelector! secretKeyRef:SecretKeySelector!
    fileKeyRef:FileKeySelector!`,
  EphemeralContainer: `:EphemeralContainerCommon targetContainerName`,
  EphemeralContainerCommon: `name image command[] args[] workingDir ports:ContainerPort[]
    env:EnvVar[] resources:ResourceRequirements volumeMounts:VolumeMount[] livenessProbe:Probe!
    readinessProbe:Probe! lifecycle:Lifecycle! terminationMessagePath imagePullPolicy
    securityContext:SecurityContext! stdin:bool stdinOnce:bool tty:bool envFrom:EnvFromSource[]
    terminationMessagePolicy volumeDevices:VolumeDevice[] startupProbe:Probe!
    resizePolicy:ContainerResizePolicy[] restartPolicy! restartPolicyRules:ContainerRestartRule[]`,
  EphemeralVolumeSource: `volumeClaimTemplate:PersistentVolumeClaimTemplate!`,
  Event: `metadata:ObjectMeta involvedObject:ObjectReference reason message source:EventSource
    firstTimestamp:Time lastTimestamp:Time count type eventTime:MicroTime series:EventSeries! action
    related:ObjectReference! reportingComponent reportingInstance`,
  EventSeries: `count lastObservedTime:MicroTime`,
  EventSource: `component host`,
  ExecAction: `command[]`,
  FileKeySelector: `volumeName path key optional:bool!`,
  ForNode: `name`,
  ForZone: `name`,
  GRPCAction: `port! service!`,
  HTTPGetAction: `path port:IntOrString! host scheme httpHeaders:HTTPHeader[]`,
  HTTPHeader: `name value`,
  HostAlias: `ip hostnames[]`,
  HostIP: `ip`,
  HostPathVolumeSource: `path type!`,
  ImageVolumeSource: `reference pullPolicy`,
  Job: `metadata:ObjectMeta spec:JobSpec status:JobStatus`,
  JobCondition: `type status lastProbeTime:Time lastTransitionTime:Time reason message`,
  JobSpec: `parallelism! completions! activeDeadlineSeconds! selector:LabelSelector!
    manualSelector:bool! template:PodTemplateSpec backoffLimit! ttlSecondsAfterFinished!
    completionMode! suspend:bool! podFailurePolicy:PodFailurePolicy! backoffLimitPerIndex!
    maxFailedIndexes! podReplacementPolicy! managedBy! successPolicy:SuccessPolicy!`,
  JobStatus: `conditions:JobCondition[] startTime:Time! completionTime:Time! active succeeded failed
    completedIndexes uncountedTerminatedPods:UncountedTerminatedPods! ready! failedIndexes!
    terminating!`,
  JobTemplateSpec: `metadata:ObjectMeta spec:JobSpec`,
  KeyToPath: `key path mode!`,
  LabelSelector: `matchLabels{} matchExpressions:LabelSelectorRequirement[]`,
  LabelSelectorRequirement: `key operator values[]`,
  Lease: `metadata:ObjectMeta spec:LeaseSpec`,
  LeaseSpec: `holderIdentity! leaseDurationSeconds! acquireTime:MicroTime! renewTime:MicroTime!
    leaseTransitions! strategy! preferredHolder!`,
  Lifecycle: `postStart:LifecycleHandler! preStop:LifecycleHandler! stopSignal!`,
  LifecycleHandler: `exec:ExecAction! httpGet:HTTPGetAction! tcpSocket:TCPSocketAction!
    sleep:SleepAction!`,
  LinuxContainerUser: `uid! gid! supplementalGroups[]`,
  LoadBalancerIngress: `ip hostname ipMode! ports:PortStatus[]`,
  LoadBalancerStatus: `ingress:LoadBalancerIngress[]`,
  LocalObjectReference: `name`,
  ManagedFieldsEntry: `manager operation apiVersion time:Time! 6=fieldsType fieldsV1:Json!
    subresource`,
  ModifyVolumeStatus: `targetVolumeAttributesClassName status`,
  NFSVolumeSource: `server path readOnly:bool`,
  Namespace: `metadata:ObjectMeta spec:NamespaceSpec status:NamespaceStatus`,
  NamespaceCondition: `type status 4=lastTransitionTime:Time reason message`,
  NamespaceSpec: `finalizers[]`,
  NamespaceStatus: `phase conditions:NamespaceCondition[]`,
  Node: `metadata:ObjectMeta spec:NodeSpec status:NodeStatus`,
  NodeAddress: `type address`,
  NodeAffinity: `requiredDuringSchedulingIgnoredDuringExecution:NodeSelector!
    preferredDuringSchedulingIgnoredDuringExecution:PreferredSchedulingTerm[]`,
  NodeCondition: `type status lastHeartbeatTime:Time lastTransitionTime:Time reason message`,
  NodeConfigSource: `2=configMap:ConfigMapNodeConfigSource!`,
  NodeConfigStatus: `assigned:NodeConfigSource! active:NodeConfigSource!
    lastKnownGood:NodeConfigSource! error`,
  NodeDaemonEndpoints: `kubeletEndpoint:DaemonEndpoint`,
  NodeFeatures: `supplementalGroupsPolicy:bool!`,
  NodeRuntimeHandler: `name features:NodeRuntimeHandlerFeatures!`,
  NodeRuntimeHandlerFeatures: `recursiveReadOnlyMounts:bool! userNamespaces:bool!`,
  NodeSelector: `nodeSelectorTerms:NodeSelectorTerm[]`,
  NodeSelectorRequirement: `key operator values[]`,
  NodeSelectorTerm: `matchExpressions:NodeSelectorRequirement[]
    matchFields:NodeSelectorRequirement[]`,
  NodeSpec: `podCIDR externalID providerID unschedulable:bool taints:Taint[]
    configSource:NodeConfigSource! podCIDRs[]`,
  NodeStatus: `capacity:Quantity{} allocatable:Quantity{} phase conditions:NodeCondition[]
    addresses:NodeAddress[] daemonEndpoints:NodeDaemonEndpoints nodeInfo:NodeSystemInfo
    images:ContainerImage[] volumesInUse[] volumesAttached:AttachedVolume[] config:NodeConfigStatus!
    runtimeHandlers:NodeRuntimeHandler[] features:NodeFeatures!`,
  NodeSwapStatus: `capacity!`,
  NodeSystemInfo: `machineID systemUUID bootID kernelVersion osImage containerRuntimeVersion
    kubeletVersion kubeProxyVersion operatingSystem architecture swap:NodeSwapStatus!`,
  ObjectFieldSelector: `apiVersion fieldPath`,
  ObjectMeta: `name generateName namespace selfLink uid resourceVersion generation
    creationTimestamp:Time deletionTimestamp:Time! deletionGracePeriodSeconds! labels{}
    annotations{} ownerReferences:OwnerReference[] finalizers[]
    17=managedFields:ManagedFieldsEntry[]`,
  ObjectReference: `kind namespace name uid apiVersion resourceVersion fieldPath`,
  OwnerReference: `kind 3=name uid apiVersion controller:bool! blockOwnerDeletion:bool!`,
  PersistentVolumeClaim: `metadata:ObjectMeta spec:PersistentVolumeClaimSpec
    status:PersistentVolumeClaimStatus`,
  PersistentVolumeClaimCondition: `type status lastProbeTime:Time lastTransitionTime:Time reason
    message`,
  PersistentVolumeClaimSpec: `accessModes[] resources:VolumeResourceRequirements volumeName
    selector:LabelSelector! storageClassName! volumeMode! dataSource:TypedLocalObjectReference!
    dataSourceRef:TypedObjectReference! volumeAttributesClassName!`,
  PersistentVolumeClaimStatus: `phase accessModes[] capacity:Quantity{}
    conditions:PersistentVolumeClaimCondition[] allocatedResources:Quantity{}
    7=allocatedResourceStatuses{} currentVolumeAttributesClassName!
    modifyVolumeStatus:ModifyVolumeStatus!`,
  PersistentVolumeClaimTemplate: `metadata:ObjectMeta spec:PersistentVolumeClaimSpec`,
  PersistentVolumeClaimVolumeSource: `claimName readOnly:bool`,
  Pod: `metadata:ObjectMeta spec:PodSpec status:PodStatus`,
  PodAffinity: `requiredDuringSchedulingIgnoredDuringExecution:PodAffinityTerm[]
    preferredDuringSchedulingIgnoredDuringExecution:WeightedPodAffinityTerm[]`,
  PodAffinityTerm: `labelSelector:LabelSelector! namespaces[] topologyKey
    namespaceSelector:LabelSelector! matchLabelKeys[] mismatchLabelKeys[]`,
  PodAntiAffinity: `requiredDuringSchedulingIgnoredDuringExecution:PodAffinityTerm[]
    preferredDuringSchedulingIgnoredDuringExecution:WeightedPodAffinityTerm[]`,
  PodCertificateProjection: `signerName keyType maxExpirationSeconds! credentialBundlePath keyPath
    certificateChainPath`,
  PodCondition: `type status lastProbeTime:Time lastTransitionTime:Time reason message
    observedGeneration`,
  PodDNSConfig: `nameservers[] searches[] options:PodDNSConfigOption[]`,
  PodDNSConfigOption: `name value!`,
  PodExtendedResourceClaimStatus: `requestMappings:ContainerExtendedResourceRequest[]
    resourceClaimName`,
  PodFailurePolicy: `rules:PodFailurePolicyRule[]`,
  PodFailurePolicyOnExitCodesRequirement: `containerName! operator values[]`,
  PodFailurePolicyOnPodConditionsPattern: `type status`,
  PodFailurePolicyRule: `action onExitCodes:PodFailurePolicyOnExitCodesRequirement!
    onPodConditions:PodFailurePolicyOnPodConditionsPattern[]`,
  PodIP: `ip`,
  PodOS: `name`,
  PodReadinessGate: `conditionType`,
  PodResourceClaim: `name 3=resourceClaimName! resourceClaimTemplateName!`,
  PodResourceClaimStatus: `name resourceClaimName!`,
  PodSchedulingGate: `name`,
  PodSecurityContext: `seLinuxOptions:SELinuxOptions! runAsUser! runAsNonRoot:bool!
    supplementalGroups[] fsGroup! runAsGroup! sysctls:Sysctl[]
    windowsOptions:WindowsSecurityContextOptions! fsGroupChangePolicy!
    seccompProfile:SeccompProfile! appArmorProfile:AppArmorProfile! supplementalGroupsPolicy!
    seLinuxChangePolicy!`,
  PodSpec: `volumes:Volume[] containers:Container[] restartPolicy terminationGracePeriodSeconds!
    activeDeadlineSeconds! dnsPolicy nodeSelector{} serviceAccountName serviceAccount nodeName
    hostNetwork:bool hostPID:bool hostIPC:bool securityContext:PodSecurityContext!
    imagePullSecrets:LocalObjectReference[] hostname subdomain affinity:Affinity! schedulerName
    initContainers:Container[] automountServiceAccountToken:bool! tolerations:Toleration[]
    hostAliases:HostAlias[] priorityClassName priority! dnsConfig:PodDNSConfig!
    shareProcessNamespace:bool! readinessGates:PodReadinessGate[] runtimeClassName!
    enableServiceLinks:bool! preemptionPolicy! overhead:Quantity{}
    topologySpreadConstraints:TopologySpreadConstraint[] ephemeralContainers:EphemeralContainer[]
    setHostnameAsFQDN:bool! os:PodOS! hostUsers:bool! schedulingGates:PodSchedulingGate[]
    resourceClaims:PodResourceClaim[] resources:ResourceRequirements! hostnameOverride!`,
  PodStatus: `phase conditions:PodCondition[] message reason hostIP podIP startTime:Time!
    containerStatuses:ContainerStatus[] qosClass initContainerStatuses:ContainerStatus[]
    nominatedNodeName podIPs:PodIP[] ephemeralContainerStatuses:ContainerStatus[] resize
    resourceClaimStatuses:PodResourceClaimStatus[] hostIPs:HostIP[] observedGeneration
    extendedResourceClaimStatus:PodExtendedResourceClaimStatus!`,
  PodTemplateSpec: `metadata:ObjectMeta spec:PodSpec`,
  PolicyRule: `verbs[] apiGroups[] resources[] resourceNames[] nonResourceURLs[]`,
  PortStatus: `port! protocol error!`,
  PreferredSchedulingTerm: `weight! preference:NodeSelectorTerm`,
  Probe: `:ProbeHandler initialDelaySeconds timeoutSeconds periodSeconds successThreshold
    failureThreshold terminationGracePeriodSeconds!`,
  ProbeHandler: `exec:ExecAction! httpGet:HTTPGetAction! tcpSocket:TCPSocketAction!
    grpc:GRPCAction!`,
  ProjectedVolumeSource: `sources:VolumeProjection[] defaultMode!`,
  ReplicaSet: `metadata:ObjectMeta spec:ReplicaSetSpec status:ReplicaSetStatus`,
  ReplicaSetCondition: `type status lastTransitionTime:Time reason message`,
  ReplicaSetSpec: `replicas! selector:LabelSelector! template:PodTemplateSpec minReadySeconds`,
  ReplicaSetStatus: `replicas! fullyLabeledReplicas observedGeneration readyReplicas
    availableReplicas conditions:ReplicaSetCondition[] terminatingReplicas!`,
  ResourceClaim: `name request`,
  ResourceFieldSelector: `containerName resource divisor:Quantity`,
  ResourceHealth: `resourceID health`,
  ResourceRequirements: `limits:Quantity{} requests:Quantity{} claims:ResourceClaim[]`,
  ResourceStatus: `name resources:ResourceHealth[]`,
  Role: `metadata:ObjectMeta rules:PolicyRule[]`,
  RoleBinding: `metadata:ObjectMeta subjects:Subject[] roleRef:RoleRef`,
  RoleRef: `apiGroup kind name`,
  RollingUpdateDaemonSet: `maxUnavailable:IntOrString! maxSurge:IntOrString!`,
  RollingUpdateDeployment: `maxUnavailable:IntOrString! maxSurge:IntOrString!`,
  RollingUpdateStatefulSetStrategy: `partition! maxUnavailable:IntOrString!`,
  SELinuxOptions: `user role type level`,
  SeccompProfile: `type localhostProfile!`,
  Secret: `metadata:ObjectMeta data{} type stringData{} immutable:bool!`,
  SecretEnvSource: `:LocalObjectReference optional:bool!`,
  SecretKeySelector: `:LocalObjectReference key optional:bool!`,
  SecretProjection: `:LocalObjectReference items:KeyToPath[] 4=optional:bool!`,
  SecretVolumeSource: `secretName items:KeyToPath[] defaultMode! optional:bool!`,
  SecurityContext: `capabilities:Capabilities! privileged:bool! seLinuxOptions:SELinuxOptions!
    runAsUser! runAsNonRoot:bool! readOnlyRootFilesystem:bool! allowPrivilegeEscalation:bool!
    runAsGroup! procMount! windowsOptions:WindowsSecurityContextOptions!
    seccompProfile:SeccompProfile! appArmorProfile:AppArmorProfile!`,
  Service: `metadata:ObjectMeta spec:ServiceSpec status:ServiceStatus`,
  ServiceAccount: `metadata:ObjectMeta secrets:ObjectReference[]
    imagePullSecrets:LocalObjectReference[] automountServiceAccountToken:bool!`,
  ServiceAccountTokenProjection: `audience expirationSeconds! path`,
  ServicePort: `name protocol port! targetPort:IntOrString nodePort appProtocol!`,
  ServiceSpec: `ports:ServicePort[] selector{} clusterIP type externalIPs[] 7=sessionAffinity
    loadBalancerIP loadBalancerSourceRanges[] externalName externalTrafficPolicy healthCheckNodePort
    publishNotReadyAddresses:bool sessionAffinityConfig:SessionAffinityConfig! 17=ipFamilyPolicy!
    clusterIPs[] ipFamilies[] allocateLoadBalancerNodePorts:bool! loadBalancerClass!
    internalTrafficPolicy! trafficDistribution!`,
  ServiceStatus: `loadBalancer:LoadBalancerStatus conditions:Condition[]`,
  SessionAffinityConfig: `clientIP:ClientIPConfig!`,
  SleepAction: `seconds!`,
  StatefulSet: `metadata:ObjectMeta spec:StatefulSetSpec status:StatefulSetStatus`,
  StatefulSetCondition: `type status lastTransitionTime:Time reason message`,
  StatefulSetOrdinals: `start!`,
  StatefulSetPersistentVolumeClaimRetentionPolicy: `whenDeleted whenScaled`,
  StatefulSetSpec: `replicas! selector:LabelSelector! template:PodTemplateSpec
    volumeClaimTemplates:PersistentVolumeClaim[] serviceName podManagementPolicy
    updateStrategy:StatefulSetUpdateStrategy revisionHistoryLimit! minReadySeconds
    persistentVolumeClaimRetentionPolicy:StatefulSetPersistentVolumeClaimRetentionPolicy!
    ordinals:StatefulSetOrdinals!`,
  StatefulSetStatus: `observedGeneration replicas! readyReplicas currentReplicas updatedReplicas
    currentRevision updateRevision 9=collisionCount! conditions:StatefulSetCondition[]
    availableReplicas!`,
  StatefulSetUpdateStrategy: `type rollingUpdate:RollingUpdateStatefulSetStrategy!`,
  Subject: `kind apiGroup name namespace`,
  SuccessPolicy: `rules:SuccessPolicyRule[]`,
  SuccessPolicyRule: `succeededIndexes! succeededCount!`,
  Sysctl: `name value`,
  TCPSocketAction: `port:IntOrString! host`,
  Taint: `key value effect timeAdded:Time!`,
  Toleration: `key operator value effect tolerationSeconds!`,
  TopologySpreadConstraint: `maxSkew! topologyKey whenUnsatisfiable labelSelector:LabelSelector!
    minDomains! nodeAffinityPolicy! nodeTaintsPolicy! matchLabelKeys[]`,
  TypedLocalObjectReference: `apiGroup! kind name`,
  TypedObjectReference: `apiGroup! kind name namespace!`,
  UncountedTerminatedPods: `succeeded[] failed[]`,
  Volume: `name :VolumeSource`,
  VolumeDevice: `name devicePath`,
  VolumeMount: `name readOnly:bool mountPath subPath mountPropagation! subPathExpr
    recursiveReadOnly!`,
  VolumeMountStatus: `name mountPath readOnly:bool recursiveReadOnly!`,
  VolumeProjection: `secret:SecretProjection! downwardAPI:DownwardAPIProjection!
    configMap:ConfigMapProjection! serviceAccountToken:ServiceAccountTokenProjection!
    clusterTrustBundle:ClusterTrustBundleProjection! podCertificate:PodCertificateProjection!`,
  VolumeResourceRequirements: `limits:Quantity{} requests:Quantity{}`,
  VolumeSource: `hostPath:HostPathVolumeSource! emptyDir:EmptyDirVolumeSource!
    gcePersistentDisk:unknown! awsElasticBlockStore:unknown! gitRepo:unknown!
    secret:SecretVolumeSource! nfs:NFSVolumeSource! iscsi:unknown! glusterfs:unknown!
    persistentVolumeClaim:PersistentVolumeClaimVolumeSource! rbd:unknown! flexVolume:unknown!
    cinder:unknown! cephfs:unknown! flocker:unknown! downwardAPI:DownwardAPIVolumeSource!
    fc:unknown! azureFile:unknown! configMap:ConfigMapVolumeSource! vsphereVolume:unknown!
    quobyte:unknown! azureDisk:unknown! photonPersistentDisk:unknown! portworxVolume:unknown!
    scaleIO:unknown! projected:ProjectedVolumeSource! storageos:unknown! csi:CSIVolumeSource!
    ephemeral:EphemeralVolumeSource! image:ImageVolumeSource!`,
  WeightedPodAffinityTerm: `weight! podAffinityTerm:PodAffinityTerm`,
  WindowsSecurityContextOptions: `gmsaCredentialSpecName! gmsaCredentialSpec! runAsUserName!
    hostProcess:bool!`,
};

# docs/helm.md in corestone's repository explains the tasks behind these values.

# 1, 3, 5 or 7. Change it with `helm upgrade`; `kubectl scale` does not change the membership.
replicas: 3

# No image is published. Build the repository's Dockerfile, and push it to your registry.
image:
  repository: corestone
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of the client service, and the prefix of all other names. The default is RELEASE-corestone,
# or the release's name if that contains "corestone". Neither value can change later.
fullnameOverride: ""
clusterDomain: cluster.local
# Whether the services select pods by that name too, which separates the clusters of one release.
# If null, only a subchart's do.
selectByCluster: null

# Each member's volume claim. Kubernetes does not let these change later.
storage:
  size: 8Gi
  className: ""

# How much history to keep. "0" leaves compaction to the clients, as for a Kubernetes API server.
autoCompactionRetention: 1h
# Further flags of the members, each as --NAME or --NAME=VALUE.
extraArgs: []
# Further files for all containers but the hook's, such as a key that a flag names, or the CA of S3.
extraVolumes: []
extraVolumeMounts: []

# Either `secret` or `issuerRef` turns TLS on, for clients and peers. It cannot be turned on or off later.
tls:
  # A secret with tls.crt, tls.key and ca.crt.
  secret: ""
  # Another such secret for the peer port, if that is to have its own CA.
  peerSecret: ""
  # A config map whose ca.crt replaces the one from `secret` or `issuerRef`. It may hold several CAs.
  caBundle: ""
  # The same for `peerSecret`.
  peerCaBundle: ""
  # A cert-manager issuer that provides ca.crt, as {name: NAME, kind: Issuer}.
  issuerRef: {}
  # Further names for the certificate that it issues.
  extraDnsNames: []
  # Require a certificate from each client, and take its common name as the user.
  clientCertAuth: false

auth:
  # A secret with root's password. Setting this turns authentication on in a new cluster.
  secret: ""
  key: password

# Whether a cluster is created, restored or made a standby if all volumes are empty. A release gets an
# empty one only once, which its pods record in a config map. If false, they need no Kubernetes API.
allowBootstrap: true

# The data of a new cluster. Set `file` or `archive`.
restore:
  # A backup of corestone or etcd, as /restore/PATH.
  file: ""
  # A continuous backup, as s3://BUCKET/PREFIX or /restore/PATH.
  archive: ""
  # The archive's moment, as --latest, --to-time=TIME or --to-revision=N.
  moment: --latest
  # By default, the revision rises above all that the old cluster's clients have seen. 0 keeps the backup's.
  bumpRevision: 1000000000
  extraArgs: []
  # A volume claim, which all members' pods mount read-only at /restore.
  claim: ""
  # A secret with environment variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""

# Makes a new cluster a read-only copy of another. It logs in there with `auth.secret`.
standby:
  # The source's client URLs.
  endpoints: []
  # A secret with the source's ca.crt, and with tls.crt and tls.key if `clientCert` is true.
  tlsSecret: ""
  clientCert: true

backup:
  # The archive, as s3://BUCKET/PREFIX or /backup/PATH. Setting this starts the continuous backup.
  to: ""
  retention: 7d
  extraArgs: []
  # A volume claim to mount at /backup.
  claim: ""
  # A secret with environment variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""
  podAnnotations: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}

networkPolicy:
  enabled: true
  # Who may reach the client port, beside the release's own pods. The default is its namespace.
  clients:
    - podSelector: {}
  # Who may reach the metrics ports. The default is every namespace.
  metrics:
    - namespaceSelector: {}

# These need the Prometheus Operator.
monitoring:
  podMonitor: false
  # Needs `podMonitor`.
  alerts: false
  interval: 30s
  # The labels by which your Prometheus selects monitors and rules.
  labels: {}

service:
  type: ClusterIP
  annotations: {}

serviceAccount:
  # For example, a cloud role that may use the archive.
  annotations: {}

disruptionBudget:
  enabled: true

# For each node label, what to do with a member that cannot be spread evenly over its values.
# Tainted and drained nodes count as hosts, unless `nodeSelector` or `affinity` excludes them. So with
# fewer usable nodes than members, a member may stay pending until you choose ScheduleAnyway.
topologySpread:
  kubernetes.io/hostname: DoNotSchedule
  topology.kubernetes.io/zone: ScheduleAnyway
# For the members' pods.
affinity: {}
podAnnotations: {}
# How long a deleted pod keeps its member running, if the quorum needs it. Keep this well below the
# nodes' own grace period, or Karpenter deletes the pods without regard to the disruption budget.
terminationGracePeriodSeconds: 3600
# For all pods.
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# For the member and its init container. The member derives its cores and memory budget from the limits.
resources:
  requests: {cpu: "1", memory: 4Gi}
  limits: {cpu: "1", memory: 4Gi}
# For the container `promote` and the hook.
helperResources:
  requests: {cpu: 100m, memory: 128Mi}
  limits: {cpu: 100m, memory: 128Mi}

# How long an upgrade waits until it is safe. Keep it half a minute below Helm's --timeout.
hookTimeoutSeconds: 240
# Lets an upgrade go ahead whatever the members' state. A scale-down still needs a quorum.
skipUpgradeCheck: false
# For example, to decline a mesh's sidecar, with which the hook would never end.
hookPodAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  # The usual default profiles refuse io_uring, so the members use the portable driver.
  seccompProfile:
    type: RuntimeDefault

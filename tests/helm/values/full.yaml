# The values that the other files leave out. No test runs these pods.
replicas: 7
image: {repository: registry.example/corestone, tag: "1", pullSecrets: [registry]}
clusterDomain: cluster.example
storage: {size: 100Gi, className: fast}
autoCompactionRetention: 0
allowBootstrap: false
extraArgs: [--enable-console, "--auth-token=jwt,sign-method=EdDSA,priv-key=/jwt/key"]
extraVolumes: [{name: jwt, secret: {secretName: jwt}}]
extraVolumeMounts: [{name: jwt, mountPath: /jwt}]
tls:
  issuerRef: {name: internal, kind: ClusterIssuer}
  peerSecret: peers
  caBundle: client-cas
  peerCaBundle: peer-cas
  extraDnsNames: ["*.keyspace.db.example"]
auth: {secret: root, key: other}
restore: {archive: "s3://backups/old", moment: "--to-time=2030-01-31T14:05:00Z", envSecret: s3, extraArgs: [--timeline=2]}
backup: {to: "s3://backups/new", envSecret: s3, extraArgs: [--base-interval=1h], podAnnotations: {mesh: backup}}
networkPolicy: {clients: [], metrics: []}
monitoring: {podMonitor: true, alerts: true, labels: {release: prometheus}}
service: {type: NodePort, annotations: {team: storage}}
serviceAccount: {annotations: {role: backup}}
podLabels: {team: storage}
podAnnotations: {mesh: member}
hookPodAnnotations: {mesh: hook}
terminationGracePeriodSeconds: 1800
nodeSelector: {disk: nvme}
tolerations: [{key: storage, operator: Exists}]
priorityClassName: system-cluster-critical
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: spot, operator: DoesNotExist}]}]
podSecurityContext:
  seccompProfile: {type: Localhost, localhostProfile: io-uring.json}

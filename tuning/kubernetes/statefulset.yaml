# A cluster of three members, each with its own volume: kubectl apply -f statefulset.yaml
# Set the image first. Clients connect to corestone:2379.
# This example has neither TLS nor authentication; see docs/security.md.
apiVersion: v1
kind: Service
metadata:
  name: corestone-peers
spec:
  clusterIP: None
  # A member is ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: corestone
    corestone/cluster: corestone
  ports:
    - {name: peer, port: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: corestone
spec:
  selector:
    app.kubernetes.io/name: corestone
    corestone/cluster: corestone
  ports:
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: corestone
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: corestone
      corestone/cluster: corestone
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: corestone
spec:
  serviceName: corestone-peers
  # Changing this number does not change the membership; see docs/members.md.
  replicas: 3
  # The first member cannot become ready without a second.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: corestone
  template:
    metadata:
      labels:
        app.kubernetes.io/name: corestone
        corestone/cluster: corestone
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: corestone
                    corestone/cluster: corestone
      containers:
        - name: corestone
          image: corestone:0.3.0
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          args:
            - --name=$(POD)
            - --data-dir=/var/lib/corestone/data
            - --previous-data-dir=/var/lib/corestone
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD).corestone-peers.$(NAMESPACE).svc:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --initial-advertise-peer-urls=http://$(POD).corestone-peers.$(NAMESPACE).svc:2380
            - --initial-cluster=corestone-0=http://corestone-0.corestone-peers.$(NAMESPACE).svc:2380,corestone-1=http://corestone-1.corestone-peers.$(NAMESPACE).svc:2380,corestone-2=http://corestone-2.corestone-peers.$(NAMESPACE).svc:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --auto-compaction-retention=1h
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          resources:
            requests: {cpu: "1", memory: 4Gi}
            limits: {cpu: "1", memory: 4Gi}
          startupProbe:
            httpGet: {port: metrics, path: /livez}
            failureThreshold: 30
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            timeoutSeconds: 5
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/corestone}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi

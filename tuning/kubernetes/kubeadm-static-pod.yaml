# corestone in place of kubeadm's local etcd: save this as /etc/kubernetes/manifests/etcd.yaml.
# Replace control-plane-1 and 10.0.0.1 with the node's name and address, and set the image.
# docs/operators.md has the steps, and docs/kubernetes.md shows how to move existing data.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
  # kubeadm finds the store's members by these labels and this annotation.
  labels:
    component: etcd
    tier: control-plane
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://10.0.0.1:2379
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  securityContext:
    # Only root can read the keys that kubeadm creates.
    runAsUser: 0
    runAsGroup: 0
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: etcd
      image: corestone:0.3.0
      args:
        - --name=control-plane-1
        # If etcd's data is there, the member starts only with --import-etcd-data.
        - --data-dir=/var/lib/etcd
        - --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379
        - --advertise-client-urls=https://10.0.0.1:2379
        - --listen-peer-urls=https://10.0.0.1:2380
        - --initial-advertise-peer-urls=https://10.0.0.1:2380
        - --initial-cluster=control-plane-1=https://10.0.0.1:2380
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --client-cert-auth=true
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --peer-client-cert-auth=true
        - --watch-progress-notify-interval=5s
      resources:
        requests:
          cpu: 100m
          memory: 128Mi
      startupProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /livez}
        failureThreshold: 24
      livenessProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /livez}
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {host: 127.0.0.1, port: 2381, path: /readyz}
        timeoutSeconds: 15
        periodSeconds: 1
      volumeMounts:
        - {name: etcd-data, mountPath: /var/lib/etcd}
        - {name: certificates, mountPath: /etc/kubernetes/pki/etcd, readOnly: true}
  volumes:
    # `kubeadm reset` finds the data by this name.
    - name: etcd-data
      hostPath: {path: /var/lib/etcd, type: DirectoryOrCreate}
    - name: certificates
      hostPath: {path: /etc/kubernetes/pki/etcd, type: Directory}

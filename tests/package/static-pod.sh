#!/usr/bin/env bash
# Runs the manifest for kubeadm on a new node, and on nodes that already have a store.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/pods.sh"
manifest=$repository/tuning/kubernetes/kubeadm-static-pod.yaml
user=$(yq -r '.spec.securityContext | "\(.runAsUser):\(.runAsGroup)"' "$manifest")
pki=/etc/kubernetes/pki/etcd

# The pod sees the node's directories, in pods/.node, only through the manifest's volumes.
create_pod node 10.0.0.1
# shellcheck disable=SC2016
yq -r '.spec | .volumes[] as $volume | .containers[0].volumeMounts[] | select(.name == $volume.name) |
    "\($volume.hostPath.path) \(.mountPath) \(if .readOnly then "ro" else "rw" end)"' "$manifest" |
    while read -r source target mode; do
        mkdir -p "pods/.node$source" "pods/node$target"
        mount --bind -o "$mode" "pods/.node$source" "pods/node$target"
    done
for name in server peer; do
    certificate control-plane-1 IP:127.0.0.1,IP:10.0.0.1 pods/.node$pki/$name.{crt,key}
done
client() {
    in_pod node etcdctl --endpoints https://127.0.0.1:2379 \
        --cacert $pki/ca.crt --cert $pki/peer.crt --key $pki/peer.key "$@"
}

start_manifest node "$manifest"
await_pods node
probe_manifest node "$manifest"
expect OK client put greeting hello
stop_pod node

start_manifest node "$manifest"
await_pods node
expect hello client get greeting
stop_pod node
rm -r pods/.node/var/lib/etcd/*

[ -n "${CORESTONE_TEST_ETCD:-}" ] || { skip "CORESTONE_TEST_ETCD is not set" && exit; }
add_program node "$CORESTONE_TEST_ETCD" /opt/etcd
mapfile -t flags < <(container_of "$manifest" '.args[]')
start_pod node /opt/etcd "${flags[@]}"
await_pods node
expect OK client put greeting "from etcd"
stop_pod node
[ -e pods/.node/var/lib/etcd/member ] || fail "the manifest does not use kubeadm's data directory"
start_manifest node "$manifest"
pod_refuses node "belongs to etcd"
start_manifest node "$manifest" --import-etcd-data
await_pods node
expect "from etcd" client get greeting

#!/usr/bin/env bash
# Runs the manifests and certificates that kubeadm writes: `init`, the calls of `join` and `reset`, and
# the copy of the data that `upgrade` rolls back to.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/../pods.sh"
needs kubeadm || exit 0
pki=/etc/kubernetes/pki
manifest=etc/kubernetes/manifests/etcd.yaml
tag=$("$1/usr/local/bin/corestone" version | "$repository/tuning/container/tags.sh" | sed -n '$s/.*://p')

# Writes the certificates and the manifest of node-$1.
run_kubeadm() {
    local root=$work/pods/node-$1 phase
    cat >"$root/kubeadm.yaml" <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.0.0.$1}
nodeRegistration: {name: node-$1, criSocket: "unix:///run/unused.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short | grep -oE '^v[0-9.]+')
etcd: {local: {imageRepository: corestone, imageTag: $tag}}
END
    for phase in certs:etcd-{ca,server,peer,healthcheck-client} etcd:local; do
        kubeadm --rootfs "$root" init phase "${phase%:*}" "${phase#*:}" --config /kubeadm.yaml >>kubeadm.log 2>&1
    done
    expect "corestone/etcd:$tag" container_of "$root/$manifest" .image
}

client() {
    in_pod node-1 etcdctl --endpoints "https://10.0.0.$1:2379" --cacert $pki/etcd/ca.crt \
        --cert $pki/etcd/healthcheck-client.crt --key $pki/etcd/healthcheck-client.key "${@:2}"
}

create_pod node-1 10.0.0.1
run_kubeadm 1
start_manifest node-1 pods/node-1/$manifest
await_pods node-1
probe_manifest node-1 pods/node-1/$manifest
expect OK client 1 put /registry/namespaces/shop live

cp -r pods/node-1/var/lib/etcd pods/.copy
stop_pod node-1
rm -r pods/node-1/var/lib/etcd
mv pods/.copy pods/node-1/var/lib/etcd
start_manifest node-1 pods/node-1/$manifest
await_pods node-1
expect live client 1 get /registry/namespaces/shop

create_pod node-2 10.0.0.2
install -D -t pods/node-2$pki/etcd pods/node-1$pki/etcd/ca.{crt,key}
run_kubeadm 2
expect added change_members client 1 member add node-2 --learner --peer-urls https://10.0.0.2:2380
id=$(client 1 member list | id_in_list https://10.0.0.2:2380)
start_manifest node-2 pods/node-2/$manifest --initial-cluster-state=existing \
    --initial-cluster=node-1=https://10.0.0.1:2380,node-2=https://10.0.0.2:2380
await_pods node-2
expect promoted change_members client 1 member promote "$id"
await_voter node-2
probe_manifest node-2 pods/node-2/$manifest
expect live client 2 get /registry/namespaces/shop
expect removed change_members client 1 member remove "$id"
expect OK client 1 put /registry/namespaces/shop changed

#!/usr/bin/env bash
# Runs the StatefulSet of the chart kamaji-etcd, and its job that turns authentication on.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/../pods.sh"
domain=etcd.default.svc.cluster.local
pki=/etc/etcd/pki

start_member() {
    local variables=("POD_NAME=$1" POD_NAMESPACE=default)
    start_pod "$1" etcd --data-dir=/var/run/etcd "--name=$1" --initial-cluster-state=new \
        "--initial-cluster=${members#,}" --initial-cluster-token=kamaji \
        "--initial-advertise-peer-urls=https://$1.$domain:2380" "--advertise-client-urls=https://$1.$domain:2379" \
        --listen-client-urls=https://0.0.0.0:2379 --listen-peer-urls=https://0.0.0.0:2380 \
        --listen-metrics-urls=http://0.0.0.0:2381 --client-cert-auth=true --peer-client-cert-auth=true \
        --trusted-ca-file=$pki/ca.crt --cert-file=$pki/server.pem --key-file=$pki/server-key.pem \
        --peer-trusted-ca-file=$pki/ca.crt --peer-cert-file=$pki/peer.pem --peer-key-file=$pki/peer-key.pem \
        --auto-compaction-mode=periodic --auto-compaction-retention=5m --snapshot-count=10000 \
        --quota-backend-bytes=8589934592
}

members=
for number in 0 1 2; do
    pod=etcd-$number
    members+=,$pod=https://$pod.$domain:2380
    create_pod $pod 10.0.0.1$number $domain
    mkdir -p pods/$pod/var/run/etcd/lost+found
    for name in server peer; do
        certificate etcd DNS:$pod.$domain pods/$pod$pki/$name{,-key}.pem
    done
done
for pod in etcd-{0,1,2}; do
    start_member "$pod"
done
await_pods etcd-{0,1,2}

create_pod job 10.0.0.2
certificate root DNS:root pods/job/opt/certs/tls.{crt,key}
variables=("ETCDCTL_ENDPOINTS=https://etcd-0.$domain:2379" ETCDCTL_CACERT=/opt/certs/ca.crt
    ETCDCTL_CERT=/opt/certs/tls.crt ETCDCTL_KEY=/opt/certs/tls.key)
expect "etcd-2.$domain:2379" in_pod job etcdctl member list -w table
refuses "user name not found" in_pod job etcdctl user get root
expect created in_pod job etcdctl user add --no-password=true root
expect created in_pod job etcdctl role add root
expect granted in_pod job etcdctl user grant-role root root
expect Enabled in_pod job etcdctl auth enable
expect "Roles: root" in_pod job etcdctl user get root
expect OK in_pod job etcdctl put greeting hello

# Liveness needs neither credentials nor a quorum, and a restart has the state "new" too.
stop_pod etcd-0
stop_pod etcd-1
probe etcd-2 2381/livez
start_member etcd-0
await_pods etcd-0
probe etcd-0 2381/livez
expect hello in_pod job etcdctl get greeting

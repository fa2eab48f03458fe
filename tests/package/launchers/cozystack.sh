#!/usr/bin/env bash
# Runs the pods of cozystack/etcd-operator: a new cluster, and one that starts from its backup and grows.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/../pods.sh"
user=65532:65532
domain=etcd.default.svc
data=/var/lib/etcd
tls=/etc/etcd/tls/client

# The volumes belong to root, and are open to the pod's group.
create_member() {
    create_pod "$1" "$2" $domain
    install -d -m 2775 -g 65532 "pods/$1$data"
    install -d -m 700 "pods/$1$data/lost+found"
    certificate "$1" "DNS:*.$domain" "pods/$1$tls/tls."{crt,key}
    chmod 644 "pods/$1$tls/tls.key"
}

peer_url() {
    echo "https://$1.$domain:2380"
}

# start_member NAME STATE [OTHER_MEMBER]
start_member() {
    start_pod "$1" etcd "--name=$1" --data-dir=$data \
        --listen-peer-urls=https://0.0.0.0:2380 --listen-client-urls=https://0.0.0.0:2379 \
        "--advertise-client-urls=https://$1.$domain:2379" "--initial-advertise-peer-urls=$(peer_url "$1")" \
        "--initial-cluster=${3:+$3=$(peer_url "$3"),}$1=$(peer_url "$1")" --initial-cluster-token=token \
        "--initial-cluster-state=$2" --listen-metrics-urls=http://0.0.0.0:2381 \
        --quota-backend-bytes=8589934592 --auto-compaction-mode=periodic --auto-compaction-retention=5m \
        --snapshot-count=10000 --cert-file=$tls/tls.crt --key-file=$tls/tls.key \
        --client-cert-auth=true --trusted-ca-file=$tls/ca.crt --peer-auto-tls
}

await_probes() {
    await_pods "$1"
    nsenter --net="/run/netns/$1" bash -c ': </dev/tcp/127.0.0.1/2380'
    probe "$1" 2381/health
}

client() {
    in_pod "$1" etcdctl --endpoints "https://$1.$domain:2379" \
        --cacert $tls/ca.crt --cert $tls/tls.crt --key $tls/tls.key "${@:2}"
}

# The init container restores unless member/ exists, and keeps only that directory of the result.
start_seed() {
    if [ ! -e pods/seed$data/member ]; then
        in_pod seed /usr/local/bin/etcdutl snapshot restore /tmp/backup.db --data-dir $data/.restore \
            --name seed --initial-cluster "seed=$(peer_url seed)" --initial-cluster-token token \
            --skip-hash-check --initial-advertise-peer-urls "$(peer_url seed)" >etcdutl.log
        mv pods/seed$data/.restore/member pods/seed$data
        rm -r pods/seed$data/.restore
    fi
    start_member seed new
}

create_member first 10.0.0.1
start_member first new
await_probes first
expect OK client first put greeting hello
expect created client first user add root:secret
expect granted client first user grant-role root root
expect Enabled client first auth enable
variables=(ETCDCTL_USER=root:secret)
expect "Snapshot saved" client first snapshot save /tmp/backup.db
stop_pod first

create_member seed 10.0.0.2
cp -a pods/first/tmp/backup.db pods/seed/tmp
start_seed
await_probes seed
expect hello client seed get greeting
expect "Authentication Status: true" client seed auth status
expect OK client seed put greeting newer
stop_pod seed
start_seed
await_probes seed
expect newer client seed get greeting

create_member second 10.0.0.3
expect added change_members client seed member add second --learner --peer-urls "$(peer_url second)"
start_member second existing seed
await_probes second
expect promoted change_members client seed member promote "$(client seed member list | id_in_list "$(peer_url second)")"
await_voter second
expect newer client second get greeting

# A second restore must not replace the newer data. An empty member/ prevents it.
stop_pod seed
rm -r pods/seed$data/member
start_seed
pod_refuses seed "is not the data that the member"
rm -r pods/seed$data/member/*
start_seed
await_probes seed
expect newer client seed get greeting

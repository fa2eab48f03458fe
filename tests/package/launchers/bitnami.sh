#!/usr/bin/env bash
# Makes the calls of the scripts in Bitnami's image, and reads the output and the log as they do.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/../pods.sh"
user=1001:1001
domain=etcd-headless.default.svc.cluster.local
data=/bitnami/etcd/data
keeps_data='established TCP streaming connection with remote peer'
deletes_data='the member has been permanently removed from the cluster|ignored streaming request; ID mismatch'
deletes_data+='|"error":"cluster ID mismatch"|"level":"fatal"'

# start_member NAME [VARIABLE...]: the scripts export many variables that are empty, or only theirs.
start_member() {
    local variables=("ETCD_NAME=$1" "ETCD_DATA_DIR=$data" ETCD_LOG_LEVEL=info
        ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380
        "ETCD_ADVERTISE_CLIENT_URLS=http://$1.$domain:2379"
        "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://$1.$domain:2380" "ETCD_INITIAL_CLUSTER=${members#,}"
        ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster-k8s ETCD_INITIAL_CLUSTER_STATE= ETCD_AUTO_TLS=false
        ETCD_CERT_FILE= ETCD_KEY_FILE= ETCD_TRUSTED_CA_FILE= ETCD_ON_K8S=yes ETCD_ROOT_PASSWORD=secret
        "ETCD_CLUSTER_DOMAIN=$domain" "${@:2}")
    start_pod "$1" etcd
}

# Like the scripts, puts the flags last.
client() {
    in_pod etcd-0 etcdctl "$@" "--endpoints=${endpoints#,}"
}

assert_data_is_kept() {
    ! grep -E "$deletes_data" "$@" || fail "the entry script would delete the data"
}

members='' endpoints=''
for number in 0 1 2; do
    pod=etcd-$number
    members+=,$pod=http://$pod.$domain:2380 endpoints+=,$pod.$domain:2379
    create_pod $pod 10.0.0.1$number $domain
    install -d -o 1001 pods/$pod/bitnami/etcd
done

# The scripts set this even before the user exists.
variables=(ETCDCTL_USER=root:secret)
# This failure means that the cluster is new.
refuses Error client endpoint status --cluster
for pod in etcd-{0,1,2}; do
    start_member "$pod"
done
await_pods etcd-{0,1,2}
[ "$(tr -d '\0' <"/proc/${pid_of[etcd-0]}/cmdline")" = etcd ] || fail "the scripts cannot find the process"
expect "Authentication Status: false" client auth status
expect created client user add root --interactive=false <<<secret
expect granted client user grant-role root root
expect Enabled client auth enable
expect "Authentication Status: true" client auth status
expect "etcd-2.$domain" client endpoint status --cluster
expect "is healthy" client endpoint health
probe etcd-0 2379/livez
expect OK client put greeting hello
expect "Snapshot saved" in_pod etcd-0 etcdctl snapshot save /tmp/db-1 --endpoints=etcd-0.$domain:2379

stop_pod etcd-2
chmod -R 700 pods/etcd-2$data
for mistake in ETCD_LISTEN_PEER_URLS=http://10.0.0.99:2380 ETCD_AUDIT_LOG=/missing/log ETCD_WAL_DIR=/tmp/other; do
    start_member etcd-2 $mistake
    pod_refuses etcd-2 "the member cannot start"
    assert_data_is_kept etcd-2.log
done
start_member etcd-2
await_pods etcd-2
expect "$keeps_data" cat etcd-2.log
assert_data_is_kept etcd-2.log

# A removed member is deleted and added again.
stop_pod etcd-2
url=http://etcd-2.$domain:2380
expect removed change_members client member remove "$(client member list | id_in_list $url)"
expect OK client put greeting newer
start_member etcd-2
await_line "$deletes_data" etcd-2.log "${pid_of[etcd-2]}"
stop_pod etcd-2
rm -r pods/etcd-2$data
change_members client member add etcd-2 --peer-urls=$url | grep '^ETCD_' | tr -d '"' >added
mapfile -t added <added
start_member etcd-2 "${added[@]}"
await_pods etcd-2
expect newer in_pod etcd-2 etcdctl get greeting
assert_data_is_kept etcd-?.log
stop_all

cp -a pods/etcd-0/tmp/db-1 .
for pod in etcd-{0,1,2}; do
    rm -r "pods/$pod$data"
    cp -a db-1 "pods/$pod/tmp"
    in_pod "$pod" etcdutl snapshot restore /tmp/db-1 --data-dir $data --name "$pod" --initial-cluster "${members#,}" \
        --initial-cluster-token etcd-cluster-k8s --initial-advertise-peer-urls "http://$pod.$domain:2380" >etcdutl.log
    start_member "$pod"
done
await_pods etcd-{0,1,2}
expect hello client get greeting

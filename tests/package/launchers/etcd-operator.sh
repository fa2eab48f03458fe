#!/usr/bin/env bash
# Runs the pods of etcd-io/etcd-operator, which grows a cluster by one learner at a time.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/../pods.sh"
domain=etcd.default.svc.cluster.local

# All pods get their variables from one ConfigMap, which lists the members so far.
start_member() {
    local variables=("ETCD_INITIAL_CLUSTER_STATE=$state" "ETCD_INITIAL_CLUSTER=$members"
        ETCD_DATA_DIR=/var/lib/etcd "POD_NAME=$1" POD_NAMESPACE=default)
    start_pod "$1" /usr/local/bin/etcd "--name=$1" \
        --listen-peer-urls=http://0.0.0.0:2380 --listen-client-urls=http://0.0.0.0:2379 \
        "--initial-advertise-peer-urls=http://$1.$domain:2380" "--advertise-client-urls=http://$1.$domain:2379"
    await_pods "$1"
    # The operator's health check, which a learner must pass too.
    client "$1" get health --consistency=s
    expect '"leader"' client "$1" endpoint status -w json
}

client() {
    in_pod etcd-0 etcdctl --endpoints "http://$1.$domain:2379" "${@:2}"
}

create_pod etcd-0 10.0.0.10 $domain
state=new members=etcd-0=http://etcd-0.$domain:2380
start_member etcd-0
expect OK client etcd-0 put greeting hello

state=existing
for number in 1 2; do
    pod=etcd-$number url=http://etcd-$number.$domain:2380
    # The name does not resolve until the pod exists.
    expect added change_members client etcd-0 member add $pod --learner --peer-urls $url
    members+=,$pod=$url
    create_pod $pod 10.0.0.1$number $domain
    start_member $pod
    id=$(client etcd-0 member list | id_in_list $url)
    expect promoted change_members client etcd-0 member promote "$id"
    await_voter $pod
    expect hello client $pod get greeting
done

expect removed change_members client etcd-0 member remove "$id"
stop_pod etcd-2
members=${members%,*}
stop_pod etcd-0
start_member etcd-0
expect hello client etcd-0 get greeting

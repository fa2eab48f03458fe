#!/usr/bin/env bash
# Runs the ordinary image with its defaults, and as the StatefulSet does.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/pods.sh"
manifest=$repository/tuning/kubernetes/statefulset.yaml

expect "Apache License" cat "$1/usr/share/doc/corestone/LICENSE"
expect "GNU C Library" cat "$1/usr/share/doc/corestone/copyright"
expect "aws-lc-sys" grep -m 1 aws-lc-sys "$1/usr/share/doc/corestone/NOTICES"

create_pod defaults 10.0.0.2
start_pod defaults corestone
await_pods defaults
expect OK in_pod defaults corestone ctl put greeting hello
expect hello in_pod defaults etcdctl get greeting
expect "is healthy" in_pod defaults corestone etcdctl endpoint health
expect "etcd Version" in_pod defaults etcd --version
expect "etcd Version" in_pod defaults corestone /usr/local/bin/etcd --version
stop_all

for number in 0 1 2; do
    create_pod "corestone-$number" "10.0.0.1$number" corestone-peers.default.svc
done

# The volume once belonged to a pod of etcd.
old=pods/corestone-0/var/lib/corestone/default.etcd
install -D /dev/null $old/member/snap/db
start_manifest corestone-0 "$manifest"
pod_refuses corestone-0 "default.etcd holds one"
rm -r $old

for pod in corestone-{0,1,2}; do
    start_manifest "$pod" "$manifest"
done
for pod in corestone-{0,1,2}; do
    await_pods "$pod"
    probe_manifest "$pod" "$manifest"
done
expect OK in_pod corestone-0 corestone ctl put greeting hello
expect hello in_pod corestone-2 corestone ctl get greeting

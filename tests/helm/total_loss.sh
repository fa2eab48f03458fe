#!/usr/bin/env bash
# Checks that a release which has lost all volumes starts no empty cluster, but still restores. It is
# deployed with `helm template`, which cannot know an installation from an upgrade.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

apply_release() {
    helm template db "$chart" -f node-values.yaml --set fullnameOverride=db,replicas=1 --no-hooks "$@" 2>/dev/null |
        quietly kubectl apply -f -
}

await_refusal() {
    await_log db-0.prepare "this release has had a cluster"
    is_empty db-0
}

step "no bootstrap while the marker cannot be read"
hold_pods db-0
apply_release
quietly kubectl delete rolebinding db-marker
start_pods db-0
await_log db-0.prepare "403 Forbidden"
is_empty db-0
apply_release
await_members 1
await has_field configmap/db-marker .data.created true
quietly ctl put key value
save_backup saved.db

step "the volume is lost, and the release is applied again"
apply_release --set autoCompactionRetention=2h
lose_volumes db-0
await_refusal

step "a restore needs no other step"
apply_release --set restore.file=/restore/saved.db,restore.claim=backups
quietly kubectl delete pod db-0
await_members 1
same "the restored key" value "$(ctl get key --print-value-only)"

step "the command in the log allows an empty cluster"
apply_release
lose_volumes db-0
await_refusal
eval "quietly $(kubectl logs db-0 -c prepare | grep -oP 'run: \Kkubectl patch .*' | tail -n 1)"
await_members 1
[ -z "$(ctl get key)" ] || fail "the cluster is not empty"
await has_field configmap/db-marker .data.created true

#!/usr/bin/env bash
# Runs the plain StatefulSet beside a release of the chart, and upgrades it from the last release, under a writer.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

endpoint=corestone.test.svc.cluster.local:2379
ctl() {
    client "$@"
}

# apply_manifest TREE TAG
apply_manifest() {
    sed "s|image: .*|image: $image:$2|; s|requests: {cpu.*|requests: {cpu: 100m, memory: 128Mi}|" \
        "$1/tuning/kubernetes/statefulset.yaml" | quietly kubectl apply -f -
    quietly kubectl rollout status statefulset corestone --timeout 4m
    check_writes
}

step "apply the manifest of the last release"
import_last_release
start_writer default
apply_manifest released "$version"

step "upgrade"
apply_manifest "$repository" first

step "the services and the budget ignore the chart's pods"
install_release --wait
check_selectors corestone
check_selectors db
check_writes

step "a release takes over the manifest's volumes, whose peer URLs lack the cluster's domain"
stop_writer
quietly kubectl delete -f "$repository/tuning/kubernetes/statefulset.yaml"
uninstall_release
quietly helm install corestone "$chart" -f node-values.yaml --wait
start_writer default

step "an empty pod joins those members, in place of its former one"
lose_volumes corestone-1
await_log corestone-1.promote "is a voter"
same "the voters" "$(seq -f 'corestone-%g false' 0 2)" "$(ctl member list | awk -F ', ' '{print $3, $6}' | sort)"
check_writes

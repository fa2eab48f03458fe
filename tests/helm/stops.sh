#!/usr/bin/env bash
# Checks that a deleted pod keeps its member running while the quorum needs it, under a writer.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

# check_stays POD: it has been deleted, and writes go on for longer than a member takes to stop.
check_stays() {
    await_log "$1.promote" "the quorum needs this member"
    await has_lines $(($(wc -l <acknowledged.default) + 40)) acknowledged.default
    check_pause default 5
}

step "an installation with a wrong image is corrected"
start_writer default
install_release --set image.tag=missing
for pod in db-{0,1,2}; do await_missing_image "$pod"; done
quietly upgrade --set image.tag=first
replace pod db-{0,1}
await_update first
members=$(ctl member list)

step "two pods are deleted at once"
replace pod db-{0,1}
await_update first

step "a second upgrade without the hook, while the second pod is slow to start"
hold_pods db-1
quietly upgrade --set image.tag=second
await has_tag db-1 second
quietly upgrade --set image.tag=third --no-hooks
check_stays db-2
start_pods db-1
await_update third

step "an eviction just after the hook has passed"
hold_pods db-0
await evict db-0
# Of two pods that are deleted together, either may stop first.
await has_field pod/db-0 .status.phase Pending
quietly upgrade --set image.tag=first --no-hooks
check_stays db-2
start_pods db-0
await_update first

for pod in db-{1,0}; do
    step "an update that is stuck on $pod is rolled back"
    hold_pods "$pod"
    quietly upgrade --set image.tag=second
    await has_tag "$pod" second
    quietly helm rollback db
    kubectl logs -l app.kubernetes.io/component=hook >hook.log
    grep -q "kubectl delete pod $pod.* db-2 stops.* 3600 s ends" hook.log || fail "the hook names no pod or no deadline: $(cat hook.log)"
    check_stays db-2
    replace pod "$pod"
    start_pods "$pod"
    await_update first
done

step "an administrator lets a needed member stop"
stop_pods db-0
hold_pods db-1
quietly kubectl delete pod db-1 --wait=false
check_stays db-1
quietly inside db-1.corestone pod allow-stop
await has_field pod/db-1 .status.phase Pending
start_pods db-{0,1}
await_members 3
check_writes_after_outage

step "all pods stop together"
quietly kubectl scale statefulset db --replicas 0
await has_pods 0 -l app.kubernetes.io/component=member
quietly kubectl scale statefulset db --replicas 3
await_members 3
check_writes_after_outage
same "the members" "$members" "$(ctl member list)"

step "the namespace is deleted while a member is down"
stop_writer
stop_pods db-0
quietly kubectl delete namespace test --timeout 2m

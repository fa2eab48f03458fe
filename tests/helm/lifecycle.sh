#!/usr/bin/env bash
# Takes a release with TLS, authentication and a sharded keyspace through its life, under a writer.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"
client_flags=(--cacert ca.crt --cert client/tls.crt --key client/tls.key)

step "start"
start_writer default
install_release -f "$here/values/secure.yaml"
# The very first response refuses a certificate that names no user.
await refused "permission denied" ./corestone ctl --endpoints db-0.db-peers.test.svc.cluster.local:2379 \
    --cacert ca.crt --cert api/tls.crt --key api/tls.key put intruder value
await_members 3
[ -z "$(ctl get intruder)" ] || fail "the cluster was open"
check_writes
quietly ctl keyspace create orders --shards 3
stop_writer
start_writer default orders
check_writes

step "the first pod loses its volume"
former=$(id_of db-0) before=$(disruptions_of 12)
lose_volumes db-0
await_log db-0.prepare "joining as learner"
await_members 3
[ "$former" != "$(id_of db-0)" ] || fail "the member has kept its ID"
same "the other pods' disruptions" "$before" "$(disruptions_of 12)"
check_writes

before=$(disruptions_of 012)
step "scale to 5"
quietly upgrade --set replicas=5
await_members 5
check_writes

step "two of five pods lose their volumes"
lose_volumes db-3 db-4
await_log db-4.prepare "joining as learner"
await_members 5
check_writes

step "scale to 3"
quietly upgrade --set replicas=3
await_members 3
check_writes

step "scale to 5 over the removed members' volumes, and roll that back"
quietly upgrade --set replicas=5
await_log db-4.prepare "which the cluster has removed"
await_members 5
quietly helm rollback db
await_members 3
same "the first pods' disruptions" "$before" "$(disruptions_of 012)"
check_writes

step "update"
members=$(ctl member list) before=$(pod_history | wc -l)
quietly upgrade --set image.tag=second
await_members 3
same "the members" "$members" "$(ctl member list)"
same "the order of the update" "$(printf 'db-%s deleted\ndb-%s ready\n' 2 2 1 1 0 0)" \
    "$(pod_history | tail -n "+$((before + 1))" | grep -oE 'db-[0-2] (deleted|ready)')"
check_writes

step "install again over the volumes"
uninstall_release
install_release -f "$here/values/secure.yaml"
await_members 3
same "the members" "$members" "$(ctl member list)"
check_writes_after_outage
stop_writer

step "start from the continuous backup"
is_archived() {
    local revision
    revision=$(client --keyspace "$1" get key/ --prefix --limit 1 -w json | grep -oP '"revision":\K\d+')
    ./corestone backup restore --from "$(volume_of backups)/first" --keyspace "$1" --to-revision "$revision" \
        --output "${1/\//-}.db"
}
for keyspace in default orders/{0,1,2}; do await is_archived "$keyspace"; done
uninstall_release
delete_volumes
install_release -f "$here/values/restored.yaml"
await_members 3
refused "user name is empty" client get key/
quietly inside db-0.promote backup restore --from /restore/first --keyspace orders --latest --output /tmp/orders
quietly ctl keyspace restore orders /tmp/orders
check_writes

step "a lost volume does not bring the backup back"
quietly ctl put later value
lose_volumes db-0
await_log db-0.prepare "joining as learner"
await_members 3
same "the later key" value "$(ctl get later --print-value-only)"
check_writes

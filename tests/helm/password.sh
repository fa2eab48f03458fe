#!/usr/bin/env bash
# Changes root's password as docs/helm.md says, in a release with a keyspace and a backup.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

step "start"
install_release --set auth.secret=root,backup.to=/backup/first,backup.claim=backups
await_members 3
quietly ctl keyspace create orders --shards 2
quietly ctl --keyspace orders put key before

step "change the password"
quietly client --user "root:$password" user passwd root --interactive=false <<<second
for keyspace in default orders; do
    refused "authentication failed" client --user "root:$password" --keyspace "$keyspace" get key
done
quietly kubectl patch secret root -p '{"stringData": {"password": "second"}}'
quietly kubectl delete pod -l app.kubernetes.io/component=backup
await ctl --keyspace orders put key after

step "the backup goes on"
is_archived() {
    rm -rf saved
    ./corestone backup restore --from "$(volume_of backups)/first" --keyspace orders --latest --output saved &&
        grep -rq after saved
}
await is_archived

step "a pod joins with the new password"
lose_volumes db-1
await_log db-1.prepare "joining as learner"
await_members 3
same "the key" after "$(client --user root:second --keyspace orders get key --print-value-only)"

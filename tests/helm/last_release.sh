#!/usr/bin/env bash
# Upgrades from the chart and the server of the last release in tests/releases.txt, under a writer.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

import_last_release

install_last_release() {
    start_writer default
    chart=released/tuning/helm install_release --set "image.tag=$version" "$@"
    await_update "$version"
    same "the version" "$("$CORESTONE_TEST_RELEASES/corestone-$version" --version)" "$(inside db-0.corestone --version)"
    members=$(ctl member list)
}

update_to() {
    quietly upgrade --set "image.tag=$1"
    await_update "$1"
    same "the members" "$members" "$(ctl member list)"
}

step "install $version"
install_last_release

step "upgrade"
update_to first

step "roll back to $version"
quietly helm rollback db
await_update "$version"

step "upgrade the chart, but keep the image"
update_to "$version"

step "upgrade twice in a row"
quietly upgrade --set image.tag=first
update_to second
check_one_at_a_time

step "install $version from a backup"
stop_writer
save_backup saved.db
uninstall_release
delete_volumes
install_last_release --set restore.file=/restore/saved.db,restore.claim=backups

step "upgrade with the values of the restore still set"
update_to first

step "a lost volume does not bring the backup back"
lose_volumes db-0
await_log db-0.prepare "joining as learner"
await_update first

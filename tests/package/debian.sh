#!/usr/bin/env bash
# Installs the Debian package $1, runs its service's command as the service would, upgrades and
# purges it. run.sh starts this in its own namespaces.
set -euo pipefail
# shellcheck source=tests/package/common.sh
source "$(dirname "$0")/common.sh"

# The installation goes to overlays, which end with the mount namespace.
mkdir layers
mount -t tmpfs none layers
for directory in etc usr var; do
    mkdir "layers/$directory" "layers/$directory.work"
    mount -t overlay none "/$directory" \
        -o "lowerdir=/$directory,upperdir=layers/$directory,workdir=layers/$directory.work"
done
# This hides the host's systemd from the package's scripts.
mount -t tmpfs none /run
mounted=layers
# Minimal systems configure dpkg to leave out man pages.
install_package() { dpkg --path-include='*' --install "$1" >>dpkg.log; }

start_service() {
    local unit=/usr/lib/systemd/system/corestone.service
    local -a environment command
    mapfile -t environment < <(sed -n 's/^Environment=//p' $unit && grep '^[A-Z]' /etc/default/corestone)
    read -ra command < <(sed -n 's/^ExecStart=//p' $unit)
    rm -f member.log
    setpriv --reuid corestone --regid corestone --clear-groups \
        env -i PATH=/usr/bin "${environment[@]}" "${command[@]}" 2>member.log &
    pids+=($!)
    await_ready member.log $!
}

PATH=/usr/sbin:/usr/bin:/sbin:/bin
install_package "$1"
expect "700 corestone" stat -c '%a %U' /var/lib/corestone
expect 'data\-dir' zcat /usr/share/man/man1/corestone.1.gz
expect etcd zcat /usr/share/man/man1/corestone-bench-compare.1.gz
[ -s /usr/share/bash-completion/completions/corestone ] || fail "no bash completion"
! command -v systemd-analyze >/dev/null || systemd-analyze verify --man=no corestone.service

printf '%s\n' ETCD_NAME=packaged ETCD_SPACE_RESERVE_BYTES=0 >>/etc/default/corestone
start_service
expect OK corestone ctl put greeting hello
expect hello corestone ctl get greeting
expect ops/s corestone-bench load --address 127.0.0.1:2379 --keys 10 --clients 2 --seconds 1
stop_all

install_package "$1"
start_service
expect packaged corestone ctl member list
expect hello corestone ctl get greeting
stop_all

dpkg --purge corestone >>dpkg.log
[ ! -e /usr/bin/corestone ] || fail "a purge leaves the binary"
[ -d /var/lib/corestone/data ] || fail "a purge deletes the data"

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

setting() {
    sed -n "s/^$1=//p" /usr/lib/systemd/system/corestone.service
}

# Starts the unit's command. As under ProtectSystem=strict, it can write only where the unit says.
spawn_service() {
    local -a environment command writable
    local path
    mapfile -t environment < <(setting Environment && grep '^[A-Z]' /etc/default/corestone)
    read -ra command < <(setting ExecStart)
    mapfile -t writable < <(setting StateDirectory | sed 's|^|/var/lib/|' &&
        setting LogsDirectory | sed 's|^|/var/log/|' && setting RuntimeDirectory | sed 's|^|/run/|')
    install -d -m 700 -o corestone "${writable[@]}"
    for path in $(setting ReadWritePaths); do
        [ ! -e "${path#-}" ] || writable+=("${path#-}")
    done
    : >member.log
    # shellcheck disable=SC2016
    writable_paths=${writable[*]} unshare --mount --wd / bash -ec '
        for path in $writable_paths; do mount --bind "$path" "$path"; done
        for path in /etc /usr /var /run; do mount -o remount,bind,ro "$path"; done
        exec "$@"' - setpriv --reuid corestone --regid corestone --clear-groups \
        env -i PATH=/usr/bin "${environment[@]}" "$@" "${command[@]}" 2>>member.log &
    pids+=($!)
}

start_service() {
    spawn_service "$@"
    await_ready member.log "${pids[-1]}"
}

# Prints the first text in a page of the installed manual that matches a pattern.
from_manual() {
    grep -m 1 -oP -e "$2" "/usr/share/doc/corestone/docs/$1"
}

PATH=/usr/sbin:/usr/bin:/sbin:/bin
install_package "$1"
expect "700 corestone" stat -c '%a %U' /var/lib/corestone
expect "600 root" stat -c '%a %U' /etc/default/corestone
expect 'data\-dir' zcat /usr/share/man/man1/corestone.1.gz
[ -s /usr/share/bash-completion/completions/corestone ] || fail "no bash completion"
! command -v systemd-analyze >/dev/null || systemd-analyze verify --man=no corestone.service

printf '%s\n' ETCD_NAME=packaged ETCD_SPACE_RESERVE_BYTES=0 >>/etc/default/corestone

# Debian's etcd keeps its data here, where only its own user can look.
install -D /dev/null /var/lib/etcd/default/member/snap/db
for mode_and_error in "700:/var/lib/etcd may hold one" "755:/var/lib/etcd/default holds one"; do
    chmod "${mode_and_error%:*}" /var/lib/etcd
    spawn_service
    await_refusal "${mode_and_error#*:}" member.log "${pids[-1]}"
done

audit_log=$(from_manual audit-log.md '--audit-log \K/\S+')
socket=$(from_manual networking.md 'unix:///[\w/.]+')
start_service ETCD_PREVIOUS_DATA_DIR= "ETCD_AUDIT_LOG=$audit_log" \
    "ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379,$socket" ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379
expect OK corestone ctl --endpoints "$socket" put greeting hello
await_line greeting "$audit_log" "${pids[-1]}"
expect hello corestone ctl get greeting
if [ -e /usr/bin/corestone-bench ]; then
    expect etcd zcat /usr/share/man/man1/corestone-bench-compare.1.gz
    expect ops/s corestone-bench load --address 127.0.0.1:2379 --keys 10 --clients 2 --seconds 1
fi
stop_all

# Release 0.2.4 let everyone read the settings.
chmod 644 /etc/default/corestone
cp /etc/default/corestone{,.dpkg-old}
install_package "$1"
for file in /etc/default/corestone{,.dpkg-old}; do expect 640 stat -c %a "$file"; done
start_service
expect packaged corestone ctl member list
expect hello corestone ctl get greeting
stop_all

# An import writes beside etcd's files.
rm -r /var/lib/etcd/default
chown corestone: /var/lib/etcd
start_service "ETCD_DATA_DIR=$(from_manual import.md '--data-dir \K/\S+')"
expect OK corestone ctl put greeting hello
stop_all

dpkg --purge corestone >>dpkg.log
[ ! -e /usr/bin/corestone ] || fail "a purge leaves the binary"
[ -d /var/lib/corestone/data ] || fail "a purge deletes the data"

#!/bin/sh
# Process 1 of the host that memory.sh emulates. The suite also runs it in place of the product, which it
# then starts in a cgroup of its own.
set -eu
groups=/sys/fs/cgroup

if [ $$ != 1 ]; then
    if [ "$1" != ctl ]; then
        mkdir "$groups/$$"
        echo 512M >"$groups/$$/memory.max"
        echo $$ >"$groups/$$/cgroup.procs"
    fi
    exec corestone "$@"
fi

export PATH=/bin
/bin/busybox --install -s /bin
mkdir -p /dev /proc /sys /data
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
exec >/dev/ttyS1 2>&1
stty -F /dev/ttyS1 raw
# The kernel panics if process 1 ends.
trap 'echo "failed: see above"; sleep 3600' EXIT
mount -t cgroup2 cgroup "$groups"
echo +memory >"$groups/cgroup.subtree_control"
ip link set lo up
# As on a large host, the limit for all sockets must not step in first.
echo 1000000 1000000 1000000 >/proc/sys/net/ipv4/tcp_mem
# shellcheck disable=SC3045 # BusyBox has it.
ulimit -n 20000
until [ -b /dev/nvme0n1 ]; do sleep 0.5; done
# At /tmp, it would hide the schema of a checkout that is there.
mount -t ext4 /dev/nvme0n1 /data
export TMPDIR=/data

status=0
CORESTONE_TEST_BINARY=/init CORESTONE_TEST_CGROUP_MIB=512 CORESTONE_TEST_FLOOD=$(cat /floods) \
    memory --nocapture --test-threads 1 two_thousand_watchers no_call_takes || status=$?
echo "the largest peak, with the page cache, was $(($(sort -n "$groups"/*/memory.peak | tail -n 1) >> 20)) MiB"
grep -x 'oom_kill [1-9][0-9]*' "$groups"/*/memory.events && status=1
[ "$status" = 0 ]
echo finished
exec sleep 3600

#!/usr/bin/env bash
# Tests a member in an emulated host with 16 CPUs, SMT, two NUMA nodes and an NVMe drive with sectors of
# 4 KiB. It is reset during writes, and must then hold every acknowledged one.
# init.sh runs inside it, and checks the placement. Emulation says nothing about speed.
#
# Usage: run.sh CORESTONE STATIC_BUSYBOX KERNEL_IMAGE
set -euo pipefail
corestone=$(realpath "$1") busybox=$(realpath "$2") kernel=$(realpath "$3")
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/large_host/emulator.sh
source "$here/emulator.sh"

machine=(-smp "sockets=2,cores=4,threads=2" -m 2G)
for node in 0 1; do
    machine+=(-object "memory-backend-ram,id=ram$node,size=1G" -numa "node,nodeid=$node,memdev=ram$node"
        -numa "cpu,node-id=$node,socket-id=$node")
done
add_program "$corestone" corestone
make_images "$here/init.sh"
boot write 40 acknowledged 600 "${machine[@]}"
boot read 1 finished 600 "${machine[@]}"
grep -h '^placed' write.log read.log
# A line without its full stop was cut short by the reset.
sed -n 's/^acknowledged \(.*\)\.$/\1/p' write.log | sort >acknowledged
sed -n 's/^stored //p' read.log | sort >stored
[ -s acknowledged ] || fail "no write was acknowledged"
lost=$(comm -23 acknowledged stored)
[ -z "$lost" ] || fail "these acknowledged writes were lost: $lost"
echo "${kernel##*/}: all $(wc -l <acknowledged) acknowledged writes survived the reset"

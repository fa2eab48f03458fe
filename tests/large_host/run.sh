#!/usr/bin/env bash
# Tests a member in an emulated host with 16 CPUs, SMT, two NUMA nodes and an NVMe drive with sectors of
# 4 KiB. The host has no network. It is reset during writes, and must then hold every acknowledged one.
# init.sh runs inside it, and checks the placement. Emulation says nothing about speed.
#
# Usage: run.sh CORESTONE STATIC_BUSYBOX KERNEL_IMAGE
# It needs qemu-system-x86, cpio, binutils and e2fsprogs, and a kernel with NVMe and ext4 built in.
set -euo pipefail
corestone=$(realpath "$1") busybox=$(realpath "$2") kernel=$(realpath "$3")
init=$(dirname "$(realpath "$0")")/init.sh
work=$(mktemp -d)
qemu=
trap 'cut_power; rm -rf "$work"' EXIT
trap 'fail interrupted' INT TERM
cd "$work"

cut_power() {
    [ -z "$qemu" ] || { kill -KILL "$qemu" && wait "$qemu"; } 2>/dev/null || true
    qemu=
}

fail() {
    tail -n 40 ./*.log >&2
    echo "${kernel##*/}: $1" >&2
    exit 1
}

make_images() {
    install -D "$busybox" root/bin/busybox
    install "$init" root/init
    ln -s busybox root/bin/sh
    strip -o root/bin/corestone "$corestone"
    for library in $(ldd "$corestone" | grep -oE '/[^ ]+'); do
        install -D "$library" "root$library"
    done
    chmod -R a+rX root
    (cd root && find . | cpio --create --format=newc --owner=0:0 --quiet) >initramfs
    mkfs.ext4 -q -b 4096 drive 4G >/dev/null
}

# Boots into PHASE, and cuts the power once PHASE.log has COUNT lines that begin with WORD.
boot() {
    local phase=$1 count=$2 word=$3 deadline=$((SECONDS + 600)) nodes=()
    for node in 0 1; do
        nodes+=(-object "memory-backend-ram,id=ram$node,size=1G" -numa "node,nodeid=$node,memdev=ram$node"
            -numa "cpu,node-id=$node,socket-id=$node")
    done
    touch "$phase.log"
    # With a thread per CPU, QEMU 7.2 can crash a kernel that patches its own code. The emulated CPUs
    # therefore share one thread, and the kernel must not judge its timers.
    qemu-system-x86_64 -nodefaults -nic none -display none -no-reboot -machine q35 -accel tcg,thread=single \
        -cpu Westmere -smp sockets=2,cores=4,threads=2 -m 2G "${nodes[@]}" \
        -drive id=data,file=drive,format=raw,if=none \
        -device nvme,serial=data,drive=data,logical_block_size=4096,physical_block_size=4096 \
        -serial file:kernel.log -serial "file:$phase.log" -kernel "$kernel" -initrd initramfs \
        -append "console=ttyS0 quiet panic=-1 no_timer_check tsc=reliable nowatchdog cryptomgr.notests PHASE=$phase" &
    qemu=$!
    until [ "$(grep -c "^$word" "$phase.log")" -ge "$count" ]; do
        if grep -q '^failed' "$phase.log" || ! kill -0 "$qemu" || [ "$SECONDS" -ge "$deadline" ]; then
            fail "the $phase phase failed or timed out"
        fi
        sleep 0.2
    done
    cut_power
    if grep -q '^failed' "$phase.log"; then
        fail "the $phase phase failed"
    fi
    grep '^placed' "$phase.log"
}

make_images
boot write 40 acknowledged
boot read 1 finished
# A line without its full stop was cut short by the reset.
sed -n 's/^acknowledged \(.*\)\.$/\1/p' write.log | sort >acknowledged
sed -n 's/^stored //p' read.log | sort >stored
[ -s acknowledged ] || fail "no write was acknowledged"
lost=$(comm -23 acknowledged stored)
[ -z "$lost" ] || fail "these acknowledged writes were lost: $lost"
echo "${kernel##*/}: all $(wc -l <acknowledged) acknowledged writes survived the reset"

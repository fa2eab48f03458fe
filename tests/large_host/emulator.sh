#!/usr/bin/env bash
# What the tests in an emulated host share. Source it with $busybox and $kernel set. It changes to a
# temporary directory, whose folder root/ becomes the host's initial file system. The host has no network.
# It needs qemu-system-x86, cpio, binutils and e2fsprogs, and a kernel with NVMe and ext4 built in.
work=$(mktemp -d)
qemu=
trap 'cut_power; rm -rf "$work"' EXIT
trap 'fail interrupted' INT TERM
cd "$work" || exit

cut_power() {
    [ -z "$qemu" ] || { kill -KILL "$qemu" && wait "$qemu"; } 2>/dev/null || true
    qemu=
}

fail() {
    grep -ah -A 2 ' panicked at ' ./*.log >&2 || true
    tail -n 40 ./*.log >&2
    echo "${kernel:?}: $1" >&2
    exit 1
}

# Installs the program $1 as /bin/$2, with its libraries.
add_program() {
    local library
    mkdir -p root/bin
    strip -o "root/bin/$2" "$1"
    for library in $(ldd "$1" | grep -oE '/[^ ]+'); do
        install -D "$library" "root$library"
    done
}

# Packs root/ with the script $1 as process 1, and makes an empty drive.
make_images() {
    install -D "${busybox:?}" root/bin/busybox
    install "$1" root/init
    ln -s busybox root/bin/sh
    chmod -R a+rX root
    (cd root && find . | cpio --create --format=newc --owner=0:0 --quiet) >initramfs
    mkfs.ext4 -q -b 4096 drive 4G >/dev/null
}

# Boots into PHASE, and cuts the power once PHASE.log has COUNT lines that begin with WORD. It fails after
# SECONDS, or at a line that begins with "failed". The further arguments are QEMU's.
boot() {
    local phase=$1 count=$2 word=$3 deadline=$((SECONDS + $4))
    touch "$phase.log"
    # With a thread per CPU, QEMU 7.2 can crash a kernel that patches its own code. The emulated CPUs
    # therefore share one thread, and the kernel must not judge its timers.
    qemu-system-x86_64 -nodefaults -nic none -display none -no-reboot -machine q35 -accel tcg,thread=single \
        -cpu Westmere "${@:5}" -drive id=data,file=drive,format=raw,if=none \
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
}

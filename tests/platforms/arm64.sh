#!/usr/bin/env bash
# Tests a member in an emulated arm64 host: alone, on the newest fixture, and beside two members of this
# machine. It needs root, qemu-system-arm, cpio, e2fsprogs, ip and etcdctl, and runs in a network namespace.
#
# Usage: arm64.sh STATIC_ARM64_CORESTONE NATIVE_CORESTONE SYSTEM
# The directory SYSTEM holds the files of Debian's busybox-static and cloud kernel for arm64.
set -euo pipefail
[ $$ = 1 ] || exec unshare --net --pid --mount-proc --kill-child "$0" "$@"
emulated=$(realpath "$1") native=$(realpath "$2") system=$(realpath "$3")
# shellcheck source=tests/package/common.sh
source "$(dirname "$0")/../package/common.sh"

host=10.0.0.1 guest=10.0.0.2
# The long election timeout also keeps slow requests from timing out.
flags=(--cores=2 --election-timeout=5000 --space-reserve-bytes=0)
export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s

await() {
    local deadline=$((SECONDS + 180))
    until "$@" >awaited.log 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "this did not succeed in time: $*"
        sleep 0.2
    done
}

# Runs a command line in the emulated host, and prints its output.
in_guest() {
    { echo "$*; exit" >&0 && cat; } <>"/dev/tcp/$guest/23"
}

boot() {
    local fixture
    fixture=$(printf '%s\n' "$repository"/tests/fixtures/format-* | sort -V | tail -n 1)
    install -D "$emulated" root/bin/corestone
    install "$system/bin/busybox" root/bin
    ln -s busybox root/bin/sh
    install "$repository/tests/platforms/arm64-init.sh" root/init
    (cd "$system" && find lib/modules/ \( -name 'virtio*.ko' -o -name '*failover.ko' \) -exec cp --parents -t "$work/root" {} +)
    (cd root && find . | cpio --create --format=newc --quiet) >initramfs
    tar -x -f "$fixture/fixture.tar.gz" --one-top-level=disk/fixture
    mkfs.ext4 -q -d disk drive 8G >/dev/null
    ip link set lo up
    ip tuntap add tap0 mode tap
    ip address add "$host/24" dev tap0
    ip link set tap0 up
    qemu-system-aarch64 -nodefaults -display none -no-reboot -machine virt -cpu neoverse-n1 -smp 2 -m 2G \
        -accel tcg,thread=single -drive id=data,file=drive,format=raw,if=none -device virtio-blk-device,drive=data \
        -netdev tap,id=link,ifname=tap0,script=no,downscript=no -device virtio-net-device,netdev=link \
        -serial file:kernel.log -kernel "$system"/boot/vmlinuz-* -initrd initramfs \
        -append "console=ttyAMA0 quiet panic=-1 nowatchdog cryptomgr.notests" &
    pids+=($!)
    await in_guest true
    expect linux/aarch64 in_guest corestone --version
}

# start_emulated LOG FLAG...
start_emulated() {
    in_guest corestone "${flags[@]}" --{listen,advertise}-client-urls="http://$guest:2379" "${@:2}" '2>&1' >"$1" &
    emulated_job=$!
    await_ready "$1" "$emulated_job"
}

kill_emulated() {
    in_guest killall -KILL corestone
    wait "$emulated_job"
}

# start_native LOG PORT FLAG...
start_native() {
    "$native" "${flags[@]}" --{listen,advertise}-client-urls="http://$host:$2" "${@:3}" 2>"$1" &
    pids+=($!)
}

# ctl ENDPOINT WORD...
ctl() {
    "$native" ctl --endpoints "$@"
}

check_durability() {
    local driver
    for driver in uring portable; do
        start_emulated "$driver.log" --data-dir=$driver --io-driver=$driver
        expect OK etcdctl --endpoints $guest:2379 put greeting hello
        kill_emulated
        start_emulated "$driver-restarted.log" --data-dir=$driver --io-driver=$driver
        expect hello etcdctl --endpoints $guest:2379 get greeting
        kill_emulated
        echo "the $driver driver keeps a put through kill -9"
    done
}

print_fixture() {
    local keyspace
    for keyspace in default plain sharded packed wide computed; do
        ctl "$1" --keyspace=$keyspace get --prefix ''
    done
    ctl "$1" --keyspace=guarded --user=root:secret get stamped
}

check_fixture() {
    start_native native-fixture.log 2379 --data-dir=disk/fixture/data
    await_ready native-fixture.log $!
    start_emulated fixture.log --data-dir=fixture/data
    print_fixture $host:2379 >expected
    print_fixture $guest:2379 | cmp - expected || fail "the architectures read the fixture differently"
    expect in-the-wal cat expected
    kill_emulated
    echo "the newest fixture has the same $(wc -c <expected) bytes of keys and values"
}

# Values that are stored inline, packed and in overflow runs, under short and long keys.
write_through() {
    local size number
    for size in 10 1100 20000; do
        for number in {1..20}; do
            ctl "$1" put "$(printf "%0$((number * number * 5))d" $size)" "$(printf "%0${size}d" "$number")"
        done
    done
    ctl "$1" add counter 7
    ctl "$1" del --prefix "$(printf %01500d 0)"
}

# A meta page holds the checksums of the roots, which depend on every other page.
has_equal_meta_pages() {
    in_guest head -c 8192 arm/default.pages >meta
    cmp -n 8192 meta one/default.pages && cmp -n 8192 meta two/default.pages
}

check_cluster() {
    local cluster=--initial-cluster=one=http://$host:3380,two=http://$host:4380,arm=http://$guest:2380 endpoint
    start_native one.log 3379 --{name,data-dir}=one --{listen,initial-advertise}-peer-urls=http://$host:3380 "$cluster"
    start_native two.log 4379 --{name,data-dir}=two --{listen,initial-advertise}-peer-urls=http://$host:4380 "$cluster"
    start_emulated arm.log --{name,data-dir}=arm --{listen,initial-advertise}-peer-urls=http://$guest:2380 "$cluster"
    for endpoint in $guest:2379 $host:3379 $host:4379; do
        write_through "$endpoint" >/dev/null
    done
    ctl $guest:2379 compaction --physical 100
    expect OK ctl $guest:2379 put last "the last write"
    await grep -q "the last write" one/default.pages
    await has_equal_meta_pages
    kill_emulated
    in_guest tar -c arm | tar -x
    "$native" inspect pages arm
    # A member whose pages differ would replace them with a peer's.
    ! grep -E '"msg":"[^"]*(inconsistency|snapshot|protocol error)' {one,two,arm}.log || fail "the members disagreed"
    echo "the three members have equal pages"
}

boot
check_durability
check_fixture
check_cluster

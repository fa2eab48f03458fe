#!/bin/sh
# Process 1 of the host that run.sh emulates. It prepares the host, and runs itself again as an ordinary
# user for the PHASE on the kernel's command line. run.sh reads its output from a serial port.
set -eu

fail() {
    tail -n 10 /tmp/log || true
    echo "failed: $1"
    exit 1
}

# run.sh sets the time limit.
wait_until() {
    until "$@"; do sleep 0.5; done
}

prepare_host() {
    /bin/busybox --install -s /bin
    mkdir -p /dev /proc /sys /etc /tmp /data
    mount -t devtmpfs dev /dev
    mount -t proc proc /proc
    mount -t sysfs sys /sys
    exec >/dev/ttyS1 2>&1
    stty -F /dev/ttyS1 raw
    ip link set lo up
    wait_until test -b /dev/nvme0n1
    [ "$(cat /sys/block/nvme0n1/queue/logical_block_size)" = 4096 ] || fail "the drive is not 4Kn"
    mount -t ext4 /dev/nvme0n1 /data
    echo 'member:x:1000:1000::/data:/bin/sh' >/etc/passwd
    echo 'member:x:1000:' >/etc/group
    chown member /data /tmp
}

ctl() {
    corestone ctl --dial-timeout 60s --command-timeout 120s "$@" </dev/null
}

is_ready() {
    kill -0 "$member" || fail "the member has ended"
    grep -qs 'ready to serve client requests' /tmp/log
}

start_member() {
    # The long election timeout also keeps slow requests from timing out.
    corestone --data-dir /data/member --io-driver uring --election-timeout 10000 "$@" >/tmp/log 2>&1 &
    member=$!
    echo "started the member as $(id -un) on Linux $(uname -r)"
    wait_until is_ready
}

# Prints the name and CPUs of each thread that may not use all CPUs.
confined_threads() {
    cat /proc/"$member"/task/*/status 2>/dev/null |
        awk '/^Name:/ { name = $2 } /^Cpus_allowed_list:/ && $2 != "0-15" { print name, $2 }' | sort
}

# Prints the same for the cores, according to the log.
logged_pins() {
    core=0
    for cpu in $cpus; do
        grep -q "unpinned a core.*\"core\":${core}[,}]" /tmp/log || echo "core-$core $cpu"
        core=$((core + 1))
    done
}

only_cores_are_pinned() {
    confined=$(confined_threads)
    [ "$confined" = "$(logged_pins)" ] || { echo "confined threads: $confined" && false; }
}

# Checks that the cores have CORES physical cores in NODES nodes.
check_placement() {
    list=$(sed -n 's/.*"core-cpus":\[\([0-9,]*\)\].*/\1/p' /tmp/log)
    cpus=$(echo "$list" | tr , ' ')
    cd /sys/devices/system/cpu
    [ "$(cat smt/active)" = 1 ] || fail "the host has no SMT"
    physical=$(for cpu in $cpus; do cat "cpu$cpu/topology/core_cpus_list"; done | sort -u | wc -l)
    nodes=$(for cpu in $cpus; do basename "cpu$cpu"/node*; done | sort -u | wc -l)
    [ "$physical $nodes" = "$1 $2" ] || fail "CPUs $list are $physical physical cores in $nodes nodes"
    grep -qs '^iou-wrk' /proc/"$member"/task/*/comm || fail "io_uring has no threads"
    wait_until only_cores_are_pinned
    echo "placed on CPUs $list: physical cores $physical, NUMA nodes $nodes"
}

write_for_ever() {
    number=0
    while ctl --keyspace users put "key-$1-$number" "value-$1-$number" >/dev/null; do
        echo "acknowledged key-$1-$number value-$1-$number."
        number=$((number + 1))
    done
    fail "a put was refused"
}

if [ $$ = 1 ]; then
    export PATH=/bin
    prepare_host
    su member -c /init 2>&1 | cat
    # The kernel panics if process 1 ends.
    exec sleep 3600
fi
[ "$0" = /init ] || fail "this script runs only inside the emulated host; use run.sh"
trap '[ $? = 0 ] || echo "failed: see above"' EXIT
case ${PHASE:?} in
write)
    start_member --cores 8 --pin
    ctl keyspace create users --shards 8
    ctl --keyspace users del --prefix key-
    check_placement 8 2
    corestone doctor --data-dir /data/member --json --skip sync-latency | tr -d ' \n' |
        grep -qF "\"core_cpus\":[$list]" || fail "doctor does not show CPUs $list"
    for writer in a b c d; do write_for_ever $writer & done
    wait
    ;;
read)
    start_member
    ctl --keyspace users get --prefix key- >/tmp/stored
    check_placement 4 1
    awk 'NR % 2 { key = $0; next } { print "stored", key, $0 }' /tmp/stored
    echo finished
    ;;
esac

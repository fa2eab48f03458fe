#!/usr/bin/env bash
# Measures Go programs against one new member on this machine, and prints a table of medians.
#
#   client/go/bench/run.sh clients CORESTONE [FLAG...]   puts through etcd's client, the adapter and the Go client
#   client/go/bench/run.sh ycsb CORESTONE ETCD           go-ycsb's workloads A, B, C and F, in operations per second
#
# The member gets the first half of the CPUs, and the program the rest. The data is under TMPDIR. The
# variables below change the defaults. Each YCSB measurement has a newly loaded member.
set -euo pipefail
: "${RECORDS:=51200}" "${OPERATIONS:=204800}" "${THREADS:=256}" "${ROUNDS:=3}" "${SHARDS:=4}" "${WORKLOADS:=a b c f}"
half=$(($(nproc) / 2))
: "${SERVER_CPUS:=0-$((half > 0 ? half - 1 : 0))}" "${CLIENT_CPUS:=$half-$(($(nproc) - 1))}"

fail() {
    echo "$1" >&2
    exit 1
}

[[ ${1:-} == clients && $# -ge 2 || ${1:-} == ycsb && $# == 3 ]] || fail "$(sed -n '4,5s/^# *//p' "$0")"
here=$(dirname "$(realpath "$0")")
corestone=$2
work=$(mktemp -d)
# A loopback address of its own keeps the load away from any other member.
host=http://127.$((64 + ($$ >> 16))).$(($$ >> 8 & 255)).$(($$ & 255))
url=$host:17101
member=

stop() {
    [ -z "$member" ] || { kill "$member" && wait "$member"; } || true
    member=
    rm -rf "$work/data"
}
trap 'stop; rm -rf "$work"' EXIT

start() {
    taskset -c "$SERVER_CPUS" "$@" --name m --data-dir "$work/data" --quota-backend-bytes 8000000000 \
        --listen-client-urls "$url" --advertise-client-urls "$url" --listen-peer-urls "$host:17102" \
        --initial-advertise-peer-urls "$host:17102" --initial-cluster "m=$host:17102" 2>"$work/log" &
    member=$!
    for _ in {1..600}; do
        kill -0 "$member" || break
        curl -fs --noproxy '*' --max-time 5 -o /dev/null "$url/health" && return
        sleep 0.1
    done
    fail "$1 did not start: $(tail "$work/log")"
}

start_corestone() {
    start "$corestone" --listen-binary-urls "$host:17103" "$@"
}

# measure WORKLOAD COLUMN DRIVER [KEYSPACE] adds one rate to the file of that cell, and stops the member.
measure() {
    local phase
    for phase in load run; do
        taskset -c "$CLIENT_CPUS" "$work/ycsb" "$phase" "$3" "$workloads/workload$1" "$3.endpoints=$url" \
            "corestone.keyspace=${4:-}" "recordcount=$RECORDS" "operationcount=$OPERATIONS" "threadcount=$THREADS" \
            silence=false >"$work/output" || fail "$(tail "$work/output")"
        ! grep -m 3 'operation err\|_ERROR' "$work/output" >&2 || fail "operations of workload $1 failed"
    done
    # go-ycsb's own total counts a read-modify-write twice.
    awk -v count="$OPERATIONS" '/^Seconds:/ { printf "%d\n", count / $2 }' "$work/output" >>"$work/$1.$2"
    stop
}

go -C "$here" build -o "$work/" "./$1"
if [ "$1" = clients ]; then
    start_corestone
    taskset -c "$CLIENT_CPUS" "$work/clients" -endpoints "$url" "${@:3}"
    exit
fi

((RECORDS % THREADS == 0 && OPERATIONS % THREADS == 0)) || fail "RECORDS and OPERATIONS must be multiples of THREADS"
workloads=$(go -C "$here" list -m -f '{{.Dir}}' github.com/pingcap/go-ycsb)/workloads
echo "| Workload | etcd | corestone, etcd's client | corestone, Go client | corestone, Go client, $SHARDS shards |"
echo "|---|---|---|---|---|"
for workload in $WORKLOADS; do
    for _ in $(seq "$ROUNDS"); do
        start "$3"
        measure "$workload" 1 etcd
        start_corestone
        measure "$workload" 2 etcd
        start_corestone
        measure "$workload" 3 corestone
        start_corestone --cores "$(taskset -c "$SERVER_CPUS" nproc)"
        "$corestone" ctl --endpoints "$url" keyspace create sharded --shards "$SHARDS" >/dev/null
        measure "$workload" 4 corestone sharded
    done
    row="| ${workload^^} |"
    for cell in "$work/$workload".*; do
        row+=" $(sort -n "$cell" | sed -n "$((ROUNDS / 2 + 1))p") |"
    done
    echo "$row"
done

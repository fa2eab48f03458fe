#!/usr/bin/env bash
# Starts a cluster of three members on this machine, for experiments. Ctrl-C stops them all, and the
# next start reuses their data.
#
#   tuning/three-members.sh [DIRECTORY] [FLAG...]
#
# DIRECTORY holds their data and logs (default ./corestone.three); flags go to every member.
# CORESTONE names the binary. The default is the corestone on the PATH or, without one, a new build.
# Undo: remove DIRECTORY.
set -euo pipefail

here=$(cd "$(dirname "$0")/.." && pwd)
directory=corestone.three
if [[ ${1:--} != -* ]]; then
    directory=$1
    shift
fi
if [ -z "${CORESTONE:-}" ] && ! CORESTONE=$(command -v corestone); then
    cargo build --release --quiet --manifest-path "$here/Cargo.toml" -p corestone
    CORESTONE=${CARGO_TARGET_DIR:-$here/target}/release/corestone
fi
mkdir -p "$directory"

# Member n: clients on n2379, peers on n2380.
cluster=""
for n in 1 2 3; do
    cluster+="${cluster:+,}m$n=http://127.0.0.1:${n}2380"
done

pids=()
stop() {
    trap - INT TERM HUP
    # A leader transfers leadership before it exits, if another member is still running.
    kill "${pids[@]}" 2>/dev/null || true
    wait
}
trap 'stop; exit 0' INT TERM HUP

# Each member gets its own session, so that Ctrl-C reaches only this script, which signals each member
# once. A second signal would make a member exit without transferring leadership.
for n in 1 2 3; do
    setsid "$CORESTONE" --name "m$n" --data-dir "$directory/m$n" \
        --listen-client-urls "http://127.0.0.1:${n}2379" \
        --advertise-client-urls "http://127.0.0.1:${n}2379" \
        --listen-peer-urls "http://127.0.0.1:${n}2380" \
        --initial-advertise-peer-urls "http://127.0.0.1:${n}2380" \
        --initial-cluster "$cluster" --initial-cluster-state new \
        "$@" 2>>"$directory/m$n.log" &
    pids+=($!)
    echo "m$n: process ${pids[-1]}, clients http://127.0.0.1:${n}2379, log $directory/m$n.log"
done
echo "export ETCDCTL_ENDPOINTS=127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379"

# The script runs until all members have exited, so you can kill one to watch a failover.
wait "${pids[@]}" || true
for pid in "${pids[@]}"; do
    while kill -0 "$pid" 2>/dev/null; do
        wait "$pid" || true
    done
done

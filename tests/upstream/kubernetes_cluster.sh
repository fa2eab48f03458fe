#!/usr/bin/env bash
# Runs a Kubernetes control plane on corestone or etcd: tests/upstream/kubernetes_cluster.sh PROGRAM...
#
# Each PROGRAM in turn backs a new Kubernetes 1.37 cluster: API server, controller manager, scheduler, and 50
# nodes simulated by kwok. The script starts 1,500 pods, replaces them, replaces them again while the store is
# killed with SIGKILL and restarted, and deletes them. It prints the duration of each phase and the store's CPU
# time, and exits with 1 if pods are missing or left over.
# Requires Go, openssl, curl, and 8 GB of disk for the first run. Set WORK to a directory to reuse the builds.
set -euo pipefail

[ $# -ge 1 ] || { sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 2; }
# shellcheck source=tests/upstream/kubernetes_common.sh
source "$(dirname "$0")/kubernetes_common.sh"

start_store() {
    start store "$program" --name=m0 --data-dir="$run/data" \
        --listen-client-urls="http://127.0.0.1:$port" --advertise-client-urls="http://127.0.0.1:$port" \
        --listen-peer-urls="http://127.0.0.1:$((port + 1))" \
        --initial-advertise-peer-urls="http://127.0.0.1:$((port + 1))" \
        --initial-cluster="m0=http://127.0.0.1:$((port + 1))"
    store=$!
}

cpu_ms() { awk -v tick="$(getconf CLK_TCK)" '{print ($14 + $15) * 1000 / tick}' "/proc/$store/stat"; }

# Prints the elapsed time and the store's CPU time since start_phase: report_phase DESCRIPTION
report_phase() {
    echo "$(basename "$program"), $1: $(($(date +%s%3N) - begin_ms)) ms," \
        "store CPU time $(($(cpu_ms) - begin_cpu_ms)) ms"
}
start_phase() { begin_ms=$(date +%s%3N) begin_cpu_ms=$(cpu_ms); }
replace_pods() {
    "$work/bin/kubectl" set env deployment --all GENERATION=2 > /dev/null && all_rolled_out
}
replace_pods_during_a_kill() {
    "$work/bin/kubectl" set env deployment --all GENERATION=3 > /dev/null
    stop KILL "$store"
    start_store
    # kwok does not retry requests that failed during the outage, but it lists all pods when it starts.
    stop TERM "$kwok"
    start_nodes
    all_rolled_out
}
delete_pods() {
    "$work/bin/kubectl" scale deployment --all --replicas=0 > /dev/null
    timeout 300 sh -c "while [ -n \"\$('$work/bin/kubectl' get pods --no-headers 2>/dev/null)\" ]; do sleep 0.5; done"
}

status=0
for program; do
    program=$(realpath "$program") run=$(mktemp -d -p "$work")
    start_store
    start_control_plane "http://127.0.0.1:$port"
    start_phase
    create_pods
    report_phase "$((deployments * replicas)) pods started"
    start_phase
    replace_pods
    report_phase "all replaced"
    start_phase
    replace_pods_during_a_kill
    took_ms=$(($(date +%s%3N) - begin_ms))
    running=$(pods Running)
    echo "$(basename "$program"), replaced again during a SIGKILL of the store: $took_ms ms, $running pods running"
    [ "$running" = $((deployments * replicas)) ] || status=1
    start_phase
    delete_pods
    report_phase "all stopped"
    [ "$(pods)" = 0 ] || status=1
    stop_all
done
exit $status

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
work=$(realpath "${WORK:-$(mktemp -d)}")
kubernetes=v1.37.3 staging=v0.37.3 kwok_version=v0.8.0
port=${PORT:-31379}
nodes=50 deployments=30 replicas=50
mkdir -p "$work/bin"

# Builds programs from a Go module: DIRECTORY MODULE@VERSION PACKAGE...
build() {
    local directory=$1 module=$2 package
    shift 2
    mkdir -p "$work/$directory"
    (
        cd "$work/$directory"
        [ -f go.mod ] || go mod init "$directory" 2>/dev/null
        # Kubernetes requires its staging modules at v0.0.0, so replace them with real versions.
        go mod download -json "$module" | sed -n 's/.*"GoMod": "\(.*\)".*/\1/p' > go.mod.path
        awk '$1 ~ /^k8s\.io\// && $2 == "v0.0.0" {print $1}' "$(cat go.mod.path)" | sort -u | while read -r part; do
            go mod edit -replace "$part=$part@$staging"
        done
        { echo '//go:build tools'; echo 'package tools'; for package; do echo "import _ \"$package\""; done; } > tools.go
        go mod edit -require "$module"
        export GOFLAGS=-mod=mod
        go mod tidy -e 2>/dev/null
        go build -ldflags "-s -w -X k8s.io/component-base/version.gitVersion=$kubernetes" -o "$work/bin/" "$@"
    )
}
commands=k8s.io/kubernetes/cmd
[ -x "$work/bin/kubectl" ] || build kubernetes "k8s.io/kubernetes@$kubernetes" \
    $commands/kube-apiserver $commands/kube-controller-manager $commands/kube-scheduler $commands/kubectl
[ -x "$work/bin/kwok" ] || build kwok "sigs.k8s.io/kwok@$kwok_version" sigs.k8s.io/kwok/cmd/kwok

stages=$(cd "$work/kwok" && GOFLAGS=-mod=mod go list -m -f '{{.Dir}}' sigs.k8s.io/kwok)/kustomize/stage
for stage in node/fast/node-initialize pod/fast/pod-ready pod/fast/pod-complete pod/fast/pod-delete; do
    cat "$stages/$stage.yaml"
    printf '\n---\n'
done > "$work/stages.yaml"
openssl genrsa -out "$work/key" 2048 2>/dev/null
openssl rsa -in "$work/key" -pubout -out "$work/key.pub" 2>/dev/null
echo 'secret,admin,admin,"system:masters"' > "$work/tokens.csv"

declare -A started=()
stop() {
    kill "-$1" "$2" 2>/dev/null || true
    wait "$2" 2>/dev/null || true
    unset "started[$2]"
}
stop_all() {
    local process
    # Use SIGKILL, because on SIGTERM the API server waits a minute for its clients.
    for process in "${!started[@]}"; do
        stop KILL "$process"
    done
}
trap stop_all EXIT

# Starts a program in the background: NAME COMMAND...
start() {
    local name=$1
    shift
    "$@" >> "$run/$name.log" 2>&1 &
    started[$!]=$name
}

start_store() {
    start store "$program" --name=m0 --data-dir="$run/data" \
        --listen-client-urls="http://127.0.0.1:$port" --advertise-client-urls="http://127.0.0.1:$port" \
        --listen-peer-urls="http://127.0.0.1:$((port + 1))" \
        --initial-advertise-peer-urls="http://127.0.0.1:$((port + 1))" \
        --initial-cluster="m0=http://127.0.0.1:$((port + 1))"
    store=$!
}

start_control_plane() {
    local api=$((port + 2)) common=(--cert-dir="$run" --bind-address=127.0.0.1)
    export KUBECONFIG=$run/config
    cat > "$KUBECONFIG" <<CONFIG
apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: "https://127.0.0.1:$api", insecure-skip-tls-verify: true}}]
users: [{name: u, user: {token: secret}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
CONFIG
    start apiserver "$work/bin/kube-apiserver" "${common[@]}" --secure-port="$api" \
        --etcd-servers="http://127.0.0.1:$port" --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
        --service-cluster-ip-range=10.0.0.0/16 --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file="$work/key.pub" --service-account-signing-key-file="$work/key" \
        --authorization-mode=AlwaysAllow --token-auth-file="$work/tokens.csv"
    timeout 60 sh -c "until curl -sk -H 'Authorization: Bearer secret' https://127.0.0.1:$api/readyz | grep -q ^ok
        do sleep 0.2; done"
    local quick=(--kubeconfig="$KUBECONFIG" --kube-api-qps=500 --kube-api-burst=1000)
    start controllers "$work/bin/kube-controller-manager" "${common[@]}" "${quick[@]}" \
        --secure-port="$((port + 3))" --service-account-private-key-file="$work/key"
    start scheduler "$work/bin/kube-scheduler" "${common[@]}" "${quick[@]}" --secure-port="$((port + 4))"
    start_nodes
}

start_nodes() {
    start kwok "$work/bin/kwok" --config="$work/stages.yaml" --kubeconfig="$KUBECONFIG" --manage-all-nodes \
        --node-lease-duration-seconds=40 --server-address=
    kwok=$!
}

objects() {
    local number
    for number in $(seq $nodes); do
        cat <<NODE
apiVersion: v1
kind: Node
metadata: {name: node-$number, annotations: {kwok.x-k8s.io/node: fake}}
status: {allocatable: {cpu: 64, memory: 256Gi, pods: 110}, capacity: {cpu: 64, memory: 256Gi, pods: 110}}
---
NODE
    done
    for number in $(seq $deployments); do
        cat <<DEPLOYMENT
apiVersion: apps/v1
kind: Deployment
metadata: {name: d$number}
spec:
  replicas: $replicas
  selector: {matchLabels: {app: d$number}}
  template:
    metadata: {labels: {app: d$number}}
    spec: {containers: [{name: c, image: none}]}
---
DEPLOYMENT
    done
}

pods() { "$work/bin/kubectl" get pods --no-headers 2>/dev/null | grep -c "${1:-}" || true; }
cpu_ms() { awk -v tick="$(getconf CLK_TCK)" '{print ($14 + $15) * 1000 / tick}' "/proc/$store/stat"; }
all_rolled_out() {
    local number
    for number in $(seq $deployments); do
        "$work/bin/kubectl" rollout status "deployment/d$number" --timeout=300s > /dev/null
    done
}

# Prints the elapsed time and the store's CPU time since start_phase: report_phase DESCRIPTION
report_phase() {
    echo "$(basename "$program"), $1: $(($(date +%s%3N) - begin_ms)) ms," \
        "store CPU time $(($(cpu_ms) - begin_cpu_ms)) ms"
}
start_phase() { begin_ms=$(date +%s%3N) begin_cpu_ms=$(cpu_ms); }
create_pods() { objects | "$work/bin/kubectl" create -f - > /dev/null && all_rolled_out; }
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
    start_control_plane
    start_phase
    create_pods
    report_phase "1,500 pods started"
    start_phase
    replace_pods
    report_phase "all replaced"
    start_phase
    replace_pods_during_a_kill
    took_ms=$(($(date +%s%3N) - begin_ms))
    running=$(pods Running)
    echo "$(basename "$program"), replaced again during a SIGKILL of the store: $took_ms ms, $running pods running"
    [ "$running" = $((nodes * 30)) ] || status=1
    start_phase
    delete_pods
    report_phase "all stopped"
    [ "$(pods)" = 0 ] || status=1
    stop_all
done
exit $status

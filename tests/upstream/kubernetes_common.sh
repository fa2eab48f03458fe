# shellcheck shell=bash
# Builds Kubernetes and kwok, and defines the functions with which kubernetes_cluster.sh and kubernetes_cutover.sh
# run a control plane. They source this file, and set `run` to a directory for logs and certificates.
# shellcheck disable=SC2034,SC2154 # Variables are shared with those scripts.
set -euo pipefail

work=$(realpath "${WORK:-$(mktemp -d)}")
kubernetes=v1.37.3 staging=v0.37.3 kwok_version=v0.8.0
port=${PORT:-31379}
nodes=${NODES:-50} deployments=${DEPLOYMENTS:-30} replicas=50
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

# Starts the API server, and waits until it is ready: STORE_URLS
start_api_server() {
    local api=$((port + 2))
    export KUBECONFIG=$run/config
    cat > "$KUBECONFIG" <<CONFIG
apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: "https://127.0.0.1:$api", insecure-skip-tls-verify: true}}]
users: [{name: u, user: {token: secret}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
CONFIG
    start apiserver "$work/bin/kube-apiserver" --cert-dir="$run" --bind-address=127.0.0.1 --secure-port="$api" \
        --etcd-servers="$1" --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
        --service-cluster-ip-range=10.0.0.0/16 --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file="$work/key.pub" --service-account-signing-key-file="$work/key" \
        --authorization-mode=AlwaysAllow --token-auth-file="$work/tokens.csv"
    api_server=$!
    timeout 60 sh -c "until curl -sk -H 'Authorization: Bearer secret' https://127.0.0.1:$api/readyz | grep -q ^ok
        do sleep 0.2; done"
}

# Starts the API server, the controllers and the nodes: STORE_URLS
start_control_plane() {
    start_api_server "$1"
    local common=(--cert-dir="$run" --bind-address=127.0.0.1)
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
    for number in $(seq "$nodes"); do
        cat <<NODE
apiVersion: v1
kind: Node
metadata: {name: node-$number, annotations: {kwok.x-k8s.io/node: fake}}
status: {allocatable: {cpu: 64, memory: 256Gi, pods: 110}, capacity: {cpu: 64, memory: 256Gi, pods: 110}}
---
NODE
    done
    for number in $(seq "$deployments"); do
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
all_rolled_out() {
    local number
    for number in $(seq "$deployments"); do
        "$work/bin/kubectl" rollout status "deployment/d$number" --timeout=300s > /dev/null
    done
}
create_pods() { objects | "$work/bin/kubectl" create -f - > /dev/null && all_rolled_out; }

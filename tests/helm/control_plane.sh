# shellcheck shell=bash
# Restarts the calling test in network, mount and PID namespaces of its own, which end with it. Then
# starts a kube-apiserver on corestone, and the controllers. The namespace `test` enforces restricted Pod
# Security. After a failure, the test's directory is kept.

# shellcheck source=tests/helm/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

if [ $$ != 1 ]; then
    need helm kubectl kube-apiserver kube-controller-manager curl ip openssl python3
    unshare --net --mount --pid --fork true || { skip "cannot create namespaces" && exit 0; }
    binary=$(realpath -e "${CORESTONE_TEST_BINARY:?set it to the corestone binary}")
    work=$(mktemp -d)
    cp "$binary" "$work/corestone"
    timeout --foreground --signal KILL 30m unshare --net --mount-proc --pid --kill-child --wd "$work" \
        env -i PATH="$PATH" HOME="$work" CORESTONE_TEST_SKIPS="${CORESTONE_TEST_SKIPS:-}" \
        CORESTONE_TEST_ETCD="${CORESTONE_TEST_ETCD:+$(realpath "$CORESTONE_TEST_ETCD")}" "$(realpath "$0")" "$@" || {
        tail -n 5 "$work"/logs/* | cut -c 1-300 >&2
        fail "the logs are in $work/logs"
    }
    rm -rf "$work"
    exit 0
fi
# The first process of a namespace has no default action for a signal.
trap 'exit 1' INT TERM

step() {
    echo "[${SECONDS}s] $*"
}

# await COMMAND...: repeats the command until it succeeds.
await() {
    local deadline=$((SECONDS + 240)) output
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "timed out waiting for $*: $output"
        sleep 1
    done
}

# has_pods COUNT [OPTION...]
has_pods() {
    local pods
    pods=$(kubectl get pods -o name "${@:2}") && [ "$(wc -w <<<"$pods")" = "$1" ]
}

# certify NAME COMMON_NAME ALTERNATIVE_NAMES: fills the directory NAME as cert-manager fills a secret.
certify() {
    mkdir -p "$1"
    cp ca.crt "$1"
    quietly "${new_certificate[@]}" -subj "/CN=$2" -keyout "$1/tls.key" -out "$1/tls.crt" -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=$3"
}

umask 022
mkdir logs
ip link set lo up
ip link add bridge0 address 02:00:00:00:00:01 type bridge
ip address add 10.0.0.1/16 dev bridge0
ip link set bridge0 up
echo "nameserver 10.0.0.1" >resolv.conf
mount --bind resolv.conf /etc/resolv.conf

new_certificate=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
quietly "${new_certificate[@]}" -subj /CN=ca -keyout ca.key -out ca.crt
certify api admin IP:127.0.0.1

./corestone --data-dir store --cores 1 --pin=false --space-reserve-bytes 0 2>logs/store &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 10.0.0.1 \
    --tls-cert-file api/tls.crt --tls-private-key-file api/tls.key --client-ca-file ca.crt \
    --service-account-key-file api/tls.crt --service-account-signing-key-file api/tls.key \
    --service-account-issuer https://127.0.0.1:6443 --service-cluster-ip-range 10.1.0.0/24 2>logs/kube-apiserver &
export KUBECONFIG=$PWD/kubeconfig
install -m 600 /dev/stdin "$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", certificate-authority: ca.crt}}]
users: [{name: test, user: {client-certificate: api/tls.crt, client-key: api/tls.key}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: test}}]
current-context: test
END
await kubectl get --raw /readyz
kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
    --controllers statefulset,deployment,replicaset,job,disruption,serviceaccount,garbagecollector,pvc-protection \
    2>logs/kube-controller-manager &
quietly kubectl create namespace test
quietly kubectl label namespace test pod-security.kubernetes.io/enforce=restricted
await kubectl get serviceaccount default
refused "violates PodSecurity" kubectl run unrestricted --image corestone

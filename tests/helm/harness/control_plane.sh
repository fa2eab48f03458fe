# shellcheck shell=bash
# Starts a kube-apiserver on corestone, the controllers and the scheduler, and creates the namespace `test`.
# The cluster has only IPv4 addresses, or only IPv6 addresses if the test has set ip_version=6.

# shellcheck source=tests/helm/harness/host.sh
source "$(dirname "${BASH_SOURCE[0]}")/host.sh"

# has_pods COUNT [OPTION...]
has_pods() {
    local pods
    pods=$(kubectl get pods -o name "${@:2}") && [ "$(wc -w <<<"$pods")" = "$1" ]
}

# has_field OBJECT JSONPATH VALUE
has_field() {
    same "$2 of $1" "$3" "$(kubectl get "$1" -o "jsonpath={$2}")"
}

# certify NAME COMMON_NAME ALTERNATIVE_NAMES: fills the directory NAME as cert-manager fills a secret.
certify() {
    mkdir -p "$1"
    cp ca.crt "$1"
    quietly "${new_certificate[@]}" -subj "/CN=$2" -keyout "$1/tls.key" -out "$1/tls.crt" -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=$3"
}

# create_namespace NAME: it enforces restricted Pod Security.
create_namespace() {
    quietly kubectl create namespace "$1"
    quietly kubectl label namespace "$1" pod-security.kubernetes.io/enforce=restricted
    await kubectl get -n "$1" serviceaccount default
}

# evict POD: asks as `kubectl drain` does, but only once.
evict() {
    kubectl create --raw "/api/v1/namespaces/test/pods/$1/eviction" -f - \
        <<<'{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'"$1"'"}}'
}

report_failure() {
    kubectl get events -A --field-selector type=Warning --sort-by lastTimestamp --request-timeout 10s | tail -n 5
    kubectl get pods -A -o wide --request-timeout 10s
    find logs -name '*.log' -links 2 ! -path '*/corestone/*' -exec tail -v -n 2 {} +
}
trap '[ $? = 0 ] || report_failure | cut -c 1-300 >&2' EXIT

# shellcheck disable=SC2034 # The node uses them.
case ${ip_version:=4} in
    4) node_address=10.0.0.1 service_range=10.1.0.0/24 pod_range=10.2.0.0/16 api_service=10.1.0.1 ;;
    6) node_address=fd00::1 service_range=fd00:1::/112 pod_range=fd00:2::/64 api_service=fd00:1::1 ;;
esac
[ "$ip_version" = 4 ] || echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
# Both ends are in the namespace, so the default route leads nowhere.
ip link add uplink type veth peer name nowhere
for link in lo uplink nowhere; do ip link set "$link" up; done
ip address add "$node_address" dev uplink
ip "-$ip_version" route add default dev uplink
echo "nameserver $node_address" >resolv.conf
mount --bind resolv.conf /etc/resolv.conf

new_certificate=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
quietly "${new_certificate[@]}" -subj /CN=ca -keyout ca.key -out ca.crt
certify api admin/O=system:masters "IP:127.0.0.1,IP:$api_service"

# This trades memory for the CPU time of Kubernetes' programs.
export GOGC=400
./corestone --data-dir store --cores 1 --pin=false --space-reserve-bytes 0 2>logs/store &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --authorization-mode RBAC --advertise-address "$node_address" \
    --tls-cert-file api/tls.crt --tls-private-key-file api/tls.key --client-ca-file ca.crt \
    --service-account-key-file api/tls.crt --service-account-signing-key-file api/tls.key \
    --service-account-issuer https://127.0.0.1:6443 --service-cluster-ip-range "$service_range" \
    --kubelet-preferred-address-types InternalIP --enable-priority-and-fairness=false --min-request-timeout 3600 \
    --feature-gates MutatingAdmissionPolicy=true --runtime-config admissionregistration.k8s.io/v1beta1=true \
    --disable-admission-plugins TaintNodesByCondition 2>logs/kube-apiserver &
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
controllers=statefulset,deployment,replicaset,job,disruption,serviceaccount,garbagecollector,namespace,nodelifecycle
controllers+=,endpoint,endpointslice,root-ca-cert-publisher,persistentvolume-binder,pv-protection,pvc-protection
# A deleted namespace is checked again only after half its pods' grace period, or at the next sync.
kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --controllers "$controllers" \
    --root-ca-file ca.crt --node-{monitor,startup}-grace-period=1h --namespace-sync-period 20s 2>logs/kube-controller-manager &
kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 2>logs/kube-scheduler &
create_namespace test
refused "violates PodSecurity" kubectl run unrestricted --image corestone

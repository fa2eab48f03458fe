# shellcheck shell=bash
# Adds a node that runs pods (kubelet.py) to the control plane, and the secrets and the claim that the
# files in values/ name. The functions act on the release `db`.

# shellcheck source=tests/helm/control_plane.sh
source "$(dirname "${BASH_SOURCE[0]}")/control_plane.sh"

mkdir -p hold exec image/{dev,proc,etc,usr/local/bin}
ln corestone image/usr/local/bin
cp resolv.conf image/etc
# Unlike the released binary, a test build may need shared libraries.
{ ldd corestone | grep -o '/[^ ]*' || true; } | xargs -r cp --parents -t image
mkdir -p /run/netns
mount -t tmpfs none /run/netns
python3 -B "$here/kubelet.py" &>logs/kubelet &

# The members get the names that the chart would request from cert-manager.
certify members db-peers "$(helm template db "$chart" --set fullnameOverride=db,tls.issuerRef.name=ca \
    -s templates/certificate.yaml 2>/dev/null | tr -d '"' | sed -n 's/^    - /DNS:/p' | paste -sd ,)"
certify client root IP:10.0.0.1
password='-a: b'
quietly kubectl create secret generic members --from-file members
quietly kubectl create secret generic client --from-file client
quietly kubectl create secret generic root --from-literal "password=$password"$'\n'
quietly kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
END

# volume_of CLAIM: its directory.
volume_of() {
    kubectl get pvc "$1" -o 'jsonpath=volumes/{.metadata.uid}'
}

install_release() {
    quietly helm install db "$chart" --set fullnameOverride=db \
        --set 'extraArgs={--cores=1,--pin=false,--space-reserve-bytes=0,--io-driver=portable}' "$@"
}

upgrade() {
    helm upgrade db "$chart" --reuse-values "$@"
}

uninstall_release() {
    quietly helm uninstall db
    quietly kubectl delete jobs --all
    await has_pods 0
    rm logs/db-*
}

delete_volumes() {
    quietly kubectl delete pvc -l app.kubernetes.io/instance=db
}

# lose_volumes POD...: the pods' successors start together, on empty volumes.
lose_volumes() {
    stop_pods "$@"
    quietly kubectl delete pvc "${@/#/data-}"
    quietly kubectl delete pod --ignore-not-found "$@"
    start_pods "$@"
}

# stop_pods POD...: their successors stay pending until start_pods.
stop_pods() {
    local pod
    touch "${@/#/hold/}"
    quietly kubectl delete pod "$@"
    for pod; do rm -f "logs/$pod".*; done
}

start_pods() {
    rm "${@/#/hold/}"
}

# inside POD.CONTAINER ARGUMENT...: runs corestone as `kubectl exec` would.
inside() {
    sh "exec/$1" corestone "${@:2}"
}

patience=(--dial-timeout 30s --command-timeout 30s)

# The administrator's client.
ctl() {
    inside db-0.corestone pod ctl "${patience[@]}" "$@"
}

# An application's client, which uses the service. A test with TLS sets its flags.
endpoint=db.test.svc.cluster.local:2379
client_flags=()
client() {
    ./corestone ctl --endpoints "$endpoint" "${patience[@]}" "${client_flags[@]}" "$@"
}

# await_log POD.CONTAINER TEXT
await_log() {
    await grep -F "$2" "logs/$1"
}

# is_rolled_out COUNT: that many pods exist, and all are ready and up to date.
is_rolled_out() {
    local status
    status=$(kubectl get statefulset db -o \
        "jsonpath={.metadata.generation} {.status['observedGeneration','replicas','readyReplicas','updatedReplicas']}")
    same "the status" "${status%% *} ${status%% *} $1 $1 $1" "$status"
}

# await_members COUNT: the pods are ready, and are the voters of every keyspace.
await_members() {
    await is_rolled_out "$1"
    quietly ctl cluster check --wait 2m
    same "the voters" "$(seq -f 'db-%g false' 0 $(($1 - 1)))" "$(ctl member list | awk -F ', ' '{print $3, $6}' | sort)"
}

id_of() {
    ctl member list | awk -F ', ' -v name="$1" '$3 == name {print $1}'
}

# start_writer KEYSPACE...: writes new keys, and lists those that succeed in acknowledged.KEYSPACE.
start_writer() {
    local number keyspace
    keyspaces=("$@")
    touch writing "${@/#/acknowledged.}"
    for ((number = 0; number < 10000; number++)); do
        [ -e writing ] || break
        for keyspace; do
            # etcd has no keyspaces, so the default one is not named.
            ! CORESTONE_KEYSPACE=${keyspace#default} client put "key/$BASHPID/$number" value ||
                echo "key/$BASHPID/$number" >>"acknowledged.$keyspace"
        done
        # This only limits the load.
        sleep 0.2
    done &>>logs/writer &
    writer=$!
}

stop_writer() {
    rm writing
    wait "$writer"
}

has_lines() {
    [ "$(wc -l <"$2")" -ge "$1" ]
}

# The writer makes progress, if it runs, and the cluster has every key that it acknowledged.
check_writes() {
    local keyspace file
    for keyspace in "${keyspaces[@]}"; do
        file=acknowledged.$keyspace
        [ ! -e writing ] || await has_lines $(($(wc -l <"$file") + 3)) "$file"
        sort "$file" >expected
        ctl --keyspace "$keyspace" get key/ --prefix --keys-only | sort | comm -23 expected - >lost
        [[ -s expected && ! -s lost ]] || fail "keyspace $keyspace lacks these keys: $(cat lost)"
        echo "    $keyspace has all $(wc -l <expected) acknowledged keys"
    done
}

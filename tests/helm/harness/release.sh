# shellcheck shell=bash
# Starts a node, with the secrets and the claim that the files in values/ name. The functions act on the
# release `db`.

# shellcheck source=tests/helm/harness/pods.sh
source "$(dirname "${BASH_SOURCE[0]}")/pods.sh"
# shellcheck source=tests/helm/harness/writer.sh
source "$here/harness/writer.sh"

# The members get the names that the chart would request from cert-manager.
certify members db-peers "$(helm template db "$chart" --set fullnameOverride=db,tls.issuerRef.name=ca \
    -s templates/certificate.yaml 2>/dev/null | tr -d '"' | sed -n 's/^    - /DNS:/p' | paste -sd ,)"
certify client root IP:10.0.0.1
password='-a: b'
quietly kubectl create secret generic members --from-file members
quietly kubectl create secret generic client --from-file client
quietly kubectl create secret generic root --from-literal "password=$password"$'\n'
create_claim backups ReadWriteMany

# The limits are the chart's, but a small machine could not grant its requests.
cat >node-values.yaml <<END
image: {repository: $image, tag: first}
resources: {requests: {cpu: 100m, memory: 128Mi}}
helperResources: {requests: {cpu: 50m}}
extraArgs: [--space-reserve-bytes=0]
END

# Provides the image of the last release with the tag $version, and its chart in released/tuning/helm.
import_last_release() {
    local commit
    read -r version commit _ < <(tail -n 1 "$repository/tests/releases.txt")
    need git "$CORESTONE_TEST_RELEASES/corestone-$version"
    import_server "$CORESTONE_TEST_RELEASES/corestone-$version" "$image:$version"
    git -c safe.directory="$repository" -C "$repository" archive "$commit" tuning | tar -x --one-top-level=released
}

install_release() {
    quietly helm install db "$chart" -f node-values.yaml --set fullnameOverride=db "$@"
}

upgrade() {
    helm upgrade db "$chart" --reuse-values "$@"
}

uninstall_release() {
    quietly helm uninstall db
    quietly kubectl delete jobs --all
    await has_pods 0
}

delete_volumes() {
    quietly kubectl delete pvc -l app.kubernetes.io/instance=db
}

# refused_by_hook TEXT VALUES
refused_by_hook() {
    quietly kubectl delete jobs --all --cascade=foreground
    refused "pre-upgrade hooks failed" upgrade --set "hookTimeoutSeconds=20,$2"
    kubectl logs -l app.kubernetes.io/component=hook >hook.log
    grep -q "Error: .*$1" hook.log || fail "the hook did not say \"$1\": $(cat hook.log)"
}

# save_backup FILE: the pods find it at /restore/FILE, with restore.claim=backups.
save_backup() {
    quietly client snapshot save "$1"
    install -m 644 "$1" "$(volume_of backups)"
}

# The administrator's client.
ctl() {
    inside db-0.corestone pod ctl "${patience[@]}" "$@"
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

is_empty() {
    [ ! -e "$(volume_of "data-$1")/data/corestone.json" ] || fail "$1 has created a member"
}

id_of() {
    ctl member list | awk -F ', ' -v name="$1" '$3 == name {print $1}'
}

# has_tag POD TAG
has_tag() {
    has_field "pod/$1" '.spec.containers[0].image' "$image:$2"
}

# await_update TAG: three members run that image, and the writer has not suffered.
await_update() {
    local pod
    for pod in db-{2,1,0}; do await has_tag "$pod" "$1"; done
    await_members 3
    check_writes
}

# has_endpoints SERVICE POD...
has_endpoints() {
    same "the pods behind $1" "${*:2}" "$(kubectl get endpointslices -l "kubernetes.io/service-name=$1" -o json |
        jq -r '[.items[].endpoints[].targetRef.name] | sort | join(" ")')"
}

# check_selectors NAME: that cluster's services and budget select its three pods, and no others.
check_selectors() {
    await has_endpoints "$1" "$1"-{0,1,2}
    await has_endpoints "$1-peers" "$1"-{0,1,2}
    await has_field "pdb/$1" ".status['expectedPods','currentHealthy']" "3 3"
}

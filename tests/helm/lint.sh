#!/usr/bin/env bash
# Lints and renders the Helm chart with each file in values/, and checks that invalid values fail.
set -euo pipefail
# shellcheck source=tests/helm/common.sh
source "$(dirname "$0")/common.sh"
need helm
export KUBECONFIG=/dev/null

render() {
    helm template db "$chart" --kube-version 1.27.0 "$@" 2>&1
}

for values in "$chart/values.yaml" "$here"/values/*.yaml; do
    quietly helm lint --strict "$chart" --kube-version 1.27.0 -f "$values"
    quietly render -f "$values"
done

while read -r setting message; do
    refused "$message" render --set "$setting"
done <<'END'
replicas=0 replicas
replicas=2 replicas
replicas=9 replicas
replicaCount=3 replicaCount
auth.enabled=true enabled
storage.size=8 size
terminationGracePeriodSeconds=0 terminationGracePeriodSeconds
selectByCluster=auto selectByCluster
fullnameOverride=a.b set fullnameOverride
tls.secret=a,tls.issuerRef.name=b only one of tls.secret
tls.clientCertAuth=true need tls.secret
tls.caBundle=a need tls.secret
tls.secret=a,tls.peerCaBundle=b needs tls.peerSecret
tls.extraDnsNames={a} needs tls.issuerRef
restore.archive=s3://a,standby.endpoints={http://a:1} only one of restore.file
restore.file=/restore/a restore.claim
restore.claim=a restore.claim
restore.moment=--to-revision=5 need restore.archive
standby.tlsSecret=a needs standby.endpoints
backup.to=/tmp/a pattern
backup.to=/backup/a backup.claim
backup.envSecret=a needs backup.to
backup.to=s3://a/b/,restore.archive=s3://a/b must differ
monitoring.alerts=true needs monitoring.podMonitor
extraArgs={--force-new-cluster} must not have --force-new-cluster
extraArgs={--initial-cluster-state=new} must not have --initial-cluster-state
extraArgs={-data-dir=/tmp} pattern
END

full=$(render -f "$here/values/full.yaml")
same "an upgrade's objects" "$full" "$(render -f "$here/values/full.yaml" --is-upgrade)"
alerts=$(grep -o 'alert: .*' "$repository/tuning/monitoring/alerts.yml")$(printf '\nalert: Corestone%s' MemberAbsent QuorumAbsent QuorumOnOneNode)
same "the alerts" "$alerts"$'\nalert: CorestoneBackupAbsent' "$(grep -o 'alert: .*' <<<"$full")"
same "the alerts without a backup" "$alerts" "$(render --set monitoring.podMonitor=true,monitoring.alerts=true | grep -o 'alert: .*')"
[ -z "$(find "$chart" -type l)" ] || fail "the chart has a symbolic link, which Flux would drop"
cmp "$chart/files/alerts.yml" "$repository/tuning/monitoring/alerts.yml"
same "the network policy's rules without clients" 1 "$(grep -c ' from:' <<<"$full")"
same "the extra volumes and mounts" "2 4" "$(grep -c 'secretName: jwt' <<<"$full") $(grep -c 'mountPath: /jwt' <<<"$full")"
same "the pods with each bundle" "3 2" "$(grep -c client-cas <<<"$full") $(grep -c peer-cas <<<"$full")"
same "the alerts' thresholds" "7 4" "$(grep -oP 'vector\(0\)\) < \K\d+' <<<"$full" | xargs)"
same "the annotated pods" "backup hook member" "$(grep -oP ' mesh: \K\w+' <<<"$full" | sort | xargs)"
same "whether drained nodes count, for hosts and zones" "Ignore Honor" "$(grep -oP 'nodeTaintsPolicy: \K\w+' <<<"$full" | xargs)"
same "the hook's override" "0 1" "$(grep -c skip-check <<<"$full") $(render --set skipUpgradeCheck=true | grep -c skip-check)"
same "an exact restore" "--bump-revision=0" "$(render -f "$here/values/single.yaml" | grep -oE -- '--(bump-revision|mark-compacted).*')"

# Prints the pods' grace period, and the one that they announce.
grace_periods() {
    render -s templates/statefulset.yaml "$@" | grep -oP '(^ {6}terminationGracePeriodSeconds: |GRACE_SECONDS, value: )\K"?\d+"?' | uniq | xargs
}
same "the default grace period" "3600 3600" "$(grace_periods)"
same "a chosen grace period" "1800 1800" "$(grace_periods -f "$here/values/full.yaml")"
warnings_for() {
    helm install db "$chart" --dry-run=client --set "terminationGracePeriodSeconds=$1" | grep -c Karpenter
}
same "the warnings about an hour and a day" "0 1" "$(warnings_for 3600) $(warnings_for 86400)"

pods_for() {
    render -f "$here/values/full.yaml" --set "replicas=$1" -s templates/statefulset.yaml -s templates/backup.yaml \
        -s templates/certificate.yaml | grep -v '^  replicas:'
}
same "the pods after scaling" "$(pods_for 3)" "$(pods_for 5)"
same "appVersion" "$(sed -n 's/^version = //p' "$repository/Cargo.toml")" "$(sed -n 's/^appVersion: //p' "$chart/Chart.yaml")"

# An upgrade with --reuse-values may lack these values.
newer=$(printf '%s=null,' terminationGracePeriodSeconds skipUpgradeCheck hookPodAnnotations backup.podAnnotations)
same "the objects without the newer values" "$(render --set backup.to=s3://a | grep -v -- -hook-)" \
    "$(render --set "${newer}backup.to=s3://a" | grep -v -- -hook-)"

# Prints the kind of each object whose own selector names this cluster.
selecting() {
    awk -v label="corestone/cluster: \"?$1\"?$" '/^kind:/ { kind = $2 }
        /^ ? ?[^ ]/ { inside = /^  (podS|s)elector:/ }
        inside && $0 ~ label { print kind }' | sort | xargs
}
same "the plain manifest's selectors" "PodDisruptionBudget Service Service" \
    "$(selecting corestone <"$repository/tuning/kubernetes/statefulset.yaml")"
[ -z "$(selecting db-corestone <<<"$full")" ] || fail "a release of its own selects the cluster's label"
same "the chosen selectors" "NetworkPolicy PodDisruptionBudget Service Service" \
    "$(render --set selectByCluster=true | selecting db-corestone)"

parent=$(mktemp -d)
trap 'rm -r "$parent"' EXIT
mkdir "$parent/charts"
cp -r "$chart" "$parent/charts/corestone"
cat >"$parent/Chart.yaml" <<'END'
{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [
  {name: corestone, version: "*", alias: new}, {name: corestone, version: "*", alias: old}]}
END
both=$(chart=$parent render --set new.fullnameOverride=new,new.monitoring.podMonitor=true,new.backup.to=s3://a \
    --set old.fullnameOverride=old,old.selectByCluster=false)
# The selectors of a StatefulSet and a Deployment cannot change.
same "a subchart's selectors" "NetworkPolicy PodDisruptionBudget PodMonitor Service Service" "$(selecting new <<<"$both")"
[ -z "$(selecting old <<<"$both")" ] || fail "selectByCluster=false is ignored"
same "the labelled pods" "3 2" "$(grep -c 'cluster: new$' <<<"$both") $(grep -c 'cluster: old$' <<<"$both")"

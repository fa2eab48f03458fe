#!/usr/bin/env bash
# Lints and renders the Helm chart with each file in values/, and checks that invalid values fail.
set -euo pipefail
# shellcheck source=tests/helm/common.sh
source "$(dirname "$0")/common.sh"
need helm
export KUBECONFIG=/dev/null

render() {
    helm template db "$chart" --kube-version 1.27.0 "$@" 2>&1 | grep -v 'found symbolic link'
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
alerts=$(grep -o 'alert: .*' "$repository/tuning/monitoring/alerts.yml")
same "the alerts" "$alerts"$'\nalert: CorestoneBackupAbsent' "$(grep -o 'alert: .*' <<<"$full")"
same "the alerts without a backup" "$alerts" "$(render --set monitoring.podMonitor=true,monitoring.alerts=true | grep -o 'alert: .*')"
cmp "$chart/files/alerts.yml" "$repository/tuning/monitoring/alerts.yml"
same "the network policy's rules without clients" 1 "$(grep -c ' from:' <<<"$full")"
same "the extra volumes and mounts" "2 4" "$(grep -c 'secretName: jwt' <<<"$full") $(grep -c 'mountPath: /jwt' <<<"$full")"
same "the pods with each bundle" "3 2" "$(grep -c client-cas <<<"$full") $(grep -c peer-cas <<<"$full")"

pods_for() {
    render -f "$here/values/full.yaml" --set "replicas=$1" -s templates/statefulset.yaml -s templates/backup.yaml \
        -s templates/certificate.yaml | grep -v '^  replicas:'
}
same "the pods after scaling" "$(pods_for 3)" "$(pods_for 5)"
same "appVersion" "$(sed -n 's/^version = //p' "$repository/Cargo.toml")" "$(sed -n 's/^appVersion: //p' "$chart/Chart.yaml")"

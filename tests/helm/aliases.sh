#!/usr/bin/env bash
# Checks that two aliases of the chart in one parent are two clusters, each with its own services and budget.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

check_clusters() {
    check_selectors db
    check_selectors other
    await_update first
    endpoint=other.test.svc.cluster.local:2379 quietly client put other value
    same "the other cluster's keys" other "$(inside other-0.corestone pod ctl get '' --prefix --keys-only)"
}

use_chart() {
    rm -rf parent/charts/corestone
    cp -rL "$1" parent/charts/corestone
}

mkdir -p parent/charts
use_chart "$chart"
cat >parent/Chart.yaml <<END
apiVersion: v2
name: parent
version: 1.0.0
dependencies:
  - {name: corestone, version: "*", alias: db}
  - {name: corestone, version: "*", alias: other, tags: [other]}
END
for name in db other; do
    printf '%s\n' "$name:" "  fullnameOverride: $name"
    sed 's/^/  /' node-values.yaml
done >parent/values.yaml

step "install"
start_writer default
quietly helm install both parent --wait
check_clusters

step "update one of them"
before=$(disruptions_of 012)
quietly helm upgrade both parent --wait --set other.image.tag=second
await has_tag other-0 second
check_clusters
same "the other one's disruptions" "$before" "$(disruptions_of 012)"

step "each budget allows one eviction"
hold_pods {db,other}-0
for name in db other; do
    quietly evict "$name-0"
    refused "disruption budget" evict "$name-1"
done
for pod in {db,other}-0; do await has_field "pod/$pod" .status.phase Pending; done
start_pods {db,other}-0
check_clusters

step "install the last release's chart, with one alias"
stop_writer
quietly helm uninstall both
quietly kubectl delete jobs --all
await has_pods 0
quietly kubectl delete pvc -l app.kubernetes.io/instance=both
rm acknowledged.default
import_last_release
use_chart released/tuning/helm
start_writer default
quietly helm install both parent --set "tags.other=false,db.image.tag=$version"
await_update "$version"

step "upgrade it, and then add the other"
use_chart "$chart"
quietly helm upgrade both parent --set tags.other=false
await_update first
quietly helm upgrade both parent --reset-values --wait
check_clusters

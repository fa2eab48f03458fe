#!/usr/bin/env bash
# Runs a release in a cluster that has only IPv6 addresses, under a writer.
set -euo pipefail
ip_version=6
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

client_flags=(--cacert ca.crt --cert client/tls.crt --key client/tls.key)

step "install"
start_writer default
install_release -f "$here/values/secure.yaml"
await_update first

step "a pod loses its volume"
lose_volumes db-0
await_log db-0.prepare "joining as learner"
await_update first

step "update"
quietly upgrade --set image.tag=second
await_update second
check_one_at_a_time

step "the members and the backup can be scraped"
quietly kubectl delete jobs --all
await has_pods 4
for address in $(kubectl get pods -o 'jsonpath={..podIP}'); do
    await curl --fail --max-time 10 "http://[$address]:2381/metrics"
done

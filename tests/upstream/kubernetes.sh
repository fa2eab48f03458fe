#!/usr/bin/env bash
# Runs the storage tests of Kubernetes' API server against corestone: tests/upstream/kubernetes.sh [PATTERN]
#
# These tests normally embed etcd; here each starts a corestone member instead, in network and PID namespaces.
# PATTERN selects tests, as with `go test -run`. Exits with 1 if a test fails or none runs. The logs remain after
# a failure, or if WORK names their folder. CORESTONE_TEST_BINARY, which may also be etcd, is built unless it is set.
# Requires Go, ip, and root or user namespaces.
set -euo pipefail

[[ $# -le 1 && ${1:-} != -* ]] || { sed -n '2,7s/^# \{0,1\}//p' "$0"; exit 2; }
pattern=${1:-.} module=k8s.io/apiserver@v0.38.0
# That module needs a newer Go than the other tests do. The go command downloads it.
export GOTOOLCHAIN=go1.27.3
# shellcheck source=tests/upstream/common.sh
source "$(dirname "$0")/common.sh"

copy_server
cd "$work"
go mod download "$module"
# Go's module cache is read-only.
cp -rT --no-preserve=mode "$(go list -m -f '{{.Dir}}' "$module")" apiserver
sed -i 's/^func RunEtcd(/func runEmbeddedEtcd(/' apiserver/pkg/storage/etcd3/testserver/test_server.go
cp "$here/run_member.go" apiserver/pkg/storage/etcd3/testserver/

status=0
for package in etcd3 cacher storagebackend/factory; do
    program=$work/${package##*/}.test log=$work/${package##*/}.log
    cd "$work/apiserver/pkg/storage/$package"
    go test -c -vet=off -ldflags=-w -o "$program"
    if isolated "$program" -test.v -test.timeout 30m -test.run "$pattern" >"$log" 2>&1; then
        echo "$package: $(grep -c '^--- PASS: ' "$log") passed, 0 failed"
    else
        status=1
        echo "$package: FAILED, see $log"
        grep -a '^ *--- FAIL' "$log" || tail -n 30 "$log"
    fi
    if grep -a '^ *--- SKIP: ' "$log"; then
        skip "Kubernetes' suites skip some of their own tests"
    fi
done
[ "$status" = 0 ] || exit 1
grep -q '^--- PASS: ' "$work"/*.log || { echo "no test ran" >&2; exit 1; }
[ -n "${WORK:-}" ] || rm -rf "$work"

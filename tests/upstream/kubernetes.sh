#!/usr/bin/env bash
# Runs the storage tests of Kubernetes' API server against corestone: tests/upstream/kubernetes.sh SOURCES
#
# SOURCES is the module k8s.io/apiserver (v0.37.4), from Go's module cache or a clone; it is not modified.
# Its tests normally embed etcd; here each test starts a corestone member instead. Prints the failed tests,
# and exits with 1 if there are any.
# Requires Go. Set CORESTONE to test another binary, such as etcd.
set -euo pipefail

[ $# = 1 ] || { sed -n '2,7s/^# \{0,1\}//p' "$0"; exit 2; }
here=$(dirname "$(realpath "$0")")
work=${WORK:-$(mktemp -d)}
if [ -z "${CORESTONE:-}" ]; then
    cargo test --workspace --no-run --test bootstrap --manifest-path "$here/../../Cargo.toml"
    CORESTONE=$(realpath "${CARGO_TARGET_DIR:-$here/../../target}/debug/corestone")
fi
export CORESTONE
cp -r "$(realpath "$1")" "$work/apiserver"
chmod -R u+w "$work/apiserver"
cd "$work/apiserver"
sed -i 's/^func RunEtcd(/func runEmbeddedEtcd(/' pkg/storage/etcd3/testserver/test_server.go
cp "$here/run_member.go" pkg/storage/etcd3/testserver/

status=0
for package in storage/etcd3 storage/cacher storage/storagebackend/factory; do
    log="$work/${package##*/}.log"
    if go test -v -timeout 20m "./pkg/$package" > "$log" 2>&1; then
        echo "$package: passed"
    else
        status=1
        echo "$package: FAILED, see $log"
        grep -hE '^ *--- FAIL' "$log" || true
    fi
done
exit $status

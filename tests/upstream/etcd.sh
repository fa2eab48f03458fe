#!/usr/bin/env bash
# Runs etcd's own test suites against corestone: tests/upstream/etcd.sh common|e2e|robustness [PATTERN]
#
# PATTERN selects tests and subtests, as with `go test -run`. Those in exceptions.txt are left out. Each test
# runs in its own network and PID namespaces, for at most ROUND_SECONDS (default 600), and prints its result.
# Exits with 1 if a test fails or none runs. The logs remain after a failure, or if WORK names their folder.
# CORESTONE_TEST_BINARY and CORESTONE_TEST_ETCDCTL, with its etcdutl beside it, are built unless they are set.
# Requires Go, ip, and root or user namespaces.
set -euo pipefail

[[ ${1:-} =~ ^(common|e2e|robustness)$ ]] || { sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 2; }
suite=$1 pattern=${2:-.}
# shellcheck source=tests/upstream/common.sh
source "$(dirname "$0")/common.sh"

install_server() {
    local flags=
    copy_server
    # The robustness checker reads the complete log after the run.
    [ "$suite" != robustness ] || flags=--log-retention=all
    cat >"$work/bin/etcd" <<WRAPPER
#!/bin/sh
case "\$1" in --version | --help) exec "$work/bin/corestone" "\$@" ;; esac
exec "$work/bin/corestone" "\$@" $flags
WRAPPER
    chmod +x "$work/bin/etcd"
}

install_tools() {
    if [ -n "${CORESTONE_TEST_ETCDCTL:-}" ]; then
        cp "$CORESTONE_TEST_ETCDCTL" "$work/bin/etcdctl"
        cp "$(dirname "$CORESTONE_TEST_ETCDCTL")/etcdutl" "$work/bin/"
    else
        go -C "$here/etcd_module" build -o "$work/bin/" go.etcd.io/etcd/{etcdctl,etcdutl}/v3
    fi
}

# Builds the suite from a copy of its module, because Go's module cache is read-only.
build_suite() (
    local tests=go.etcd.io/etcd/tests/v3 root=go.etcd.io/etcd/v3 served
    cd "$work/etcd"
    cp "$here"/etcd_module/go.{mod,sum} .
    go mod download "$tests" "$root"
    cp -rT --no-preserve=mode "$(go list -m -f '{{.Dir}}' "$tests")" tests
    # TestEtcdExampleConfig reads this file.
    cp --no-preserve=mode "$(go list -m -f '{{.Dir}}' "$root")/etcd.conf.yml.sample" .
    # corestone has no gofail failpoints, and its log is read with `corestone inspect`.
    sed -i 's/WithGoFailEnabled(true)/WithGoFailEnabled(false)/' tests/robustness/scenarios/scenarios.go
    sed -i 's/^func ReadWAL(/func readEtcdWAL(/' tests/robustness/report/wal.go
    cp "$here/read_log.go" tests/robustness/report/
    # These tests expect the server to report the suite's version. The appended line keeps their import in use.
    served=$("$CORESTONE" --version | sed -n 's/^etcd Version: //p')
    sed -i -e "s/\bversion\.Version\b/\"$served\"/" -e "\$a var _ = version.Version" \
        tests/e2e/{metrics,v3_cipher_suite,v3_curl_maintenance}_test.go
    # Two members share one connection, which either may dial, so only both proxies together silence a peer.
    sed -i 's/^\tproxy\.\(Blackhole[RT]x()\)$/&; observer.PeerProxy().\1/' tests/e2e/peer_stream_timeout_test.go
    go mod edit -replace "$tests=./tests"
    go test -c -tags e2e -vet=off -ldflags=-w -o "$work/$suite.test" "$tests/$suite"
)

mkdir -p "$work"/{bin,etcd,logs,tmp}
install_server
install_tools
build_suite

export TMPDIR="$work/tmp" RESULTS_DIR="$work/results"
cd "$work/etcd/tests/$suite"
top_level=${pattern%%/*}
names=$(isolated "$work/$suite.test" -test.list "$top_level")
passed=0 failed=0
for name in $names; do
    if grep -qE "^$name( |$)" "$here/exceptions.txt"; then
        echo "--- EXCEPTION: $name"
        continue
    fi
    log=$work/logs/$name
    # Ignore the exit status: a test that runs alone also fails etcd's check for leaked goroutines.
    isolated timeout "${ROUND_SECONDS:-600}" "$work/$suite.test" -test.v -bin-dir "$work/bin" \
        -test.run "^$name\$${pattern#"$top_level"}" >"$log" 2>&1 || true
    if grep -q '^testing: warning: no tests to run' "$log"; then
        continue
    elif grep -a "^--- PASS: $name " "$log"; then
        passed=$((passed + 1))
    elif ! grep -q "^--- SKIP: $name " "$log"; then
        failed=$((failed + 1))
        echo "--- FAIL: $name, see $log, which ends with:"
        tail -n 30 "$log"
    fi
    # Most of these need gofail failpoints or an older etcd in the same cluster.
    if grep -a '^ *--- SKIP: ' "$log"; then
        skip "etcd's suites skip some of their own tests"
    fi
done

echo "$suite: $passed passed, $failed failed"
[ "$failed" = 0 ] || exit 1
[ -n "${WORK:-}" ] || rm -rf "$work"
[ "$passed" != 0 ] || { echo "no test ran" >&2; exit 1; }

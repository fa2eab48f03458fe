#!/usr/bin/env bash
# Runs etcd's own test suites against corestone: tests/upstream/etcd.sh SOURCES SUITE [PATTERN]
#
# SOURCES is a clone of etcd with the tag v3.7.1; it is not modified. SUITE is common, e2e or robustness.
# PATTERN is a Go test name pattern. Each test runs separately, for at most ROUND_SECONDS (default 150), and
# prints one result line. Tests listed in exceptions.txt are skipped. Exits with 1 if any other test fails.
# Requires Go and bash. When run as root, each test gets its own PID and network namespaces.
set -euo pipefail

[ $# -ge 2 ] || { sed -n '2,7s/^# \{0,1\}//p' "$0"; exit 2; }
sources=$(realpath "$1") suite=$2 pattern=${3:-.}
here=$(dirname "$(realpath "$0")")
work=${WORK:-$(mktemp -d)}
mkdir -p "$work/bin" "$work/logs" "$work/tmp"

cargo build --manifest-path "$here/../../Cargo.toml" --workspace --bin corestone
cp "${CARGO_TARGET_DIR:-$here/../../target}/debug/corestone" "$work/bin/corestone"
flags=""
# The robustness checker reads the complete log after the run.
[ "$suite" != robustness ] || flags="--log-retention=all"
cat > "$work/bin/etcd" <<WRAPPER
#!/bin/sh
case "\$1" in --version | --help) exec "$work/bin/corestone" "\$@" ;; esac
exec "$work/bin/corestone" "\$@" $flags
WRAPPER
chmod +x "$work/bin/etcd"

git -C "$sources" archive v3.7.1 | tar x -C "$work" --one-top-level=etcd
(cd "$work/etcd/etcdctl" && go build -o "$work/bin/etcdctl" .)
(cd "$work/etcd/etcdutl" && go build -o "$work/bin/etcdutl" .)
cd "$work/etcd/tests"
if [ "$suite" = robustness ]; then
    # corestone has no gofail failpoints, and its log is read with `corestone inspect`.
    sed -i 's/WithGoFailEnabled(true)/WithGoFailEnabled(false)/' robustness/scenarios/scenarios.go
    sed -i 's/^func ReadWAL(/func readEtcdWAL(/' robustness/report/wal.go
    cp "$here/read_log.go" robustness/report/
fi
go test -tags e2e -c -o "$work/$suite.test" "./$suite"

export CORESTONE="$work/bin/corestone" TMPDIR="$work/tmp" RESULTS_DIR="$work/results"
alone=()
[ "$(id -u)" != 0 ] || alone=(unshare --net --pid --fork --mount-proc --kill-child)
status=0
cd "$suite"
for name in $("$work/$suite.test" -test.list "$pattern" | grep ^Test); do
    grep -qE "^$name( |$)" "$here/exceptions.txt" && continue
    "${alone[@]}" sh -c 'ip link set lo up 2>/dev/null; exec "$@"' - \
        timeout "${ROUND_SECONDS:-150}" "$work/$suite.test" -test.run "^$name\$" -test.v \
        -bin-dir "$work/bin" > "$work/logs/$name" 2>&1 || true
    # Ignore the exit status: a test that runs alone also fails etcd's check for leaked goroutines.
    ended=$(grep -oE "^--- (PASS|SKIP): $name " "$work/logs/$name" || echo "--- FAIL: $name, see $work/logs/$name")
    echo "$ended"
    [[ $ended != *FAIL* ]] || status=1
done
exit $status

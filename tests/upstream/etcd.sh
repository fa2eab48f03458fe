#!/usr/bin/env bash
# Runs etcd's own tests against corestone: tests/upstream/etcd.sh SOURCES SUITE [PATTERN]
#
# SOURCES is a clone of etcd's repository at v3.7.1, which stays as it is; SUITE is common, e2e or robustness;
# PATTERN chooses tests as Go does. Each test is run by itself, for at most ROUND_SECONDS (150); one line
# says how it ended. Tests of exceptions.txt are left out. The exit status is 1 if any other failed.
# Needed: Go, and bash; with root each test has processes and a network of its own.
set -euo pipefail

[ $# -ge 2 ] || { sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 2; }
sources=$(realpath "$1") suite=$2 pattern=${3:-.}
here=$(dirname "$(realpath "$0")")
work=${WORK:-$(mktemp -d)}
mkdir -p "$work/bin" "$work/logs" "$work/tmp"

cargo build --manifest-path "$here/../../Cargo.toml" --workspace --bin corestone
cp "${CARGO_TARGET_DIR:-$here/../../target}/debug/corestone" "$work/bin/corestone"
flags=""
# All that happened is kept for who judges it afterwards.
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
    # Points at which etcd's sources can be made to fail are not in ours, and the log is read by `inspect`.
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
    # Not by the exit status: a test that is run alone is also blamed for what Go leaves running.
    ended=$(grep -oE "^--- (PASS|SKIP): $name " "$work/logs/$name" || echo "--- FAIL: $name, see $work/logs/$name")
    echo "$ended"
    [[ $ended != *FAIL* ]] || status=1
done
exit $status

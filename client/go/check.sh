#!/usr/bin/env bash
# Checks the Go modules, with the server in CORESTONE_TEST_BINARY.
#
#   client/go/check.sh [lints] [tests] [nightly] [traefik] [troubles] [troubles_on_etcd]
#
# The default is lints and tests. The lints need no server. The stage nightly runs the adapter under the race
# detector, fleets of clients and 100 faults, tests beside the last release, fuzzes, runs the seeds in CORESTONE_TEST_SEEDS, and tries the benchmarks.
# The stage traefik leaves watches unread behind that proxy. The last two run the seeds of ordinary troubles; see tests/README.md.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=tests/skip.sh
source ../../tests/skip.sh

# These are the flags with which .ci/setup.sh builds etcd, so that both share their compiled packages.
export GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"
export GOGC=400

lint() (
    cd "$1"
    go vet ./...
    go run honnef.co/go/tools/cmd/staticcheck@v0.8.2 ./...
)

run_tests() {
    go test -vet=off -count=1 -timeout=2h "$@"
}

stage_lints() {
    [ -z "$(gofmt -l .)" ] || { echo "run gofmt -w client/go" >&2 && exit 1; }
    lint .
    lint etcdadapter
    lint bench
}

stage_tests() {
    run_tests -race -parallel=4 . ./internal/wire ./internal/manual
    (cd etcdadapter && run_tests -skip=TestFleet . ./internal/responses)
}

# Runs this client's tests with the last release's server, and that release's tests with this server.
beside_last_release() {
    local name commit server tree
    read -r name commit _ < <(tail -n 1 ../../tests/releases.txt)
    server=${CORESTONE_TEST_RELEASES:-}/corestone-$name
    [ -f "$server" ] || { skip "release $name is not built" && return; }
    CORESTONE_TEST_BINARY=$server run_tests .
    tree=$(mktemp -d)
    git -C ../.. archive "$commit" client/go api/testdata | tar -x -C "$tree"
    (cd "$tree/client/go" && run_tests . && cd etcdadapter && run_tests .)
    rm -r "$tree"
}

stage_nightly() {
    (cd etcdadapter && run_tests -race -skip=TestFleet . && run_tests -run=TestFleet .)
    (cd etcdadapter && run_tests -v -run=ExactlyOnce . -faults=100)
    run_tests -race -run=Linearizable -count=3 . -kills=10
    beside_last_release
    run_tests -run=NONE -fuzz=FuzzDecoder -fuzztime=60s .
    run_tests -run=NONE -fuzz=FuzzReader -fuzztime=30s ./internal/wire
    CORESTONE_TEST_SEEDS=${CORESTONE_TEST_SEEDS:-0..14} run_tests -race ./internal/coordination
    bench/run.sh clients "$CORESTONE_TEST_BINARY" -rounds=1 -duration=1s
    if [ -n "${CORESTONE_TEST_ETCD:-}" ]; then
        RECORDS=512 OPERATIONS=1024 ROUNDS=1 bench/run.sh ycsb "$CORESTONE_TEST_BINARY" "$CORESTONE_TEST_ETCD"
    else
        skip "CORESTONE_TEST_ETCD is not set"
    fi
}

stage_traefik() {
    hash traefik || { skip "traefik is not installed" && return; }
    (cd etcdadapter && run_tests -run=Unread . -traefik=traefik)
}

# A member that waits for a busy CPU has a second trouble, so the suite runs at a raised priority.
run_troubles() {
    unshare --net true || { skip "namespaces are unavailable" && return; }
    hash ip nft || { skip "iproute2 or nftables is not installed" && return; }
    (cd etcdadapter/internal/troubles &&
        run_tests -v -exec='nice -n -10' -parallel="${CORESTONE_TEST_PARALLEL:-$(nproc)}" . "$@")
}

stage_troubles() {
    run_troubles
}

stage_troubles_on_etcd() {
    [ -n "${CORESTONE_TEST_ETCD:-}" ] || { skip "CORESTONE_TEST_ETCD is not set" && return; }
    run_troubles -etcd
}

[ $# -gt 0 ] || set -- lints tests
for stage; do
    "stage_$stage"
done

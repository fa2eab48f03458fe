# shellcheck shell=bash
# The settings and functions that .ci/run and .ci/nightly share. They source this file from the
# repository's root, and remove $tools when they end.
set -euo pipefail

# A clean clone gains nothing from incremental compilation, and a panic names its line without debug
# information.
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_TEST_DEBUG=0
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
tools=$(mktemp -d)

step() {
    echo "== ${SECONDS} s: $1"
}

has() {
    command -v "$1" >/dev/null
}

install_debian() {
    has apt-get || return 0
    local sudo=()
    [ "$(id -u)" = 0 ] || sudo=(sudo)
    "${sudo[@]}" apt-get update -qq || return 0
    "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$@" >/dev/null || true
}

# Unpacks a Debian package into $tools/PACKAGE, because installing it would start its server.
unpack_debian() {
    install_debian
    (cd "$tools" && apt-get download -qq "$1" && dpkg-deb -x "$1"_*.deb "$1")
}

install_libfaketime() {
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || install_debian libfaketime
}

# Debian 12 has etcd and etcdctl 3.4.
install_etcd_3_4() {
    local etcd="$tools/etcd-server/usr/bin/etcd"
    has etcdctl || install_debian etcd-client
    unpack_debian etcd-server && [[ $("$etcd" --version) == "etcd Version: 3.4."* ]] &&
        export CORESTONE_TEST_ETCD_3_4="$etcd"
}

# Builds etcd, etcdctl and etcdutl from Go modules, for the tests that compare with them.
build_etcd() {
    local version=v3.7.1
    mkdir -p "$tools/src" "$tools/bin"
    (
        cd "$tools/src"
        go mod init etcd-tools >/dev/null 2>&1
        go get "go.etcd.io/etcd/server/v3@$version" "go.etcd.io/etcd/etcdctl/v3@$version" \
            "go.etcd.io/etcd/etcdutl/v3@$version" >/dev/null 2>&1
        go build -o "$tools/bin/etcd" go.etcd.io/etcd/server/v3
        go build -o "$tools/bin/etcdctl" go.etcd.io/etcd/etcdctl/v3
        go build -o "$tools/bin/etcdutl" go.etcd.io/etcd/etcdutl/v3
    )
}

use_built_etcd() {
    export CORESTONE_TEST_ETCD="$tools/bin/etcd" CORESTONE_TEST_ETCDCTL="$tools/bin/etcdctl"
}

# Builds a commit's server as $tools/corestone-COMMIT. It is built in the same target directory, and only
# its binary gets panic=abort, so that all releases share their dependencies. The wrapper does nothing, but
# gives the commit's own crates other file names; without it, cargo would take them for this tree's.
build_commit() {
    mkdir "$tools/$1"
    git archive "$1" | tar -x -C "$tools/$1"
    (cd "$tools/$1/server" && CARGO_PROFILE_DEV_PANIC=unwind RUSTC_WORKSPACE_WRAPPER=/usr/bin/env \
        cargo rustc --locked --quiet --target-dir "$target" --bin corestone -- -C panic=abort)
    mv "$target/debug/corestone" "$tools/corestone-$1"
}

# Builds the quick suites. Every suite then uses the server that was built with them, instead of
# building one of its own. It is copied, because later builds replace the file.
build_tests() {
    cargo test --workspace --no-run --quiet
    cp "$target/debug/corestone" "$tools/corestone"
    export CORESTONE_TEST_BINARY="$tools/corestone"
}

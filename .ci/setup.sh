# shellcheck shell=bash
# The settings and functions that .ci/run and .ci/nightly share. They source this file from the
# repository's root, and remove $tools when they end.
set -euo pipefail

source tests/skip.sh

# The suites that `cargo test --workspace` leaves out. See the manifests in tests and bench.
# shellcheck disable=SC2034
long_suites=(cluster etcd crash hostile memory operations histories drills coordination failover benchmark)

# A clean clone gains nothing from incremental compilation, and one codegen unit takes the least CPU time.
# The last release is built without debug information too, so that it shares this tree's dependencies.
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1
export CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_BUILD_OVERRIDE_DEBUG=0
# With huge pages in its allocator, rustc takes about a tenth less time.
export MALLOC_CONF=thp:always,metadata_thp:always RUSTC_WRAPPER=$PWD/.ci/rustc.sh
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
tools=$(mktemp -d)
mkdir "$tools/bin" "$tools/releases"
PATH="$PATH:$tools/bin"
# A release never changes, so its server is kept between runs, as Go keeps etcd's compiled packages.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/corestone
export CORESTONE_TEST_RELEASES="$tools/releases" CORESTONE_TEST_SKIPS="$tools/skips"
: >"$CORESTONE_TEST_SKIPS"

step() {
    echo "== ${SECONDS} s: $1"
}

fail() {
    echo "$1" >&2
    exit 1
}

run_stages() {
    local stage
    for stage; do
        has "stage_$stage" || fail "there is no stage $stage; $0 lists them"
        step "$stage"
        "stage_$stage"
    done
}

# Calls a function, unless an earlier stage has done so.
declare -A called
once() {
    [ -z "${called[$1]:-}" ] || return 0
    called[$1]=true
    "$1"
    step "$1 is done"
}

# Prints a list's lines, without the comments.
entries_of() {
    sed '/^#/d; /^$/d' "$1"
}

# Prints what was skipped, and fails if the list $1 lacks any of the reasons.
check_skips() {
    local unexpected
    step "what was skipped"
    sort -u "$CORESTONE_TEST_SKIPS"
    unexpected=$(comm -23 <(cut -f 1 "$CORESTONE_TEST_SKIPS" | sort -u) <(entries_of "$1" | sort))
    [ -z "$unexpected" ] ||
        fail "checks were skipped for these reasons; provide what is missing, or add them to $1:"$'\n'"$unexpected"
    step "done"
}

has() {
    command -v "$1" >/dev/null
}

install_debian() {
    has apt-get || return 0
    local sudo=()
    [ "$(id -u)" = 0 ] || sudo=(sudo)
    "${sudo[@]}" apt-get update -qq || return 0
    "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq -o DPkg::Lock::Timeout=300 "$@" >/dev/null || true
}

# Unpacks a Debian package into $tools/PACKAGE, because installing it would start its server.
unpack_debian() {
    install_debian
    (cd "$tools" && apt-get download -qq "$1" && dpkg-deb -x "$1"_*.deb "$1")
}

# Installs the package $1 from conda-forge, and puts its program $2 (by default $1) on the path.
install_conda() {
    local program=${2:-$1}
    has micromamba || { echo "$program is missing; install it, or install micromamba" >&2 && return 1; }
    micromamba create -q -y -p "$tools/conda/$program" -c conda-forge "$1" &&
        ln -s "$tools/conda/$program/bin/$program" "$tools/bin"
}

# Debian 12 has etcd and etcdctl 3.4.
install_etcd_3_4() {
    local etcd="$tools/etcd-server/usr/bin/etcd"
    has etcdctl || install_debian etcd-client
    unpack_debian etcd-server && [[ $("$etcd" --version) == "etcd Version: 3.4."* ]] &&
        export CORESTONE_TEST_ETCD_3_4="$etcd"
}

# Builds etcd, etcdctl and etcdutl of the version $1 from Go modules, into $tools/etcd-VERSION.
build_etcd() {
    mkdir "$tools/etcd-$1"
    (
        cd "$tools/etcd-$1"
        export GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"
        go mod init etcd-tools 2>/dev/null
        go get go.etcd.io/etcd/{server,etcdctl,etcdutl}/v3@"$1" 2>get.log || fail "$(tail get.log)"
        go build -o etcd go.etcd.io/etcd/server/v3
        go build -o etcdctl go.etcd.io/etcd/etcdctl/v3
        go build -o etcdutl go.etcd.io/etcd/etcdutl/v3
    )
}

prepare_etcd() {
    has go || return 0
    build_etcd v3.7.5
    export CORESTONE_TEST_ETCD="$tools/etcd-v3.7.5/etcd" CORESTONE_TEST_ETCDCTL="$tools/etcd-v3.7.5/etcdctl"
}

# Compiles the server of the commit $1, with any further flags for rustc. It is built in the same target
# directory, and only its binary gets panic=abort, so that it shares this tree's dependencies. The wrapper
# does nothing, but gives the release's own crates other file names; without it, cargo would take them for
# this tree's.
compile_release() {
    mkdir -p "$tools/$1"
    # The files get the time of unpacking, so that cargo does not take an earlier build for theirs.
    git archive "$1" | tar -x --touch -C "$tools/$1"
    (cd "$tools/$1/server" && CARGO_PROFILE_DEV_PANIC=unwind RUSTC_WORKSPACE_WRAPPER=/usr/bin/env \
        cargo rustc --locked --quiet --target-dir "$target" --bin corestone -- -C panic=abort "${@:2}")
}

# Provides the server of the last release as corestone-NAME in the directory $1. Further arguments are flags for rustc.
build_last_release() {
    local name commit kept
    read -r name commit _ < <(tail -n 1 tests/releases.txt)
    [ ! -f "$1/corestone-$name" ] || return 0
    kept=$cache/$commit-$({ rustc -vV && declare -f compile_release && echo "${@:2}"; } | sha256sum | cut -c 1-12)
    if [ ! -f "$kept" ]; then
        compile_release "$commit" "${@:2}"
        install -D "$target/debug/corestone" "$kept.$$"
        rm "$target/debug/corestone"
        mv "$kept.$$" "$kept"
        step "release $name is built"
    fi
    cp "$kept" "$1/corestone-$name"
}

# Provides that server to the suites.
prepare_release() {
    build_last_release "$CORESTONE_TEST_RELEASES"
}

# Builds the suites that the arguments select, by default the quick ones, and with them the server under
# test. It is copied, because the build of a release replaces the file.
build_tests() {
    cargo test --workspace --no-run --quiet "$@"
    install "$target/debug/corestone" "$tools/corestone"
    export CORESTONE_TEST_BINARY="$tools/corestone"
}

# From the seed $1 on, runs $2 seeds of the simulator without a focus, and then $3 with each focus.
simulate() {
    local sim=$target/debug/sim focused=$(($1 + $2)) focuses status=0
    focuses=$("$sim" --list-focuses | wc -l)
    "$sim" --keep-going --seeds "$1..$focused" || status=$?
    "$sim" --keep-going --seeds "$focused..$((focused + $3 * focuses))" --rotate-focus || status=$?
    return "$status"
}

# Installs what the suites use. A test that lacks a tool records a skip.
install_tools() {
    install_etcd_3_4 || skip "etcd 3.4 is not installed"
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || install_debian libfaketime
    has ip || install_debian iproute2
    has nft || install_debian nftables
    has curl || install_debian curl
    has openssl || install_debian openssl
    has script || install_debian bsdutils
    has strace || install_debian strace
    has chromium || install_debian --no-install-recommends chromium
    has npm || install_debian --no-install-recommends nodejs npm
    # File systems for the tests of power cuts and full disks.
    has fuse-overlayfs || install_debian fuse-overlayfs
    has mkfs.xfs || install_debian xfsprogs
    has mkfs.btrfs || install_debian btrfs-progs
    if ! has promtool && unpack_debian prometheus; then
        export CORESTONE_TEST_PROMTOOL="$tools/prometheus/usr/bin/promtool"
    fi
    once prepare_etcd
}

# Installs what the tests of the chart use. Kubernetes' programs and containerd go to $tools/kubernetes/bin.
install_kubernetes() {
    install_debian --no-install-recommends runc containernetworking-plugins nftables iproute2 curl jq openssl ca-certificates
    micromamba create -q -y -p "$tools/kubernetes" -c conda-forge \
        kubernetes-helm=4 kubernetes-{server,node,client}=1.34.3 coredns
    unpack_debian containerd
    ln -s "$tools"/containerd/usr/bin/* "$tools/kubernetes/bin"
}

# Runs a command beside an S3 server, if one can be installed. Otherwise the tests of S3 record a skip.
# SeaweedFS's flags differ between versions.
with_s3() {
    if has weed || install_conda seaweedfs=4.18 weed; then
        tests/e2e/archive/with-s3.sh weed "$@"
    else
        "$@"
    fi
}

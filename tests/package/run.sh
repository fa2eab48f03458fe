#!/usr/bin/env bash
# Tests what users install: the tarball, the Debian package, the packaged crates, and the files of the
# container images under the programs that launch etcd.
#
#   tests/package/run.sh [--profile NAME | --binary FILE] [PART...]
#
# The options go to tuning/release.sh. The parts are listed at the end of this file; the default is all.
# They need root and Debian's tools. Each runs in network, mount and process namespaces of its own, so
# the host's ports, users and packages are not affected.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
options=() binary=
case ${1:-} in
    --profile) options=("$1" "$2") && shift 2 ;;
    --binary) binary=$(realpath -m "$2") && options=("$1" "$binary") && shift 2 ;;
esac
# shellcheck source=tests/package/common.sh
source "$here/common.sh"

isolated() {
    unshare --net --mount true 2>/dev/null || { skip "namespaces are unavailable" && return; }
    unshare --net --mount --pid --fork --mount-proc --kill-child \
        bash -c 'ip link set lo up && "$@"' - "$@"
}

build_release() {
    [ ! -d dist ] || return 0
    "$repository/tuning/release.sh" "${options[@]}" "$work/dist"
    tar -x -f dist/*.tar.gz --strip-components 1 --one-top-level=tarball
}

build_image() {
    [ ! -d corestone ] || return 0
    "$repository/tuning/container/rootfs.sh" corestone "${options[@]}"
    # A release must run without libraries.
    [ -z "$binary" ] || copy_libraries "$binary" corestone
}

build_etcd_image() {
    [ ! -d etcd ] || return 0
    build_image
    cp -al corestone etcd
    "$repository/tuning/container/etcd-rootfs.sh" etcd 2>go.log
    rm go.log
}

test_part() {
    case $1 in
        tarball)
            build_release
            (cd dist && sha256sum --check --quiet SHA256SUMS)
            [ -n "$binary" ] ||
                expect "Git SHA: $(git -C "$repository" rev-parse HEAD | cut -c 1-12)" tarball/bin/corestone --version
            tarball/bin/corestone generate completion bash | bash -n
            ;;
        debian)
            needs dpkg-deb || return 0
            build_release
            # debian.sh cannot report these itself, because its overlays may hide the file of skips.
            needs systemd-analyze || true
            [ -e tarball/bin/corestone-bench ] || skip "corestone-bench is not beside the given binary"
            isolated "$here/debian.sh" "$work"/dist/*.deb
            ;;
        crates)
            build_release
            "$here/client/build.sh" "$work/client"
            isolated "$here/client/run.sh" "$work/tarball/bin/corestone" "$work/client"
            ;;
        image | static-pod)
            needs yq || return 0
            build_image
            isolated "$here/$1.sh" "$work/corestone"
            ;;
        *)
            [ -x "$here/launchers/$1.sh" ] || fail "there is no part $1; the end of $0 lists them"
            needs go yq || return 0
            build_etcd_image
            isolated "$here/launchers/$1.sh" "$work/etcd"
            ;;
    esac
}

[ $# -gt 0 ] || set -- tarball debian crates image static-pod docker kubeadm etcd-operator cozystack kamaji bitnami
for part; do
    echo "== $SECONDS s: $part"
    test_part "$part"
done
echo "== $SECONDS s: the packages work"

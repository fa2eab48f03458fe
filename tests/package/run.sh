#!/usr/bin/env bash
# Tests what users install: the Debian package, the tarball, the container image's files with the
# Kubernetes examples, and the packaged crates. The arguments go to tuning/release.sh.
#
# Running them needs root and Debian's tools. Each part runs in network, mount and process namespaces of its
# own, so the host's ports, users and packages are not affected.
set -euo pipefail
here=$(dirname "$(realpath "$0")")

# shellcheck source=tests/package/common.sh
source "$here/common.sh"

isolated() {
    unshare --net --mount --pid --fork --mount-proc --kill-child \
        bash -c 'ip link set lo up && "$@"' - "$@"
}

"$repository/tuning/release.sh" "$@" "$work/dist"
(cd dist && sha256sum --check --quiet SHA256SUMS)
tar -x -f dist/*.tar.gz --strip-components 1 --one-top-level=tarball
expect "Git SHA: $(git -C "$repository" rev-parse HEAD | cut -c 1-12)" tarball/bin/corestone --version
tarball/bin/corestone generate completion bash | bash -n
"$here/client/build.sh" "$work/client"

command -v dpkg-deb >/dev/null || { skip "dpkg-deb is not installed" && exit; }
unshare --net --mount true 2>/dev/null || { skip "namespaces are unavailable" && exit; }
# debian.sh cannot report this itself, because its overlays may hide the file of skips.
command -v systemd-analyze >/dev/null || skip "systemd-analyze is not installed"
isolated "$here/debian.sh" "$work"/dist/*.deb

"$repository/tuning/container/rootfs.sh" "$work/rootfs" "$@"
isolated "$here/image.sh" "$work/rootfs"
isolated "$here/client/run.sh" "$work/tarball/bin/corestone" "$work/client"
echo "the packages work"

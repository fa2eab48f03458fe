#!/usr/bin/env bash
# Builds the file system of the container image: tuning/container/rootfs.sh DIRECTORY [OPTION...]
# The Dockerfile runs this, as root. The options are those of tuning/release.sh.
set -euo pipefail
umask 022

root=$(realpath -m "${1:?name the directory to fill}")
shift
repository=$(dirname "$0")/../..
"$repository/tuning/release.sh" "$@" --binary-only "$root/usr/local/bin"
install -D -m 644 -t "$root/usr/share/doc/corestone" "$repository"/{LICENSE,tuning/debian/copyright}
"$repository/tuning/notices.sh" >"$root/usr/share/doc/corestone/NOTICES"
# Manifests that were written for etcd's image run these names.
ln -sfn corestone "$root/usr/local/bin/etcd"
ln -sfn corestone "$root/usr/local/bin/etcdctl"

# Peers and discovery services are verified against these when no CA file is given.
install -D -m 644 /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/ca-certificates.crt"
printf '%s\n' root:x:0:0::/:/sbin/nologin corestone:x:65532:65532::/var/lib/corestone:/sbin/nologin \
    >"$root/etc/passwd"
printf '%s\n' root:x:0: corestone:x:65532: >"$root/etc/group"
install -d -m 1777 "$root/tmp"
install -d "$root/var/lib"
install -d -m 700 -o 65532 -g 65532 "$root/var/lib/corestone"

#!/usr/bin/env bash
# Installs and packages this commit in Debian unstable, which has the newest glibc and GCC, and uses the
# programs there. It needs root, mmdebstrap, and the crates that `cargo fetch` downloads.
#
# Usage: newest-c.sh DIRECTORY. The system is created in that directory, which the caller removes.
set -euo pipefail
root=$(realpath -m "${1:?name a new directory}")
repository=$(realpath "$(dirname "$0")/../..")

if [ $$ != 1 ]; then
    # The index of unstable expires within a week, and a mirror may be older. Its signature is still checked.
    mmdebstrap --variant=essential --aptopt='Acquire::Check-Valid-Until "false"' \
        --include=gcc,libc6-dev,git,curl,etcd-client unstable "$root" </dev/null
    git clone --quiet "$repository" "$root/source"
    # The mounts and the members end with these namespaces.
    exec unshare --net --pid --mount-proc --kill-child "$0" "$root"
fi

inside() {
    chroot "$root" env -i -C /source HOME=/root PATH=/rust/bin:/root/.cargo/bin:/usr/bin "$@"
}

ip link set lo up
mount --types proc proc "$root/proc"
mount --rbind /dev "$root/dev"
mount --rbind /sys "$root/sys"
mount --mkdir --bind --read-only "$(rustc --print sysroot)" "$root/rust"
mount --mkdir --bind "${CARGO_HOME:-$HOME/.cargo}/registry" "$root/root/.cargo/registry"

echo "$(inside getconf GNU_LIBC_VERSION), GCC $(inside gcc -dumpfullversion)"
inside cargo install --locked --path server --offline --quiet
inside tests/package/installed.sh /root/.cargo/bin/corestone
# The packages link glibc statically, and also hold corestone-bench.
inside CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 tuning/release.sh --profile dev /packages
tar -x -f "$root"/packages/*.tar.gz --strip-components 1 -C "$root/usr/local"
inside tests/package/installed.sh /usr/local/bin/corestone

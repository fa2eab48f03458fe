#!/usr/bin/env bash
# Builds a release for this machine's architecture: a tarball and a Debian package, each with the
# statically linked programs, the systemd unit, man pages, shell completions and the manual.
#
#   tuning/release.sh [--profile NAME | --binary FILE] [--binary-only] [DIRECTORY]
#
# The files go to DIRECTORY, by default target/dist. --profile selects a cargo profile other than
# dist. --binary compiles nothing: it takes that server, and corestone-bench if it is beside it.
# --binary-only writes just the server. The notices need cargo. A build also needs a C compiler and a static
# glibc 2.34 or later. Without dpkg-deb, the Debian package is left out.
set -euo pipefail
umask 022

profile=dist binary='' binary_only=false out=
while [ $# -gt 0 ]; do
    case $1 in
        --profile) profile=${2:?--profile needs a name} && shift ;;
        --binary) binary=$(realpath -e "${2:?--binary needs a file}"); shift ;;
        --binary-only) binary_only=true ;;
        -h | --help) sed -n '2,10s/^# \{0,1\}//p' "$0" && exit ;;
        -*) echo "unknown option $1; see --help" >&2 && exit 2 ;;
        *) out=$(realpath -m "$1") ;;
    esac
    shift
done
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
out=${out:-$target/dist}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Before 2.34, a static glibc needs the host's shared libraries to resolve names.
glibc=$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)
if [ -z "$binary" ] && ! printf '2.34\n%s\n' "$glibc" | sort -VC; then
    echo "glibc $glibc cannot be linked statically; build on a system with glibc 2.34 or later" >&2
    exit 1
fi

build_program() {
    cargo rustc --locked --profile "$profile" --package "$1" --bin "$1" -- \
        -C target-feature=+crt-static -C strip=debuginfo
    install -m 755 "$target/${profile/#dev/debug}/$1" "$work/$1"
}

# Installs the program $2, its man pages and its completions under the prefix $1.
install_program() {
    local prefix=$1 name=$2 shell_and_path
    install -D "$work/$name" "$prefix/bin/$name"
    "$work/$name" generate man "$prefix/share/man/man1"
    for shell_and_path in "bash:bash-completion/completions/$name" \
        "zsh:zsh/vendor-completions/_$name" "fish:fish/vendor_completions.d/$name.fish"; do
        "$work/$name" generate completion "${shell_and_path%%:*}" >"$work/completion"
        install -D -m 644 "$work/completion" "$prefix/share/${shell_and_path#*:}"
    done
}

# Installs the files that both formats share under the prefix $1.
install_files() {
    local prefix=$1 doc=$1/share/doc/corestone
    install_program "$prefix" corestone
    [ ! -e "$work/corestone-bench" ] || install_program "$prefix" corestone-bench
    gzip -9n "$prefix"/share/man/man1/*.1
    install -D -m 644 tuning/systemd/corestone.service "$prefix/lib/systemd/system/corestone.service"
    mkdir -p "$doc"
    # The manual links to the pages for contributors.
    cp -r --parents ./*.md LICENSE docs tuning {bench,raft}/README.md tests/*.md tests/*/README.md \
        net/proto/*.proto "$doc"
    tuning/notices.sh >"$doc/NOTICES"
    chmod -R u=rwX,go=rX "$doc"
    install -m 644 tuning/debian/copyright "$doc"
}

build_tarball() {
    local name
    name=corestone-$version-linux-$(uname -m)
    install_files "$work/$name"
    tar --create --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -C "$work" "$name" |
        gzip -n >"$out/$name.tar.gz"
    files+=("$name.tar.gz")
}

build_deb() {
    local root=$work/deb architecture size
    architecture=$(dpkg --print-architecture)
    install_files "$root/usr"
    # It may get a password. systemd reads it as root.
    install -D -m 600 tuning/systemd/corestone.default "$root/etc/default/corestone"
    size=$(du -sk "$root" | cut -f1)
    install -D -t "$root/DEBIAN" tuning/debian/{postinst,prerm,postrm}
    echo /etc/default/corestone >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
    sed "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size/" \
        tuning/debian/control >"$root/DEBIAN/control"
    local name=corestone_${version}_$architecture.deb
    dpkg-deb --root-owner-group -Zgzip --build "$root" "$out/$name" >/dev/null
    files+=("$name")
}

if [ -n "$binary" ]; then
    install "$binary" "$work/corestone"
else
    build_program corestone
fi
mkdir -p "$out"
if $binary_only; then
    # Unlike cp, this does not write through a hard link into cargo's files.
    install "$work/corestone" "$out/corestone"
    exit
fi
if [ -z "$binary" ]; then
    build_program corestone-bench
elif [ -e "${binary%/*}/corestone-bench" ]; then
    install "${binary%/*}/corestone-bench" "$work"
fi
version=$("$work/corestone" --version | sed -n 's/^corestone Version: //p')
# File times are the commit's, so that one commit always gives the same archives.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
files=()
build_tarball
if command -v dpkg-deb >/dev/null; then
    build_deb
else
    echo "dpkg-deb is missing, so no Debian package is built" >&2
fi
(cd "$out" && sha256sum "${files[@]}" >SHA256SUMS)
printf '%s\n' "${files[@]/#/$out/}"

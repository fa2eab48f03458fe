#!/usr/bin/env bash
# Turns the files that rootfs.sh wrote into those of the image that stands in for etcd's:
# tuning/container/etcd-rootfs.sh DIRECTORY. Needs Go.
#
# etcdutl is etcd's own, because launchers move and look for the member/ directory that its restore
# writes. A member imports that directory when it starts.
set -euo pipefail
umask 022

root=$(realpath -e "${1:?name the directory that rootfs.sh filled}")
version=$("$root/usr/local/bin/corestone" --version | sed -n 's/^etcd Version: //p')
package=go.etcd.io/etcd/etcdutl/v3
licences=$root/usr/share/doc/etcdutl
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

export CGO_ENABLED=0
go mod init image 2>/dev/null
go get "$package@v$version"
go build -ldflags '-s -w' -o "$root/usr/local/bin/etcdutl" "$package"

# The program contains Go's library and every module that it imports.
{
    echo "go $(go env GOROOT)"
    go list -deps -f '{{with .Module}}{{.Path}} {{.Dir}}{{end}}' "$package"
} | sort -u | while read -r module directory; do
    find -H "$directory" -maxdepth 1 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) \
        -exec install -D -m 644 -t "$licences/$module" {} +
    [ -d "$licences/$module" ] || { echo "$module has no licence file in $directory" >&2 && exit 1; }
done

rm -df "$root/var/lib/corestone"
install -d "$root/var/etcd" "$root/var/lib/etcd"

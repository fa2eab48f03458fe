#!/usr/bin/env bash
# Prints the names of the images, one per line: corestone version | tuning/container/tags.sh
#
# Launchers read the tag of etcd's image as a semantic version, and compare it with the version that
# a member reports. Only the last tag differs between releases of corestone.
set -euo pipefail

versions=$(cat)
etcd=$(sed -n 's/^etcd Version: //p' <<<"$versions")
corestone=$(sed -n 's/^corestone Version: //p' <<<"$versions")
printf '%s\n' "corestone:${corestone:?is missing from the input}" \
    "corestone/etcd:v${etcd:?is missing from the input}" \
    "corestone/etcd:$etcd-0" \
    "corestone/etcd:v$etcd-corestone.$corestone"

#!/usr/bin/env bash
# Builds and tags both images, and prints their names: tuning/container/build.sh [OPTION...]
# The options go to `docker build`.
set -euo pipefail
cd "$(dirname "$0")/../.."

docker build "$@" --target corestone --tag corestone:latest . >&2
docker build "$@" --target etcd --tag corestone/etcd:latest . >&2
docker run --rm --pull never corestone:latest version | tuning/container/tags.sh | while read -r name; do
    docker tag "${name%:*}:latest" "$name"
    echo "$name"
done

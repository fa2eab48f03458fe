#!/usr/bin/env bash
# Runs the program $2 against a member of the binary $1. ../run.sh starts this in its own namespaces.
set -euo pipefail
# shellcheck source=tests/package/common.sh
source "$(dirname "$0")/../common.sh"

"$1" --space-reserve-bytes 0 2>member.log &
pids+=($!)
await_ready member.log $!
"$2"
expect "hello from the crate" "$1" ctl get greeting

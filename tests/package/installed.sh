#!/usr/bin/env bash
# Uses the installed program $1 as the README does, outside the checkout and with an empty environment.
# It needs curl and etcdctl. It takes the default ports, so start it in a network namespace.
set -euo pipefail
# shellcheck source=tests/package/common.sh
source "$(dirname "$0")/common.sh"

for subcommand in backup ctl doctor generate inspect pod snapshot; do
    expect "corestone $subcommand" env -i "$1" "$subcommand" --help
done
env -i "$1" --enable-console 2>member.log &
pids+=($!)
await_ready member.log $!
expect OK env -i "$1" ctl put greeting hello
expect hello env -i "$1" ctl get greeting
expect "<title>" curl --noproxy '*' -fsSL http://127.0.0.1:2379/ui
expect OK etcdctl put durable yes
kill -KILL "${pids[@]}"
stop_all
env -i "$1" 2>restarted.log &
pids+=($!)
await_ready restarted.log $!
expect yes etcdctl get durable
echo "$1 serves ctl, etcdctl and the console, and keeps a put through kill -9"

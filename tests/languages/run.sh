#!/usr/bin/env bash
# Runs the programs and commands of docs/other-languages.md, and checks their output.
#
#   CORESTONE_TEST_BINARY  the server; the default is target/debug/corestone
#
# It needs root, Python 3.11, Java 17 and Maven, and downloads the two clients.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
# shellcheck source=tests/skip.sh
source "$root/tests/skip.sh"

# Prints the page's block number $2 in the language $1.
block() {
    awk -v fence="\`\`\`$1" -v wanted="$2" \
        '$0 == "```" { is_inside = 0 } is_inside; $0 == fence && ++count == wanted { is_inside = 1 }' \
        "$root/docs/other-languages.md"
}

run_block() {
    timeout 300 bash -ec "$(block sh "$1")"
}

# Waits until the file $1 has the text $2.
await() {
    for _ in {1..600}; do
        ! grep -qs "$2" "$1" || return 0
        sleep 0.1
    done
    tail -n 20 "$1" >&2
    echo "$1 still lacks \"$2\" after a minute" >&2
    return 1
}

# Runs the shell block $1, adds a job once it waits, and compares its output with the text block $2.
check_program() {
    run_block "$1" >"output-$2" &
    await "output-$2" waiting
    run_block 2 >/dev/null
    wait $!
    diff <(block text "$2") "output-$2"
    [ -z "$(corestone ctl --keyspace orders --user root:secret get '{mail}/' --prefix)" ]
}

# The page uses the default port, so this runs in namespaces, whose processes end with it.
if [ "${1:-}" = isolated ]; then
    ip link set lo up
    corestone 2>member.log &
    await member.log 'ready to serve client requests'
    run_block 1
    check_program 4 1
    check_program 6 2
    [ -z "$(corestone ctl get '' --prefix)" ]
    exit
fi

for program in python3 java mvn ip; do
    command -v "$program" >/dev/null || { skip "$program is not on the PATH" && exit 0; }
done
unshare --net --pid --fork true || { skip "namespaces are unavailable" && exit 0; }
server=$(realpath -e "${CORESTONE_TEST_BINARY:-$root/target/debug/corestone}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv venv
ln -s "$server" venv/bin/corestone
export PATH=$work/venv/bin:$PATH PROTO=$root/net/proto PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1
cp "$root"/docs/examples/{mail.py,pom.xml,Mail.java} .
! command -v ruff >/dev/null || ruff check --quiet --no-cache --isolated --select E4,E9,F mail.py
run_block 3
run_block 5
unshare --net --pid --fork --kill-child --mount-proc \
    env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY "$root/tests/languages/run.sh" isolated
echo "the examples in Python and Java work"

# shellcheck shell=bash
# Functions that the package tests share. Each test runs in a temporary directory, $work, which is
# removed at the end, after the processes in $pids are stopped.

repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
# shellcheck source=tests/skip.sh
source "$repository/tests/skip.sh"
export CARGO_TARGET_DIR
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$repository/target}")
work=$(mktemp -d)
chmod 755 "$work"
pids=()
# A mount point below $work, if the test has one.
mounted=
trap finish EXIT
cd "$work" || exit

finish() {
    local status=$?
    stop_all
    [ "$status" = 0 ] || tail -n 20 "$work"/*.log >&2 || true
    [ -z "$mounted" ] || umount --lazy "$work/$mounted"
    rm -rf "$work"
}

stop_all() {
    [ ${#pids[@]} = 0 ] || { kill "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true
    pids=()
}

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# expect TEXT COMMAND...: the command succeeds and its output contains the text.
expect() {
    local text=$1 output
    shift
    output=$("$@") || fail "$* ended with status $?"
    [[ $output == *"$text"* ]] || fail "$* printed \"$output\", without \"$text\""
}

# await_ready LOG PID: waits for a member's ready line.
await_ready() {
    grep -q -m 1 'ready to serve client requests' < <(timeout 60 tail -n +1 -F --pid "$2" "$1" 2>/dev/null) ||
        fail "the member of $1 did not become ready"
}

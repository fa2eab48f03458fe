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
    [ "$status" = 0 ] || tail -n 20 "$work"/*.log >&2 2>/dev/null || true
    [ -z "$mounted" ] || umount --lazy "$work/$mounted"
    rm -rf "$work"
}

stop_all() {
    [ ${#pids[@]} = 0 ] || { kill "${pids[@]}"; wait "${pids[@]}"; } 2>/dev/null || true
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
    output=$("$@") || fail "$* ended with status $?: $output"
    [[ $output == *"$text"* ]] || fail "$* printed \"$output\", without \"$text\""
}

# await_line PATTERN LOG PID: waits for a line of a member's log.
await_line() {
    grep -q -m 1 -E "$1" < <(timeout 60 tail -n +1 -F --pid "$3" "$2" 2>/dev/null) ||
        fail "$2 has no line with \"$1\""
}

# await_ready LOG PID
await_ready() {
    await_line 'ready to serve client requests' "$@"
}

# refuses TEXT COMMAND...: the command fails and its output contains the text.
refuses() {
    local text=$1 output
    shift
    ! output=$("$@" 2>&1) || fail "$* succeeded"
    [[ $output == *"$text"* ]] || fail "$* printed \"$output\", without \"$text\""
}

# await_refusal TEXT LOG PID: the member exits with status 1, and its log contains the text.
await_refusal() {
    local status=0
    timeout 60 tail -f -s 0.1 --pid "$3" /dev/null || fail "the member of $2 keeps running"
    wait "$3" || status=$?
    [ "$status" = 1 ] || fail "the member of $2 ended with status $status"
    expect "$1" cat "$2"
}

# needs PROGRAM...: records a skip and fails if a program is missing.
needs() {
    local program
    for program; do
        command -v "$program" >/dev/null || { skip "$program is not installed" && return 1; }
    done
}

# copy_libraries PROGRAM ROOT: copies the program's shared libraries, if it has any.
copy_libraries() {
    { ldd "$1" 2>/dev/null | grep -o '/[^ ]*' || true; } | xargs -r cp -L --parents --remove-destination -t "$2"
}

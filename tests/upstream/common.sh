# shellcheck shell=bash
# What etcd.sh and kubernetes.sh share.

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
work=$(realpath -m "${WORK:-$(mktemp -d)}")
# shellcheck source=tests/skip.sh
source "$here/../skip.sh"

# The tests use fixed ports, and one that times out leaves its members running.
isolated() {
    local user=()
    [ "$(id -u)" = 0 ] || user=(--map-root-user)
    unshare "${user[@]}" --net --pid --fork --mount-proc --kill-child \
        sh -c 'ip link set lo up && exec "$@"' - "$@"
}

# Copies the server under test to $CORESTONE.
copy_server() {
    local binary=${CORESTONE_TEST_BINARY:-}
    if [ -z "$binary" ]; then
        cargo test --workspace --no-run --test bootstrap --manifest-path "$here/../../Cargo.toml"
        binary=${CARGO_TARGET_DIR:-$here/../../target}/debug/corestone
    fi
    export CORESTONE="$work/bin/corestone"
    install -D "$binary" "$CORESTONE"
}

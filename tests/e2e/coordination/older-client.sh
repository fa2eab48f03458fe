#!/usr/bin/env bash
# Builds older_client.rs with the client of a release, and runs it against the server CORESTONE.
set -euo pipefail
usage="usage: older-client.sh RELEASE CORESTONE"
release=${1:?$usage}
server=$(realpath "${2:?$usage}")
cd "$(dirname "$0")/../../.."
commit=$(awk -v name="$release" '$1 == name { print $2 }' tests/releases.txt)
[ -n "$commit" ] || { echo "tests/releases.txt has no release $release" >&2 && exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/source" "$work/program"
git archive "$commit" | tar -x -C "$work/source"
cp Cargo.lock "$work/program"
cat >"$work/program/Cargo.toml" <<TOML
[package]
name = "older-client"
edition = "2024"

[[bin]]
name = "older-client"
path = "$PWD/tests/e2e/coordination/older_client.rs"

[dependencies]
corestone-api = { path = "../source/api" }
corestone-client = { path = "../source/client", features = ["tls"] }
$(grep -E '^(rcgen|rustix|rustls|tempfile|tokio|tokio-rustls) = ' Cargo.toml)

[workspace]
TOML
CORESTONE_TEST_BINARY=$server cargo run --quiet --manifest-path "$work/program/Cargo.toml" \
    --target-dir "${CARGO_TARGET_DIR:-target}"

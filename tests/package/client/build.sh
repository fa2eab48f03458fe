#!/usr/bin/env bash
# Packages the product's crates, and builds main.rs against the packaged client as the file $1.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/package/common.sh
source "$here/../common.sh"

# Verification would compile every crate again.
(cd "$repository" && cargo package --locked --allow-dirty --no-verify --quiet \
    --package=corestone{,-api,-raft,-engine,-net,-shard,-member,-tools,-client})
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$repository/Cargo.toml")
for crate in api client; do
    tar -x -f "$CARGO_TARGET_DIR/package/corestone-$crate-$version.crate"
done
cat >Cargo.toml <<MANIFEST
[package]
name = "greeting"
edition = "2024"

[[bin]]
name = "greeting"
path = "$here/main.rs"

[dependencies]
corestone-client = "$version"
tokio = { version = "1", features = ["macros", "rt"] }

[patch.crates-io]
corestone-api = { path = "corestone-api-$version" }
corestone-client = { path = "corestone-client-$version" }
MANIFEST
cargo build --quiet
cp "$CARGO_TARGET_DIR/debug/greeting" "$1"

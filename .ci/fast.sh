#!/usr/bin/env bash
# `.ci/run fast`: the checks to run before a commit. It sets no variable, so that it shares the incremental
# build of `cargo test --workspace`.
set -euo pipefail
cd "$(dirname "$0")/.."

suites=(tidy consensus model storage http2 http2_allocations peer_allocations metrics_reference scenarios invariants)

cargo fmt --all --check
cargo clippy --workspace --all-targets --quiet -- -D warnings
# --all-targets leaves out the long suites, and overrides --test.
cargo clippy --workspace --test '*' --quiet -- -D warnings
# Selecting only the pure crates' unit tests would change the dependencies' features, and so the build.
cargo test --workspace --quiet --lib "${suites[@]/#/--test=}"

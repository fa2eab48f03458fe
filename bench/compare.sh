#!/usr/bin/env bash
# Builds corestone and corestone-bench from this checkout, and runs `corestone-bench compare` with
# the given arguments:
#
#   bench/compare.sh --etcd PATH --out DIRECTORY [--quick]
set -euo pipefail
repository=$(realpath "$(dirname "$0")/..")
target=$(realpath -m "${CARGO_TARGET_DIR:-$repository/target}")

cargo build --locked --profile dist --manifest-path "$repository/Cargo.toml" --target-dir "$target" \
    --package corestone --bin corestone --package corestone-bench --bin corestone-bench
exec "$target/dist/corestone-bench" compare "$@"

#!/usr/bin/env bash
# The gate on the longest step. It needs valgrind.
#
#   bench/cost/steps.sh [TABLE[=SIZE]...]
#
# The default is every table at its full size. The profile of each phase's longest step stays in target/cost.
# The phases that may exceed the usual bounds are listed in bench/cost/src/steps/exceptions.txt.
set -euo pipefail
cd "$(dirname "$0")/../.."

target=${CARGO_TARGET_DIR:-target}
cargo build --locked --quiet --release --package corestone-cost
"$target/release/corestone-cost" steps check "$target/cost" "$@" || {
    echo "a table exceeds its bounds; callgrind_annotate --inclusive=yes shows where, from the file in its line." >&2
    exit 1
}

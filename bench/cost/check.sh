#!/usr/bin/env bash
# Counts the instructions that `Shard::step` takes per operation, and fails if a count is more than 3 %
# above its number in instructions.txt. It needs valgrind. UPDATE=1 rewrites that file instead.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/skip.sh

numbers=bench/cost/instructions.txt
target=${CARGO_TARGET_DIR:-target}
program=$target/release/corestone-cost
profiles=$target/cost

# The counts include the C library's copies.
compiler="$(rustc --version), $(rustc --print host-tuple), $(getconf GNU_LIBC_VERSION)${RUSTFLAGS:+, $RUSTFLAGS}"

# Prints the protocol $1, the operation $2, and its instructions.
count() {
    local profile=$profiles/$1-$2.out operations
    operations=$(valgrind --quiet --tool=callgrind --collect-atstart=no --toggle-collect='*measured_step*' \
        --callgrind-out-file="$profile" "$program" "$1" "$2")
    awk -v name="$1 $2" -v operations="$operations" '
        $1 == "totals:" && $2 > 0 { printf "%s %.0f\n", name, $2 / operations; is_counted = 1 }
        END { if (!is_counted) { print "callgrind counted nothing for " name >"/dev/stderr"; exit 1 } }' "$profile"
}

cargo build --locked --quiet --release --package corestone-cost
mkdir -p "$profiles"
"$program" --list | while read -r protocol operation; do
    count "$protocol" "$operation"
done >"$profiles/counts"

if [ -n "${UPDATE:-}" ]; then
    {
        echo "# Instructions per operation, from check.sh. A commit that raises a number says why."
        echo "# $compiler"
        cat "$profiles/counts"
    } >"$numbers"
fi

is_within=true
awk '
    NR == FNR { committed[$1 " " $2] = $3; next }
    !(($1 " " $2) in committed) { print $1, $2, "has no committed number"; status = 1; next }
    {
        percent = 100 * $3 / committed[$1 " " $2] - 100
        verdict = 3 < percent ? "  TOO HIGH" : percent < -3 ? "  lower the committed number" : ""
        printf "%-6s %-10s %6d instructions, %+5.1f %%%s\n", $1, $2, $3, percent, verdict
        status = status || 3 < percent
    }
    END { exit status }' "$numbers" "$profiles/counts" || is_within=false

if ! grep -qxF "# $compiler" "$numbers"; then
    echo "these counts are from $compiler; $numbers names another compiler"
    skip "the instruction counts were committed for another compiler"
elif ! $is_within; then
    echo "an operation costs more than $numbers allows; callgrind_annotate shows where, from the files in $profiles." >&2
    echo "If the cost is intended, run UPDATE=1 bench/cost/check.sh, and say why in the commit." >&2
    exit 1
fi

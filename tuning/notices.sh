#!/usr/bin/env bash
# Prints the licences and notices of the Rust packages that the programs contain: tuning/notices.sh
set -euo pipefail
cd "$(dirname "$0")/.."
export LC_ALL=C

# The workspace's own packages have their path in parentheses.
cargo tree --locked --quiet --package corestone --package corestone-bench --edges normal,no-proc-macro \
    --prefix none --no-dedupe --format '{p}|{l}|{r}' | grep -v '^[^|]*(/' | grep . | sort -u |
    while IFS='|' read -r package licence repository; do
        sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"${package/ v/-}")
        printf '==== %s\nLicence: %s\nSource: %s\n\n' "$package" "$licence" "$repository"
        # A package that includes a C library has that library's files further down.
        (cd "${sources[0]}" && find . -maxdepth 5 -type f ! -name '*.rs' \
            \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'copyright*' -o -iname 'notice*' \) -print0 |
            sort -z | xargs -0 --no-run-if-empty tail -v -n +1)
        echo
    done

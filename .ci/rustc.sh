#!/usr/bin/env bash
# A wrapper for rustc. Cargo optimises a package's tests like its library, which for most of them takes far
# longer than they run. This optimises only the tests that do much work in their own code.
# It also optimises this tree's `member`. The quick suites gain nothing from that, but the long ones do.
set -euo pipefail
case "${CARGO_CRATE_NAME:-} $* " in
    engine\ * | http2\ * | model\ * | net\ * | storage\ *) exec "$@" ;;
    *" --test "*) exec "$@" -C opt-level=0 ;;
    *" opt-level="*) exec "$@" ;;
esac
[ "${CARGO_MANIFEST_DIR:-}" -ef "${0%/*}/../member" ] || exec "$@"
exec "$@" -C opt-level=2 -C debug-assertions=on

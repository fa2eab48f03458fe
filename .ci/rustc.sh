#!/usr/bin/env bash
# A wrapper for rustc that optimises this tree's `member`. The quick suites gain nothing from that, but the
# long ones do.
set -euo pipefail
case " $* " in
    *" --test "* | *" opt-level="*) exec "$@" ;;
esac
[ "${CARGO_MANIFEST_DIR:-}" -ef "${0%/*}/../member" ] || exec "$@"
exec "$@" -C opt-level=2 -C debug-assertions=on

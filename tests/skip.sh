# shellcheck shell=bash
# skip REASON: reports a check that this machine cannot run. See kit/skip.rs.
skip() {
    echo "skipped: $1" >&2
    case ${CORESTONE_TEST_SKIPS:-} in
        '') ;;
        /*) printf '%s\t%s\n' "$1" "${BASH_SOURCE[1]:-$0}:${BASH_LINENO[0]}" >>"$CORESTONE_TEST_SKIPS" || exit ;;
        *) echo "CORESTONE_TEST_SKIPS must be an absolute path" >&2 && exit 1 ;;
    esac
}

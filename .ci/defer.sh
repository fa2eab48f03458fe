#!/usr/bin/env bash
# A runner for cargo. It runs a test program, unless that is one of the large simulated suites. Those
# read no clock, so it appends their commands to the script $1, which .ci/run runs in idle time.
# The further arguments are those of timed.sh.
set -euo pipefail
script=$1 program=${3##*/}
set -- "${0%/*}/timed.sh" "${@:2}"
case $program in
    invariants-* | model-* | sim-* | storage-*)
        echo "cd ${PWD@Q}; ${*@Q}" >>"$script"
        echo "deferred: the result is at the end of this run"
        ;;
    *) exec "$@" ;;
esac

#!/usr/bin/env bash
# A runner for cargo. It runs a test program without its tests in nightly-tests.txt, and appends a line to
# the file $1: the CPU seconds of the program and its children in user mode and in the kernel, the elapsed
# seconds, and the suite's name.
set -euo pipefail
program=${2##*/}
suite=${program%-*}
mapfile -t skips < <(sed -n "s/^$suite /--skip=/p" "${0%/*}/nightly-tests.txt")
TIMEFORMAT="%0U %0S %0R $suite"
{ time "${@:2}" "${skips[@]}" 2>&3 3>&-; } 3>&2 2>>"$1"

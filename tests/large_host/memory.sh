#!/usr/bin/env bash
# Runs the floods and the stalled clients of the memory suite against members that each have a cgroup v2
# with a limit of 512 MiB, and the default budget. memory-init.sh runs inside the emulated host.
# CORESTONE_TEST_FLOOD selects floods, as in the suite.
#
# Usage: memory.sh CORESTONE STATIC_BUSYBOX KERNEL_IMAGE MEMORY_SUITE
set -euo pipefail
corestone=$(realpath "$1") busybox=$(realpath "$2") kernel=$(realpath "$3") suite=$(realpath "$4")
here=$(dirname "$(realpath "$0")")
repository=$(realpath "$here/../..")
# shellcheck source=tests/large_host/emulator.sh
source "$here/emulator.sh"

add_program "$corestone" corestone
add_program "$suite" memory
# The suite reads the schema from where it was built.
mkdir -p "root$repository"/{net,tests/e2e}
cp -r "$repository/net/proto" "root$repository/net"
echo "${CORESTONE_TEST_FLOOD:-}" >root/floods
make_images "$here/memory-init.sh"
boot memory 1 finished 3600 -m 3G
cat memory.log

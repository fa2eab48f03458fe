#!/bin/sh
# Keeps all CPUs at full frequency until the next boot. `governor.sh undo` selects schedutil.
# Most virtual machines have no governor; the script then reports 0 cores.
set -eu

case "${1:-set}" in
    set) governor=performance ;;
    undo) governor=schedutil ;;
    *) echo "usage: $0 [set|undo]" >&2; exit 2 ;;
esac

found=0
for file in /sys/devices/system/cpu/cpu[0-9]*/cpufreq/scaling_governor; do
    [ -w "$file" ] || continue
    echo "$governor" > "$file"
    found=$((found + 1))
done
echo "$governor on $found cores"

#!/bin/sh
# Keeps all CPUs at full frequency until the next boot. Needs root. `governor.sh undo` selects the
# first of schedutil, ondemand and powersave that the CPU's driver offers.
# Most virtual machines have no governor; the script then reports 0 CPUs.
set -eu

case "${1:-set}" in
    set) wanted=performance ;;
    undo) wanted="schedutil ondemand powersave" ;;
    *) echo "usage: $0 [set|undo]" >&2; exit 2 ;;
esac

changed=0
for cpu in /sys/devices/system/cpu/cpu[0-9]*/cpufreq; do
    for governor in $wanted; do
        grep -qsw "$governor" "$cpu/scaling_available_governors" || continue
        echo "$governor" > "$cpu/scaling_governor"
        changed=$((changed + 1))
        break
    done
done
echo "set the governor of $changed CPUs"

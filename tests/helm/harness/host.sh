# shellcheck shell=bash
# Restarts the calling test in namespaces and cgroups of its own, which end with it, and checks that the
# host's sysctls and cgroups are the same afterwards. After a failure, the test's directory is kept.

# shellcheck source=tests/helm/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"

# Prints the mount point, the type and the options of each cgroup hierarchy.
hierarchies() {
    findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET,FSTYPE,FS-OPTIONS
}

# In version 1, the test stays below the caller's cgroups. Version 2 delegates no controller from a cgroup
# that has processes, unless it is the root.
parent_cgroups() {
    local path type options
    hierarchies | while read -r path type options; do
        [ "$type" = cgroup2 ] ||
            path+=$(awk -F : -v options="$options," '$2 && index(options, "," $2 ",") {print $3}' /proc/self/cgroup)
        echo "${path%/}"
    done
}

create_cgroups() {
    local cgroup file
    for cgroup in "${cgroups[@]}"; do
        mkdir "$cgroup" || return
        # A cpuset of version 1 starts without CPUs.
        if [[ -e $cgroup/tasks && -e $cgroup/cpuset.cpus ]]; then
            for file in cpuset.{cpus,mems}; do cat "$cgroup/../$file" >"$cgroup/$file"; done
        fi
        # The tests measure pauses, so a build beside them must not starve the node.
        [ ! -e "$cgroup/cpu.shares" ] || echo 10240 >"$cgroup/cpu.shares"
        [ ! -e "$cgroup/cpu.weight" ] || echo 1000 >"$cgroup/cpu.weight"
        echo "$cgroup" >>"$work/cgroups-to-enter"
    done
}

remove_cgroups() {
    local cgroup
    for cgroup in "${cgroups[@]}"; do
        [ ! -d "$cgroup" ] || find "$cgroup" -type d -delete || return
    done
}

# The sysctls that can be set, and the cgroups at the top and beside the test's. Those of other services,
# and of other runs of these tests, come and go.
host_state() {
    local path
    # Some cannot be read while they are unset.
    find /proc/sys -type f -perm -600 ! -name ns_last_pid ! -name stat_refresh -exec grep -sH '' {} + || true
    { hierarchies && parent_cgroups; } | while read -r path _; do
        find "$path" -maxdepth 1 -type d \( -name "${work##*/}" -o ! -name 'corestone-helm.*' \)
    done | sort -u
}

if [ $$ != 1 ]; then
    need helm kubectl kube-{apiserver,controller-manager,scheduler} curl ip jq openssl
    namespaces=(unshare --net --mount-proc --pid --uts --ipc --kill-child)
    "${namespaces[@]}" true || { skip "cannot create namespaces" && exit 0; }
    binary=$(realpath -e "${CORESTONE_TEST_BINARY:?set it to the corestone binary}")
    work=$(mktemp -dt corestone-helm.XXXXXX)
    cp "$binary" "$work/corestone"
    mapfile -t cgroups < <(parent_cgroups | sed "s|$|/${work##*/}|")
    host_state >"$work/host"
    grep -q overcommit_memory "$work/host" || fail "cannot read the host's sysctls"
    status=0
    (
        create_cgroups || fail "cannot create cgroups"
        # The image's notices need cargo.
        exec timeout --foreground --signal KILL 40m "${namespaces[@]}" --wd "$work" \
            env -i PATH="$PATH" HOME="$work" CORESTONE_TEST_SKIPS="${CORESTONE_TEST_SKIPS:-}" \
            CARGO_HOME="${CARGO_HOME:-$HOME/.cargo}" RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" \
            CORESTONE_TEST_RELEASES="${CORESTONE_TEST_RELEASES:+$(realpath -m "$CORESTONE_TEST_RELEASES")}" \
            CORESTONE_TEST_ETCD="${CORESTONE_TEST_ETCD:+$(realpath -m "$CORESTONE_TEST_ETCD")}" "$(realpath "$0")" "$@"
    ) &
    # This signal makes the time limit expire.
    trap 'kill -ALRM $!' HUP INT TERM
    wait $! || status=$?
    await remove_cgroups
    host_state | diff "$work/host" - || fail "the host's sysctls or cgroups have changed"
    echo "the host's sysctls and cgroups are unchanged"
    [ "$status" = 0 ] || fail "the logs are in $work/logs"
    rm -rf "$work"
    exit 0
fi

# Only this process enters them, because it could not move its parents out of the kubelet's way.
if [ -e cgroups-to-enter ]; then
    while read -r path; do echo $$ >"$path/cgroup.procs"; done <cgroups-to-enter
    rm cgroups-to-enter
    exec unshare --cgroup "$0" "$@"
fi

# Mounted again in the cgroup namespace, each hierarchy shows only the test's part.
mounted=$(hierarchies)
umount --recursive --lazy /sys
mount -t sysfs -o ro none /sys
mount -t tmpfs none /sys/fs/cgroup
while read -r path type options; do
    mkdir -p "$path"
    mount -t "$type" -o "$options" none "$path"
    if [ "$type" = cgroup2 ]; then
        mkdir "$path/test"
        echo $$ >"$path/test/cgroup.procs"
    fi
done <<<"$mounted"

# No namespace covers these sysctls. A kubelet sets them unless it reads the values that it wants.
for path in /proc/sys/{fs,kernel,vm}; do mount --bind -o ro "$path" "$path"; done
for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
    kernel/keys/{root_maxkeys=1000000,root_maxbytes=25000000}; do
    install -D /dev/stdin "sysctl/$setting" <<<"${setting#*=}"
    mount --bind "sysctl/$setting" "/proc/sys/${setting%=*}"
done
umask 022
mkdir logs

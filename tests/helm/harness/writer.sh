# shellcheck shell=bash
# An application's client, which uses the service, and a writer that runs it. Each write is a new process, which
# resolves the service's name and connects through kube-proxy.

# A test with TLS sets the flags.
endpoint=db.test.svc.cluster.local:2379
client_flags=()
patience=(--dial-timeout 30s --command-timeout 30s)
client() {
    ./corestone ctl --endpoints "$endpoint" "${patience[@]}" "${client_flags[@]}" "$@"
}

# write_to KEYSPACE: lists the keys that succeed in acknowledged.KEYSPACE, and their times in times.KEYSPACE.
write_to() {
    local number uptime patience=(--dial-timeout 1s --command-timeout 2s)
    for ((number = 0; number < 10000; number++)); do
        [ -e writing ] || break
        if CORESTONE_KEYSPACE=$1 client put "key/$BASHPID/$number" value >/dev/null; then
            read -r uptime _ </proc/uptime
            echo "$uptime" >>"times.$1"
            echo "key/$BASHPID/$number" >>"acknowledged.$1"
        else
            date -u "+%T.%3N a write to $1 has failed"
        fi
        # This only limits the load.
        sleep 0.25
    done
}

# start_writer KEYSPACE...
start_writer() {
    local keyspace
    keyspaces=("$@") writers=()
    rm -f times.*
    touch writing "${@/#/acknowledged.}"
    for keyspace; do
        write_to "$keyspace" &>>logs/writer &
        writers+=($!)
    done
    checked_until=()
}
declare -A checked_until

stop_writer() {
    rm writing
    wait "${writers[@]}"
}

has_lines() {
    [ "$(wc -l <"$2")" -ge "$1" ]
}

# check_pause KEYSPACE SECONDS: the writer makes progress, and has not paused for longer since the last check.
check_pause() {
    local lines pause
    await has_lines $(($(wc -l <"acknowledged.$1") + 3)) "acknowledged.$1"
    read -r lines pause < <(awk -v first="${checked_until[$1]:-1}" '
        NR > first && $1 - last > longest {longest = $1 - last}
        {last = $1}
        END {printf "%d %d\n", NR, longest * 1000}' "times.$1")
    checked_until[$1]=$lines
    echo "    the longest pause in $1 was $pause ms"
    [ "$2" = any ] || ((pause <= $2 * 1000)) || fail "writes have paused for over $2 s: $(tail logs/writer)"
}

# The cluster has every key that it acknowledged. If the writer runs, it has not paused for over 5 s.
check_writes() {
    local keyspace
    for keyspace in "${keyspaces[@]}"; do
        [ ! -e writing ] || check_pause "$keyspace" "${pause_max:-5}"
        sort "acknowledged.$keyspace" >expected
        ctl --keyspace "$keyspace" get key/ --prefix --keys-only | sort | comm -23 expected - >lost
        [[ -s expected && ! -s lost ]] || fail "keyspace $keyspace lacks these keys: $(cat lost)"
        echo "    $keyspace has all $(wc -l <expected) acknowledged keys"
    done
}

# The same, after the test itself has made writes impossible for a while.
check_writes_after_outage() {
    pause_max=any check_writes
}

#!/usr/bin/env bash
# Moves a Kubernetes control plane from etcd to corestone: tests/upstream/kubernetes_cutover.sh ETCD CORESTONE
#
# Three etcd members back the control plane of kubernetes_cluster.sh, and three corestone members follow them.
# While 1,500 pods are being created, the script promotes the standby with --fence and restarts the API server on
# it. Throughout, one client creates pods through the API server, and another writes to whichever store accepts it.
# The exit status is 1 if an acknowledged object is lost, a resourceVersion or revision goes back, a pod does not
# run in the end, or the stores refused writes for 2 s or longer.
# Requires what kubernetes_cluster.sh does. NODES and DEPLOYMENTS (of 50 pods each) change the size.
# shellcheck disable=SC2317 # `start` and `wait_until` call functions by name.
set -euo pipefail

[ $# = 2 ] || { sed -n '2,9s/^# \{0,1\}//p' "$0"; exit 2; }
etcd=$(realpath "$1") corestone=$(realpath "$2")
# shellcheck source=tests/upstream/kubernetes_common.sh
source "$(dirname "$0")/kubernetes_common.sh"
run=$(mktemp -d -p "$work")
etcd_port=$((port + 10)) corestone_port=$((port + 20))
pods_url=https://127.0.0.1:$((port + 2))/api/v1/namespaces/probe/pods
refusal_ms_max=2000

url() { echo "http://127.0.0.1:$1"; }
client_urls() { echo "$(url "$1"),$(url $(($1 + 1))),$(url $(($1 + 2)))"; }
now_ms() { echo $((${EPOCHREALTIME//[.,]/} / 1000)); }
# Sends a range request to the standby: JSON
range() { curl -sf -m 5 "$(url "$corestone_port")/v3/kv/range" -d "$1"; }

# Repeats a command until it succeeds, for at most five minutes: COMMAND...
wait_until() {
    local deadline=$((SECONDS + 300))
    until "$@" > /dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { echo "timed out: $*; the logs are in $run" >&2; exit 1; }
        sleep 0.2
    done
}

# Starts three members: NAME FIRST_PORT PROGRAM FLAG...
start_members() {
    local name=$1 first=$2 number client peer
    shift 2
    local peers
    peers="m0=$(url $((first + 3))),m1=$(url $((first + 4))),m2=$(url $((first + 5)))"
    for number in 0 1 2; do
        client=$(url $((first + number))) peer=$(url $((first + 3 + number)))
        start "$name$number" "$@" --name="m$number" --data-dir="$run/$name$number" \
            --listen-client-urls="$client" --advertise-client-urls="$client" \
            --listen-peer-urls="$peer" --initial-advertise-peer-urls="$peer" --initial-cluster="$peers"
    done
}

# Puts a new key into etcd, or else into corestone, and prints the time, store, key and revision of each success.
write_to_the_store() {
    local number=0 store key response
    until [ -e "$run/stop" ]; do
        # Eight digits are valid base64.
        printf -v key %08d $((++number))
        for store in "$etcd_port" "$corestone_port"; do
            response=$(curl -s -m 5 "http://127.0.0.1:$store/v3/kv/put" -d "{\"key\": \"AAAA$key\"}") || true
            if [[ $response =~ \"revision\":\"([0-9]+) ]]; then
                echo "$(now_ms) $store AAAA$key ${BASH_REMATCH[1]}"
                break
            fi
        done
        sleep 0.02
    done
}

# Creates pods one at a time, and prints the time, name, UID and resourceVersion of each that is acknowledged.
create_probe_pods() {
    local number=0 response spec='{"containers": [{"name": "c", "image": "none"}]}'
    until [ -e "$run/stop" ]; do
        number=$((number + 1))
        response=$(curl -sk -m 5 -H 'Authorization: Bearer secret' -H 'Content-Type: application/json' \
            "$pods_url?pretty=false" -d "{\"metadata\": {\"name\": \"p$number\"}, \"spec\": $spec}") || true
        if [[ $response =~ ^\{\"kind\":\"Pod\".*\"uid\":\"([^\"]+)\",\"resourceVersion\":\"([0-9]+) ]]; then
            echo "$(now_ms) p$number ${BASH_REMATCH[1]} ${BASH_REMATCH[2]}"
        fi
        sleep 0.2
    done
}

# Prints the namespace, name, UID and resourceVersion of every pod.
list_pods() {
    "$work/bin/kubectl" get pods --all-namespaces --no-headers \
        -o custom-columns=S:.metadata.namespace,N:.metadata.name,U:.metadata.uid,V:.metadata.resourceVersion
}
has_pods() { [ "$(pods)" -ge "$1" ]; }
has_probe_after() { awk -v time="$1" '$1 > time {found = 1} END {exit !found}' "$run/probe.log"; }
probe_pods_run() { ! "$work/bin/kubectl" get pods -n probe --no-headers | grep -v Running; }

status=0
# Prints a count, which must be 0: DESCRIPTION COUNT
expect_none() {
    echo "$1: $2"
    [ "$2" = 0 ] || status=1
}

start_members etcd "$etcd_port" "$etcd"
start_control_plane "$(client_urls "$etcd_port")"
start_members corestone "$corestone_port" "$corestone" --follow="$(client_urls "$etcd_port")"
"$work/bin/kubectl" create namespace probe > /dev/null
wait_until range '{"key": "AAAA"}'
start probe create_probe_pods
probe=$!
wait_until has_probe_after 0
start writer write_to_the_store
writer=$!

objects | "$work/bin/kubectl" create -f - > /dev/null
wait_until has_pods $((deployments * replicas / 5))
list_pods > "$run/pods.before"
promotion_ms=$(now_ms)
"$corestone" ctl --endpoints="$(client_urls "$corestone_port")" follow promote --fence
promoted_ms=$(now_ms)
first=$(printf /registry/pods/default/ | base64) end=$(printf /registry/pods/default0 | base64)
created=$(range "{\"key\": \"$first\", \"range_end\": \"$end\", \"count_only\": true}" | sed 's/.*"count":"\([0-9]*\).*/\1/')
stop KILL "$api_server"
start_api_server "$(client_urls "$corestone_port")"
restarted_ms=$(now_ms)
# kwok does not retry requests that failed during the restart, but it lists all pods when it starts.
stop TERM "$kwok"
start_nodes
wait_until has_probe_after "$restarted_ms"
touch "$run/stop"
wait "$probe" "$writer"
unset "started[$probe]" "started[$writer]"
all_rolled_out
wait_until probe_pods_run
list_pods > "$run/pods.after"
range '{"key": "AAAA", "range_end": "AAAB", "keys_only": true}' | grep -o 'AAAA[0-9]*' > "$run/keys.after"

echo "Pods of the deployments at the promotion: $created of $((deployments * replicas))"
[ "$created" -lt $((deployments * replicas)) ] || { echo "The promotion came too late; raise DEPLOYMENTS"; status=1; }
echo "The promotion took $((promoted_ms - promotion_ms)) ms, and the API server's restart $((restarted_ms - promoted_ms)) ms"
refusal_ms=$(awk -v new="$corestone_port" '$2 == new {print $1 - last; exit} {last = $1}' "$run/writer.log")
echo "From etcd's last acknowledged put to corestone's first: $refusal_ms ms"
[ "$refusal_ms" -lt $refusal_ms_max ] || status=1
echo "Acknowledged: $(wc -l < "$run/writer.log") puts and $(wc -l < "$run/probe.log") probe pods;" \
    "listed before the promotion: $(wc -l < "$run/pods.before") pods"
expect_none "Puts that are lost" \
    "$(awk 'NR == FNR {kept[$1]; next} !($3 in kept) {n++} END {print n + 0}' "$run/keys.after" "$run/writer.log")"
# In all three files, the third column is a UID and the fourth a resourceVersion.
expect_none "Pods that are lost, or whose resourceVersion went back" \
    "$(awk 'NR == FNR {now[$3] = $4; next} now[$3] < $4 {n++} END {print n + 0}' \
        "$run/pods.after" "$run/pods.before" "$run/probe.log")"
expect_none "Responses whose revision or resourceVersion was not above the previous one" \
    "$(awk 'FNR > 1 && $4 <= last {n++} {last = $4} END {print n + 0}' "$run/writer.log" "$run/probe.log")"
expect_none "Pods of the deployments that do not run" $((deployments * replicas - $(pods Running)))
exit $status

# shellcheck shell=bash
# Runs the files of a container image without a container engine. A pod is a copy of the files, in
# pods/NAME, with a network namespace on a shared bridge. A test sources this in the namespaces that
# run.sh makes; its first argument is the directory of the files, named as its stage in the Dockerfile.
#
# A command in a pod runs as $user, and its environment is the image's and $variables.

# shellcheck source=tests/package/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
stage=$(basename "$1")
variables=()
declare -A pid_of

# Prints the argument of one of the image's instructions.
instruction() {
    sed -n "/^FROM .* AS $stage\$/,/^\$/s/^$1 //p" "$repository/Dockerfile"
}
user=$(instruction USER)

mkdir pods
mount -t tmpfs none pods
mount -t tmpfs none /run
mounted=pods
cp -a "$1" pods/.image
echo "127.0.0.1 localhost" >pods/.image/etc/hosts
ip link add bridge0 type bridge
ip link set bridge0 up

# create_pod NAME ADDRESS [DOMAIN]: all pods can then resolve NAME.DOMAIN.
create_pod() {
    local root=pods/$1
    # The links make all pods share /etc/hosts.
    cp -al pods/.image "$root"
    [ $# = 2 ] || echo "$2 $1.$3" >>"$root/etc/hosts"
    mkdir "$root/proc" "$root/dev"
    mount -t proc none "$root/proc"
    # Every container has these. Some subcommands of a static server need /dev/random.
    cp -a /dev/{null,zero,full,random,urandom} "$root/dev"
    ip netns add "$1"
    ip link add "$1" type veth peer name eth0 netns "$1"
    ip link set "$1" master bridge0 up
    ip -n "$1" address add "$2/24" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

# add_program POD FILE PATH: copies a program of the host into the pod.
add_program() {
    install -D "$2" "pods/$1$3"
    copy_libraries "$2" "pods/$1"
}

exec_in_pod() {
    exec nsenter --net="/run/netns/$1" env -i "$(instruction ENV)" "${variables[@]}" \
        "$(command -v unshare)" --root "pods/$1" --wd "$(instruction WORKDIR)" \
        --setuid "${user%:*}" --setgid "${user#*:}" "${@:2}"
}

# in_pod NAME COMMAND...: runs a command, with both of its streams on standard output.
in_pod() {
    (exec_in_pod "$@") 2>&1
}

# start_pod NAME COMMAND...: starts a member, which logs to NAME.log.
start_pod() {
    # The pods' files are in memory.
    local variables=("${variables[@]}" ETCD_SPACE_RESERVE_BYTES=0)
    : >"$1.log"
    exec_in_pod "$@" >>"$1.log" 2>&1 &
    pids+=($!)
    pid_of[$1]=$!
}

stop_pod() {
    kill "${pid_of[$1]}" 2>/dev/null || true
    wait "${pid_of[$1]}" 2>/dev/null || true
}

await_pods() {
    local pod
    for pod; do
        await_ready "$pod.log" "${pid_of[$pod]}"
    done
}

# Waits until a learner has applied its promotion.
await_voter() {
    local id
    id=$(grep -m 1 'starting corestone' "$1.log" | jq -r '."member-id"')
    await_line "promote.*\"promoted-member-id\":\"$id\"" "$1.log" "${pid_of[$1]}"
}

# pod_refuses NAME TEXT: the member that was just started exits with this error.
pod_refuses() {
    await_refusal "$2" "$1.log" "${pid_of[$1]}"
}

# probe NAME PORT/PATH: an HTTP probe succeeds.
probe() {
    nsenter --net="/run/netns/$1" curl --silent --show-error --fail --max-time 30 --noproxy '*' \
        --output /dev/null "http://127.0.0.1:$2"
}

# change_members COMMAND...: like every launcher, repeats a change for which the cluster is not ready yet.
change_members() {
    local output deadline=$((SECONDS + 60))
    until output=$("$@"); do
        [[ $output =~ unhealthy\ cluster|in\ sync\ with\ leader && $SECONDS -lt $deadline ]] || fail "$*: $output"
        sleep 0.5
    done
    echo "$output"
}

# id_in_list TEXT: prints the ID from the line of a member list, on standard input, that has the text.
id_in_list() {
    grep -wF "$1" | cut -d , -f 1
}

# certificate NAME NAMES CERTIFICATE KEY: writes a certificate from ./ca.crt for a common name and
# alternative names.
certificate() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
    [ -e ca.crt ] || "${new[@]}" -subj /CN=ca -keyout ca.key -out ca.crt
    install -D -m 644 -t "$(dirname "$3")" ca.crt
    "${new[@]}" -subj "/CN=$1" -out "$3" -keyout "$4" -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=$2"
} 2>>openssl.log

# container_of MANIFEST FILTER: applies a jq filter to the manifest's container.
container_of() {
    yq -r ".. | .containers? // empty | .[0] | $2" "$1"
}

# start_manifest NAME MANIFEST [ARGUMENT...]: starts the container's command line.
start_manifest() {
    local -a words
    local entry_point
    entry_point=$(instruction ENTRYPOINT)
    mapfile -t words < <(container_of "$2" "(.command // ${entry_point:-[]}) + .args | .[]" |
        sed "s/\$(POD)/$1/g; s/\$(NAMESPACE)/default/g")
    start_pod "$1" "${words[@]}" "${@:3}"
}

# probe_manifest NAME MANIFEST: the container's three probes succeed.
probe_manifest() {
    local target targets
    # shellcheck disable=SC2016
    targets=$(container_of "$2" '.ports as $ports | (.startupProbe, .livenessProbe, .readinessProbe).httpGet |
        .port as $port | "\(($ports[]? | select(.name == $port).containerPort) // $port)\(.path)"')
    for target in ${targets:?}; do
        probe "$1" "$target"
    done
}

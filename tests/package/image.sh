#!/usr/bin/env bash
# Runs the container image's file system, $1, without a container engine: with the image's defaults,
# and with the arguments of the two Kubernetes examples. run.sh starts this in its own namespaces.
set -euo pipefail
image=$1
# shellcheck source=tests/package/common.sh
source "$(dirname "$0")/common.sh"
examples=$repository/tuning/kubernetes
user=$(sed -n 's/^USER //p' "$repository/Dockerfile")

mkdir pods
mount -t tmpfs none pods
mount -t tmpfs none /run
mounted=pods
ip link add bridge0 type bridge
ip link set bridge0 up

# create_pod NAME ADDRESS: a copy of the image with a network namespace of its own.
create_pod() {
    local root=pods/$1
    cp -a "$image" "$root"
    mkdir "$root/proc" "$root/dev"
    mount -t proc none "$root/proc"
    cp -a /dev/null /dev/urandom "$root/dev"
    cp hosts "$root/etc/hosts"
    ip netns add "$1"
    ip link add "$1" type veth peer name eth0 netns "$1"
    ip link set "$1" master bridge0 up
    ip -n "$1" address add "$2/24" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

# run_in_pod NAME USER:GROUP COMMAND...: replaces the calling shell with the command.
run_in_pod() {
    exec nsenter --net="/run/netns/$1" unshare --root "pods/$1" --wd /var/lib/corestone \
        --setuid "${2%:*}" --setgid "${2#*:}" "/usr/local/bin/$3" "${@:4}"
}

# start_pod NAME USER:GROUP [MANIFEST]: starts a member with the manifest's arguments.
start_pod() {
    local -a arguments=()
    [ $# = 2 ] || mapfile -t arguments < <(sed -n 's/^ *- --/--/p' "$3" |
        sed "s/\$(POD)/$1/g; s/\$(NAMESPACE)/default/g")
    ETCD_SPACE_RESERVE_BYTES=0 run_in_pod "$1" "$2" corestone "${arguments[@]}" 2>"$1.log" &
    pids+=($!)
}

probe() {
    nsenter --net="/run/netns/$1" curl --silent --fail --noproxy '*' "http://127.0.0.1:2381$2"
}

echo "127.0.0.1 localhost" >hosts
for number in 0 1 2; do
    echo "10.0.0.1$number corestone-$number.corestone-peers.default.svc" >>hosts
done

create_pod defaults 10.0.0.2
start_pod defaults "$user"
await_ready defaults.log "${pids[0]}"
expect OK run_in_pod defaults "$user" corestone ctl put greeting hello
expect "etcd Version" run_in_pod defaults "$user" etcd --version
expect "etcd Version" run_in_pod defaults "$user" corestone /usr/local/bin/etcd --version
stop_all

for number in 0 1 2; do
    create_pod "corestone-$number" "10.0.0.1$number"
    start_pod "corestone-$number" "$user" "$examples/statefulset.yaml"
done
for number in 0 1 2; do
    await_ready "corestone-$number.log" "${pids[number]}"
    expect ok probe "corestone-$number" /readyz
done
expect OK run_in_pod corestone-0 "$user" corestone ctl put greeting hello
expect hello run_in_pod corestone-2 "$user" corestone ctl get greeting
stop_all

create_pod kubeadm 10.0.0.1
pki=/etc/kubernetes/pki/etcd
mkdir -p pods/kubeadm$pki
(
    cd pods/kubeadm$pki
    new=(openssl req -x509 -newkey rsa:2048 -nodes -days 2)
    "${new[@]}" -subj /CN=etcd-ca -keyout ca.key -out ca.crt
    for name in server peer; do
        "${new[@]}" -subj /CN=control-plane-1 -keyout $name.key -out $name.crt -CA ca.crt -CAkey ca.key \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,IP:10.0.0.1
    done
) 2>openssl.log
start_pod kubeadm 0:0 "$examples/kubeadm-static-pod.yaml"
await_ready kubeadm.log "${pids[0]}"
expect ok probe kubeadm /livez
expect OK run_in_pod kubeadm 0:0 corestone ctl --endpoints https://127.0.0.1:2378 \
    --cacert $pki/ca.crt --cert $pki/peer.crt --key $pki/peer.key put greeting hello

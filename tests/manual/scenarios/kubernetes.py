"""A real API server, with the arguments of docs/kubernetes.md, on three members with TLS."""

import json
import shlex
import shutil
import signal

from examples import Example, quoted, under
from hosts import wait_until
from situations import (
    await_replication,
    copy_directory,
    member,
    on,
    put_copy_back,
    start_all,
    stop_all,
    three_hosts,
)

CERTIFICATES = """
new="openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
$new -subj /CN=ca -keyout ca.key -out ca.crt
for name in server admin apiserver-etcd-client; do
    $new -subj /CN=$name -keyout $name.key -out $name.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE \
        -addext subjectAltName=IP:127.0.0.1,IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3
done
"""
KUBECONFIG = """
kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority ca.crt
kubectl config set-credentials test --client-certificate admin.crt --client-key admin.key
kubectl config set-context test --cluster test --user test
kubectl config use-context test
"""
API_SERVER = """kube-apiserver --advertise-address 10.0.0.1 --service-cluster-ip-range 10.1.0.0/24 \
    --tls-cert-file server.crt --tls-private-key-file server.key --client-ca-file ca.crt \
    --service-account-key-file server.crt --service-account-signing-key-file server.key \
    --service-account-issuer https://127.0.0.1:6443"""
CREATE_EVENT = """kubectl create --raw /api/v1/namespaces/default/events -f - <<END
{"metadata": {"name": "moved"}, "involvedObject": {"namespace": "default"}}
END"""
# With this version, the API server responds from its cache.
CACHED_MAPS = "kubectl get --raw '/api/v1/namespaces/default/configmaps?resourceVersion=0'"


def member_with_tls(host):
    flags = "--cert-file server.crt --key-file server.key --trusted-ca-file ca.crt"
    secured = member(host).replacing(r"http(?=://[\d.]+:2379)", "https")
    return secured.adding(f"{flags} --client-cert-auth")


def member_with_port(host):
    flag = quoted("kubernetes", "--listen-keyspace-urls")
    return member_with_tls(host).adding(flag.replace("10.0.0.1", host.address))


def start_api_server(host, *lists):
    """Starts it with the arguments in these YAML lists. The last is the example under test."""
    arguments = [line.removeprefix("- ") for block in lists for line in block.code.splitlines()]
    command = Example(f"{API_SERVER} {shlex.join(arguments)}", place=lists[-1].place)
    server = host.start(command).ready("...Serving securely...")
    host.repeat("kubectl get --raw /api/v1/namespaces/default")
    host.repeat("kubectl get --raw /readyz")
    return server


def await_cached(host, names):
    def is_cached():
        listing = host.start(CACHED_MAPS)
        items = [] if listing.fault() else json.loads(listing.output())["items"]
        return [item["metadata"]["name"] for item in items] == names

    wait_until(is_cached, f"the API server's cache to have exactly {names}")


def create_cached(host, name):
    # Unlike a creation, this can be repeated while the API server reconnects.
    host.repeat(f"kubectl create configmap {name} --dry-run=client -o json | kubectl apply -f -")
    await_cached(host, ["kept", name])


def force_an_old_copy(members):
    """Loses a write beneath a running API server."""
    host = members[0].host
    members[0].stop()
    copy_directory(host)
    restarted = host.start(member_with_port(host)).ready()
    create_cached(host, "lost")
    stop_all([restarted, *members[1:]], signal.SIGKILL)
    put_copy_back(host)
    host.start(member_with_port(host).adding("--force-new-cluster")).ready()
    await_cached(host, ["kept"])
    create_cached(host, "later")


def restore_twice(hosts, members):
    """Restores one backup twice beneath a running API server, and returns the new members."""
    first = hosts[0]
    first.run("kubectl create configmap kept")
    first.run("corestone ctl snapshot save backup")
    for host in hosts[1:]:
        shutil.copy(first.home / "backup", host.home)
    _, _, restore = under("restore", "Restore a cluster")
    for lost in ["lost-first", "lost-second"]:
        create_cached(first, lost)
        stop_all(members, signal.SIGKILL)
        for host in hosts:
            host.run("rm -r /var/lib/corestone/data")
            host.run(on(host, restore).replacing(r"restored-m\d", "/var/lib/corestone/data"))
        members = start_all(hosts, member_with_tls)
        await_cached(first, ["kept"])
    return members


def test_kubernetes():
    hosts = three_hosts()
    host = hosts[0]
    host.run(CERTIFICATES + KUBECONFIG)
    for other in hosts[1:]:
        shutil.copytree(host.home, other.home, dirs_exist_ok=True)
    host.variables.update(
        ETCDCTL_CACERT="ca.crt", ETCDCTL_CERT="admin.crt", ETCDCTL_KEY="admin.key"
    )
    members = start_all(hosts, member_with_tls)

    connection, check = under("kubernetes", "Connect the API server")
    server = start_api_server(host, connection)
    host.run(check)
    members = restore_twice(hosts, members)
    host.repeat(check)
    server.stop(signal.SIGKILL)

    create, override = under("kubernetes", "Keep events in a keyspace")
    host.run(create)
    await_replication(host)
    stop_all(members)
    members = start_all(hosts, member_with_port)
    await_replication(host)
    start_api_server(host, connection, override)
    host.run(CREATE_EVENT)
    key = "/registry/events/default/moved"
    host.run(f"corestone ctl --keyspace events get --keys-only {key}", prints=key)
    force_an_old_copy(members)

"""The changelog's steps from the last release, on three members under writes and compactions."""

import json
from dataclasses import replace

from examples import quoted, under
from hosts import wait_until
from situations import (
    await_replication,
    install_previous,
    member,
    start_all,
    stop_all,
    three_hosts,
)

CHANGELOG = "../CHANGELOG"
SECRET = "a-secret-that-was-deleted"
# A program that was written for the last release. A failed put ends it, and so fails the scenario.
# A compaction may fail, because the client does not repeat one whose member has stopped.
WRITER = """
    ctl() { ./previous ctl --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 "$@"; }
    compact() {
        revision=$(ctl --keyspace "$1" get none -w fields | sed -n 's/^"Revision" : //p')
        ctl --keyspace "$1" compaction "$revision"
    }
    for ((n = 1; n < 100000; n++)); do
        [ ! -e stop ] || exit 0
        ctl add counter 1
        ctl --keyspace orders put "order/$n" x
        echo "wrote $n"
        if compact default && compact "orders/$((n % 2))"; then echo "round $n"; fi
    done
"""


def step(heading):
    return under(CHANGELOG, heading)


def with_previous(example):
    return replace(example, code=example.code.replace("corestone ", "./previous "))


def previous_member(host):
    return with_previous(member(host))


def count(writer, word):
    return sum(line.startswith(word) for line in writer.output().splitlines())


def await_round(writer):
    """Waits for writes and compactions that begin after now."""
    wanted = count(writer, "round") + 2

    def is_reached():
        assert writer.child.poll() is None, "the writer has failed"
        return count(writer, "round") >= wanted

    wait_until(is_reached, "a round of the writer")


def fill(host):
    """Leaves the keyspace `public` open, because it is older than the authentication."""
    for command in [
        "keyspace create public",
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
        "--user root:secret keyspace create orders --shards 2",
        "--user root:secret cluster check --wait 1m",
    ]:
        host.run(f"./previous ctl {command}")
    for keyspace in ["default", "orders"]:
        for command in [f"put password {SECRET}", "del password"]:
            host.run(f"./previous ctl --user root:secret --keyspace {keyspace} {command}")


def restart_each(hosts, servers, command_of, writer):
    [check] = step("5. Restart each member with 0.3.0")
    for index, host in enumerate(hosts):
        servers[index].stop()
        servers[index] = host.start(command_of(host)).ready()
        hosts[0].run(with_previous(check).replacing(r"10\.0\.0\.1", host.address))
        await_round(writer)


def test_from_the_last_release():
    hosts = first, *_ = three_hosts()
    for host in hosts:
        install_previous(host)
        host.variables["ETCD_BCRYPT_COST"] = "4"
    servers = start_all(hosts, previous_member)
    fill(first)
    first.variables["ETCDCTL_USER"] = "root:secret"
    writer = first.start(WRITER)
    await_round(writer)

    for example in step("1. Check the cluster, and back it up"):
        first.run(with_previous(example))

    [list_clients] = step("2. Prepare your programs")
    assert not first.run(list_clients)
    watcher = first.start("./previous ctl --endpoints 127.0.0.1:2378 watch counter")
    watcher.logs("PUT")
    first.run(list_clients, prints="...127.0.0.1:2378 ...")
    watcher.stop()

    # A setting that step 3 would have corrected costs only the member that has it.
    servers[0].stop()
    first.run(member(first).adding("--client-cert-auth").code, 1, "...--client-cert-auth...")
    await_round(writer)
    servers[0] = first.start(previous_member(first)).ready()

    restart_each(hosts, servers, member, writer)
    first.run("corestone ctl --endpoints 127.0.0.1:2378 --command-timeout 1s get counter", 1)
    restart_each(hosts, servers, previous_member, writer)
    keep_port = quoted(CHANGELOG, "--listen-binary-urls=")
    restart_each(hosts, servers, lambda host: member(host).adding(keep_port), writer)
    first.run("./previous ctl --endpoints 127.0.0.1:2378 get counter", prints="counter")

    [upgrade] = step("7. Raise the cluster version")
    first.run(upgrade.code, 1, "...public...")
    first.run(upgrade.adding("--keep-open public"))
    hosts[1].run("corestone ctl --keyspace public put greeting hello")
    hosts[1].run("corestone ctl --keyspace orders get order/1", 1)
    await_round(writer)
    first.run("touch stop")
    assert not writer.fault()

    search = f"grep -rqF {SECRET} /var/lib/corestone"
    first.run(search)
    first.run(*step("8. Erase old secrets, and save a new backup"))
    for host in hosts:
        host.run(search, 1)

    await_replication(first)
    written = count(writer, "wrote")
    for host in hosts:
        get = f"corestone ctl --endpoints {host.address}:2379 get"
        first.run(f"{get} counter --print-value-only", prints=str(written))
        orders = first.run(f"{get} --keyspace orders --prefix order/ -w json")
        assert json.loads(orders)["count"] == written
    stop_all(servers)

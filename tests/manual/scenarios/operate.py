"""Growing a keyspace, upgrading, and going back."""

import shlex
from dataclasses import replace

from examples import under
from hosts import Host
from situations import (
    SINGLE_MEMBER,
    install_previous,
    read,
    read_two_keyspaces,
    write,
    write_two_keyspaces,
)


def reachable_member(host):
    return (
        f"{SINGLE_MEMBER} --listen-client-urls http://0.0.0.0:2379"
        f" --advertise-client-urls http://{host.address}:2379"
    )


def keys(host, keyspace):
    return host.run(f"corestone ctl --keyspace {keyspace} get '' --prefix --keys-only").split()


def test_growing():
    host, other = Host(), Host(4)
    host.variables["ETCD_CORES"] = "2"
    server = host.start(SINGLE_MEMBER).ready()
    write_two_keyspaces(host)
    host.run("for k in ' ' events events/1 events0; do corestone ctl --keyspace orders put \"$k.\" x; done")
    for example in under("growing", "Find the full core"):
        host.run(example)
    for example in under("growing", "Move a prefix to its own keyspace"):
        host.run(example)

    host.run("corestone ctl keyspace status events", prints="Core 0: ...")
    server.stop()
    host.variables["ETCD_CORES"] = "3"
    host.start(SINGLE_MEMBER).ready()
    host.repeat("corestone ctl keyspace status events | grep 'Core 2: '")

    # The second time, the keyspace has shards already.
    for shards in [2, 4]:
        for example in under("growing", "Change the number of shards"):
            host.run(replace(example, code=example.code.replace("--shards 4", f"--shards {shards}")))
        host.run("rm -r rehearsal orders-final")
    [program] = under("growing", "What changes with the first sharding")
    odd_keys = "\nfor key in b'plain', b'x{}{a}', b'y{a{b}c}', b'z{': put(key, b'')"
    host.run(replace(program, code=f"/usr/bin/python3 -c {shlex.quote(program.code + odd_keys)}"))
    first = [".", "events.", "events0.", "greeting", "plain", "user/{ann}/name"]
    assert keys(host, "orders")[:6] == first

    other.start(reachable_member(other)).ready()
    host.run(*under("growing", "Move a keyspace to another cluster"))
    assert keys(other, "events") == ["events/1."]


def test_going_back():
    host, other = Host(), Host(4)
    install_previous(host)
    install_previous(other)
    server = host.start(reachable_member(host).replace("corestone", "./previous", 1)).ready()
    write_two_keyspaces(host)
    server.stop()
    server = host.start(reachable_member(host)).ready()
    for example in under("upgrading", "Upgrade a cluster"):
        host.run(example)
    host.run("corestone ctl put --ttl 600 session open")
    save, restore, restore_others = under("upgrading", "Through a backup")
    host.run(save)

    follow, status, promote = under("upgrading", "Through a standby")
    other.start(follow).ready()
    other.repeat(status)
    write(host, value="later")
    other.run(promote)
    read(other, "--endpoints 10.0.0.4:2379", "later")

    server.stop()
    host.start(restore).ready()
    host.run(restore_others)
    read_two_keyspaces(host)
    for flags in ["", "--endpoints 10.0.0.4:2379"]:
        lease = f"corestone ctl {flags} lease"
        host.run(f"{lease} timetolive $({lease} list | tail -n 1)", prints="...TTL(600s)...")
        write(host, flags)

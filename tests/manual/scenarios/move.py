"""The three ways to move from etcd, and the ways back."""

import signal

from examples import quoted, under
from hosts import Host
from situations import (
    await_replication,
    etcd_member,
    member_in_etcds_directory,
    read,
    start_all,
    stop_all,
    three_hosts,
    write,
)

STANDBY = "--endpoints 10.0.0.4:2379"


def test_move_through_a_backup():
    host = Host()
    etcd = host.start("etcd").ready()
    write(host)
    convert, start = under("moving", "Move through a backup")
    host.run(convert)
    etcd.stop()
    server = host.start(start).ready()
    read(host)

    write(host, value="newer")
    save, restore, start_etcd = under("moving", "Go back to etcd")
    host.run(save)
    server.stop()
    host.run(restore)
    host.start(start_etcd).ready()
    read(host, value="newer")


def test_import_one_member():
    host = Host()
    flags = "--name m1 --data-dir /var/lib/etcd"
    etcd = host.start(f"etcd {flags}").ready()
    write(host)
    [start] = under("import", "One member")
    assert quoted("import", "etcd is still") in host.run(start.code, status=1)
    etcd.stop()
    assert quoted("import", "belongs to") in host.run(f"corestone {flags}", status=1)
    server = host.start(start).ready()
    read(host)

    server.stop()
    host.start(f"etcd {flags}").ready()
    read(host)


def test_import_three_members():
    hosts = three_hosts()
    etcds = start_all(hosts, etcd_member)
    write(hosts[0])
    hosts[0].run(quoted("import", "etcdctl endpoint status"))
    stop_all(etcds)
    flag = quoted("import", "--import")
    start_all(hosts, lambda host: member_in_etcds_directory(host).adding(flag))
    await_replication(hosts[0])
    [compare] = under("import", "Three members")
    hashes = [line.split(", ")[1] for line in hosts[0].run(compare).splitlines()]
    assert hashes == hashes[:1] * 3, hashes
    read(hosts[2])


def start_standby():
    """Returns the processes of three etcd members, and that of a standby which has caught up."""
    etcds = start_all(three_hosts(), etcd_member)
    write(etcds[0].host)
    start, status = under("standby", "Start a standby")
    standby = Host(4).start(start).ready()
    standby.host.repeat(status)
    return etcds, standby


def test_cut_over():
    etcds, standby = start_standby()
    host, source = standby.host, etcds[0].host
    [promote] = under("standby", "Cut over")
    host.run(promote)
    read(host, STANDBY)
    assert quoted("standby", "etcdserver:") in source.run("etcdctl put greeting late", status=1)

    standby.stop()
    [lift_fence] = under("standby", "Fence the source")
    host.run(lift_fence)
    write(source)


def test_source_is_gone():
    etcds, standby = start_standby()
    stop_all(etcds, signal.SIGKILL)
    [promote] = under("standby", "If the source is gone")
    standby.host.run(promote)
    read(standby.host, STANDBY)
    write(standby.host, STANDBY)

"""Troubleshooting, disaster recovery and restores."""

import shutil
import signal

from examples import Example, quoted, under
from hosts import Host
from situations import (
    SINGLE_MEMBER,
    await_replication,
    copy_directory,
    member,
    on,
    put_copy_back,
    read,
    read_two_keyspaces,
    restore_other_keyspaces,
    revision_of_write,
    start_all,
    stop_all,
    three_hosts,
    write,
    write_two_keyspaces,
)

ORDERS = "--keyspace orders"


def test_alarm():
    host = Host()
    server = host.start(f"{SINGLE_MEMBER} --quota-backend-bytes 1000000").ready()
    fill = "for key in {1..50}; do printf %400000s | corestone ctl put $key; done"
    host.run(fill, status=1, prints="...database space exceeded")
    host.repeat("corestone ctl alarm list | grep NOSPACE")
    list_alarms, disarm = under("troubleshooting", "Alarms")
    host.run(list_alarms)
    host.run(quoted("troubleshooting", "corestone ctl usage"))
    server.stop()
    host.start(SINGLE_MEMBER).ready()
    host.run(disarm)
    assert host.run(list_alarms.code) == ""
    write(host)


def test_lost_majority():
    """Two of five members are left. m1 has writes that m2 lacks."""
    hosts = [Host(number) for number in range(1, 6)]
    first, second = hosts[:2]
    five = r"\g<0>,m4=http://10.0.0.4:2380,m5=http://10.0.0.5:2380"
    m1, m2, *lost = start_all(hosts, lambda host: member(host).replacing(r"m3=\S+", five))
    write_two_keyspaces(first)
    diagnose, status = under("troubleshooting", "Requests fail or time out")
    first.run(diagnose)
    first.run(status)
    m2.stop()
    for keyspace in ["default", "orders"]:
        first.repeat(f"corestone ctl --keyspace {keyspace} put later write")
    first.run(diagnose.code, status=1, prints=f"...{quoted('troubleshooting', 'no response')}...")
    stop_all(lost, signal.SIGKILL)
    first.run(diagnose.code, status=1, prints=f"...{quoted('troubleshooting', 'no quorum')}...")

    report, compare, force, check = under("disaster-recovery", "Force a new cluster")
    m1.stop()
    first.run(report)
    second.run(report.replacing("m1", "m2"))
    shutil.copy(second.home / "m2.json", first.home)
    first.run(compare)
    first.start(force).ready()
    first.run(check)
    read_two_keyspaces(first)
    first.run("corestone ctl get later", prints="write")
    write(first)


def test_copied_directories():
    """m1's copy is older than the others' directories."""
    hosts = three_hosts()
    first = hosts[0]
    members = start_all(hosts)
    write(first)
    members[0].stop()
    copy_directory(first)
    members[0] = first.start(member(first)).ready()
    await_replication(first)
    write(first, value="newer")
    await_replication(first)
    stop_all(members)
    put_copy_back(first)

    start_all(hosts)
    [check] = under("disaster-recovery", "Directories restored from copies")
    first.run(check)
    read(first, value="newer")


def test_all_directories_copied():
    hosts = three_hosts()
    first = hosts[0]
    members = start_all(hosts)
    write_two_keyspaces(first)
    stop_all(members)
    for host in hosts:
        copy_directory(host)
    members = start_all(hosts)
    await_replication(first)
    seen = revision_of_write(first, ORDERS)
    stop_all(members)
    for host in hosts:
        put_copy_back(host)

    members = start_all(hosts)
    first.run(*under("disaster-recovery", "Directories restored from copies"))
    stop_all(members)
    _, _, force, check = under("disaster-recovery", "Force a new cluster")
    first.start(force).ready()
    first.run(check)
    read_two_keyspaces(first)
    assert seen < revision_of_write(first, ORDERS)


def leave_only_backups(host):
    """Returns the revisions that clients have seen in the two keyspaces."""
    server = host.start(SINGLE_MEMBER).ready()
    write_two_keyspaces(host)
    host.run("corestone ctl snapshot save --all backup")
    seen = {flags: revision_of_write(host, flags) for flags in ["", ORDERS]}
    server.stop()
    host.run("rm -r /var/lib/corestone")
    return seen


def test_restore_one_member():
    host = Host()
    seen = leave_only_backups(host)
    restore, start, _ = under("restore", "Restore a cluster")
    host.run(restore)
    host.start(start).ready()
    restore_other_keyspaces(host)
    assert all(revision < revision_of_write(host, flags) for flags, revision in seen.items())
    [copy] = under("restore", "Restore into a running cluster")
    host.run(copy)
    read(host, "--keyspace orders-copy", "ordered")


def test_restore_three_members():
    hosts = three_hosts()
    seen = leave_only_backups(hosts[0])
    for host in hosts[1:]:
        shutil.copytree(hosts[0].home / "backup", host.home / "backup")
    _, _, restore = under("restore", "Restore a cluster")
    for host in hosts:
        host.run(on(host, restore))
    start_all(hosts, lambda host: member(host).replacing(r"/var/\S+", f"restored-m{host.number}"))
    await_replication(hosts[0])
    restore_other_keyspaces(hosts[0])
    assert all(revision < revision_of_write(hosts[2], flags) for flags, revision in seen.items())


def test_restore_a_moment():
    host = Host()
    server = host.start(SINGLE_MEMBER).ready()
    host.run("corestone ctl keyspace create orders")
    write(host, ORDERS, "ordered")
    write(host, value="older")
    backup = host.start("corestone backup run --to archive")
    backup.ready("\n".join(["...added a base to the archive..."] * 2))
    write(host)
    host.run("corestone ctl del greeting")
    write(host)
    host.repeat(Example("corestone backup list --from archive", sign="... revisions 2 to 5,..."))
    backup.stop()

    for example in under("restore", "Restore a moment"):
        host.run(example)
    get = quoted("restore", "corestone ctl --keyspace before")
    host.run(get.replace("KEY", "greeting"), prints="hello")

    server.stop()
    restore, start, _ = under("restore", "Restore a cluster")
    host.run(restore)
    host.start(start).ready()
    restore_other_keyspaces(host)

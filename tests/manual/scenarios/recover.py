"""Troubleshooting, disaster recovery and restores."""

import shutil
import signal

from examples import Example, quoted, under
from hosts import Host
from situations import (
    SINGLE_MEMBER,
    await_replication,
    member,
    on,
    read,
    read_two_keyspaces,
    restore_other_keyspaces,
    start_all,
    stop_all,
    three_hosts,
    write,
    write_two_keyspaces,
)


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
    first.run("cp -a /var/lib/corestone/data copy")
    members[0] = first.start(member(first)).ready()
    await_replication(first)
    write(first, value="newer")
    await_replication(first)
    stop_all(members)
    first.run("rm -r /var/lib/corestone/data && mv copy /var/lib/corestone/data")

    start_all(hosts)
    [check] = under("disaster-recovery", "Directories restored from copies")
    first.run(check)
    read(first, value="newer")


def leave_only_backups(host):
    server = host.start(SINGLE_MEMBER).ready()
    write_two_keyspaces(host)
    host.run("corestone ctl snapshot save backup.db")
    host.run("corestone ctl --keyspace orders snapshot save orders.db")
    server.stop()
    host.run("rm -r /var/lib/corestone")


def test_restore_one_member():
    host = Host()
    leave_only_backups(host)
    restore, start, _ = under("restore", "Restore a cluster")
    host.run(restore)
    host.start(start).ready()
    restore_other_keyspaces(host)
    [copy] = under("restore", "Restore into a running cluster")
    host.run(copy)
    read(host, "--keyspace orders-copy", "ordered")


def test_restore_three_members():
    hosts = three_hosts()
    leave_only_backups(hosts[0])
    for host in hosts[1:]:
        shutil.copy(hosts[0].home / "backup.db", host.home)
    _, _, restore = under("restore", "Restore a cluster")
    for host in hosts:
        host.run(on(host, restore))
    start_all(hosts, lambda host: member(host).replacing(r"/var/\S+", f"restored-m{host.number}"))
    await_replication(hosts[0])
    restore_other_keyspaces(hosts[0])


def test_restore_a_moment():
    host = Host()
    host.start(SINGLE_MEMBER).ready()
    write(host, value="older")
    host.start("corestone backup run --to archive").ready("...added a base to the archive...")
    write(host)
    host.run("corestone ctl del greeting")
    host.repeat(Example("corestone backup list --from archive", sign="... revisions 2 to 4,..."))

    for example in under("restore", "Restore a moment"):
        host.run(example)
    get = quoted("restore", "corestone ctl --keyspace before")
    host.run(get.replace("KEY", "greeting"), prints="hello")

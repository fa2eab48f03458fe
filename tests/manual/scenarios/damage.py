"""Corruption and salvage, after damage to a page file. The WAL is intact, so nothing may be lost."""

import re

from examples import quoted, under
from hosts import Host
from situations import (
    SINGLE_MEMBER,
    await_replication,
    member,
    read_two_keyspaces,
    restore_other_keyspaces,
    start_all,
    three_hosts,
    write_two_keyspaces,
)


def write_victim(host, flags=""):
    """Writes a value that has a run of pages to itself, and waits for a checkpoint that holds it."""
    host.run(f"printf 'fragile %.0s' {{1..2000}} | corestone ctl {flags} put victim")
    # Without 256 KiB of entries, the checkpoint would wait for 30 s. These delete nothing.
    host.run(f"for _ in 1 2 3; do corestone ctl {flags} del $(printf 'x%.0s' {{1..90000}}); done")
    host.repeat("corestone inspect pages /var/lib/corestone/data | grep '[1-9] pages of runs'")


def damage_victim(host):
    files = (host.var_lib / "corestone/data").rglob("*.pages")
    [file] = [file for file in files if b"fragile" in file.read_bytes()]
    file.write_bytes(file.read_bytes().replace(b"fragile", b"damaged", 1))


def read_victim(host, flags=""):
    assert "fragile " * 2000 in host.run(f"corestone ctl {flags} get victim")


def test_corruption_with_peers():
    m1, m2, _ = start_all(three_hosts())
    host = m1.host
    write_victim(host)
    m1.stop()
    damage_victim(host)
    m1 = host.start(member(host)).ready()
    await_replication(host)
    read_victim(host)
    m1.logs("...repaired a corrupt page...")

    list_alarms, may_stop, check = under("corruption", "A member with peers")
    assert host.run(list_alarms) == ""
    host.run(may_stop)
    host.run(check)
    m2.stop()
    assert quoted("corruption", "do not stop") in host.run(may_stop.code, status=1)


def damaged_member(keyspace):
    """Returns the host of a stopped member without peers, whose damage has been inspected."""
    host = Host()
    server = host.start(SINGLE_MEMBER).ready()
    write_two_keyspaces(host)
    write_victim(host, f"--keyspace {keyspace}")
    server.stop()
    inspect_pages, inspect_wal = under("corruption", "A member without peers")
    host.run(inspect_pages.code)
    damage_victim(host)
    host.run(inspect_pages.replacing("orders", keyspace), status=1)
    host.run(inspect_wal)
    return host


def test_salvage_everything():
    host = damaged_member("default")
    salvage, report = under("salvage", "Move the data to a new directory")
    output = host.run(salvage, prints="note: ... is corrupt")
    [salvage_orders] = re.findall(r"corestone snapshot salvage .*", output)
    host.run(salvage_orders)
    host.run(report, status=1)
    restore, start, _ = under("restore", "Restore a cluster")
    host.run(restore.replacing("backup", "salvaged.db"))
    host.start(start).ready()
    host.run(f"mv {quoted('salvage', 'salvaged.db.')} orders.db")
    restore_other_keyspaces(host, has_one_file_each=True)
    read_victim(host)


def test_salvage_one_keyspace():
    host = damaged_member("orders")
    salvage, list_keyspaces, replace = under("salvage", "Replace one created keyspace")
    host.run(salvage, prints="note: ... is corrupt")
    host.start(SINGLE_MEMBER).ready()
    host.run(list_keyspaces)
    host.run(replace)
    read_two_keyspaces(host)
    read_victim(host, "--keyspace orders")

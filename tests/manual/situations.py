"""What several scenarios need: running members, and data to look for afterwards."""

import json
import os
import signal
from pathlib import Path

from examples import under
from hosts import Host

SINGLE_MEMBER = "corestone --name m1 --data-dir /var/lib/corestone/data"


def three_hosts():
    return [Host(number) for number in (1, 2, 3)]


def on(host, example):
    """Gives m1's command another host's name and addresses, but the same `--initial-cluster`."""
    renamed = example.replacing(r"\bm1\b(?!=)", f"m{host.number}")
    return renamed.replacing(r"(?<!=http://)10\.0\.0\.1\b", host.address)


def member(host):
    return on(host, under("cluster", "Start three members")[0])


def member_in_etcds_directory(host):
    return member(host).replacing("/var/lib/corestone/data", "/var/lib/etcd")


def etcd_member(host):
    return member_in_etcds_directory(host).replacing("^corestone", "etcd").code


def start_all(hosts, command_of=member):
    processes = [host.start(command_of(host)) for host in hosts]
    return [process.ready() for process in processes]


def stop_all(processes, how=signal.SIGTERM):
    for process in processes:
        process.stop(how)


def await_replication(host):
    host.run("corestone ctl cluster check --wait 1m")


def write(host, flags="", value="hello"):
    host.run(f"corestone ctl {flags} put greeting {value}")


def read(host, flags="", value="hello"):
    host.run(f"corestone ctl {flags} get greeting", prints=value)


def write_two_keyspaces(host):
    host.run("corestone ctl keyspace create orders")
    await_replication(host)
    write(host)
    write(host, "--keyspace orders", "ordered")
    await_replication(host)


def read_two_keyspaces(host):
    read(host)
    read(host, "--keyspace orders", "ordered")


def restore_other_keyspaces(host, has_one_file_each=False):
    from_directory, from_file, check = under("restore", "Restore every keyspace")
    host.run(from_file if has_one_file_each else from_directory)
    host.run(check)
    read_two_keyspaces(host)


def revision_of_write(host, flags=""):
    return json.loads(host.run(f"corestone ctl {flags} put probe x -w json"))["header"]["revision"]


def copy_directory(host):
    host.run("cp -a /var/lib/corestone/data copy")


def put_copy_back(host):
    host.run("rm -r /var/lib/corestone/data && mv copy /var/lib/corestone/data")


def install_previous(host):
    """Provides the last release's program as ./previous."""
    last = (Path(__file__).parents[1] / "releases.txt").read_text().splitlines()[-1].split()[0]
    releases = Path(os.environ["CORESTONE_TEST_RELEASES"]).resolve()
    (host.home / "previous").symlink_to(releases / f"corestone-{last}")

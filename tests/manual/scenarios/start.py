"""The pages under Start."""

import signal

from contents import ROOT
from examples import quoted, under
from hosts import Host
from situations import member, read, start_all, three_hosts


def test_first_member():
    host = Host()
    _, version = under("installing", "Installing")
    host.run(version)
    [start] = under("getting-started", "Start a member")
    server = host.start(start).ready()
    for heading in ["Read and write", "Check the member"]:
        for example in under("getting-started", heading):
            host.run(example)
    assert (host.home / quoted("getting-started", "./")).is_dir()
    server.stop(signal.SIGKILL)
    host.start(start).ready()
    read(host)


def test_members_for_tests():
    host = Host()
    start, wait = under("laptops-and-ci", "A member for tests")
    [second] = under("laptops-and-ci", "Tests that run side by side")
    first = host.start(start).ready()
    host.run(wait)
    assert "--unsafe-no-fsync is on" in first.output()
    host.start(second).ready()


def test_certificates_for_a_trial():
    host = Host()
    make, start, put = under("security", "Certificates for a trial")
    host.run(make)
    host.start(start).ready()
    host.run(put)


def test_cluster_on_one_machine():
    host = Host()
    (host.home / "tuning").symlink_to(ROOT / "tuning")
    start, check = under("cluster", "Try a cluster on one machine")
    script = host.start(start.adding("--enable-console")).ready("m3: ...")
    host.run(check)
    assert (host.home / quoted("cluster", "./")).is_dir()
    assert script.stop() == 0


def test_three_members():
    hosts = three_hosts()
    _, check = under("cluster", "Start three members")
    start_all(hosts)
    hosts[2].run(check)


def test_discovery_service():
    url = "http://10.0.0.9:2379"
    Host(9).start(f"corestone --listen-client-urls {url} --advertise-client-urls {url}").ready()
    hosts = three_hosts()
    [store_size] = under("cluster", "A discovery service")
    hosts[0].run(store_size)
    flags = quoted("cluster", "--discovery-token")
    start_all(hosts, lambda host: member(host).replacing(r"--initial-cluster \S+", flags))
    _, check = under("cluster", "Start three members")
    hosts[0].run(check)

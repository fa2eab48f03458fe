"""The hosts on which a scenario runs its commands.

Each has its own network namespace, working directory and /var/lib. They reach only each other, their
files are in memory, and /etc is read-only. All of that ends with the scenario's namespaces.
"""

import os
import signal
import subprocess
import time
from pathlib import Path

from examples import Example, passed, shows

WORK = Path("/run/manual")
# Only a failing test waits this long.
PATIENCE_S = 120

# Every command that was started, for the report of a failure.
processes = []


def shell(script):
    subprocess.run(["bash", "-ec", script], check=True)


def prepare_namespaces():
    assert os.getpid() == 1, "a scenario needs namespaces of its own; use run.sh"
    shell(f"""
        mount -n -t tmpfs none /run
        mount --rbind -o ro /etc /etc
        mkdir -p {WORK}/bin
        ln -s "$CORESTONE_TEST_BINARY" {WORK}/bin/corestone
        ln -s "$CORESTONE_TEST_ETCD" {WORK}/bin/etcd
        ln -s "$(dirname "$CORESTONE_TEST_ETCD")"/etcd{{ctl,utl}} {WORK}/bin
        ip link add bridge0 up type bridge
    """)


def wait_until(condition, what):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


class Process:
    """A page's example, or a scenario's own command, which runs in a shell on a host."""

    def __init__(self, host, command):
        self.host = host
        self.example = command if isinstance(command, Example) else Example(command)
        self.log = WORK / f"{len(processes)}.log"
        enter = ["ip", "netns", "exec", host.address]
        script = 'mount --bind ../lib /var/lib && exec bash -euo pipefail -c "$0"'
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                [*enter, "sh", "-c", script, self.example.code],
                cwd=host.home,
                env=host.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        processes.append(self)

    def __str__(self):
        return (
            f"[{self.example.place or 'the scenario'} on {self.host.address}] {self.example.code}"
        )

    def output(self):
        return self.log.read_text(encoding="utf-8", errors="replace")

    def fault(self, status=0):
        """Waits for the command's end, and says how it failed, if it did."""
        if self.child.wait(PATIENCE_S) != status:
            return f"{self}\nexited with {self.child.returncode}, not with {status}"
        if not shows(self.output(), self.example.sign):
            return f"{self}\ndid not print:\n{self.example.sign}"
        passed.add(self.example.place)
        return None

    def logs(self, sign):
        """Waits until a command that keeps running has printed these lines."""

        def has_printed():
            assert self.child.poll() is None, f"{self}\nexited with {self.child.returncode}"
            return shows(self.output(), sign)

        wait_until(has_printed, f"{self}\nto print:\n{sign}")

    def ready(self, sign="...ready to serve client requests..."):
        """Waits until a server is ready, and has printed its page's sign of success."""
        self.logs(sign)
        self.logs(self.example.sign)
        passed.add(self.example.place)
        return self

    def stop(self, how=signal.SIGTERM):
        os.killpg(self.child.pid, how)
        return self.child.wait(PATIENCE_S)


class Host:
    def __init__(self, number=1):
        self.number = number
        self.address = f"10.0.0.{number}"
        self.home = WORK / self.address / "home"
        self.var_lib = WORK / self.address / "lib"
        self.variables = {
            "PATH": f"{WORK}/bin:{os.environ['PATH']}",
            "HOME": str(self.home),
            # These keep the test independent of the machine's speed, memory and CPUs.
            "ETCDCTL_DIAL_TIMEOUT": "60s",
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
            "ETCD_SPACE_RESERVE_BYTES": "0",
            "ETCD_CORES": "1",
            "ETCD_PIN": "false",
        }
        shell(f"""
            mkdir -p {self.home} {self.var_lib}
            # On a terminal, curl shows no progress either.
            echo no-progress-meter >{self.home}/.curlrc
            ip netns add {self.address}
            ip link add host{number} up master bridge0 type veth peer name eth0 netns {self.address}
            ip -n {self.address} address add {self.address}/24 dev eth0
            ip -n {self.address} link set eth0 up
            ip -n {self.address} link set lo up
        """)

    def start(self, command):
        return Process(self, command)

    def run(self, command, status=0, prints=""):
        """Runs a command once. It must print its page's sign of success, and also `prints`."""
        process = self.start(command)
        fault = process.fault(status)
        assert not fault, fault
        assert shows(process.output(), prints), f"{process}\ndid not print:\n{prints}"
        return process.output()

    def repeat(self, command):
        """Repeats a command until it succeeds: to await a situation, or where a page says so."""
        wait_until(lambda: not self.start(command).fault(), command)

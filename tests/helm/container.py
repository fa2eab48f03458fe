"""Runs and probes one container: as process 1, with the pod's user, on the read-only image/.

The script exec/POD.CONTAINER runs any command in the same way. The output is in logs/POD.CONTAINER.
"""

import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import time
import urllib.request
from pathlib import Path


class Container:
    def __init__(self, pod, spec):
        self.pod, self.spec, self.is_ready = pod, spec, False
        self.name = f"{pod.name}.{spec['name']}"
        fields, env = {"metadata.name": pod.name}, {"PATH": "/usr/local/bin"}
        for it in spec["env"]:
            field = it.get("valueFrom", {}).get("fieldRef")
            env[it["name"]] = fields[field["fieldPath"]] if field else it["value"]
        self.command = [
            re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], word)
            for word in spec["command"] + spec["args"]
        ]
        self.write_script(env)
        Path("logs", self.name).write_text("")

    def write_script(self, env):
        lines = ["mount --bind -o ro image image", "mount -t proc none image/proc"]
        lines.append("mount --bind /dev image/dev")
        for mount in self.spec["volumeMounts"]:
            source, path = self.pod.volumes[mount["name"]], f"image{mount['mountPath']}"
            os.makedirs(path, exist_ok=True)
            mode = "ro" if mount.get("readOnly") else "rw"
            lines.append(f"mount --bind -o {mode} {source} {path}")
        user = self.pod.spec["securityContext"]
        lines.append(
            f"exec env -i {shlex.join(map('='.join, env.items()))} "
            '"$(command -v unshare)" --root image '
            f'--setuid {user["runAsUser"]} --setgid {user["runAsGroup"]} "$@"'
        )
        Path("exec", self.name).write_text(
            f"exec nsenter --net=/run/netns/{self.pod.uid} unshare --mount --pid --fork "
            f'sh -ec {shlex.quote("; ".join(lines))} - "$@"\n'
        )

    def keep_running(self):
        while not self.pod.deleted.is_set():
            self.run()
            self.pod.deleted.wait(3)

    def run(self):
        """Returns the exit status."""
        with open(f"logs/{self.name}", "a") as log:
            command = ["sh", f"exec/{self.name}", *self.command]
            process = subprocess.Popen(command, stdout=log, stderr=log)
        self.probe_while_alive(process)
        self.is_ready = False
        for number in signal.SIGTERM, signal.SIGKILL:
            if process.poll() is None:
                children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
                with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    for child in children.read_text().split():
                        os.kill(int(child), number)
                    process.wait(self.pod.spec["terminationGracePeriodSeconds"])
        print(self.name, "exited with", process.wait(), flush=True)
        return process.returncode

    def probe_while_alive(self, process):
        kinds = ["startupProbe", "livenessProbe", "readinessProbe"]
        due = {kind: 0 for kind in kinds if kind in self.spec}
        failures = dict.fromkeys(kinds, 0)
        self.is_ready = "readinessProbe" not in due
        while process.poll() is None and not self.pod.deleted.wait(0.2):
            for kind in ["startupProbe"] if "startupProbe" in due else list(due):
                if time.monotonic() < due[kind]:
                    continue
                probe = self.spec[kind]
                due[kind] = time.monotonic() + probe["periodSeconds"]
                failures[kind] = 0 if self.passes(probe) else failures[kind] + 1
                has_failed = probe["failureThreshold"] <= failures[kind]
                if kind == "readinessProbe":
                    stays_ready = self.is_ready and not has_failed
                    self.is_ready = stays_ready or not failures[kind]
                elif has_failed:
                    print(self.name, "failed its", kind, flush=True)
                    return
                elif kind == "startupProbe" and not failures[kind]:
                    del due[kind]

    def passes(self, probe):
        action = probe.get("httpGet") or probe["tcpSocket"]
        ports = {it["name"]: it["containerPort"] for it in self.spec["ports"]}
        host, port = self.pod.address, ports[action["port"]]
        try:
            if "path" in action:
                url = f"http://{host}:{port}{action['path']}"
                urllib.request.urlopen(url, timeout=probe["timeoutSeconds"]).close()
            else:
                socket.create_connection((host, port), probe["timeoutSeconds"]).close()
        except OSError:
            return False
        return True

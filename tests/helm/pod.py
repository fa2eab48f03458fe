"""Runs one pod in a network namespace, with its volumes, and reports its status.

The pod's end of the bridge has the pod's name. Each pod gets a new address.
"""

import base64
import collections
import json
import os
import ssl
import subprocess
import threading
import urllib.error
import urllib.request
from pathlib import Path

from container import Container

TLS = ssl.create_default_context(cafile="ca.crt")
TLS.verify_flags &= ~ssl.VERIFY_X509_STRICT
TLS.load_cert_chain("api/tls.crt", "api/tls.key")


def api(path, method="GET", body=None):
    """Returns None if the object is gone, or has been replaced."""
    kind = "merge-patch+json" if method == "PATCH" else "json"
    request = urllib.request.Request(
        f"https://127.0.0.1:6443/api/v1/namespaces/test/{path}",
        body and json.dumps(body).encode(),
        {"Content-Type": f"application/{kind}"},
        method=method,
    )
    try:
        with urllib.request.urlopen(request, timeout=60, context=TLS) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        if error.code in (404, 409):
            return None
        raise


def ip(words):
    subprocess.run(["ip", *words.split()], check=True)


def files_of(volume):
    """Returns None while the volume's source is missing."""
    if "projected" in volume:
        parts = [files_of(it) for it in volume["projected"]["sources"]]
        return None if None in parts else dict(collections.ChainMap(*parts))
    for kind, decode in ("configMap", str.encode), ("secret", base64.b64decode):
        if source := volume.get(kind):
            name = source.get("name") or source["secretName"]
            if not (found := api(f"{kind.lower()}s/{name}")):
                return {} if source.get("optional") else None
            data = found["data"]
            items = source.get("items", [{"key": key, "path": key} for key in data])
            return {it["path"]: decode(data[it["key"]]) for it in items}
    return {}


class Pod:
    def __init__(self, manifest, number):
        metadata, self.spec = manifest["metadata"], manifest["spec"]
        self.name, self.uid = metadata["name"], metadata["uid"]
        self.labels = metadata["labels"]
        self.address = f"10.0.{1 + number // 250}.{1 + number % 250}"
        self.link = self.spec.get("hostname", f"pod{number}")
        self.volumes, self.status, self.is_ready = {}, None, False
        self.deleted = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def start(self):
        binding = {"metadata": {"name": self.name, "uid": self.uid}}
        binding["target"] = {"name": "node"}
        if not (self.mount() and api(f"pods/{self.name}/binding", "POST", binding)):
            return False
        self.thread.start()
        return True

    def mount(self):
        for volume in self.spec["volumes"]:
            path = Path("volumes", self.uid, volume["name"])
            if source := volume.get("persistentVolumeClaim"):
                claim = api(f"persistentvolumeclaims/{source['claimName']}")
                if not claim or "deletionTimestamp" in claim["metadata"]:
                    return False
                path = Path("volumes", claim["metadata"]["uid"])
            if (files := files_of(volume)) is None:
                return False
            path.mkdir(parents=True, exist_ok=True)
            os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
            path.chmod(0o2770)
            for name, content in files.items():
                (path / name).write_bytes(content)
            self.volumes[volume["name"]] = path
        return True

    def run(self):
        ip(f"netns add {self.uid}")
        ip(f"link add {self.link} type veth peer name eth0 netns {self.uid}")
        ip(f"link set {self.link} master bridge0 up")
        ip(f"-n {self.uid} address add {self.address}/16 dev eth0")
        ip(f"-n {self.uid} link set eth0 up")
        ip(f"-n {self.uid} link set lo up")
        initial = [Container(self, it) for it in self.spec.get("initContainers", [])]
        containers = [Container(self, it) for it in self.spec["containers"]]
        for container in initial:
            while not self.deleted.is_set() and container.run() != 0:
                self.deleted.wait(3)
        if self.spec["restartPolicy"] == "Never":
            (only,) = containers
            self.report("Succeeded" if only.run() == 0 else "Failed", False)
            self.deleted.wait()
        else:
            self.serve(containers)
        ip(f"link delete {self.link}")
        ip(f"netns delete {self.uid}")
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        api(f"pods/{self.name}", "DELETE", options)

    def serve(self, containers):
        threads = [threading.Thread(target=it.keep_running) for it in containers]
        for thread in threads:
            thread.start()
        while not self.deleted.wait(0.2):
            self.report("Running", all(it.is_ready for it in containers))
        self.is_ready = False
        for thread in threads:
            thread.join()

    def report(self, phase, is_ready):
        ready = {"type": "Ready", "status": str(is_ready)}
        status = {"phase": phase, "conditions": [ready]}
        if status != self.status:
            self.status, self.is_ready = status, is_ready
            print(self.name, phase, "ready" if is_ready else "unready", flush=True)
            api(f"pods/{self.name}/status", "PATCH", {"status": status})

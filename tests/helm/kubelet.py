"""Stands in for the scheduler, the kubelet and the cluster's DNS in the tests of the Helm chart.

It runs every pod of the namespace `test`, unless the file hold/POD exists. A service's name
resolves to its ready pods. Resources, seccomp profiles and network policies have no effect.
Every name in the domain `wildcard` resolves to the node.
"""

import itertools
import os
import socket
import struct
import threading
import time
import traceback
from pathlib import Path

from pod import Pod, api

DOMAIN = "test.svc.cluster.local"


def records_of(pods):
    records = {}
    for service, pod in itertools.product(api("services")["items"], pods):
        spec, name = service["spec"], f"{service['metadata']['name']}.{DOMAIN}"
        is_selected = spec["selector"].items() <= pod.labels.items()
        if is_selected and (pod.is_ready or spec.get("publishNotReadyAddresses")):
            records.setdefault(name, []).append(pod.address)
            if pod.spec.get("subdomain") == service["metadata"]["name"]:
                records[f"{pod.name}.{name}"] = [pod.address]
    return records


def serve_dns(look_up):
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("10.0.0.1", 53))
    while True:
        query, client = server.recvfrom(512)
        labels, at = [], 12
        while size := query[at]:
            labels.append(query[at + 1 : at + 1 + size].decode())
            at += 1 + size
        known = ["10.0.0.1"] if labels[-1] == "wildcard" else look_up(".".join(labels))
        addresses = known if query[at + 1 : at + 3] == b"\0\1" else []
        flags = 0x8580 if known else 0x8583  # The second means "no such name".
        response = query[:2] + struct.pack("!5H", flags, 1, len(addresses), 0, 0)
        response += query[12 : at + 5]
        for address in addresses:
            response += struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4)
            response += socket.inet_aton(address)
        server.sendto(response, client)


def abort(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main():
    threading.excepthook = abort
    pods, records = {}, {}
    threading.Thread(
        target=serve_dns, args=[lambda name: records.get(name, [])], daemon=True
    ).start()
    while True:
        listed = {it["metadata"]["uid"]: it for it in api("pods")["items"]}
        for uid, manifest in listed.items():
            if uid not in pods:
                pod = Pod(manifest, len(pods))
                if not Path("hold", pod.name).exists() and pod.start():
                    pods[uid] = pod
        for uid, pod in pods.items():
            if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                pod.deleted.set()
        records = records_of([pod for pod in pods.values() if pod.thread.is_alive()])
        time.sleep(0.5)


if __name__ == "__main__":
    main()

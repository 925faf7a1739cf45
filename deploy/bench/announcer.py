#!/usr/bin/env python3
"""Measures the memory and CPU time of `flota announce --kubernetes` with 1,000 pods on a real API server.

Set FLOTA_BIN to a release build. Needs Linux, redis-server, etcd, kube-apiserver, kubectl and helm.
Exits 1 if a pod misses its announcements, or if the announcer misses the aim while it watches.

`.ci/nightly announcer` measures for 60 s in each mode. Each pod has 10.5 KB, and two of them change each second. The
announcer runs with `--drain-on-stop`, and sends a signed datagram to every pod each second, over loopback. The aim is
less than 50 MB and 5% of a core.
"""

import argparse
import json
import os
import resource
import secrets
import socket
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from announcing import Listener  # noqa: E402
from cluster import Cluster  # noqa: E402
from support import FLOTA, Process, answers, free_port, wait_for  # noqa: E402

AIM_MEGABYTES = 50
AIM_CPU_PERCENT = 5
NAMESPACE = "bench"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
ROLE = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NAMESPACE}/roles/flota"
UPDATES_PER_SECOND = 2


@dataclass
class Result:
    megabytes: float
    cpu_percent: float
    fewest_heard: int


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pods", type=int, default=1000, help="the number of pods (default: 1000)")
    parser.add_argument("--seconds", type=int, default=60, help="the length of each measurement (default: 60)")
    args = parser.parse_args()
    if not (1 <= args.pods <= 10_000 and 5 <= args.seconds <= 120):
        parser.error("use 1 to 10,000 pods and 5 to 120 seconds")
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))

    cluster = Cluster().start()
    try:
        cluster.create_namespace(NAMESPACE)
        cluster.install_chart(NAMESPACE)
        with ThreadPoolExecutor(4) as pool:
            sizes = list(pool.map(lambda number: create_pod(cluster, number), range(args.pods)))
        print(f"{args.pods} pods of {sum(sizes) / len(sizes) / 1000:.1f} KB, {UPDATES_PER_SECOND} pod updates a second")
        print(f"aim: under {AIM_MEGABYTES} MB and {AIM_CPU_PERCENT}% of a core", flush=True)
        failed = False
        for mode, may_watch in (("watching", True), ("polling", False)):
            if not may_watch:
                rules = [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]
                cluster.request("PATCH", ROLE, {"rules": rules})
            result = measure(cluster, args.pods, args.seconds, may_watch)
            is_met = result.megabytes < AIM_MEGABYTES and result.cpu_percent < AIM_CPU_PERCENT
            print(
                f"{mode}: peak RSS {result.megabytes:.1f} MB, {result.cpu_percent:.2f}% of a core:"
                f" aim {'met' if is_met else 'missed'};"
                f" every pod got at least {result.fewest_heard} announcements in {args.seconds} s",
                flush=True,
            )
            failed |= result.fewest_heard < 0.8 * args.seconds or (may_watch and not is_met)
        return int(failed)
    finally:
        cluster.stop()


def measure(cluster: Cluster, pods: int, seconds: int, may_watch: bool) -> Result:
    """Runs an announcer as the broker image does: signed, and ready to drain."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flota-bench-")))
        port, server_port = free_port(socket.SOCK_DGRAM), free_port()
        listeners = [Listener(address(number), port) for number in range(pods)]
        for listener in listeners:
            stack.callback(listener.close)
        server = Process(folder, ["redis-server", "--bind", "127.0.0.1", "--port", server_port, "--dir", folder])
        stack.callback(server.kill)
        wait_for(lambda: answers(("127.0.0.1", server_port)), "the server does not answer")

        (folder / "key").write_text(secrets.token_hex(32))
        command = [FLOTA, "announce", "--kubernetes", "--selector=flota-fleet=flota", "--advertise=127.0.0.1"]
        command += [f"--redis=127.0.0.1:{server_port}", f"--announce-key-file={folder / 'key'}"]
        command += ["--drain-on-stop=60s", f"--discover=127.0.0.1:{port}"]
        env = {"KUBECONFIG": cluster.kubeconfig(NAMESPACE, "flota"), "REDIS_BROADCAST_PORT": port}
        announcer = Process(folder, command, env=env)
        stack.callback(announcer.kill)
        wait_for(lambda: f"found {pods} of" in announcer.stderr(), announcer.stderr)
        listeners[-1].wait()
        for listener in listeners:
            listener.take()

        start, cpu_before = time.monotonic(), cpu_seconds(announcer.popen.pid)
        for update in range(seconds * UPDATES_PER_SECOND):
            annotations = {"updated": str(time.time())}
            cluster.request("PATCH", f"{PODS}/service-{update % pods}", {"metadata": {"annotations": annotations}})
            time.sleep(max(0, start + (update + 1) / UPDATES_PER_SECOND - time.monotonic()))
        cpu_share = (cpu_seconds(announcer.popen.pid) - cpu_before) / (time.monotonic() - start)
        if ("polling the pods" in announcer.stderr()) == may_watch:
            raise AssertionError(f"the announcer ran in the wrong mode:\n{announcer.stderr()}")
        fewest_heard = min(sum(status == "up" for status, _ in listener.take()) for listener in listeners)
        return Result(peak_bytes(announcer.popen.pid) / 1e6, 100 * cpu_share, fewest_heard)


def address(number: int) -> str:
    return f"127.1.{number // 250}.{number % 250 + 1}"


def create_pod(cluster: Cluster, number: int) -> int:
    """Creates a typical pod of a Deployment, with a sidecar. Returns the size of its JSON in bytes."""
    name, since = f"service-{number}", "2026-01-01T00:00:00Z"
    containers = [container("app", variables=20), container("proxy", variables=5)]
    metadata = {
        "name": name,
        "labels": {"flota-fleet": "flota", "app.kubernetes.io/name": "orders", "pod-template-hash": "7d9f8c6b5d"},
        "annotations": {"checksum/config": secrets.token_hex(32), "prometheus.io/scrape": "true"},
    }
    spec = {"containers": containers, "volumes": [{"name": "config", "configMap": {"name": "orders"}}]}
    cluster.request("POST", PODS, {"metadata": metadata, "spec": spec})
    conditions = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")
    status = {
        "phase": "Running",
        "podIP": address(number),
        "podIPs": [{"ip": address(number)}],
        "startTime": since,
        "conditions": [{"type": kind, "status": "True", "lastTransitionTime": since} for kind in conditions],
        "containerStatuses": [
            {
                "name": each["name"],
                "image": each["image"],
                "imageID": f"{each['image']}@sha256:{secrets.token_hex(32)}",
                "containerID": f"containerd://{secrets.token_hex(32)}",
                "ready": True,
                "restartCount": 0,
                "state": {"running": {"startedAt": since}},
            }
            for each in containers
        ],
    }
    pod = cluster.request("PATCH", f"{PODS}/{name}/status", {"status": status})
    return len(json.dumps(pod, separators=(",", ":")))


def container(name: str, variables: int) -> dict[str, Any]:
    return {
        "name": name,
        "image": f"example.com/shop/{name}:1.42.0",
        "env": [{"name": f"SETTING_{number}", "value": secrets.token_hex(16)} for number in range(variables)],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "512Mi"}},
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": 8080}},
        "livenessProbe": {"httpGet": {"path": "/healthz", "port": 8080}},
        "volumeMounts": [{"name": "config", "mountPath": "/etc/orders"}],
    }


def cpu_seconds(pid: int) -> float:
    """The user and system time of all threads."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("VmHWM:"))


if __name__ == "__main__":
    sys.exit(main())

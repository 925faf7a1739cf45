"""Helpers for the tests on real pods, pods_*.py. `.ci/pods` starts their node, and names its folder in FLOTA_NODE."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import support
from charts import RESTRICTED
from cluster import CHART

NODE = Path(os.environ["FLOTA_NODE"]).resolve()
# The node's user may be unable to enter the current folder.
ON_NODE = ("env", "--chdir=/", str(support.ROOT / "deploy/tests/node.sh"), str(NODE), "run")
REPOSITORY = "localhost/flota-broker"
SMALL = {"requests": {"cpu": "10m", "memory": "32Mi"}}
VALUES = {
    "image": {"repository": REPOSITORY, "tag": "current"},
    "resources": SMALL,
    "maxmemory": "32Mi",
    "dashboard": {"enabled": False, "resources": SMALL},
}


def on_node(*command, stdin="", check=True):
    """Returns the standard output, or with check=False the finished process."""
    words = [*ON_NODE, *map(str, command)]
    result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=1200)
    if check and result.returncode:
        raise AssertionError(f"{command} exited with {result.returncode}: {result.stdout}{result.stderr}")
    return result.stdout if check else result


def merged(base, changes):
    both = (key for key in changes if isinstance(base.get(key), dict) and isinstance(changes[key], dict))
    return base | changes | {key: merged(base[key], changes[key]) for key in both}


class PodTestCase(support.TestCase):
    """Gives each test a namespace that enforces the restricted pod security level, for the release `flota`."""

    def setUp(self):
        super().setUp()
        self.folder.chmod(0o755)
        metadata = {"generateName": "test-", "labels": RESTRICTED}
        manifest = json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        self.namespace = on_node("kubectl", "create", "-f-", "--output=jsonpath={.metadata.name}", stdin=manifest)
        self.addCleanup(self._delete_namespace)
        self.chart = self.share(CHART)

    def share(self, folder):
        """Returns a copy of the folder that the node can read."""
        parent = Path(tempfile.mkdtemp(dir=self.folder))
        copy = shutil.copytree(folder, parent / folder.name)
        subprocess.run(["chmod", "-R", "a+rX", parent], check=True)
        return copy

    def kubectl(self, *args, **options):
        return on_node("kubectl", "--namespace", self.namespace, *args, **options)

    def helm(self, *args, **options):
        return on_node("helm", "--namespace", self.namespace, *args, **options)

    def get(self, *what):
        """Returns {} for a missing object."""
        return json.loads(self.kubectl("get", *what, "--ignore-not-found", "--output=json") or "{}")

    def install(self, values=None, *args, chart=None):
        values = json.dumps(merged(VALUES, values or {}))
        return self.helm("install", "flota", chart or self.chart, "--values=-", *args, stdin=values)

    def upgrade(self, values, *args, check=True):
        flags = ("--reuse-values", "--values=-", *args)
        return self.helm("upgrade", "flota", self.chart, *flags, stdin=json.dumps(values), check=check)

    def wait_for(self, condition, what, seconds=600):
        """Polls slowly, because each call of kubectl takes processor time from the pods."""
        return support.wait_for(
            lambda: condition() or time.sleep(2), lambda: f"{what}\n{self.kubectl('get', 'pods,pvc,events')}", seconds
        )

    def wait_for_rollout(self):
        """Waits until every StatefulSet has exactly its pods, all ready and up to date."""

        def finished(found):
            status = found["status"]
            counts = {status.get(name, 0) for name in ("replicas", "readyReplicas", "updatedReplicas")}
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            return is_current and counts == {found["spec"]["replicas"]}

        self.wait_for(lambda: all(map(finished, self.get("statefulsets")["items"])), "the rollout did not finish")

    def wait_for_pod(self, name):
        self.kubectl("wait", "--for=create", f"pod/{name}", "--timeout=600s")
        self.kubectl("wait", "--for=condition=Ready", f"pod/{name}", "--timeout=600s")

    def follow_log(self, pod):
        """Returns a process whose output keeps the pod's log after the pod is deleted."""
        log = self.start(*ON_NODE, "kubectl", "--namespace", self.namespace, "logs", "--follow", pod)
        self.wait_for(log.stdout, f"{pod} has no log")
        return log

    def redis(self, pod, *words):
        """Runs redis-cli in a broker's pod."""
        script = """REDISCLI_AUTH=$(cat "$IMQ_REQUIREPASS_FILE") exec redis-cli -e ${IMQ_TLS_CA_FILE:+--tls \
            --cacert $IMQ_TLS_CA_FILE --cert $IMQ_TLS_CERT_FILE --key $IMQ_TLS_KEY_FILE} "$@" """
        return self.kubectl("exec", pod, "--", "sh", "-c", script, "-", *words).strip()

    def memory_percent(self, pod):
        info = dict(re.findall(r"(\w+):(\d+)", self.redis(pod, "INFO", "memory")))
        return round(100 * int(info["used_memory"]) / int(info["maxmemory"]))

    def claim_states(self):
        """Returns the label flota/state of each claim, in the order of their names."""
        return [claim["metadata"]["labels"].get("flota/state") for claim in self.get("pvc")["items"]]

    def volume(self, claim):
        """Returns the folder behind a claim."""
        return NODE / "state/volumes" / self.get("pvc", claim)["spec"]["volumeName"]

    def report(self, text):
        print(f"\n  {text}", end=" ", file=sys.stderr, flush=True)

    def _delete_namespace(self):
        """Keeps the logs in the node's folder, and stops the pods without a drain."""
        logs = self.kubectl("logs", "--selector=!none", "--all-containers", "--prefix", "--tail=-1", check=False)
        (NODE / f"state/{self.id()}.log").write_text(self.kubectl("get", "pods,pvc,events") + logs.stdout)
        self.kubectl("delete", "statefulsets", "--all", "--cascade=orphan")
        self.kubectl("delete", "pods", "--all", "--grace-period=1", "--wait=false")
        self.kubectl("delete", "namespace", self.namespace, "--wait=false")

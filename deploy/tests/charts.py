"""Helpers for the tests of the Helm chart."""

import itertools
import json

import support
from cluster import CHART, Cluster

EXAMPLE = support.ROOT / "deploy/examples/service.yaml"
SIDECAR = support.ROOT / "deploy/examples/sidecar.yaml"
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
_namespaces = (f"test-{number}" for number in itertools.count())


class ChartTestCase(support.TestCase):
    """Shares one cluster in a class. Each test gets a namespace that enforces the restricted pod security level."""

    namespace_labels = RESTRICTED

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster().start()
        cls.addClassCleanup(cls.cluster.stop)

    def setUp(self):
        super().setUp()
        self.namespace = next(_namespaces)
        self.cluster.create_namespace(self.namespace, self.namespace_labels)

    def kubectl(self, *args, stdin=None):
        return self.cluster.kubectl("--namespace", self.namespace, *args, stdin=stdin)

    def helm(self, command, values=None, *args, release="flota", chart=CHART):
        """Runs `helm template`, `install` or `upgrade` on the chart."""
        flags = ("--namespace", self.namespace, "--values=-")
        return self.cluster.helm(command, release, chart, *flags, *args, stdin=json.dumps(values or {}))

    def get(self, *what):
        return json.loads(self.kubectl("get", *what, "--output=json"))

    def dry_run(self, manifest):
        """Returns the objects as the API server would store them. A warning fails the call."""
        flags = ("--dry-run=server", "--warnings-as-errors", "--output=json", "--filename=-")
        result = json.loads(self.kubectl("apply", *flags, stdin=manifest))
        return result.get("items", [result])

    def render(self, values=None, release="flota"):
        return self.dry_run(self.helm("template", values, release=release))

    def pod_monitors(self, values):
        """Returns the brokers' and the dashboard's. The cluster lacks the resource, so kubectl only parses them."""
        manifest = self.helm("template", values, "--show-only=templates/podmonitor.yaml")
        flags = ("--local", "--filename=-", "--output=json", "a=b")
        return [json.loads(self.kubectl("label", *flags, stdin=part)) for part in manifest.split("---\n")[1:]]


def every(objects, kind):
    return [found for found in objects if found["kind"] == kind]


def one(objects, kind):
    (found,) = every(objects, kind)
    return found


def component(objects, name):
    return [found for found in objects if found["metadata"]["labels"]["app.kubernetes.io/component"] == name]


def dashboard_pod(objects):
    """Returns a pod as the Deployment controller would create it."""
    pod = {"apiVersion": "v1", "kind": "Pod"} | json.loads(json.dumps(one(objects, "Deployment")["spec"]["template"]))
    pod["metadata"]["name"] = "dashboard"
    return pod


def broker_pod(objects):
    """Returns a pod as the StatefulSet controller would create it."""
    spec = json.loads(json.dumps(one(objects, "StatefulSet")["spec"]))
    pod = {"apiVersion": "v1", "kind": "Pod"} | spec["template"]
    pod["metadata"]["name"] = "broker"
    for claim in spec.get("volumeClaimTemplates", []):
        name = claim["metadata"]["name"]
        pod["spec"]["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    return pod

"""Helpers for the tests of the Helm chart."""

import itertools
import json
import textwrap

import support
from cluster import CHART, Cluster

EXAMPLE = support.ROOT / "deploy/examples/service.yaml"
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
_namespaces = (f"test-{number}" for number in itertools.count())


class ChartTestCase(support.TestCase):
    """Shares one cluster in a class. Each test gets a namespace that enforces the restricted pod security level."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster().start()
        cls.addClassCleanup(cls.cluster.stop)

    def setUp(self):
        super().setUp()
        self.namespace = next(_namespaces)
        self.cluster.create_namespace(self.namespace, RESTRICTED)

    def kubectl(self, *args, stdin=None):
        return self.cluster.kubectl("--namespace", self.namespace, *args, stdin=stdin)

    def helm(self, command, values=None, *args, release="flota"):
        """Runs `helm template`, `install` or `upgrade` on the chart."""
        flags = ("--namespace", self.namespace, "--values=-")
        return self.cluster.helm(command, release, CHART, *flags, *args, stdin=json.dumps(values or {}))

    def get(self, *what):
        return json.loads(self.kubectl("get", *what, "--output=json"))

    def dry_run(self, manifest):
        """Returns the objects as the API server would store them. A warning fails the call."""
        flags = ("--dry-run=server", "--warnings-as-errors", "--output=json", "--filename=-")
        result = json.loads(self.kubectl("apply", *flags, stdin=manifest))
        return result.get("items", [result])

    def render(self, values=None, release="flota"):
        return self.dry_run(self.helm("template", values, release=release))

    def service_from_notes(self, notes):
        """Returns the pod that a user gets by pasting the template from the chart's notes."""
        snippet = textwrap.dedent(notes.split("pod template:\n\n")[1].split("\n\n")[0])
        snippet = snippet.replace("metadata:\n", "metadata:\n  name: service\n", 1)
        snippet = snippet.replace("- name: service\n", "- name: service\n      image: unused\n", 1)
        # The notes leave the security context to the user, so this uses a namespace without a security level.
        flags = ("--dry-run=client", "--namespace=default", "--output=json", "--filename=-")
        return json.loads(self.cluster.kubectl("create", *flags, stdin=f"apiVersion: v1\nkind: Pod\n{snippet}"))


def every(objects, kind):
    return [found for found in objects if found["kind"] == kind]


def one(objects, kind):
    (found,) = every(objects, kind)
    return found


def broker_pod(objects):
    """Returns a pod as the StatefulSet controller would create it."""
    spec = json.loads(json.dumps(one(objects, "StatefulSet")["spec"]))
    pod = {"apiVersion": "v1", "kind": "Pod"} | spec["template"]
    pod["metadata"]["name"] = "broker"
    for claim in spec.get("volumeClaimTemplates", []):
        name = claim["metadata"]["name"]
        pod["spec"]["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    return pod

"""The chart's policy with the real autoscaler controller."""

import json
import time
from pathlib import Path

import metrics_adapter
from load import Load
from pods import NODE, ON_NODE, PodTestCase
from support import free_port

WINDOW_SECONDS = 10


class AutoscalerTest(PodTestCase):
    def setUp(self):
        super().setUp()
        self.port, source = free_port(), Path(metrics_adapter.__file__).read_text()
        identity = (NODE / "state/api.crt", NODE / "state/api.key")
        adapter = self.start(*ON_NODE, "python3", "-c", source, self.port, *identity)
        self.wait_for(adapter.stdout, "the adapter does not listen")
        self.kubectl("create", "service", "externalname", "adapter", "--external-name=localhost")

    def register(self, api):
        group, version = api.split("/")
        spec = {"group": group, "version": version, "groupPriorityMinimum": 100, "versionPriority": 100}
        spec["service"] = {"namespace": self.namespace, "name": "adapter", "port": self.port}
        spec["insecureSkipTLSVerify"] = True
        head = {"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService"}
        manifest = json.dumps(head | {"metadata": {"name": f"{version}.{group}"}, "spec": spec})
        self.kubectl("create", "-f-", stdin=manifest)
        self.addCleanup(self.kubectl, "delete", "-f-", stdin=manifest)

    def size(self):
        return self.get("statefulset/flota")["spec"]["replicas"]

    def wait_for_size(self, size):
        self.wait_for(lambda: self.size() == size, f"the fleet does not reach {size} brokers")
        self.wait_for_rollout()
        self.report(f"memory: {[self.memory_percent(f'flota-{number}') for number in range(size)]}%")

    def assert_stays(self, size, reason):
        """Waits until the autoscaler gives the reason, and for longer than it delays a removal."""
        self.wait_for(lambda: reason in str(self.get("hpa/flota")["status"]), f"the autoscaler does not say {reason}")
        time.sleep(2 * WINDOW_SECONDS)
        self.assertEqual(self.size(), size)

    def test_the_fleet_follows_its_backlog_and_its_cpu_use(self):
        self.register(metrics_adapter.RESOURCE)
        self.install({"replicaCount": 2, "auth": {"enabled": False}})
        self.wait_for_rollout()
        load = Load(self).start()

        # The fleet is idle, but the autoscaler cannot know that it is empty too.
        policy = {"enabled": True, "minReplicas": 1, "maxReplicas": 4, "scaleDownAfterSeconds": WINDOW_SECONDS}
        self.assertIn("does not shrink", self.upgrade({"autoscaling": policy}))
        self.assert_stays(2, "ScaleDownLimit")
        self.upgrade({"autoscaling": {"memory": {"enabled": True}}})
        self.assert_stays(2, "FailedGetPodsMetric")

        load.add_backlog(18_000)
        self.register(metrics_adapter.CUSTOM)
        self.assert_stays(2, "from pods metric flota_announcer_used_memory_bytes")
        load.add_backlog(17_000)
        self.wait_for_size(3)
        load.add_backlog(1_500)
        self.assert_stays(3, "from pods metric flota_announcer_used_memory_bytes")

        # The new broker keeps its share, so that its drain has messages to move.
        first_two = [f"--broker={self.get('pod', name)['status']['podIP']}" for name in ("flota-0", "flota-1")]
        self.assertEqual(load.consume("backlog", "--max=18000", *first_two).wait(600), 0)
        load.consume("backlog", "--rate=1", *first_two)
        self.wait_for_size(2)
        self.assertEqual(self.claim_states(), ["in-use", "in-use", "drained"])

        self.upgrade({"autoscaling": {"targetCPU": "1m", "maxReplicas": 3}})
        self.wait_for_size(3)
        load.verify()

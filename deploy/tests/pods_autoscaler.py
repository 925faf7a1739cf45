"""The chart's policy with the real autoscaler controller."""

import json
import time
from pathlib import Path

import keyed_app
import metrics_adapter
from ledger import Ledger
from load import Load
from pods import NODE, ON_NODE, PodTestCase
from support import free_port

WINDOW_SECONDS = 10
# Outlasts the 20 s after which a drain moves the backlog of a running group.
BACKLOG_SECONDS = 30
# Retries and pauses add to a key's backlog. Without a limit, each wait of the test would be longer than the last.
KEYED_FLAGS = (f"--max-age={BACKLOG_SECONDS + 5}", "--fail-every=500")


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

    def shrink_to(self, size: int) -> float:
        """Raises the CPU target, and waits for the removal of one broker. Returns a time just before its drain."""
        polls = [time.monotonic()]
        self.upgrade({"autoscaling": {"targetCPU": "900m"}})
        self.wait_for(lambda: polls.append(time.monotonic()) or self.size() == size, "the fleet does not shrink")
        self.wait_for_rollout()
        return polls[-2]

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

    def test_keys_keep_their_order_while_the_fleet_grows_and_shrinks(self) -> None:
        self.register(metrics_adapter.RESOURCE)
        self.install({"replicaCount": 2, "auth": {"enabled": False}})
        self.wait_for_rollout()
        # The minute for which the autoscaler waits before it adds a broker passes while the load starts.
        policy = {"enabled": True, "minReplicas": 2, "maxReplicas": 2, "targetCPU": "1m"}
        shrinking = {"scaleDownWithoutMemory": True, "scaleDownAfterSeconds": WINDOW_SECONDS}
        self.upgrade({"autoscaling": policy | shrinking})
        source = Path(keyed_app.__file__).read_text()
        ledger = Ledger(Load(self).start_program("python3", "-c", source, "flota", BACKLOG_SECONDS, *KEYED_FLAGS))
        ledger.wait_for_every_key()
        self.assertEqual(self.size(), 2, "the fleet grew before the load had started")

        self.upgrade({"autoscaling": {"maxReplicas": 3}})
        self.wait_for_size(3)
        joined, joiner = time.monotonic(), f"{self.get('pod/flota-2')['status']['podIP']}:6379"
        joiner_log = self.follow_log("flota-2")
        # The guarantee excludes a drain while a partition of the joiner still waits for the older backlog.
        ledger.wait_for_sends_before(joined + 15)
        ledger.wait_for_broker(joiner)

        leaving = self.shrink_to(2)
        joiner_log.wait()
        ledger.finish()

        taken = [job for job in ledger.handled.values() if job.broker == joiner]
        moved = ledger.moved_from(joiner, leaving)
        self.report(f"{ledger.summary()}; the third broker delivered {len(taken)}, and its drain moved {len(moved)}")
        logs = (joiner_log.stdout(), *(self.kubectl("logs", name) for name in ("flota-0", "flota-1")))
        if faults := ledger.faults(*logs):
            self.fail("\n".join(faults))
        self.assertEqual(self.claim_states(), ["in-use", "in-use", "drained"])
        self.assertEqual(len({job.worker for job in ledger.jobs}), keyed_app.WORKERS)
        self.assertTrue(any(job.failed for job in ledger.jobs), "no retry blocked a key")
        self.assertTrue(moved, f"the drain moved no message:\n{joiner_log.stdout()}")
        switch = min(ledger.send_of(job).begun for job in taken)
        waiting = {job.key for job in ledger.backlog(switch)}
        self.assertLessEqual({job.key for job in taken}, waiting, "a key had no backlog when it moved to the joiner")

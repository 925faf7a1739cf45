"""Which stops of a real pod drain its broker."""

import json

from load import Load
from pods import NODE, ON_NODE, PodTestCase
from support import json_lines

BROKERS = ("flota-0", "flota-1", "flota-2")
DRAINED, KEPT = "the server can be stopped", "restarts with its volume"


class RestartTest(PodTestCase):
    def stop(self, pod, *command, stdin=""):
        """Runs a kubectl command that stops the pod, and waits for its replacement. Returns the old pod's log."""
        log, uid = self.follow_log(pod), self.get("pod", pod)["metadata"]["uid"]
        self.kubectl(*command, stdin=stdin)
        log.wait(600)
        self.wait_for(lambda: self.get("pod", pod).get("metadata", {}).get("uid") != uid, f"{pod} is not replaced")
        self.wait_for_pod(pod)
        return log.stdout()

    def test_a_rolling_restart_at_60_percent_leaves_each_backlog_in_place(self):
        self.install()
        self.wait_for_rollout()
        load = Load(self).start()
        load.add_backlog(53_000)
        before, logs = list(map(self.memory_percent, BROKERS)), list(map(self.follow_log, BROKERS))
        self.assertGreaterEqual(sum(before), 3 * 60)
        self.kubectl("rollout", "restart", "statefulset/flota")
        self.wait_for_rollout()
        after = list(map(self.memory_percent, BROKERS))
        self.report(f"memory: {before}% before, {after}% after")
        for old, new, log in zip(before, after, logs, strict=True):
            self.assertAlmostEqual(old, new, delta=10)
            self.assertIn(KEPT, log.stdout())
        self.assertEqual(self.claim_states(), ["in-use"] * 3)
        load.verify()

    def test_a_restarting_broker_announces_down_unless_it_has_list_queues(self):
        self.install({"replicaCount": 2})
        self.wait_for_rollout()
        load = Load(self)
        addresses = [self.get("pod", pod)["status"]["podIP"] + ":6379" for pod in BROKERS[:2]]
        listening = ("exec", "load", "--", "env", "--unset=FLOTA_BOOTSTRAP", "flota")
        self.kubectl(*listening, "push", "queue", "{}", f"--broker={addresses[0]}")
        watcher = self.start(*ON_NODE, "kubectl", "--namespace", self.namespace, *listening, "watch", "--json")

        def brokers(event):
            return {change["address"] for change in json_lines(watcher.stdout()) if change["event"] == event}

        self.wait_for(lambda: brokers("announced") == set(addresses), "the watcher hears no announcement")
        for pod in BROKERS[:2]:
            self.assertIn(KEPT, self.stop(pod, "delete", f"pod/{pod}"))
        self.assertEqual(brokers("withdrawn"), {addresses[1]})
        self.assertEqual(load.flota("pop", "queue", "--max=1").strip(), "{}")

    def test_a_pod_drains_if_it_is_evicted_or_deleted_with_its_claim(self):
        self.install({"replicaCount": 2})
        self.wait_for_rollout()
        load = Load(self).start()
        load.add_backlog(10_000)
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "flota-0"}})
        path = f"/api/v1/namespaces/{self.namespace}/pods/flota-0/eviction"
        self.assertIn(DRAINED, self.stop("flota-0", "create", "--raw", path, "-f-", stdin=eviction))

        volume = self.volume("data-flota-1")
        self.assertIn(DRAINED, self.stop("flota-1", "delete", "--wait=false", "pvc/data-flota-1", "pod/flota-1"))
        self.assertNotEqual(self.volume("data-flota-1"), volume)
        load.verify()

    def test_the_released_chart_and_image_upgrade_in_place(self):
        released = self.share(NODE / "released/deploy/helm/flota")
        self.install({"image": {"tag": "released"}, "dashboard": {"enabled": True}}, chart=released)
        self.wait_for_rollout()
        load = Load(self, tag="released").start()
        load.add_backlog(10_000)

        uid = self.get("pod/flota-1")["metadata"]["uid"]
        self.assertNotIn("cannot check that a scale-in fits", self.upgrade({"replicaCount": 2}))
        self.wait_for_rollout()
        self.assertEqual(self.get("pod/flota-1")["metadata"]["uid"], uid)

        self.upgrade({"image": {"tag": "current"}})
        self.wait_for_rollout()
        self.kubectl("rollout", "status", "deployment/flota-dashboard")
        self.assertIn(KEPT, self.stop("flota-1", "delete", "pod/flota-1"))
        self.assertEqual(self.claim_states(), ["in-use", "in-use", "drained"])
        load.verify()

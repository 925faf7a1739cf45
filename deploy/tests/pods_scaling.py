"""Scaling with Helm on real pods."""

import time

from load import Load
from pods import PodTestCase


class ScalingTest(PodTestCase):
    def scale(self, size, *flags):
        self.upgrade({"replicaCount": size}, *flags)
        self.wait_for_rollout()

    def assert_refused(self, result, size):
        self.assertEqual(result.returncode, 1, result.stdout)
        for text in (result.stderr, self.kubectl("logs", "job/flota-scale-in")):
            self.assertRegex(text, "(?s)flota-1.*flota-2.*does not fit.*Refused to scale flota to 1")
        self.assertEqual(self.get("statefulset/flota")["spec"]["replicas"], size)

    def test_helm_refuses_a_scale_in_that_cannot_fit_and_claims_show_each_result(self):
        on = {"enabled": True}
        self.install({"replicaCount": 1, "tls": on, "networkPolicy": {"egress": on}, "drain": {"timeoutSeconds": 60}})
        self.scale(3)
        load = Load(self).start()
        load.add_backlog(36_000)
        self.assert_refused(self.upgrade({"replicaCount": 1}, check=False), 3)
        self.assert_refused(self.helm("rollback", "flota", 1, check=False), 3)
        self.helm("rollback", "flota", 2)
        smaller = self.upgrade({"replicaCount": 2, "maxmemory": "16Mi"}, check=False)
        self.assertIn("lower maxmemory first", smaller.stderr)

        self.scale(2)
        self.assertEqual(self.claim_states(), ["in-use", "in-use", "drained"])
        self.kubectl("delete", "pvc", "--selector=flota/state=drained")

        self.scale(1, "--no-hooks")
        self.assertEqual(self.claim_states(), ["in-use", "not-drained"])
        (event,) = self.get("events", "--field-selector=reason=DrainFailed")["items"]
        self.assertEqual((event["type"], event["involvedObject"]["name"]), ("Warning", "data-flota-1"))
        self.report(self.get("pvc/data-flota-1")["metadata"]["annotations"]["flota/result"])
        self.assertLess(self.memory_percent("flota-0"), 90)
        load.wait_for_traffic()

        self.scale(2)
        self.wait_for(lambda: self.claim_states() == ["in-use"] * 2, "the claim keeps its old state")
        load.verify()

    def test_without_a_drain_the_roster_remembers_a_removed_broker(self):
        self.install({"replicaCount": 1, "drain": {"enabled": False}})
        self.wait_for_rollout()
        load = Load(self).start()
        self.scale(2)
        ready = time.monotonic()
        self.wait_for(lambda: "xreadgroup" in self.redis("flota-1", "INFO", "commandstats"), "nobody reads flota-1")
        self.report(f"consumers read the new broker within {time.monotonic() - ready:.1f} s")
        load.add_backlog(1_000)
        removed = self.get("pod/flota-1")["status"]["podIP"]
        self.scale(1)
        self.assertEqual(self.claim_states(), ["in-use", "not-drained"])

        def doctor_reports_it():
            doctor = load.flota("doctor", check=False)
            return doctor.returncode == 1 and "broker_vanished" in doctor.stdout and removed in doctor.stdout

        self.wait_for(doctor_reports_it, "a new process does not know the removed broker")
        self.scale(2)
        load.verify()

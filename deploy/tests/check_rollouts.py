"""Which brokers the real StatefulSet controller stops together. `.ci/run kubernetes` runs this on several versions."""

import subprocess
import time

from charts import ChartTestCase
from cluster import CHART, CommandError
from kubelet import Kubelet
from support import ROOT, wait_for

# The first release with a chart. Its StatefulSet has the policy Parallel.
RELEASED = "2210e824"
# The last release whose image has the tag 0.1.0, and ignores FLOTA_BOOTSTRAP.
BEFORE_BOOTSTRAP = "3b8c82b7"
LATEST_RELEASE = "5237f8d0"
NEW_POD = {"resources": {"limits": {"memory": "2Gi"}}}
REPLICATED = {"replicaCount": 1, "replication": {"enabled": True}}
OWN_SECRETS = {"auth": {"existingSecret": "mine"}, "signing": {"existingSecret": "mine"}}


class RolloutTest(ChartTestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster.start_controllers("statefulset", "garbagecollector")
        cls.released = cls.extract_chart(RELEASED)
        # With the current image tag, only the templates and values decide whether an upgrade restarts brokers.
        (cls.released / "Chart.yaml").write_text((CHART / "Chart.yaml").read_text())
        dashboard = f"{RELEASED}:deploy/monitoring/dash.yaml"
        cls.released_dashboard = subprocess.check_output(["git", "-C", ROOT, "show", dashboard], text=True)

    @classmethod
    def extract_chart(cls, commit):
        command = ["git", "-C", ROOT, "archive", f"--prefix={commit}/", f"{commit}:deploy/helm/flota"]
        subprocess.run(["tar", "-x", "-C", cls.cluster.folder], input=subprocess.check_output(command), check=True)
        return cls.cluster.folder / commit

    def setUp(self):
        super().setUp()
        self.kubelet = Kubelet(self.cluster, self.namespace)

    def install(self, values=None, chart=CHART):
        self.helm("install", values, chart=chart)
        self.kubelet.settle()

    def install_replicated(self, values=None, chart=CHART):
        """Returns the kubelets of the pair and of the Sentinels."""
        self.helm("install", REPLICATED | (values or {}), chart=chart)
        kubelets = [Kubelet(self.cluster, self.namespace, name) for name in ("flota-0", "flota-sentinel")]
        for kubelet in kubelets:
            kubelet.settle()
        return kubelets

    def upgrade(self, values, *args):
        notes = self.helm("upgrade", values, *args)
        self.kubelet.wait_for_controller()
        return notes

    def apply(self, values, chart=CHART):
        """Deploys as Argo CD does, without access to the cluster while rendering."""
        self.kubectl("apply", "--filename=-", stdin=self.helm("template", OWN_SECRETS | values, chart=chart))

    def orphan(self):
        self.kubectl("delete", "statefulset", "flota", "--cascade=orphan")

    def assert_refused(self, problem, values):
        before = self.get("statefulset/flota")["spec"]
        with self.assertRaisesRegex(CommandError, f"{problem}.*delete statefulset flota --cascade=orphan"):
            self.helm("upgrade", values)
        self.assertEqual(self.get("statefulset/flota")["spec"], before)

    def test_a_rollback_that_scales_in_and_changes_the_pod_stops_one_broker_at_a_time(self):
        self.install(NEW_POD | {"replicaCount": 1})
        self.upgrade({"replicaCount": 3})
        self.assertEqual(self.kubelet.settle(), [[0]])
        # No hook can run without a kubelet.
        self.cluster.helm("rollback", "flota", "--no-hooks", "--namespace", self.namespace)
        self.assertEqual(self.kubelet.settle(), [[2], [1], [0]])

    def test_rendered_manifests_stop_one_broker_at_a_time(self):
        self.apply({})
        self.kubelet.settle()
        self.apply(NEW_POD | {"replicaCount": 1})
        self.assertEqual(self.kubelet.settle(), [[2], [1], [0]])

    def test_a_rollout_waits_for_a_scale_in_that_began_before_or_during_it(self):
        self.install({"replicaCount": 4})
        self.upgrade({"replicaCount": 3})
        self.upgrade(NEW_POD | {"replicaCount": 3})
        self.assertEqual(self.kubelet.stopping(), [3])
        self.kubelet.end_drain(3)
        wait_for(lambda: self.kubelet.stopping() == [2], "the rollout does not begin")
        # An autoscaler uses the same subresource.
        self.kubectl("scale", "statefulset/flota", "--replicas=1")
        self.assertEqual(self.kubelet.settle(), [[2], [1], [0]])

    def test_an_unready_broker_holds_up_a_rollout_and_the_notes_name_it(self):
        self.install({"replicaCount": 2})
        self.kubelet.set_ready(0, False)
        wait_for(lambda: self.get("statefulset/flota")["status"]["readyReplicas"] == 1, "flota-0 stays ready")
        notes = self.upgrade(NEW_POD | {"replicaCount": 2})
        self.assertEqual(self.kubelet.stopping(), [])
        self.assertIn("flota-0 is not ready", notes)
        self.assertNotIn("flota-1 is not ready", notes)

        self.kubectl("delete", "pod", "flota-0", "--wait=false")
        self.assertEqual(self.kubelet.settle(), [[0], [1]])

    def test_a_restarted_broker_is_ready_for_15_seconds_before_the_next_stops(self):
        self.install({"replicaCount": 2})
        self.upgrade(NEW_POD | {"replicaCount": 2})
        wait_for(lambda: self.kubelet.stopping() == [1], "the rollout does not begin")
        self.kubelet.end_drain(1)
        wait_for(lambda: 1 in self.kubelet.pods(), "flota-1 does not return")
        ready = self.kubelet.set_ready_now(1)
        wait_for(lambda: self.kubelet.stopping() == [0], "the rollout does not continue")
        self.assertGreaterEqual(time.time() - ready, 15)

    def test_a_restarted_replica_or_sentinel_is_healthy_for_15_seconds_before_the_next_stops(self):
        def healthy_seconds(kubelet):
            (last,) = wait_for(kubelet.stopping, "the rollout does not begin")
            kubelet.end_drain(last)
            pod = wait_for(lambda: kubelet.pods().get(last), "the pod does not return")
            ready = kubelet.set_ready_now(last)
            wait_for(lambda: kubelet.stopping() == [last - 1], "the rollout does not continue")
            return probe_seconds(pod) + time.time() - ready

        kubelets = self.install_replicated()
        self.helm("upgrade", REPLICATED | {"image": {"tag": "next"}})
        self.assertGreaterEqual(min(map(healthy_seconds, kubelets)), 15)

    def test_released_replicas_gain_the_longer_probe_with_the_next_change_to_their_pods(self):
        kubelets = self.install_replicated({"image": {"tag": "pinned"}}, self.extract_chart(LATEST_RELEASE))
        for tag, stops, seconds in [
            ("pinned", [[], []], 0),
            ("next", [[[1], [0]], [[2], [1], [0]]], 15),
            ("next", [[], []], 15),
        ]:
            self.helm("upgrade", {"image": {"tag": tag}}, "--reuse-values")
            self.assertEqual([kubelet.settle() for kubelet in kubelets], stops)
            self.assertEqual([probe_seconds(kubelet.pods()[0]) for kubelet in kubelets], [seconds] * 2)

    def test_an_upgrade_from_the_latest_release_replaces_the_image_one_broker_at_a_time(self):
        self.install(chart=self.extract_chart(LATEST_RELEASE))
        before = self.kubelet.pods()[0]["spec"]["containers"][0]["image"]
        self.upgrade({}, "--reset-then-reuse-values")
        self.assertEqual(self.kubelet.settle(), [[2], [1], [0]])
        self.assertNotEqual(self.kubelet.pods()[0]["spec"]["containers"][0]["image"], before)

    def test_a_released_fleet_upgrades_scales_and_rolls_with_its_own_values(self):
        sidecar = {"name": "more", "image": "unused", "ports": [{"containerPort": 9121}]}
        sidecar["securityContext"] = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
        self.install({"extraContainers": [sidecar], "serverConfig": "hz 20", "tls": {"enabled": True}}, self.released)
        self.assertIn("--cascade=orphan", self.upgrade({"replicaCount": 2}, "--reuse-values"))
        self.assertEqual(self.kubelet.settle(), [[2]])

        self.upgrade(NEW_POD, "--reuse-values")
        self.assertEqual(self.kubelet.settle(), [[1], [0]])
        self.assertEqual(probe_seconds(self.kubelet.pods()[0]), 15)
        self.upgrade({"replicaCount": 1}, "--reuse-values")
        self.assertEqual(self.kubelet.settle(), [[1]])

    def test_a_released_fleet_gains_the_dashboard_without_a_restart(self):
        self.install(chart=self.released)
        uids = self.kubelet.uids()
        # The released manual had operators create these objects.
        self.kubectl("create", "secret", "generic", "flota-dash", "--from-literal=token=unused")
        self.kubectl("apply", "--filename=-", stdin=self.released_dashboard)
        for values, args, deployments in [
            ({}, ["--reuse-values"], ["flota-dash"]),
            ({"dashboard": {"enabled": True}}, ["--reuse-values"], ["flota-dash", "flota-dashboard"]),
            ({}, ["--reset-values"], ["flota-dash", "flota-dashboard"]),
        ]:
            self.upgrade(values, *args)
            self.assertEqual((self.kubelet.settle(), self.kubelet.uids()), ([], uids))
            self.assertEqual([found["metadata"]["name"] for found in self.get("deployments")["items"]], deployments)

    def test_a_fleet_gains_its_bootstrap_address_with_a_new_image_or_by_request(self):
        pinned, new = {"image": {"tag": "0.1.0"}}, {"image": {"tag": "next"}}
        own = {"extraEnv": [{"name": "FLOTA_BOOTSTRAP", "value": "mine"}]}
        self.install(pinned, self.extract_chart(BEFORE_BOOTSTRAP))
        service = f"flota.{self.namespace}.svc:6379"
        for values, expected in [(pinned, []), (new, [service]), (new, [service]), (new | own, ["mine"])]:
            notes = self.upgrade(values)
            env = self.get("statefulset/flota")["spec"]["template"]["spec"]["containers"][0]["env"]
            self.assertEqual([it["value"] for it in env if it["name"] == "FLOTA_BOOTSTRAP"], expected)
            self.assertEqual("name: FLOTA_BOOTSTRAP" in notes, bool(expected), notes)

    def test_a_pinned_image_without_bootstrapping_keeps_its_pods(self):
        values = {"image": {"tag": "0.1.0"}, "autoscaling": {"enabled": True}}
        self.install(values, self.extract_chart(BEFORE_BOOTSTRAP))
        before = self.get("statefulset/flota")["spec"]["template"]
        for flag in ("--reuse-values", "--reset-then-reuse-values"):
            self.assertRegex(self.upgrade({}, flag), "(?s)cannot check that a scale-in fits.*does not shrink")
            self.assertEqual(self.get("statefulset/flota")["spec"]["template"], before)

    def test_a_released_fleet_refuses_upgrades_that_would_stop_brokers_together(self):
        note = {"podAnnotations": {"note": "a"}}
        self.install(note, self.released)
        removed, autoscaled = "while others are being removed", {"enabled": True}
        self.assert_refused(removed, note | NEW_POD | {"replicaCount": 1})
        self.assert_refused(removed, {"replicaCount": 1})
        self.assert_refused(removed, NEW_POD | {"autoscaling": autoscaled | {"maxReplicas": 2}})
        self.assert_refused("may remove all but one", NEW_POD | {"autoscaling": autoscaled | {"minReplicas": 1}})
        self.assert_refused("cannot change from Parallel", {"podManagementPolicy": "OrderedReady"})
        self.kubelet.set_ready(0, False)
        self.assert_refused("flota-0 is not ready", NEW_POD)
        self.kubelet.set_ready(0)

        self.upgrade(NEW_POD)
        self.assert_refused(removed, NEW_POD | {"replicaCount": 1})
        self.kubelet.settle()
        self.upgrade(NEW_POD | {"replicaCount": 2})
        self.assert_refused(removed, {"replicaCount": 2})
        self.kubelet.settle()
        self.upgrade({"autoscaling": autoscaled})
        self.assertEqual(self.kubelet.settle(), [[1], [0]])

    def test_a_released_fleet_changes_its_policy_without_a_restart(self):
        autoscaled = {"autoscaling": {"enabled": True}}
        self.install(autoscaled, self.released)
        self.kubectl("scale", "statefulset/flota", "--replicas=3")
        self.kubelet.settle()
        uids = self.kubelet.uids()
        self.orphan()
        self.upgrade(autoscaled)
        self.assertEqual((self.kubelet.settle(), self.kubelet.uids()), ([], uids))
        self.upgrade(autoscaled | NEW_POD)
        self.assertEqual(self.kubelet.settle(), [[2], [1], [0]])
        self.assertEqual(self.get("statefulset/flota")["spec"]["podManagementPolicy"], "OrderedReady")

    def test_rendered_manifests_of_a_released_fleet_keep_or_change_the_policy(self):
        self.apply({}, self.released)
        self.kubelet.settle()
        smaller = NEW_POD | {"replicaCount": 1}
        with self.assertRaisesRegex(CommandError, "Forbidden"):
            self.apply(smaller)
        self.apply({"podManagementPolicy": "Parallel"})
        self.assertEqual(self.kubelet.settle(), [[2], [1], [0]])
        self.orphan()
        self.apply(smaller)
        self.assertEqual(self.kubelet.settle(), [[2], [1], [0]])


def probe_seconds(pod):
    """How long the readiness probe must pass before the kubelet reports the pod as ready."""
    probe = pod["spec"]["containers"][0]["readinessProbe"]
    return (probe["successThreshold"] - 1) * probe["periodSeconds"]

"""The chart's brokers with replicas, on real pods with a password, mutual TLS and kube-proxy."""

import json
import time

import pods_backup
from load import Load
from pods import SMALL, PodTestCase, on_node

REPLICATED = {
    "replicaCount": 2,
    "replication": {"enabled": True, "topologyKey": "", "sentinel": {"resources": SMALL}},
    "tls": {"enabled": True},
    "dashboard": {"enabled": True},
}
SCRAPE = """
from urllib.request import Request, urlopen
headers = {"Authorization": "Bearer " + open("/etc/flota/token").read()}
print(urlopen(Request("http://localhost:8630/metrics", headers=headers)).read().decode())
"""


class Replicas(PodTestCase):
    def test_no_replicated_send_is_lost(self):
        self.install(REPLICATED)
        self.wait_for_pairs()
        # The long wait is for a busy machine.
        traffic = Load(self, ("--replicas=1",), {"IMQ_SEND_INIT_TIMEOUT": "300000"}, pod="traffic").start()
        # The producer of each backlog exits before the step, so no resend can hide a loss.
        backlog = Load(self, ("--replicas=1",))
        for step in (self.delete_primary, self.kill_primary, self.roll):
            backlog.add_backlog(500)
            step()
            self.wait_for_pairs()
            traffic.wait_for_traffic()
        traffic.verify()
        for step in (self.reinstall, self.replace_service, self.resize):
            step()
            self.wait_for_pairs()
        backlog.add_backlog(500)
        backlog.verify()
        self.check_doctor(backlog)
        self.check_backup()

    def test_unsafe_values_are_refused_and_a_pair_needs_two_nodes(self):
        for values, problem in [
            ({"autoscaling": {"enabled": True}}, "autoscaling would strand"),
            ({"persistence": {"enabled": False}}, "outlive their pods"),
            ({"persistence": {"whenDeleted": "Delete"}}, "outlive their pods"),
            ({"podDisruptionBudget": {"maxUnavailable": 2}}, "together with its replica"),
            ({"replicaCount": 0}, "needs a broker"),
            ({"fullnameOverride": "x" * 44}, "at most 43"),
        ]:
            self.assert_not_installed(REPLICATED | values, problem)
        self.install({"replicaCount": 0})
        self.assertIn("replication.enabled cannot change", self.upgrade(REPLICATED, check=False).stderr)
        self.helm("uninstall", "flota", "--wait")

        self.install({"replicaCount": 1, "replication": {"enabled": True, "sentinel": {"resources": SMALL}}})

        def repelled():
            pods = (pod for pod in self.get("pods").get("items", []) if "anti-affinity" in json.dumps(pod["status"]))
            return sorted(pod["metadata"]["labels"]["app.kubernetes.io/component"] for pod in pods)

        self.wait_for(lambda: repelled() == ["broker", "sentinel", "sentinel"], "the pods share the node")

    def delete_primary(self):
        self.replace_primary(0, lambda pod: self.kubectl("delete", "pod", pod))

    def kill_primary(self):
        def kill(pod):
            """As on a lost node, the peers get no FIN or RST."""
            container = self.get("pod", pod)["status"]["containerStatuses"][0]["containerID"].partition("://")[2]
            tasks = dict(line.split()[:2] for line in on_node("ctr", "tasks", "list").splitlines())
            on_node("nsenter", "--target", tasks[container], "--net", "ip", "link", "set", "eth0", "down")
            on_node("kill", "-KILL", tasks[container])
            self.kubectl("delete", "pod", pod, "flota-sentinel-0", "--force", "--grace-period=0")

        self.replace_primary(1, kill)

    def replace_primary(self, broker, stop):
        pod = self.primary(broker)
        volume = self.volume(f"data-{pod}")
        self.kubectl("delete", "pvc", f"data-{pod}", "--wait=false")
        stop(pod)
        self.wait_for_pod(pod)
        self.assertNotEqual(self.volume(f"data-{pod}"), volume)
        self.assertNotEqual(self.primary(broker), pod)

    def roll(self):
        before = self.pod_ids()
        self.upgrade({"image": {"pullPolicy": "Never"}})
        self.wait_for_rollout()
        self.assertFalse(before & self.pod_ids(), "a pod did not restart")

    def resize(self):
        for values, problem in [
            ({"replicaCount": 1}, "would strand the messages of the StatefulSet flota-1"),
            ({"replication": {"enabled": False}}, "replication.enabled cannot change"),
        ]:
            self.assertIn(problem, self.upgrade(values, check=False).stderr)
        self.upgrade({"replicaCount": 3})
        self.assertIn("would strand the messages of flota-2", self.helm("rollback", "flota", 1, check=False).stderr)
        self.helm("rollback", "flota", 2)

    def reinstall(self):
        """All pods restart at once, and their Services get other addresses."""
        self.helm("uninstall", "flota")
        self.wait_for(lambda: not self.pod_ids(), "pods remain")
        self.assert_not_installed(REPLICATED | {"replicaCount": 1}, "PersistentVolumeClaim data-flota-1-0")
        self.assert_not_installed({}, "replication.enabled cannot change")
        self.install(REPLICATED)
        # DNS can give the old addresses for 30 s. A pod that got one restarts within 15 s more, even if it is ready.
        time.sleep(50)

    def replace_service(self):
        """A running primary gets another address."""

        def restarts():
            pods = self.get("pods", "flota-0-0", "flota-0-1", *(f"flota-sentinel-{number}" for number in range(3)))
            return [pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods["items"]]

        service, before = self.get("service", self.primary(0)), restarts()
        # Kubernetes does not allocate the lowest addresses by itself.
        service["spec"] |= {"clusterIP": "10.96.0.2", "clusterIPs": ["10.96.0.2"]}
        self.kubectl("replace", "--force", "-f-", stdin=json.dumps(service))
        self.wait_for(lambda: all(map(int.__gt__, restarts(), before, strict=False)), "a pod keeps the old address")

    def assert_not_installed(self, values, problem):
        with self.assertRaisesRegex(AssertionError, problem):
            self.install(values)

    def check_backup(self):
        pods_backup.take_backup(self)
        stores = {self.redis(self.primary(broker), "GET", "streaming:mq:store") for broker in range(3)}
        self.assertEqual({path.stem for path in self.volume("flota-backups").glob("latest/*")}, stores)

    def check_doctor(self, load):
        for flags in ((), ("--broker=flota",)):
            result = load.flota("doctor", *flags, check=False)
            self.assertRegex(result.stdout, "on 3 of 3 brokers.*\npassed availability.* replication", result.stderr)
            self.assertNotIn("cannot check the replica", result.stdout)
        roster = load.flota("roster", "--json").splitlines()
        self.assertEqual([json.loads(line)["state"] for line in roster], ["ready"] * 3)
        scrape = ("exec", "deployment/flota-dashboard", "--", "python3", "-c", SCRAPE)
        self.wait_for(lambda: 'brokers{state="ready"} 3' in self.kubectl(*scrape), "the dashboard misses a broker")

    def wait_for_pairs(self):
        self.wait_for_rollout()
        for broker in range(len(self.get("statefulsets", "--selector=flota/broker")["items"])):
            self.assertIn("connected_slaves:1", self.redis(self.primary(broker), "INFO", "replication"))

    def primary(self, broker):
        pods = (f"flota-{broker}-{number}" for number in range(2))
        (pod,) = (pod for pod in pods if self.redis(pod, "ROLE").startswith("master"))
        return pod

    def pod_ids(self):
        pods = self.get("pods", "--selector=statefulset.kubernetes.io/pod-name")
        return {pod["metadata"]["uid"] for pod in pods.get("items", [])}

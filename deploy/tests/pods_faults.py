"""Broken brokers on real pods, with the commands of docs/kubernetes.md."""

import re
import shlex

from load import Load
from pods import PodTestCase
from support import ROOT


def documented(start):
    """Returns the arguments of the manual's kubectl command that starts so."""
    (line,) = re.findall(rf"^kubectl ({start}.*)", (ROOT / "docs/kubernetes.md").read_text(), re.MULTILINE)
    return shlex.split(line, comments=True)


class FaultTest(PodTestCase):
    def lose_volume(self):
        """Leaves flota-1 unable to mount its volume. Returns a function that repairs it."""
        folder = self.volume("data-flota-1")
        moved = folder.rename(folder.with_suffix(".lost"))
        self.kubectl("delete", "pod/flota-1")
        return lambda: moved.rename(folder)

    def test_the_doctor_reports_a_dead_broker_and_a_new_claim_unblocks_the_fleet(self):
        self.install({"replicaCount": 2})
        self.wait_for_rollout()
        load = Load(self).start()
        load.add_backlog(3_000)
        doctor, dead = documented("exec .* doctor"), self.get("pod/flota-1")["status"]["podIP"]
        self.kubectl(*doctor)

        repair = self.lose_volume()
        # While DNS still has the address, the doctor fails without the roster.
        lookup = ("exec", "flota-0", "--", "getent", "hosts", "flota")
        self.wait_for(lambda: dead not in self.kubectl(*lookup).split(), "DNS keeps the dead broker")
        result = self.kubectl(*doctor, check=False)
        self.assertEqual(result.returncode, 1, result.stdout)
        self.assertIn(dead, result.stdout)
        refusal = self.upgrade({"replicaCount": 1}, check=False)
        self.assertRegex(refusal.stdout + refusal.stderr, "(?s)flota-1.*Refused to scale")
        repair()
        self.kubectl("delete", "pod/flota-1")
        self.wait_for_rollout()
        load.verify()

        self.lose_volume()
        self.upgrade({"replicaCount": 3})
        self.kubectl(*documented("delete pvc/data-flota-1"))
        self.wait_for_rollout()

    def test_a_frozen_server_restarts_without_the_grace_period_of_a_drain(self):
        # The wait below ends long before that period.
        probe = {"periodSeconds": 5, "failureThreshold": 3}
        durable = {"serverConfig": "appendfsync always"}
        self.install({"replicaCount": 2, "livenessProbe": probe, "drain": {"timeoutSeconds": 3600}} | durable)
        self.wait_for_rollout()
        load = Load(self).start()
        load.add_backlog(3_000)
        pid = re.search(r"process_id:(\d+)", self.redis("flota-1", "INFO", "server"))[1]
        self.kubectl("exec", "flota-1", "--", "kill", "-STOP", pid)
        self.wait_for(lambda: self.get("pod/flota-1")["status"]["containerStatuses"][0]["restartCount"], "no restart")
        self.wait_for_rollout()
        load.verify()

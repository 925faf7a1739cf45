"""The commands of docs/kubernetes.md, on real pods."""

import json
import re

from load import Load
from pods import NODE, REPOSITORY, SMALL, VALUES, PodTestCase, on_node
from support import ROOT, json_lines

SECTION = (ROOT / "docs/kubernetes.md").read_text().split("\n## Backup and restore\n")[1].split("\n## ")[0]
BACKUP, RESTORE, STAGING = re.findall(r"```sh\n(.*?)```", SECTION, re.DOTALL)
CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "flota-backups"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
}


class Backup(PodTestCase):
    def test_a_restore_repeats_and_loses_only_what_followed_the_snapshot(self):
        # A scheduled backup must not replace the one that the test takes.
        self.install({"drain": {"enabled": False}, "backup": {"schedule": "0 0 29 2 *"}})
        self.wait_for_rollout()
        # Live messages could be lost with the broker, so that traffic ends after the backup.
        traffic, load = Load(self, pod="traffic").start(), Load(self)
        load.add_backlog(3000)
        doomed = "--broker=flota-1.flota"
        load.flota("send", "marks", doomed, stdin="handled-before\n")
        self.assertEqual(load.flota("consume", "marks", "--group=g", "--max=1"), "handled-before\n")
        load.flota("send", "marks", doomed, stdin="handled-after\n")

        take_backup(self)
        traffic.verify()
        self.assertEqual(len(list(self.volume("flota-backups").glob("latest/*.rdb"))), 3)
        self.assertEqual(load.flota("consume", "marks", "--group=g", "--max=1"), "handled-after\n")
        load.flota("send", "marks", doomed, stdin="sent-after\n")

        store = self.redis("flota-1", "GET", "streaming:mq:store")
        self.kubectl("delete", "pvc/data-flota-1", "pod/flota-1")
        self.wait_for_pod("flota-1")
        self.wait_for(lambda: self.missing(load) == [store], "the roster does not name the lost broker")

        run_page(self, RESTORE, f"STORE={store}", f"IMAGE={REPOSITORY}:current")
        self.wait_for_rollout()
        self.wait_for(lambda: not self.missing(load), "the roster still misses a broker")
        self.assertEqual(load.flota("consume", "marks", "--group=g", "--idle=10s"), "handled-after\n")
        self.assertEqual(load.verify(), 0)

        self.restore_whole_fleet()
        self.wait_for(lambda: min(load.received().values()) >= 2, "the restored backlog was not delivered again")

    def test_a_staging_copy_stays_apart_from_its_original(self):
        self.install({"drain": {"enabled": False}, "backup": {"schedule": "0 0 29 2 *"}})
        self.wait_for_rollout()
        production = Load(self)
        production.add_backlog(300)
        take_backup(self)
        production.start()

        # With the same name, password and key, only the bootstrap addresses tell the fleets apart.
        shared = {"auth": {"existingSecret": "flota-auth"}, "signing": {"existingSecret": "flota-signing"}}
        values = self.folder / "staging.yaml"
        values.write_text(json.dumps(VALUES | shared | {"drain": {"enabled": False}}))
        values.chmod(0o644)
        stores = " ".join(path.stem for path in self.volume("flota-backups").glob("latest/*.rdb"))
        run_page(self, STAGING.replace("staging.yaml", str(values)), f"STORES={stores}", f"IMAGE={REPOSITORY}:current")
        self.wait_for_rollout()
        staging = Load(self, pod="staging", release="flota-staging")
        self.wait_for(lambda: not self.missing(staging), "the copy's roster still has a broker of the original")

        intruder = staging.consume("live")
        staging.flota("send", "live", stdin="staging\n" * 90)
        self.wait_for(lambda: staging.received()["staging"] == 90, "the copy did not get its own messages")
        copied = staging.flota("consume", "backlog", "--group=ledger", "--max=300")
        self.assertEqual(len(copied.splitlines()), 300)
        self.assertEqual(production.verify(), 0)
        self.assertEqual(set(intruder.stdout().split()), {"staging"})
        rosters = [json_lines(load.flota("roster", "--json")) for load in (production, staging)]
        self.assertEqual([len(roster) for roster in rosters], [3, 3])
        self.assertEqual(len({entry["address"] for roster in rosters for entry in roster}), 6)

    def restore_whole_fleet(self):
        """The new fleet has replicas."""
        self.helm("uninstall", "flota")
        self.kubectl("delete", "pvc", *(f"data-flota-{number}" for number in range(4)))
        commands = RESTORE.partition("\n")[2].rpartition("&&")[0]
        for number, path in enumerate(self.volume("flota-backups").glob("latest/*.rdb")):
            run_page(self, commands, f"POD=flota-{number}-0", f"STORE={path.stem}", f"IMAGE={REPOSITORY}:current")
        replication = {"enabled": True, "topologyKey": "", "sentinel": {"resources": SMALL}}
        self.install({"replication": replication})
        self.wait_for_rollout()

    def missing(self, load):
        return [entry["store_id"] for entry in json_lines(load.flota("roster", "--json")) if entry["state"] != "ready"]


def take_backup(test):
    test.kubectl("create", "-f-", stdin=json.dumps(CLAIM))
    run_page(test, BACKUP)


def run_page(test, commands, *variables):
    """Runs them in a copy of the checkout, with the test's namespace as the current one."""
    checkout = test.share(ROOT / "deploy").parent
    config = json.loads(test.kubectl("config", "view", "--raw", "--output=json"))
    config["contexts"][0]["context"]["namespace"] = test.namespace
    path = NODE / f"state/{test.namespace}.conf"
    on_node("tee", path, stdin=json.dumps(config))
    on_node("env", f"--chdir={checkout}", f"KUBECONFIG={path}", *variables, "sh", "-ec", commands)

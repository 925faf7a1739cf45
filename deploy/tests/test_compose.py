"""Validates deploy/compose.yaml with Compose, and runs its services without containers."""

import json
import re
import secrets
import shutil

from brokers import ENTRYPOINT, BrokerTestCase, run
from support import FLOTA, ROOT, wait_for


def seconds(duration):
    return sum(int(number) * {"m": 60, "s": 1}[unit] for number, unit in re.findall(r"(\d+)([ms])", duration))


class Compose(BrokerTestCase):
    def setUp(self):
        super().setUp()
        project = self.folder / "deploy"
        (project / "secrets").mkdir(parents=True)
        file = shutil.copy(ROOT / "deploy/compose.yaml", project)
        for name in ("password", "announce-key"):
            (project / "secrets" / name).write_text(secrets.token_hex(32) + "\n")
        result = run("docker-compose", "--file", file, "config", "--format", "json", env={})
        self.assertEqual((result.returncode, result.stderr), (0, ""))
        self.project = json.loads(result.stdout)
        self.services = self.project["services"]

    def environment_of(self, name):
        """The service's variables, with each mounted secret replaced by its file."""
        mounted = [secret["source"] for secret in self.services[name]["secrets"]]
        files = {f"/run/secrets/{secret}": self.project["secrets"][secret]["file"] for secret in mounted}
        return {variable: files.get(value, value) for variable, value in self.services[name]["environment"].items()}

    def test_brokers_can_be_scaled_and_have_time_to_drain(self):
        broker = self.services["broker"]
        self.assertFalse({"container_name", "ports"} & set(broker))
        self.assertGreater(
            seconds(broker["stop_grace_period"]), seconds(broker["environment"]["FLOTA_DRAIN_ON_STOP"]) + 5
        )
        self.assertEqual([(v["source"], v["target"]) for v in broker["volumes"]], [("data", "/data")])
        self.assertEqual((broker["read_only"], broker["tmpfs"]), (True, ["/tmp"]))
        self.assertTrue((ROOT / broker["build"]["dockerfile"]).is_file())

    def test_scaling_in_and_restarting_on_the_shared_volume_loses_nothing(self):
        variables = self.environment_of("broker") | {"FLOTA_DATA_DIR": self.folder / "volume"}
        client = self.environment_of("worker") | {"FLOTA_DISCOVER": self.discover}
        wait_for_event = self.watch(**client)
        leaving, staying = self.broker(**variables), self.broker(**variables)
        for broker in (leaving, staying):
            wait_for_event("ready", broker.address)
        bodies = [f"order {number}" for number in range(20)]
        sent = run(
            FLOTA, "send", "orders", "--broker", leaving.env["FLOTA_LISTEN"], env=client, stdin="\n".join(bodies)
        )
        self.assertEqual(sent.returncode, 0, sent.stderr)

        self.assertEqual(leaving.stop(), 0, leaving.log())
        self.assertEqual(staying.stop(), 1, staying.log())
        # The first slot is empty, so a single broker must take the second.
        self.assertIn("slot-2", self.broker(**variables).log())

        # `config` keeps the $$ that Compose passes to a container as $.
        command = [word.replace("$$", "$") for word in self.services["worker"]["command"]]
        worker = self.start(ENTRYPOINT, *command, env=client | {"PATH": leaving.env["PATH"]})
        expected = {f"shipped {body}" for body in bodies}
        wait_for(lambda: set(worker.stdout().splitlines()) == expected, lambda: worker.stdout() + worker.stderr())

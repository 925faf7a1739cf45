"""The base class of the scenarios. The modules `support` and `certificates` are those of deploy/tests."""

import itertools
import json
import os
import shlex
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from actor import GROUP, NEVER, TOPIC, Actor
from broker import Broker, pairs
from ledger import Json, Ledger
from support import FLOTA, Process, TestCase, answers, free_port, json_lines, wait_for

HANDLER = Path(__file__).with_name("handler.sh")

# Ctrl-C must stop the servers too. With a handler, actors also do not inherit a background shell's ignored SIGINT.
signal.signal(signal.SIGINT, signal.getsignal(signal.SIGTERM))


class Scenario(TestCase):
    """Starts with one broker. Actors and commands use the `brokers` and the `namespace` as they are at their start."""

    namespace = ""

    def setUp(self) -> None:
        super().setUp()
        self.ledger = Ledger(self.folder / "ledger")
        self.gate = str(self.folder / "gate")
        self.brokers: list[Broker] = []
        self._numbers = itertools.count()
        self._first_process = len(Process.started)
        self.broker = self.add_broker()

    def add_broker(self, *settings: object) -> Broker:
        self.brokers.append(Broker(self.start_redis(*settings)))
        return self.brokers[-1]

    def remove_broker(self, broker: Broker) -> None:
        broker.kill()
        self.brokers.remove(broker)

    def start_replica(self, primary: Broker) -> Broker:
        primary.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        replica = Broker(self.start_redis("--replicaof", primary.host, primary.port))
        wait_for(lambda: replica.info("master_link_status") == "up", "the replica does not synchronise")
        return replica

    def start_sentinel(self, primary: Broker) -> None:
        address, config = ("127.0.0.1", free_port()), self.folder / "sentinel.conf"
        config.write_text(
            f"bind {address[0]}\nport {address[1]}\n"
            f"sentinel monitor broker {primary.host} {primary.port} 1\n"
            "sentinel down-after-milliseconds broker 4000\n"
            "sentinel failover-timeout broker 10000\n"
        )
        self.start("redis-server", config, "--sentinel")
        wait_for(lambda: answers(address), "no Sentinel")
        sentinel = Broker(address)
        wait_for(
            lambda: any(
                pairs(it)["master-link-status"] == "ok" for it in sentinel.call("SENTINEL", "REPLICAS", "broker")
            ),
            "Sentinel does not find the replica",
        )

    def store_id(self, broker: Broker) -> str:
        return broker.call("GET", f"{self.namespace}:streaming:mq:store".removeprefix(":"))

    def actor(self, name: str, variable: str = "FLOTA_ACTOR", **options: object) -> Actor:
        """Starts the program in the environment variable `variable`."""
        if not options.keys() & {"brokers", "bootstrap", "discover"}:
            options["brokers"] = [broker.address for broker in self.brokers]
        encoded = json.dumps({"namespace": self.namespace, "wait": NEVER} | options)
        command = shlex.split(os.environ[variable])
        process = self.start(*command, name, self.ledger.path, encoded, stdin=subprocess.PIPE)
        self.addCleanup(process.popen.stdin.close)
        return Actor(name, process, self.ledger)

    def start_flota(self, *args: object) -> Process:
        return self.start_rust(FLOTA, *args)

    def start_rust(self, *command: object) -> Process:
        brokers = ",".join(broker.address for broker in self.brokers)
        return self.start(*command, env={"FLOTA_BROKERS": brokers, "FLOTA_NAMESPACE": self.namespace})

    def start_rust_worker(self, *flags: str) -> Process:
        """Starts `flota consume`, which records its jobs as the actor "rust"."""
        handler = shlex.join(map(str, (HANDLER, self.ledger.path, self.gate)))
        flags += (f"--handler-timeout={NEVER}",)
        return self.start_flota("consume", TOPIC, "--group", GROUP, "--exec", handler, *flags)

    def flota(self, *args: object) -> list[Json]:
        """Runs a command that must succeed, and returns its output."""
        process = self.start_flota(*args, "--json")
        self.assertEqual(process.wait(), 0, args)
        return json_lines(process.stdout())

    def dead_letters(self, topic: str = TOPIC) -> list[Json]:
        return self.flota("dlq", "list", topic)

    def bodies(self, count: int, keys: int = 0, **fields: object) -> list[Json]:
        """Returns bodies with new names. They take turns among `keys` keys."""
        numbers = itertools.islice(self._numbers, count)
        return [{"name": f"job-{n}"} | ({"key": f"key-{n % keys}"} if keys else {}) | fields for n in numbers]

    def open_gate(self) -> None:
        Path(self.gate).touch()

    def send_until(self, producer: Actor, condition: Callable[[], object], what: str, **options: object) -> list[Json]:
        """Sends bursts of short jobs, two in a row for each key, until `condition` holds. Returns their bodies."""
        sent: list[Json] = []

        def send_burst() -> object:
            first = self.bodies(8, keys=64, sleep_ms=20)
            burst = [body | {"name": body["name"] + part} for body in first for part in "ab"]
            producer.send(burst, "record", **options)
            sent.extend(burst)
            time.sleep(0.7)
            return condition()

        wait_for(send_burst, what, 180)
        return sent

    def drain_under_load(self, producer: Actor, broker: Broker, *flags: str, **options: object) -> list[Json]:
        """Drains a broker and then kills it. Returns the bodies that were sent meanwhile."""
        drain = self.start_flota("drain", broker.address, *flags)
        sent = self.send_until(producer, lambda: drain.popen.poll() is not None, "the drain does not end", **options)
        self.assertEqual(drain.wait(), 0)
        self.remove_broker(broker)
        return sent

    def assert_in_namespace(self) -> None:
        for broker in self.brokers:
            self.assertEqual([key for key in broker.call("KEYS", "*") if not key.startswith(f"{self.namespace}:")], [])

    def assert_settled(self) -> None:
        """Checks that no job is pending, waits for a retry or is a dead letter."""
        for broker in self.brokers:
            self.assertEqual(broker.pending(), 0, "jobs are pending")
            self.assertEqual(broker.call("KEYS", "*streaming:mq:retry:*"), [])
        self.assertEqual(self.dead_letters(), [])

    def _callTestMethod(self, method: Callable[[], None]) -> None:
        """Adds the logs to a failure. unittest has no public hook that sees one before the cleanups."""
        try:
            method()
        except Exception as error:
            error.add_note(self.ledger.summary())
            for process in Process.started[self._first_process :]:
                if log := process.stderr():
                    error.add_note(f"{shlex.join(process.popen.args)}:\n{log[-1500:]}")
            raise

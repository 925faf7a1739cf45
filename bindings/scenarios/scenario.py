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

from actor import NEVER, TOPIC, Actor
from broker import Broker
from ledger import Json, Ledger
from support import FLOTA, Process, TestCase, json_lines, wait_for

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

    def actor(self, name: str, **options: object) -> Actor:
        if not options.keys() & {"brokers", "bootstrap", "discover"}:
            options["brokers"] = [broker.address for broker in self.brokers]
        encoded = json.dumps({"namespace": self.namespace, "wait": NEVER} | options)
        command = shlex.split(os.environ["FLOTA_ACTOR"])
        process = self.start(*command, name, self.ledger.path, encoded, stdin=subprocess.PIPE)
        self.addCleanup(process.popen.stdin.close)
        return Actor(name, process, self.ledger)

    def start_flota(self, *args: object) -> Process:
        brokers = ",".join(broker.address for broker in self.brokers)
        return self.start(FLOTA, *args, env={"FLOTA_BROKERS": brokers, "FLOTA_NAMESPACE": self.namespace})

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

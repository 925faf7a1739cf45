"""Rust and two packages each handle the tasks of the other two, through a drain and a failover."""

import contextlib
import itertools
import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from actor import NEVER
from broker import Broker
from scenario import Scenario
from support import FLOTA, Process, wait_for, wait_for_all

ACTORS = {"first": "FLOTA_ACTOR", "second": "FLOTA_PEER_ACTOR"}
# Each language's worker runs the set that has its name.
LANGUAGES = ("rust", *ACTORS)
RUST_PROGRAM = Path(FLOTA).with_name("tasks")
BURST = 16


class MixedTasks(Scenario):
    namespace = "shop"

    def test_each_language_handles_the_tasks_of_the_other_two_through_a_drain_and_a_failover(self) -> None:
        self.assertTrue(os.environ.get("FLOTA_PEER_ACTOR"), "set FLOTA_PEER_ACTOR to the command line of an actor")
        self.assertTrue(RUST_PROGRAM.exists(), "run `cargo build -p flota-examples --bin tasks`")
        self.start_fleet()
        drained, failed, _ = self.replicas
        self.send_burst()
        self.wait_until_handled()

        with self.backlog_on(drained):
            drain = self.start_flota("drain", drained.address)
        self.load(lambda: drain.popen.poll() is not None, "the drain does not end")
        self.assertEqual(drain.wait(), 0)
        self.wait_until_handled()
        self.remove_broker(drained)
        self.remove_broker(self.replicas[drained])
        for language in LANGUAGES:
            self.assertCountEqual(self.handled_by(language), self.sent_to[language], "a task ran twice")

        self.fail_over(failed)
        self.wait_until_handled()
        self.assert_results()
        self.stop()
        for language in LANGUAGES:
            self.assertEqual(set(self.handled_by(language)), set(self.sent_to[language]))
            self.assertEqual(self.dead_letters(language), [])
        self.assertEqual(self.ledger.events("diagnostic", code="task_unknown"), [])
        self.assert_in_namespace()

    def start_fleet(self) -> None:
        self.add_broker()
        self.add_broker()
        self.replicas = {primary: self.start_replica(primary) for primary in self.brokers}
        self.brokers += self.replicas.values()
        # Each task has its own number as its argument.
        self.firsts = itertools.count(0, BURST)
        self.sent_to: dict[str, list[int]] = {language: [] for language in LANGUAGES}
        self.sent_by: dict[str, list[int]] = {language: [] for language in LANGUAGES}
        self.rust_worker = self.start_rust(RUST_PROGRAM, "work", "rust")
        self.workers = [self.actor(name, variable).do("run_tasks", name=name) for name, variable in ACTORS.items()]
        self.rust_senders: list[Process] = []
        self.senders = {name: self.actor(f"{name} sender", variable) for name, variable in ACTORS.items()}

    def fail_over(self, primary: Broker) -> None:
        replica = self.replicas[primary]
        self.start_sentinel(primary)
        with self.backlog_on(primary):
            self.remove_broker(primary)
        self.load(lambda: replica.info("role") == "master", "no promotion")
        self.start_replica(replica)
        self.send_to(replica)

    @contextlib.contextmanager
    def backlog_on(self, broker: Broker) -> Iterator[None]:
        """Freezes the workers until `broker` holds unhandled tasks of every set, and for the `with` block."""
        workers = [self.rust_worker, *(worker.process for worker in self.workers)]
        for worker in workers:
            worker.popen.send_signal(signal.SIGSTOP)
        self.send_to(broker)
        yield
        for worker in workers:
            worker.popen.send_signal(signal.SIGCONT)

    def send_to(self, broker: Broker) -> None:
        """Sends until `broker` has stored a new task of every set."""
        streams = [f"{self.namespace}:stream:topic:{language}:p:0" for language in LANGUAGES]
        before = {stream: broker.entries_added(stream) for stream in streams}
        self.load(lambda: all(broker.entries_added(it) > before[it] for it in streams), "a broker gets no tasks")

    def load(self, condition: Callable[[], object], what: str) -> None:
        def send_and_check() -> object:
            self.send_burst()
            time.sleep(1)
            return condition()

        wait_for(send_and_check, what, 180)

    def send_burst(self) -> None:
        for sender, worker in itertools.permutations(LANGUAGES, 2):
            first = next(self.firsts)
            numbers = list(range(first, first + BURST))
            self.sent_by[sender] += numbers
            self.sent_to[worker] += numbers
            if sender == "rust":
                self.rust_senders.append(self.start_rust(RUST_PROGRAM, "send", worker, first, BURST))
            else:
                self.senders[sender].do("send_tasks", name=worker, numbers=numbers)

    def wait_until_handled(self) -> None:
        for language in LANGUAGES:
            wait_for_all(self.sent_to[language], partial(self.handled_by, language), f"tasks of {language}")
        for sender in self.rust_senders:
            self.assertEqual(sender.wait(), 0)

    def assert_results(self) -> None:
        """The actors read their results only now, so those have had to survive the drain and the failover."""
        output = "".join(sender.stdout() for sender in self.rust_senders)
        results = {"rust": [(int(n), int(value)) for n, value in re.findall(r"^result (\d+) (\d+)$", output, re.M)]}
        for name, sender in self.senders.items():
            sender.do("read_results", timeout=NEVER)
            events = self.ledger.wait("task_result", len(self.sent_by[name]), actor=sender.name)
            results[name] = [(event["n"], event["result"]) for event in events]
        for language, numbers in self.sent_by.items():
            self.assertCountEqual(results[language], [(n, 2 * n) for n in numbers], f"the results of {language}")

    def stop(self) -> None:
        self.rust_worker.popen.send_signal(signal.SIGINT)
        for actor in *self.senders.values(), *self.workers:
            actor.close()
        self.assertEqual(self.rust_worker.wait(), 0)

    def handled_by(self, language: str) -> list[int]:
        if language == "rust":
            return [int(n) for n in re.findall(r"^handled (\d+)\n", self.rust_worker.stdout(), re.M)]
        return [event["n"] for event in self.ledger.events("task_handled", actor=language)]

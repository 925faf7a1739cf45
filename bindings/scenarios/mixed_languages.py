"""Rust and two packages share an ordered group and a limit, through a drain and a failover."""

import os
import time
from collections.abc import Callable
from typing import Any

from broker import Broker
from ledger import Json, assert_serial, key_of, names, queues
from scenario import Scenario
from support import wait_for, wait_for_all

ACTORS = {"worker": "FLOTA_ACTOR", "peer": "FLOTA_PEER_ACTOR"}
# No worker can reach the limit alone, and any two could exceed it.
CONCURRENCY, LIMIT = 2, 3
TOPIC_OPTIONS: dict[str, Any] = {"partitions": 3, "replicas": 1}


class MixedLanguages(Scenario):
    namespace = "shop"

    def test_three_languages_share_an_ordered_group_and_a_limit_through_a_drain_and_a_failover(self) -> None:
        self.assertTrue(os.environ.get("FLOTA_PEER_ACTOR"), "set FLOTA_PEER_ACTOR to the command line of an actor")
        self.start_fleet()
        self.share_work("before the drain", self.brokers)
        drained, failed = self.limit_brokers

        self.sent += self.drain_under_load(self.producer, drained, **TOPIC_OPTIONS)
        self.remove_broker(self.replicas[drained])
        self.share_work("after the drain", self.brokers)
        self.ledger.assert_serial(self.sent, self.queue_of)

        self.fail_over(failed)
        recovered = len(self.sent)
        self.share_work("after the failover", [self.replicas[failed]])
        self.stop_workers()
        self.assert_order_despite_failover(failed)
        assert_serial(self.jobs_since(recovered), self.sent[recovered:], self.queue_of)
        self.assertCountEqual(self.ledger.names("sent"), names(self.sent))
        self.assertEqual(self.ledger.events("abort"), [])
        self.assert_in_namespace()
        self.assert_settled()

    def start_fleet(self) -> None:
        self.add_broker()
        self.add_broker()
        self.replicas = {primary: self.start_replica(primary) for primary in self.brokers}
        self.brokers += self.replicas.values()
        self.sent = self.bodies(1, keys=1)
        self.producer = self.actor("producer").send(self.sent, **TOPIC_OPTIONS)
        self.ledger.wait("sent")
        self.rust = self.start_rust_worker(
            "--order=key", f"--concurrency={CONCURRENCY}", "--limit=api", f"--limit-concurrency={LIMIT}"
        )
        self.workers = [self.actor(name, variable) for name, variable in ACTORS.items()]
        for worker in self.workers:
            worker.consume(order="key", concurrency=CONCURRENCY, limit={"name": "api", "concurrency": LIMIT})
        wait_for(lambda: all(map(self.store_id, self.brokers)), "a broker has no store id")
        self.stores = {broker.address: self.store_id(broker) for broker in self.brokers}

    def share_work(self, phase: str, brokers: list[Broker]) -> None:
        """Sends until each worker has had a new job from one of `brokers`, and then tempts them to exceed the limit."""
        first, stores = len(self.sent), set(map(self.store_id, brokers))

        def working() -> set[str]:
            return {job["actor"] for job in self.jobs_since(first) if self.store_of(job) in stores}

        self.load(lambda: working() == {"rust", *ACTORS}, f"a worker is idle {phase}")

        first, held = len(self.sent), self.bodies(32, keys=32, wait_until=self.gate)
        self.sent += held
        self.producer.send(held, **TOPIC_OPTIONS)
        wait_for(lambda: len(self.jobs_since(first)) >= LIMIT, f"the workers do not reach the limit {phase}")
        time.sleep(1)
        # The record of a limit exists only while permits are taken.
        self.limit_brokers = [broker for broker in self.primaries() if broker.call("KEYS", "*:limit:api:permits")]
        self.open_gate()
        self.wait_until_idle()
        os.remove(self.gate)
        self.assertEqual(self.ledger.most_at_once(), LIMIT, f"the limit is exceeded {phase}")

    def fail_over(self, primary: Broker) -> None:
        replica = self.replicas[primary]
        self.start_sentinel(primary)
        first, burst = len(self.sent), self.bodies(256, keys=64, sleep_ms=100)
        self.sent += burst
        self.producer.send(burst, "record", **TOPIC_OPTIONS)
        store = self.stores[primary.address]
        wait_for(lambda: store in map(self.store_of, self.jobs_since(first)), "the primary delivers no job")
        self.remove_broker(primary)
        self.load(lambda: replica.info("role") == "master", "no promotion")
        self.start_replica(replica)
        self.wait_until_idle()

    def stop_workers(self) -> None:
        self.rust.terminate()
        for actor in self.producer, *self.workers:
            actor.close()
        self.assertEqual(self.rust.wait(), 0)

    def assert_order_despite_failover(self, failed: Broker) -> None:
        """Allows repeated jobs, and overlapping ones on the failed broker, whose replica may have lacked a lease."""
        for (store, key), steps in queues(self.jobs_since(0), self.sent, self.queue_of).items():
            first_starts = list(dict(steps))
            self.assertEqual(first_starts, sorted(first_starts), f"the jobs of {key} are out of order")
            if store != self.stores[failed.address]:
                self.assertEqual({step for _, step in steps[1::2]}, {"end"}, f"the jobs of {key} overlap: {steps}")

    def load(self, condition: Callable[[], object], what: str) -> None:
        self.sent += self.send_until(self.producer, condition, what, **TOPIC_OPTIONS)

    def wait_until_idle(self) -> None:
        wait_for_all(names(self.sent), lambda: self.ledger.names("sent"), "confirmations")
        wait_for_all(names(self.sent), lambda: self.ledger.names("end"), "jobs")
        wait_for(lambda: all(map(Broker.is_idle, self.primaries())), "jobs remain")

    def primaries(self) -> list[Broker]:
        return [broker for broker in self.brokers if broker.info("role") == "master"]

    def jobs_since(self, first: int) -> list[Json]:
        """Returns the starts and ends of all jobs that were sent after the `first` ones."""
        earlier = set(names(self.sent[:first]))
        return [job for job in self.ledger.events("start", "end") if job["body"]["name"] not in earlier]

    def store_of(self, job: Json) -> str:
        """The command tells its handler the broker's address instead of the store id."""
        return job.get("store") or self.stores[job["broker"]]

    def queue_of(self, job: Json) -> tuple[str, str]:
        return self.store_of(job), key_of(job)

"""A drain under load, with order, tracking, a shared limit and a namespace."""

import json

from actor import GROUP, TOPIC
from ledger import key_of
from scenario import Scenario

LIMIT = {"name": "api", "concurrency": 3}


class Drain(Scenario):
    namespace = "shop"

    def test_running_workers_keep_the_order_of_each_broker(self):
        self.start_load()
        self.drain()
        self.finish_load()
        self.ledger.assert_serial(self.sent, lambda job: (job["store"], key_of(job)))

    def test_moving_the_backlog_of_a_paused_group_keeps_the_order_of_each_key(self):
        self.start_load()
        self.flota("groups", "pause", TOPIC, GROUP)
        for worker in self.workers:
            self.ledger.wait("diagnostic", actor=worker.name, code="group_paused")
        self.load(lambda: any(group["lag"] for group in self.drained.groups()), "no backlog")
        self.drain("--move")
        self.flota("groups", "resume", TOPIC, GROUP)
        self.finish_load()
        self.ledger.assert_serial(self.sent, key_of)

    def start_load(self):
        self.add_broker()
        self.add_broker()
        self.sent, self.producer = [], self.actor("producer")
        self.workers = [self.actor(f"worker-{number}") for number in range(2)]
        for worker in self.workers:
            worker.consume({"source_options": {"partitions": 2}}, order="key", track="1h", limit=LIMIT)
        self.load(lambda: len({job["actor"] for job in self.ledger.events("end")}) == 2, "a worker is idle")
        store = self.ledger.events("end")[0]["store"]
        (self.drained,) = (broker for broker in self.brokers if self.store_id(broker) == store)

    def drain(self, *flags):
        self.sent += self.drain_under_load(self.producer, self.drained, *flags, partitions=2)

    def finish_load(self):
        before = len(self.sent)
        self.load(lambda: len(self.ledger.events("sent")) > before, "no send succeeds after the drain")
        self.producer.close()
        self.assertEqual(self.ledger.events("send_failed"), [])
        ends = self.ledger.wait("end", len(self.sent))
        for worker in self.workers:
            worker.close()
        self.assertLessEqual(self.ledger.most_at_once(), LIMIT["concurrency"])
        # The first job had its record on the drained broker.
        for job in (ends[0], ends[-1]):
            (status,) = self.flota("job", "show", TOPIC, job["id"])
            self.assertEqual((status["state"], json.loads(status["result"])), ("done", job["body"]))
        self.assert_in_namespace()
        self.assert_settled()

    def load(self, condition, what):
        self.sent += self.send_until(self.producer, condition, what, partitions=2)

"""Producers that fork, outrun their broker or share a schedule."""

from actor import TOPIC
from ledger import names
from scenario import Scenario
from support import wait_for


class Producers(Scenario):
    def test_forked_children_and_their_parent_give_distinct_ids(self):
        send = {"do": "send", "topic": TOPIC, "options": {}, "results": "await"}
        parent = self.actor("parent").send(self.bodies(100))
        parent.do("fork", children=[send | {"bodies": self.bodies(100)} for _ in range(4)])
        parent.send(self.bodies(100)).close()
        self.assertEqual(self.ledger.events("children_exited")[0]["statuses"], [0] * 4)
        ids = {event["id"] for event in self.ledger.events("sent")}
        self.assertEqual(len(ids), 600)
        self.assertEqual({entry["id"] for entry in self.broker.entries()}, ids)

    def test_a_frozen_broker_overloads_a_producer_and_no_accepted_send_is_lost(self):
        producer = self.actor("producer", pending_bytes=100 * 1024).send(self.bodies(1))
        self.ledger.wait("sent")
        with self.broker.frozen():
            for _ in range(10):
                producer.send(self.bodies(50), "record").health()
            # Each send counts as its body plus 1 KiB.
            self.ledger.wait("send_failed", 400)
            self.assertEqual(len(self.ledger.events("sent")), 1)
        wait_for(lambda: len(self.ledger.events("sent", "send_failed")) == 501, "sends have no result")
        later = self.bodies(50)
        producer.send(later).close()
        failures = {(event["error"], event["code"]) for event in self.ledger.events("send_failed")}
        self.assertEqual(failures, {("NotSent", "overloaded")})
        confirmed = set(self.ledger.names("sent"))
        self.assertGreater(len(confirmed), 90 + len(later))
        self.assertLessEqual(set(names(later)), confirmed)
        self.assertEqual(set(names(self.broker.bodies())), confirmed)

    def test_several_schedulers_send_each_tick_once_while_they_stop_in_turn(self):
        self.add_broker()
        schedulers = [self.actor(f"scheduler-{number}") for number in range(3)]
        for scheduler in schedulers:
            scheduler.do("recur", topic=TOPIC, name="report", options={"every": "300ms"})
            self.ledger.wait("diagnostic", actor=scheduler.name, code="schedule_started")
        for scheduler in schedulers:
            self.wait_for_ticks(len(self.ticks()) + 5)
            scheduler.close()
        ticks = self.ticks()
        self.assertEqual(ticks, list(range(ticks[0] // 300 * 300, ticks[-1] + 1, 300)))

    def wait_for_ticks(self, count):
        wait_for(lambda: len(self.ticks()) >= count, "the ticks have stopped")

    def ticks(self):
        return sorted(body["tick_ms"] for broker in self.brokers for body in broker.bodies())

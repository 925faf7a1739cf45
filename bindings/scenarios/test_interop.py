"""Sharing topics with Rust workers and with other programs."""

import json
import os
import time

from actor import TOPIC
from ledger import key_of, names
from scenario import Scenario


class Interop(Scenario):
    def test_a_rust_worker_shares_an_ordered_group_and_a_limit(self):
        sent = self.bodies(1, key="key-1")
        self.flota("send", TOPIC, json.dumps(sent[0]), "--key=key-1", "--partitions=4")
        rust = self.start_rust_worker("--order=key", "--concurrency=2", "--limit=api", "--limit-concurrency=3")
        worker = self.actor("worker").consume(order="key", concurrency=2, limit={"name": "api", "concurrency": 3})
        producer = self.actor("producer")
        sent += self.send_until(
            producer, lambda: len({job["actor"] for job in self.ledger.events("end")}) == 2, "a worker is idle"
        )
        self.ledger.wait("end", len(sent))

        # Neither worker can reach the limit alone, and together they could exceed it.
        held = self.bodies(32, keys=32, wait_until=self.gate)
        producer.send(held)
        self.ledger.wait("start", len(sent) + 3)
        time.sleep(1)
        rust.terminate()
        self.open_gate()
        sent += held + self.send_until(producer, lambda: rust.popen.poll() is not None, "the Rust worker does not stop")
        self.assertEqual(rust.wait(), 0)
        self.ledger.wait("end", len(sent))
        worker.close()
        self.assertEqual(self.ledger.most_at_once(), 3)
        self.ledger.assert_serial(sent, key_of)
        self.assert_settled()

    def test_an_existing_stream_is_read_by_its_body_field_and_left_unchanged(self):
        sent = self.bodies(5, text="añejo 🚢")
        self.broker.call("XADD", "legacy", "*", "source", "shop")
        for body in sent:
            self.broker.call(
                "XADD", "legacy", "*", "source", "shop", "order_json", json.dumps(body, ensure_ascii=False)
            )
        entries = self.broker.call("XRANGE", "legacy", "-", "+")
        worker = self.actor("worker").consume({"stream": "legacy", "source_options": {"body_field": "order_json"}})
        self.ledger.wait("end", len(sent))
        worker.close()
        self.assertCountEqual([job["body"] for job in self.ledger.events("start")], sent)
        (letter,) = self.dead_letters("@legacy")
        self.assertIn("order_json", letter["reason"])
        self.assertEqual(self.broker.call("XRANGE", "legacy", "-", "+"), entries)
        self.assertEqual(self.broker.pending(), 0)

    def test_an_undecodable_body_becomes_a_dead_letter_at_once(self):
        for body in (b'{"name":', b'{"name":"\xff"}'):
            self.flota("send", TOPIC, os.fsdecode(body))
        sent = self.bodies(1)
        worker = self.actor("worker").send(sent).consume(concurrency=1)
        self.ledger.wait("end", body=sent[0])
        worker.close()
        self.assertEqual(self.ledger.names("start"), names(sent))
        truncated, binary = self.dead_letters()
        self.assertEqual((truncated["body"], truncated["attempts"], binary["attempts"]), ('{"name":', 1, 1))
        self.assertIn("not JSON", truncated["reason"])
        self.assertIn("not UTF-8", binary["reason"])
        self.assertEqual(self.broker.pending(), 0)

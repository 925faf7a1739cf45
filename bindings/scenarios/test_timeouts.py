"""Handlers that outlast their timeout, and processes that are blocked."""

import time
from pathlib import Path

from actor import NEVER
from ledger import key_of, names
from scenario import Scenario
from support import wait_for


class Timeouts(Scenario):
    def test_a_late_handler_keeps_its_slot_and_its_success_counts(self):
        self.run_late_jobs(concurrency=1, in_flight=8)
        self.assertEqual(self.ledger.most_at_once(), 1)

    def test_a_late_handler_keeps_its_key_and_its_success_counts(self):
        self.ledger.assert_serial(self.run_late_jobs(concurrency=8, order="key"), key_of)

    def test_a_hung_handler_fails_the_liveness_probe_until_it_returns(self):
        worker = self.actor("worker").consume(handler_timeout="1s")
        self.assertTrue(worker.health()["is_live"])
        worker.send(self.bodies(1, wait_until=self.gate))
        self.ledger.wait("abort", code="handler_timeout")
        wait_for(lambda: "consumer_stuck" in worker.health()["reasons"], "no consumer_stuck")
        self.assertFalse(worker.health()["is_live"])
        self.open_gate()
        wait_for(lambda: worker.health()["is_live"], "the worker does not recover")
        worker.close()
        self.assertEqual(len(self.ledger.events("start")), 1)
        self.assert_settled()

    def run_late_jobs(self, **options):
        sent = [body | {"wait_until": f"{self.gate}-{body['name']}"} for body in self.bodies(3, keys=1)]
        worker = self.actor("worker").send(sent).consume(handler_timeout="1s", max_deliveries=1, **options)
        for index in range(len(sent)):
            late = self.ledger.wait("abort", index + 1, code="handler_timeout")[index]
            time.sleep(0.5)  # The next job would start now.
            Path(late["body"]["wait_until"]).touch()
        worker.close()
        self.assertCountEqual(self.ledger.names("end"), names(sent))
        self.assert_settled()
        return sent


class Blocking(Scenario):
    def test_a_job_that_times_out_unstarted_goes_to_another_worker_without_using_an_attempt(self):
        self.check_passed_on(handler_timeout="500ms")

    def test_an_unstarted_job_does_not_wait_for_its_timeout(self):
        self.check_passed_on(handler_timeout=NEVER)

    def test_a_blocked_process_gives_up_its_partitions(self):
        self.check_passed_on(handler_timeout=NEVER, partitioned=True)

    def check_passed_on(self, handler_timeout, partitioned=False):
        options = {"partitioned": True} if partitioned else {"claim_after": NEVER}
        blocked = self.actor("blocked").consume(handler_timeout=handler_timeout, **options)
        wait_for(self.broker.groups, "no group")
        blocked.do("block", until=self.gate)
        self.ledger.wait("blocked")
        other = self.actor("other").send(self.bodies(1))
        wait_for(lambda: any(group["last-delivered-id"] != "0-0" for group in self.broker.groups()), "no fetch")
        other.consume(claim_period="250ms", **options)
        self.ledger.wait("end")
        self.open_gate()
        self.ledger.wait("diagnostic", actor="blocked", code="worker_paused")
        other.close()
        blocked.send(self.bodies(1))
        self.ledger.wait("end", 2)
        blocked.close()
        starts = [(job["actor"], job["attempt"]) for job in self.ledger.events("start")]
        self.assertEqual(starts, [("other", 1), ("blocked", 1)])
        self.assert_settled()

    def test_blocking_for_longer_than_claim_after_causes_no_second_delivery(self):
        options = {"claim_after": "5s", "claim_period": "250ms"}
        blocked = self.actor("blocked").send(self.bodies(1, block_until=self.gate)).consume(concurrency=1, **options)
        self.ledger.wait("blocked")
        other = self.actor("other").consume(**options)
        sent = self.send_until(other, lambda: self.ledger.events("start", actor="other"), "the other worker is idle")
        time.sleep(11)
        self.open_gate()
        self.ledger.wait("end", 1 + len(sent))
        blocked.close()
        other.close()
        self.assertEqual([event["actor"] for event in self.ledger.events("blocked")], ["blocked"])
        self.assert_settled()

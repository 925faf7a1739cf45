"""What becomes of sends and jobs when a process ends in an orderly way."""

import signal
import time

from actor import NEVER, Actor
from ledger import names
from scenario import Scenario
from support import wait_for


class UnawaitedSends(Scenario):
    def test_a_natural_exit_stores_them(self):
        self.check_stored(1000, "ignore", Actor.end_input)

    def test_an_abrupt_exit_stores_them(self):
        self.check_stored(1000, "ignore", lambda producer: producer.do("exit"))

    def test_a_natural_exit_that_cannot_store_them_fails(self):
        self.broker.kill()
        producer = self.actor("producer", wait="1s").send(self.bodies(1000), "ignore")
        self.assertEqual(producer.finish(), 1)
        self.assertIn("not sent", producer.process.stderr())

    def test_an_abrupt_exit_that_cannot_store_them_fails(self):
        producer = self.actor("producer").send(self.bodies(1))
        self.ledger.wait("sent")
        with self.broker.frozen():
            self.assertEqual(producer.send(self.bodies(1000), "ignore").do("exit").finish(), 1)
        self.assertRegex(producer.process.stderr(), r"\b1000 send.*sends_failed_at_exit")

    def test_closing_a_new_client_stores_them(self):
        self.check_stored(1000, "record", Actor.start_closing)
        self.assertEqual(len(self.ledger.events("sent")), 1000)
        self.assertTrue(self.ledger.events("closed", failed=0))

    def test_closing_stores_more_than_the_backlog_holds(self):
        self.check_stored(65_536 + 2000, "ignore", Actor.start_closing)
        self.assertTrue(self.ledger.events("closed", failed=0))

    def check_stored(self, count, results, end):
        sent = self.bodies(count)
        # A running broker could store everything before the end begins.
        with self.broker.frozen():
            producer = self.actor("producer").send(sent, results)
            producer.health()
            end(producer)
            time.sleep(0.3)
        self.assertEqual(producer.finish(), 0)
        self.assertEqual(len(set(names(sent)) ^ set(names(self.broker.bodies()))), 0, "bodies are missing or altered")


class Signals(Scenario):
    def test_sigterm_finishes_running_jobs_and_leaves_nothing_pending(self):
        self.stop_with(signal.SIGTERM)

    def test_sigint_finishes_running_jobs_and_leaves_nothing_pending(self):
        self.stop_with(signal.SIGINT)

    def stop_with(self, number):
        sent = self.bodies(4, wait_until=self.gate)
        worker = self.actor("worker").send(sent).consume(until_signal=True)
        self.ledger.wait("start", len(sent))
        worker.process.popen.send_signal(number)
        time.sleep(1)  # A worker that does not wait for its handlers would end now.
        self.open_gate()
        self.assertEqual(worker.finish(), 0)
        self.assertCountEqual(self.ledger.names("end"), names(sent))
        self.assertEqual(self.ledger.events("abort"), [])
        self.assert_settled()

    def test_the_next_worker_gets_prefetched_jobs_without_a_claim_or_a_lost_attempt(self):
        sent = self.bodies(40, sleep_ms=1000)
        options = {"claim_after": NEVER, "in_flight": len(sent)}
        first = self.actor("first").send(sent).consume(until_signal=True, concurrency=1, **options)
        wait_for(lambda: self.ledger.events("start") and self.broker.pending() > 10, "no prefetched jobs")
        first.process.terminate()
        self.assertEqual(first.finish(), 0)
        self.assertLess(len(self.ledger.events("start")), len(sent))
        second = self.actor("second").consume(**options)
        self.ledger.wait("end", len(sent))
        second.close()
        self.assertCountEqual(self.ledger.names("start", attempt=1), names(sent))
        self.assert_settled()

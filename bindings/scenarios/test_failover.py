"""A primary that is lost with its data under load."""

import time

from ledger import names
from scenario import Scenario
from support import wait_for, wait_for_all


class Failover(Scenario):
    def test_a_replicated_send_waits_for_the_replica(self):
        producer = self.actor("producer")
        replica = self.start_replica(self.broker)
        producer.send(self.bodies(1), replicas=1)
        self.ledger.wait("sent")
        (body,) = self.bodies(1)
        with replica.frozen():
            producer.send([body], replicas=1)
            wait_for(lambda: body in self.broker.bodies(), "the primary lacks the message")
            time.sleep(0.5)
            self.assertEqual(self.ledger.events("sent", body=body), [])
        self.ledger.wait("sent", body=body)
        self.assertIn(body, replica.bodies())

    def test_no_replicated_send_is_lost_and_a_running_job_finishes(self):
        primary, replica = self.broker, self.start_replica(self.broker)
        self.brokers.append(replica)
        self.start_sentinel(primary)
        workers = [self.actor(f"worker-{number}").consume(claim_after="5s") for number in range(2)]
        sent = self.bodies(1, wait_until=self.gate)
        producer = self.actor("producer").send(sent, replicas=1)
        self.ledger.wait("start")
        sent += self.send_until(producer, lambda: self.ledger.events("end"), "no job ends", replicas=1)

        burst = self.bodies(1000, sleep_ms=500)
        producer.send(burst, "record", replicas=1)
        self.ledger.wait("sent", body=burst[0])
        self.remove_broker(primary)
        sent += burst + self.send_until(producer, lambda: replica.info("role") == "master", "no promotion", replicas=1)
        self.start_replica(replica)
        self.open_gate()

        producer.close()
        self.assertCountEqual(self.ledger.names("sent"), names(sent))
        wait_for_all(names(sent), lambda: self.ledger.names("end"), "jobs")
        # A failover can undo acknowledgements and repeat sends, so duplicates may still be on their way.
        wait_for(replica.is_idle, "jobs remain")
        for worker in workers:
            worker.close()
        self.assertEqual(self.ledger.events("abort"), [])
        self.assert_settled()

    def test_a_close_and_an_exit_fail_if_confirmed_sends_may_be_lost(self):
        replica = self.start_replica(self.broker)
        closing, exiting = self.actor("closing"), self.actor("exiting")
        with replica.frozen():
            for producer in closing, exiting:
                producer.send(self.bodies(5))
            self.ledger.wait("sent", 10)
            self.broker.kill()
            # A killed server keeps its connections until it is scheduled, and a close before that rightly succeeds.
            for name in "closing", "exiting":
                self.ledger.wait("diagnostic", actor=name, code="broker_unavailable")
            closing.do("close", options={"grace": "1s"})
            self.assertEqual([closing.finish(), exiting.finish()], [1, 1])
        self.assertEqual(self.ledger.events("closed"), [])

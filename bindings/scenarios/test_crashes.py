"""Workers that die during a job."""

from actor import TOPIC
from ledger import names
from scenario import Scenario
from support import wait_for

CLAIMS = {"claim_after": "3s", "claim_period": "250ms"}


class Crashes(Scenario):
    def test_another_worker_claims_the_jobs_of_a_killed_one(self):
        sent = self.bodies(4, wait_until=self.gate)
        killed = self.actor("killed").send(sent).consume(**CLAIMS)
        self.ledger.wait("start", len(sent))
        killed.process.kill()
        self.open_gate()
        other = self.actor("other").consume(**CLAIMS)
        self.ledger.wait("end", len(sent))
        other.close()
        self.assertCountEqual(self.ledger.names("end", attempt=2), names(sent))
        self.assert_settled()

    def test_a_job_that_crashes_its_process_becomes_a_dead_letter(self):
        self.actor("producer").send(self.bodies(1, crash=True)).close()
        for attempt in (1, 2, 3):
            worker = self.actor(f"worker-{attempt}").consume(max_deliveries=3, **CLAIMS)
            self.assertEqual(worker.process.wait(), 1)
            self.assertIn("crashed on purpose", worker.process.stderr())
        self.assertEqual([job["attempt"] for job in self.ledger.events("start")], [1, 2, 3])
        survivor = self.actor("survivor").consume(max_deliveries=3, **CLAIMS)
        wait_for(lambda: self.broker.call("XLEN", f"stream:topic:{TOPIC}:dlq"), "no dead letter")
        survivor.send(self.bodies(1))
        self.ledger.wait("end")
        survivor.close()
        [warning] = self.ledger.events("diagnostic", code="dead_lettered")
        self.assertRegex(warning["message"], f"{self.ledger.events('sent')[0]['id']}.*{TOPIC}.*3 attempts: deliveries")
        self.assertEqual([letter["id"] for letter in self.dead_letters()], [self.ledger.events("sent")[0]["id"]])
        self.assertEqual(self.broker.pending(), 0)

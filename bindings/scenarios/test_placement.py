"""Where the messages of a key go while its broker is down."""

import time

from actor import NEVER
from ledger import names
from scenario import Scenario
from support import wait_for, wait_for_all

KEYS = 32


class Placement(Scenario):
    def setUp(self):
        super().setUp()
        self.survivor = self.add_broker()

    def test_under_strict_placement_a_send_fails_and_its_key_stays(self):
        self.check_key_stays(2, placement="strict", rehome_after="100ms")

    def test_a_key_stays_during_a_long_rehome_after(self):
        # The send outlasts the default of 6 s.
        self.check_key_stays(8, rehome_after=NEVER)

    def test_a_key_moves_after_a_short_rehome_after(self):
        producer = self.actor("producer", placement="rehome", rehome_after="1s")
        key, _ = self.find_keys(producer)
        start = time.monotonic()
        self.kill_broker()
        (body,) = self.bodies(1, key=key)
        producer.send([body]).close()
        self.assertGreaterEqual(time.monotonic() - start, 1)
        self.assertIn(body, self.survivor.bodies())

    def check_key_stays(self, wait_s, **options):
        producer = self.actor("producer", **options)
        stranded, unaffected = (self.bodies(1, key=key)[0] for key in self.find_keys(producer))
        self.kill_broker()
        start = time.monotonic()
        producer.send([stranded], wait=f"{wait_s}s")
        (result,) = wait_for(lambda: self.ledger.events("sent", "send_failed", body=stranded), "the send has no result")
        self.assertEqual((result["event"], result.get("error")), ("send_failed", "NotSent"))
        self.assertGreaterEqual(time.monotonic() - start, wait_s)
        producer.send([unaffected]).close()
        self.assertIn(unaffected, self.survivor.bodies())
        self.assertNotIn(stranded, self.survivor.bodies())

    def find_keys(self, producer):
        """Returns a key of the first broker, and one of the survivor."""

        def send_every_key():
            bodies = self.bodies(KEYS, keys=KEYS)
            producer.send(bodies)
            wait_for_all(names(bodies), lambda: self.ledger.names("sent"), "sends")
            return [[body["key"] for body in broker.bodies() if body in bodies] for broker in self.brokers]

        # Keys can still move until the producer has reached both brokers.
        wait_for(lambda: all(send_every_key()), "a broker gets no key")
        return [keys[0] for keys in send_every_key()]

    def kill_broker(self):
        """Waits until the producer has noticed, because a send on the old connection would be ambiguous."""
        earlier = len(self.ledger.events("diagnostic", code="broker_unavailable"))
        self.remove_broker(self.broker)
        self.ledger.wait("diagnostic", earlier + 1, code="broker_unavailable")

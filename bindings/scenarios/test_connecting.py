"""Finding brokers from eight processes on one host, and logging in."""

import socket
import time

from certificates import issue
from ledger import names
from scenario import Scenario
from support import FLOTA, free_port, wait_for


class EightProcesses(Scenario):
    def test_each_gets_every_broker_by_bootstrap(self):
        self.check_growing_fleet(["--bootstrap", self.broker.address], bootstrap=self.broker.address)

    def test_each_gets_every_broker_by_broadcast(self):
        address = f"127.255.255.255:{free_port(socket.SOCK_DGRAM)}"
        self.check_growing_fleet(["--to", address, "--no-roster"], discover=address)

    def test_those_that_miss_unicast_announcements_name_the_cause_and_the_remedy(self):
        address = f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}"
        for actor in self.start_actors(discover=address):
            actor.send(self.bodies(1), "record").health()
        self.announce(self.broker, ["--to", address, "--no-roster"])
        self.ledger.wait("sent")
        for warning in self.ledger.wait("diagnostic", 7, code="no_broker"):
            self.assertIn(address, warning["message"])
            self.assertRegex(warning["message"], "unicast.*bootstrap")

    def check_growing_fleet(self, flags, **options):
        self.announce(self.broker, flags)
        actors = self.start_actors(**options)
        for _ in range(2):
            self.announce(self.add_broker(), flags)
            wait_for(lambda: self.reach_every_broker(actors), "a process does not send to every broker")
        for actor in actors:
            actor.close()
        self.assertEqual(self.ledger.events("send_failed"), [])

    def reach_every_broker(self, actors):
        for actor in actors:
            actor.send(self.bodies(len(self.brokers), sender=actor.name))
        time.sleep(0.5)
        return all(len({body["sender"] for body in broker.bodies()}) == len(actors) for broker in self.brokers)

    def start_actors(self, **options):
        return [self.actor(f"process-{number}", **options) for number in range(8)]

    def announce(self, broker, flags):
        self.start(FLOTA, "announce", "--redis", broker.address, "--advertise", broker.address, *flags)


class Tls(Scenario):
    def test_a_client_needs_its_certificate_and_the_password(self):
        authority, port = issue(self.folder, "authority"), free_port()
        cert, key = issue(self.folder, "broker", "subjectAltName=DNS:broker.test", issuer=authority)
        files = ("--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", authority[0])
        self.add_broker("--tls-port", port, *files).call("CONFIG", "SET", "requirepass", "open-sesame")
        cert, key = issue(self.folder, "client", issuer=authority)
        trust = {"ca_file": str(authority[0]), "server_name": "broker.test"}
        identity = {"cert_file": str(cert), "key_file": str(key)}
        options = {"brokers": [f"127.0.0.1:{port}"], "tls": trust | identity, "password": "open-sesame"}

        self.actor("anonymous", **options | {"tls": trust}).send(self.bodies(1))
        self.actor("mistaken", **options | {"password": "open-barley"}).send(self.bodies(1))
        sent = self.bodies(20)
        worker = self.actor("worker", **options).send(sent).consume()
        self.ledger.wait("end", len(sent))
        self.wait_for_cause("anonymous", "certificate")
        self.wait_for_cause("mistaken", "password")
        worker.close()
        self.assertCountEqual(self.ledger.names("end"), names(sent))
        self.assertNotRegex(self.ledger.path.read_text(), "open-(sesame|barley)")

    def wait_for_cause(self, actor, cause):
        wait_for(
            lambda: any(cause in event["message"] for event in self.ledger.events("diagnostic", actor=actor)),
            f"no diagnostic of {actor} names the {cause}",
        )

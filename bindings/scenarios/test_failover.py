"""A primary that is lost with its data under load."""

import time

from broker import Broker, pairs
from ledger import names
from scenario import Scenario
from support import answers, free_port, wait_for, wait_for_all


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
        primary.kill()
        self.brokers.remove(primary)
        sent += burst + self.send_until(producer, lambda: replica.info("role") == "master", "no promotion", replicas=1)
        self.start_replica(replica)
        self.open_gate()

        producer.close()
        self.assertCountEqual(self.ledger.names("sent"), names(sent))
        wait_for_all(names(sent), lambda: self.ledger.names("end"), "jobs")
        # A failover can undo acknowledgements and repeat sends, so duplicates may still be on their way.
        wait_for(lambda: not any(group["pending"] or group["lag"] for group in replica.groups()), "jobs remain")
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
            closing.do("close", options={"grace": "1s"})
            self.assertEqual([closing.finish(), exiting.finish()], [1, 1])
        self.assertEqual(self.ledger.events("closed"), [])

    def start_replica(self, primary):
        primary.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        replica = Broker(self.start_redis("--replicaof", primary.host, primary.port))
        wait_for(lambda: replica.info("master_link_status") == "up", "the replica does not synchronise")
        return replica

    def start_sentinel(self, primary):
        address, config = ("127.0.0.1", free_port()), self.folder / "sentinel.conf"
        config.write_text(
            f"bind {address[0]}\nport {address[1]}\n"
            f"sentinel monitor broker {primary.host} {primary.port} 1\n"
            "sentinel down-after-milliseconds broker 4000\n"
            "sentinel failover-timeout broker 10000\n"
        )
        self.start("redis-server", config, "--sentinel")
        wait_for(lambda: answers(address), "no Sentinel")
        sentinel = Broker(address)
        wait_for(
            lambda: any(
                pairs(it)["master-link-status"] == "ok" for it in sentinel.call("SENTINEL", "REPLICAS", "broker")
            ),
            "Sentinel does not find the replica",
        )

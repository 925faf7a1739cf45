"""A fleet grows from 2 to 5 brokers and shrinks to 1 under load, and loses no message.

Each broker is the image's entrypoint with the chart's service account, a password and signed announcements. The count
does not rely on Flota: it looks for each body that was written in the consumers' output and the last server's keys.
"""

import itertools
import re
import secrets
import shutil
import socket
import subprocess
import threading
import time
from collections import Counter
from pathlib import Path

from cluster import Cluster
from support import FLOTA, ROOT, TestCase, answers, environment, free_port, json_lines, redis, wait_for, wait_for_all

NAMESPACE = "shop"
LABEL = {"flota-fleet": "flota"}
BODY = re.compile(r"body-\w+-\d+")


class Producer:
    """Writes numbered bodies to a command's standard input, at a steady rate, until it is stopped."""

    def __init__(self, name, process, per_second):
        self.name, self.process, self.bodies = name, process, []
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._write, args=(per_second // 10,), daemon=True)
        self._thread.start()

    def _write(self, batch_size):
        while not self._stopping.wait(0.1):
            batch = [f"body-{self.name}-{len(self.bodies) + n}" for n in range(batch_size)]
            self.process.popen.stdin.write("".join(f'"{body}"\n' for body in batch).encode())
            self.process.popen.stdin.flush()
            self.bodies += batch

    def stop(self):
        self._stopping.set()
        self._thread.join()
        self.process.popen.stdin.close()
        return self.process.wait()


class Broker:
    def __init__(self, pod, address, volume, process):
        self.pod, self.address, self.volume, self.process = pod, address, volume, process


class ScaleTest(TestCase):
    def setUp(self):
        super().setUp()
        self.cluster = Cluster().start()
        self.addCleanup(self.cluster.stop)
        self.cluster.create_namespace(NAMESPACE)
        self.cluster.install_chart(NAMESPACE)
        self.kubeconfig = self.cluster.kubeconfig(NAMESPACE, "flota")
        self.udp_port = free_port(socket.SOCK_DGRAM)
        self.password = secrets.token_hex(16)
        self.keys = self.folder / "keys"
        self.keys.write_text(secrets.token_hex(32) + "\n")
        self.numbers = itertools.count(1)

    def new_pod(self):
        """Returns the name and address of a new pod, and the variables for a listener in it."""
        number = next(self.numbers)
        name, ip = f"pod-{number}", f"127.20.0.{number}"
        self.cluster.create_pod(NAMESPACE, name, ip, LABEL)
        return name, ip, {"FLOTA_DISCOVER": f"{ip}:{self.udp_port}", "FLOTA_ANNOUNCE_KEY_FILE": self.keys}

    def start_service(self, *args, **options):
        _, _, variables = self.new_pod()
        return self.start(FLOTA, *args, env=variables | {"FLOTA_PASSWORD": self.password}, **options)

    def start_broker(self):
        pod, ip, variables = self.new_pod()
        address, volume = (ip, free_port()), self.folder / pod
        variables |= {
            "PATH": f"{Path(FLOTA).parent}:{environment()['PATH']}",
            "IMQ_BROKER_MODE": "unicaster",
            "IMQ_REQUIREPASS": self.password,
            "KUBECONFIG": self.kubeconfig,
            "DEPLOYMENT_ENV": NAMESPACE,
            "FLOTA_SELECTOR": "flota-fleet=flota",
            "REDIS_BROADCAST_PORT": self.udp_port,
            "FLOTA_LISTEN": f"{ip}:{address[1]}",
            "FLOTA_DATA_DIR": volume,
            "FLOTA_DRAIN_ON_STOP": "120s",
        }
        process = self.start(ROOT / "deploy/entrypoint.sh", env=variables)
        wait_for(lambda: answers(address, self.password), lambda: f"{pod} did not start:\n{process.stderr()}")
        return Broker(pod, address, volume, process)

    def ask(self, broker, *words):
        return redis(broker.address, *words, password=self.password)

    def wait_for_messages(self, brokers):
        """Waits until each broker holds every kind of message that no consumer will take."""
        counts = [
            ("XLEN", "stream:topic:orders:p:0"),
            ("XLEN", "stream:topic:broken:dlq"),
            ("LLEN", "imq:mail"),
            ("ZCARD", "streaming:mq:delay:later"),
            ("ZCARD", "streaming:mq:retry:flaky:fails"),
        ]
        for broker, words in itertools.product(brokers, counts):
            wait_for(lambda b=broker, w=words: self.ask(b, *w) > 0, f"{words} stays 0 on {broker.pod}")

    def remove(self, broker):
        """Waits for the container to exit, as the kubelet does, and then deletes its disk and its pod."""
        status = broker.process.wait(180)
        log = broker.process.stderr()
        shutil.rmtree(broker.volume)
        self.cluster.request("DELETE", f"/api/v1/namespaces/{NAMESPACE}/pods/{broker.pod}?gracePeriodSeconds=0")
        self.assertEqual(status, 0, log)
        self.assertRegex(log, r"is empty \([1-9]\d* messages moved\)")

    def stored(self, broker, pattern):
        """Returns the bodies in the streams, hashes and lists whose keys match the pattern."""
        read = {"stream": ("XRANGE", "-", "+"), "hash": ("HVALS",), "list": ("LRANGE", 0, -1)}
        bodies = []
        for key in self.ask(broker, "KEYS", pattern):
            if words := read.get(self.ask(broker, "TYPE", key)):
                bodies += BODY.findall(repr(self.ask(broker, words[0], key, *words[1:])))
        return bodies

    def unread(self, broker, topic, group):
        """Returns the bodies that a consumer of the group would still receive."""
        partition, replies = f"stream:topic:{topic}:p:0", []
        for stream in [partition, *self.ask(broker, "KEYS", f"{partition}:retry:{group}")]:
            replies.append(self.ask(broker, "XAUTOCLAIM", stream, group, "count", 0, 0, "COUNT", 100_000))
            replies.append(self.ask(broker, "XREADGROUP", "GROUP", group, "count", "STREAMS", stream, ">"))
        return BODY.findall(repr(replies))

    def test_a_fleet_goes_from_2_to_5_to_1_brokers_without_loss(self):
        brokers = [self.start_broker() for _ in range(2)]
        # The group "nightly" exists but has no consumer, so its whole backlog must be moved.
        nightly = self.start_service("consume", "orders", "-g", "nightly")
        registered = ("HEXISTS", "streaming:mq:topic:orders:groups", "nightly")
        wait_for(lambda: all(self.ask(broker, *registered) for broker in brokers), nightly.stderr)
        nightly.terminate()
        self.assertEqual(nightly.wait(), 0)
        live = self.start_service("consume", "orders", "-g", "live")
        fails = ["-g", "fails", "--exec", "false", "--concurrency", "4"]
        failing = [
            self.start_service("consume", "broken", *fails, "--max-deliveries", "1"),
            self.start_service("consume", "flaky", *fails, "--max-deliveries", "1000"),
        ]
        producers = {
            name: Producer(name, self.start_service(*args, "--json", stdin=subprocess.PIPE), per_second)
            for name, args, per_second in [
                ("orders", ["send", "orders"], 500),
                ("later", ["send", "later", "--delay", "1h"], 50),
                ("broken", ["send", "broken"], 10),
                ("flaky", ["send", "flaky"], 10),
                ("mail", ["push", "mail"], 50),
            ]
        }
        self.wait_for_messages(brokers)
        brokers += [self.start_broker() for _ in range(3)]
        self.wait_for_messages(brokers)
        self.assertEqual(producers["flaky"].stop(), 0)

        # Two brokers stop together, and two more while they are receiving the messages of the first two.
        *leaving, last = brokers
        for broker in leaving[:2]:
            broker.process.terminate()
        wait_for(lambda: self.ask(leaving[0], "LLEN", "imq:mail") == 0, "the drain does not move the list")
        for broker in leaving[2:]:
            broker.process.terminate()
        for broker in leaving:
            self.remove(broker)
        time.sleep(1)  # The load continues on the last broker alone.

        for name, producer in producers.items():
            self.assertEqual(producer.stop(), 0, f"{name}: {producer.process.stderr()}")
            self.assertEqual(json_lines(producer.process.stdout())[-1]["failed"], 0, name)
        wait_for_all(producers["orders"].bodies, lambda: BODY.findall(live.stdout()), "orders of the group live")
        wait_for_all(producers["broken"].bodies, lambda: self.stored(last, "*:broken:dlq"), "dead letters")
        for consumer in [live, *failing]:
            consumer.terminate()
            self.assertEqual(consumer.wait(), 0, consumer.stderr())

        found = {
            "consumed": ("orders", BODY.findall(live.stdout())),
            "backlog": ("orders", self.unread(last, "orders", "nightly")),
            "scheduled": ("later", self.stored(last, "streaming:mq:delay*")),
            "dead letters": ("broken", self.stored(last, "*:broken:dlq")),
            "retries": ("flaky", self.stored(last, "streaming:mq:retry*flaky*") + self.unread(last, "flaky", "fails")),
            "list queue": ("mail", self.stored(last, "imq:mail")),
        }
        lost = {}
        for kind, (name, bodies) in found.items():
            sent, counts = producers[name].bodies, Counter(bodies)
            lost[kind] = sorted(set(sent) - counts.keys())
            duplicates = sum(counts[body] - 1 for body in sent if body in counts)
            print(f"{kind}: {len(sent)} sent, {len(lost[kind])} lost, {duplicates} duplicates")
        self.assertEqual(lost, dict.fromkeys(found, []))

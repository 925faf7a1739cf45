"""The entrypoint with other brokers and with Kubernetes: the drain on SIGTERM, and the unicaster mode."""

import os
import secrets
import signal
import socket
from pathlib import Path

from brokers import BrokerTestCase, run
from certificates import issue
from cluster import Cluster
from support import FLOTA, free_port


class Drain(BrokerTestCase):
    def test_a_broker_drains_over_mutual_tls_with_a_password_and_a_key(self):
        ca = issue(self.folder, "ca")
        cert, key = issue(self.folder, "broker", "subjectAltName=DNS:broker.test", issuer=ca)
        password, signing = 'a "pass" word', {"FLOTA_ANNOUNCE_KEY_FILE": self.file("key", secrets.token_hex(32))}
        server = signing | {"IMQ_TLS_CERT_FILE": cert, "IMQ_TLS_KEY_FILE": key, "IMQ_TLS_CA_FILE": ca[0]}
        server |= {"IMQ_REQUIREPASS_FILE": self.file("password", password), "FLOTA_DRAIN_ON_STOP": None}
        client = signing | {"FLOTA_TLS_CERT": cert, "FLOTA_TLS_KEY": key, "FLOTA_TLS_CA": ca[0]}
        client |= {"FLOTA_TLS_SERVER_NAME": "broker.test", "FLOTA_PASSWORD": password}

        def flota(broker, *args, stdin=""):
            result = run(FLOTA, *args, "--broker", broker.env["FLOTA_LISTEN"], env=client, stdin=stdin)
            self.assertEqual(result.returncode, 0, result.stderr)
            return sorted(result.stdout.split())

        wait_for_event = self.watch(**client)
        leaving, staying = self.broker(**server), self.broker(**server)
        for broker in (leaving, staying):
            wait_for_event("ready", broker.address)
        bodies = sorted(f"m{number}" for number in range(100))
        flota(leaving, "send", "orders", stdin="\n".join(bodies))
        flota(leaving, "push", "jobs", stdin="\n".join(bodies))

        # As a terminal or a process manager does. The second signal must not shorten the drain.
        os.killpg(leaving.process.popen.pid, signal.SIGTERM)
        leaving.wait_for_log("stopping the announcer")
        self.assertEqual(leaving.stop(), 0, leaving.log())
        wait_for_event("withdrawn", leaving.address)
        self.assertEqual(flota(staying, "consume", "orders", "--group", "g", "--idle", "2s"), bodies)
        self.assertEqual(flota(staying, "pop", "jobs", "--idle", "2s"), bodies)

    def test_sigint_ends_a_drain(self):
        wait_for_event = self.watch()
        leaving, staying = self.broker(FLOTA_DRAIN_ON_STOP="10m"), self.broker()
        for broker in (leaving, staying):
            wait_for_event("ready", broker.address)
        leaving.process.terminate()
        leaving.wait_for_log("draining")
        leaving.process.popen.send_signal(signal.SIGINT)
        self.assertEqual(leaving.process.wait(), 130, leaving.log())
        self.assertIn("ready to exit", leaving.log())


class Unicaster(BrokerTestCase):
    def test_the_selected_pods_discover_the_broker(self):
        cluster = Cluster().start()
        self.addCleanup(cluster.stop)
        cluster.create_namespace("shop")
        cluster.install_chart("shop")
        cluster.create_pod("shop", "service", "127.0.0.2", {"app": "shop"})
        port = free_port(socket.SOCK_DGRAM)
        variables = {
            "IMQ_BROKER_MODE": "unicaster",
            "KUBECONFIG": cluster.kubeconfig("shop", "flota"),
            "FLOTA_SELECTOR": "app in (shop, admin)",
            "FLOTA_ANNOUNCE_TO": None,
            "REDIS_BROADCAST_PORT": port,
        }
        self.watch(FLOTA_DISCOVER=f"127.0.0.2:{port}")("ready", self.broker(**variables).address)

        # With a data volume, status 0 does not prove a drain. A replica exits with it at once.
        slots = {"FLOTA_DATA_SLOTS": "on", "FLOTA_DRAIN_ON_STOP": "60s", "HOSTNAME": "service"}
        primary = self.start_redis("--repl-diskless-sync-delay", "0")
        for volume in (None, "data"):
            broker = self.broker("--replicaof", *primary, **variables, **slots, FLOTA_DATA_VOLUME=volume)
            broker.wait_for_log("Finished with success")
            broker.wait_for_log("it is a replica")
            command = Path(f"/proc/{broker.child('flota')}/cmdline").read_text()
            self.assertEqual(broker.stop(), 0, broker.log())
            is_marked = Path(broker.env["FLOTA_DATA_DIR"], "slot-1/.drained").exists()
            self.assertEqual(("--data-volume=data" in command, is_marked), (bool(volume), not volume))

        forbidden = self.launch(**variables | {"KUBECONFIG": cluster.kubeconfig("shop", "default")})
        self.assertEqual(forbidden.process.wait(), 1, forbidden.log())
        self.assertIn("403", forbidden.process.stderr())
        self.assertIn("ready to exit", forbidden.log())

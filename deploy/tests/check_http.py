"""The example workers while processes are killed, and the gateway against its OpenAPI file. Run them with .ci/http."""

import http.client
import json
import os
import ssl
import subprocess
import sys
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import support
from support import FLOTA, ROOT, answers, environment, free_port, json_lines, wait_for, wait_for_all

SCHEMATHESIS_SETTINGS = """
[checks]
enabled = false
# 502, 503 and 504 are documented results.
not_a_server_error = { enabled = true, expected-statuses = ["2xx", "4xx", "502", "503", "504"] }
status_code_conformance.enabled = true
content_type_conformance.enabled = true
response_schema_conformance.enabled = true
response_headers_conformance.enabled = true
unsupported_method.enabled = true

[parameters]
# A generated job never ends.
"query.wait" = "10ms"
"""


def post(port, path, body):
    """Returns the status, or None without a response."""
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("POST", path, body)
            return connection.getresponse().status
    except OSError, http.client.HTTPException:
        return None


class WorkerTest(support.TestCase):
    def test_the_node_worker_loses_nothing(self):
        self.check_worker("node", ROOT / "examples/http/worker.mjs")

    def test_the_python_worker_loses_nothing(self):
        self.check_worker(sys.executable, ROOT / "examples/http/worker.py")

    def check_worker(self, *worker):
        """Orders flow through the gateway to the worker, and invoices back. Each process gets SIGKILL in turn."""
        port, gateway, brokers = free_port(), free_port(), [free_port(), free_port()]
        fleet = ",".join(f"127.0.0.1:{broker}" for broker in brokers)
        env = {"FLOTA_BROKERS": fleet, "PORT": port, "GATEWAY_URL": f"http://127.0.0.1:{gateway}"}
        consume = FLOTA, "consume", "--group=g", "--json"
        tuning = "--concurrency=8", "--claim-after=2s"
        commands = [
            worker,
            (*consume, "orders", f"--post=http://127.0.0.1:{port}/", "--content-type=auto", *tuning),
            (FLOTA, "gateway", f"--listen=127.0.0.1:{gateway}"),
            *(self.durable_broker(broker) for broker in brokers),
        ]
        processes = [self.start(*command, env=env) for command in commands]
        audit = self.start(*consume, "invoices", env=env)

        def invoices():
            return [json.loads(line["body"])["order"] for line in json_lines(audit.stdout())]

        def wait_for_progress():
            wanted = len(invoices()) + 100
            wait_for(lambda: len(invoices()) >= wanted, lambda: processes[1].stderr())

        confirmed, stop = [], threading.Event()
        producer = threading.Thread(target=self.produce, args=(gateway, confirmed, stop), daemon=True)
        producer.start()
        self.addCleanup(stop.set)
        for victim, command in enumerate(commands[:4]):
            wait_for_progress()
            self.assertIsNone(processes[victim].popen.poll(), processes[victim].stderr())
            processes[victim].kill()
            time.sleep(1)
            processes[victim] = self.start(*command, env=env)
        wait_for(lambda: answers(("127.0.0.1", brokers[0])), "the broker does not restart")
        wait_for_progress()
        stop.set()
        producer.join()

        wait_for_all(confirmed, invoices, "invoices")
        self.assertEqual(post(gateway, "/topics/orders", "not JSON"), 200)
        dead = FLOTA, "dlq", "list", "orders", "--json"
        letters = wait_for(lambda: subprocess.check_output(dead, env=environment(**env), text=True), "no dead letter")
        self.assertEqual([letter["body"] for letter in json_lines(letters)], ["not JSON"])
        print(f"{len(confirmed)} confirmed orders, {len(invoices())} invoices, none missing", file=sys.stderr)

    def durable_broker(self, port):
        (folder := self.folder / str(port)).mkdir()
        persistence = "--save", "", "--appendonly", "yes", "--appendfsync", "always"
        return "redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", folder, *persistence

    @staticmethod
    def produce(gateway, confirmed, stop):
        """Sends batches, so that the worker has several requests in flight. A failed batch is not repeated."""
        first = 0
        while not stop.wait(0.05):
            orders, first = range(first, first + 10), first + 10
            batch = json.dumps([{"body": json.dumps({"order": order})} for order in orders])
            if post(gateway, "/topics/orders/batch", batch) == 200:
                confirmed.extend(orders)


class HttpsTest(support.TestCase):
    def test_only_a_trusted_certificate_gets_messages(self):
        cert, key, received = self.folder / "cert", self.folder / "key", []
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=app", "-keyout", key]
        request += "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE", "-out"
        for path in self.folder / "other", cert:
            subprocess.run([*request, path], check=True, capture_output=True)

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                received.append(self.rfile.read(int(self.headers["Content-Length"])))
                self.send_response_only(204)
                self.end_headers()

        server = ThreadingHTTPServer(("127.0.0.1", free_port()), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)

        env = {"FLOTA_BROKERS": "{}:{}".format(*self.start_redis()), "SSL_CERT_DIR": ""}
        self.assertEqual(self.start(FLOTA, "send", "t", "secret", env=env).wait(), 0)
        consume = FLOTA, "consume", "t", "-g", "g", "--max=1", f"--post=https://127.0.0.1:{server.server_port}/"
        refusing = self.start(*consume, "--idle=1s", env=env | {"SSL_CERT_FILE": self.folder / "other"})
        self.assertEqual((refusing.wait(), received), (1, []))
        self.assertIn("certificate", refusing.stderr())
        trusting = self.start(*consume, env=env | {"SSL_CERT_FILE": cert})
        self.assertEqual((trusting.wait(), received), (0, [b"secret"]), trusting.stderr())


class OpenApiTest(support.TestCase):
    def test_generated_requests_get_documented_responses(self):
        env, port = {"FLOTA_BROKERS": "{}:{}".format(*self.start_redis())}, free_port()
        url, settings = f"http://127.0.0.1:{port}", self.folder / "schemathesis.toml"
        # Most generated names belong to no service.
        gateway = self.start(FLOTA, "gateway", f"--listen=127.0.0.1:{port}", "--call-timeout=200ms", env=env)
        self.start(FLOTA, "serve", "quote", "--exec=cat", env=env)
        wait_for(lambda: post(port, "/services/quote", "ready?") == 200, gateway.stderr)
        settings.write_text(SCHEMATHESIS_SETTINGS)
        examples, seed = os.environ.get("FLOTA_HTTP_EXAMPLES", "30"), os.environ.get("FLOTA_FIRST_SEED", "0")
        options = f"--max-examples={examples}", f"--seed={seed}", "--suppress-health-check=all", "--no-color"
        options += ("--phases=examples,coverage,fuzzing",)
        command = "schemathesis", f"--config-file={settings}", "run", f"{url}/openapi.json", f"--url={url}", *options
        local = environment(NO_PROXY="127.0.0.1", no_proxy="127.0.0.1")
        self.assertEqual(subprocess.run(command, cwd=self.folder, env=local).returncode, 0, gateway.stderr())
        self.assertNotIn("panicked", gateway.stderr())
        self.assertEqual(post(port, "/topics/orders", "still running"), 200)
        gateway.terminate()
        self.assertEqual(gateway.wait(), 0, gateway.stderr())

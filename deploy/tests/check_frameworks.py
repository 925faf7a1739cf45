"""`--post` and the gateway with the handlers in examples/http, on the real frameworks. Run them with .ci/http."""

import http.client
import json
from contextlib import closing
from typing import Any

import support
from support import FLOTA, ROOT, free_port, json_lines, wait_for

EXAMPLES = ROOT / "examples/http"
# The Flask example, with a job that kills its process and a limiter that does not read the body.
TROUBLE = """
import os, signal
from flask_app import app, request

@app.before_request
def trouble():
    if request.content_length > 1_000_000:
        return "", 429, {"Retry-After": "600"}
    if request.data == b"fatal":
        print("fatal", flush=True)
        os.kill(os.getpid(), signal.SIGKILL)
"""


class FrameworkTest(support.TestCase):
    def setUp(self) -> None:
        super().setUp()
        self.port, self.gateway = free_port(), free_port()
        self.env = {"FLOTA_BROKERS": "{}:{}".format(*self.start_redis()), "FLOTA_NAMESPACE": "shop"}
        self.post = f"--post=http://127.0.0.1:{self.port}/orders", "--content-type=auto"
        gateway = self.flota("gateway", f"--listen=127.0.0.1:{self.gateway}", "--call-timeout=1m")
        wait_for(gateway.stdout, gateway.stderr)

    def test_express(self) -> None:
        self.check(self.start("node", EXAMPLES / "express_app.mjs", env={"PORT": self.port}))

    def test_fastapi(self) -> None:
        self.check(self.start("uvicorn", f"--app-dir={EXAMPLES}", f"--port={self.port}", "fastapi_app:app"))

    def test_flask_on_gunicorn(self) -> None:
        self.check(self.gunicorn("flask_app:app"))

    def test_php(self) -> None:
        self.check(self.start("php", "-S", f"127.0.0.1:{self.port}", EXAMPLES / "php_app.php"))

    def test_gunicorn_with_a_fatal_job_and_early_responses(self) -> None:
        (self.folder / "trouble.py").write_text(TROUBLE)
        server = self.gunicorn("trouble:app")
        fatal = self.request("POST", "/topics/t", "fatal")["id"]
        for body in ["x" * 8_000_000] * 3 + ['{"order": 7}'] * 20:
            self.request("POST", "/topics/t", body)
        flags = "--concurrency=2", "--max-deliveries=2", "--max=24", "--track=1h", "--json"
        worker = self.flota("consume", "t", "--group=g", *self.post, *flags)
        self.assertEqual(worker.wait(), 0, worker.stderr())
        statuses = sorted(line.get("status", 0) for line in json_lines(worker.stdout()))
        self.assertEqual(statuses, [0] + [200] * 20 + [429] * 3, worker.stderr())
        self.assertEqual((self.ended(fatal)["state"], server.stdout().split()), ("dead", ["fatal"] * 2))

    def check(self, server: support.Process) -> None:
        """Unlabelled JSON and a header with an underscore reach the handler, as a job and as a call."""
        self.flota("consume", "t", "--group=g", *self.post, "--concurrency=4", "--track=1h")
        self.flota("serve", "bill", *self.post)
        bodies = [json.dumps({"order": order, "note": "x" * order**4}) for order in range(30)]
        invalid, *valid = [self.request("POST", "/topics/t", body)["id"] for body in ["{}", *bodies]]
        for order, job in enumerate(map(self.ended, valid)):
            self.assertEqual((job["state"], job.get("attempt")), ("done", 1), f"{job} {server.stderr()}")
            self.assertEqual(json.loads(job["result"]), {"order": order, "tenant": "Müller+1"})
        self.assertRegex("{state}: {error}".format(**self.ended(invalid)), "^dead: HTTP 422")
        self.assertEqual(self.request("POST", "/services/bill", bodies[7]), {"order": 7, "tenant": "Müller+1"})

    def gunicorn(self, app: str) -> support.Process:
        options = f"--bind=127.0.0.1:{self.port}", "--workers=2", f"--pythonpath={EXAMPLES},{self.folder}"
        return self.start("gunicorn", *options, app, env={"HOME": self.folder})

    def flota(self, *args: str) -> support.Process:
        return self.start(FLOTA, *args, env=self.env)

    def ended(self, job: str) -> Any:
        return self.request("GET", f"/topics/t/jobs/{job}?wait=1m")

    def request(self, method: str, path: str, body: str | None = None) -> Any:
        with closing(http.client.HTTPConnection("127.0.0.1", self.gateway, timeout=120)) as connection:
            connection.request(method, path, body, {"Flota-Header-tenant_id": "M%C3%BCller+1"})
            response = connection.getresponse()
            result = json.load(response)
        self.assertEqual(response.status, 200, result)
        return result

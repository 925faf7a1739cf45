"""`flota announce --kubernetes` against a stub, for the faults that a real API server does not produce on demand."""

import contextlib
import json
import socket
import struct
import threading
import time
from collections import namedtuple
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from announcing import AnnouncerCase, warnings
from support import wait_for

Request = namedtuple("Request", "verb at token")


class Handler(BaseHTTPRequestHandler):
    """Answers each request with the next method named in `server.script[verb]`. The last one repeats."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        verb = "watch" if "watch=true" in self.path else "list"
        self.server.requests.append(Request(verb, time.monotonic(), self.headers["Authorization"]))
        script = self.server.script[verb]
        getattr(self, script.pop(0) if len(script) > 1 else script[0])()

    def handle(self):
        # The announcer closes connections at any time.
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass

    def reply(self, status, body, headers=()):
        self.send_response(status)
        for name, value in (("Content-Length", len(body)), *headers):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def pods(self):
        items = [{"metadata": {"name": ip}, "status": {"podIP": ip}} for ip in self.server.ips]
        self.reply(200, json.dumps({"metadata": {"resourceVersion": "1"}, "items": items}))

    def throttle(self):
        self.reply(429, "Too many requests, please try again later.\n", [("Retry-After", 2)])

    def forbid(self):
        self.reply(403, json.dumps({"kind": "Status", "code": 403, "message": "forbidden"}))

    def forbid_late(self):
        """A starting API server accepts connections for seconds before it answers, and has no roles at first."""
        self.server.stopping.wait(6)
        self.forbid()

    def gateway_error(self):
        self.reply(502, "<html>\n\x1b[2J" + "Bad Gateway " * 1000)

    def not_a_list(self):
        self.reply(200, "{}")

    def empty(self):
        self.reply(200, "")

    def hang(self):
        self.server.stopping.wait()

    def silence(self):
        """Starts an answer and never continues it."""
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.hang()

    def reset(self):
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        socket.close(self.connection.detach())
        self.close_connection = True


class Faults(AnnouncerCase):
    def setUp(self):
        super().setUp()
        self.api = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.api.script = {"list": ["pods"], "watch": ["silence"]}
        self.api.requests, self.api.ips, self.api.stopping = [], [], threading.Event()
        threading.Thread(target=self.api.serve_forever).start()
        for cleanup in (self.api.server_close, self.api.shutdown, self.api.stopping.set):
            self.addCleanup(cleanup)
        self.token, self.kubeconfig = self.folder / "token", self.folder / "kubeconfig"
        self.token.write_text("first-token")
        config = {
            "clusters": [{"name": "stub", "cluster": {"server": f"http://127.0.0.1:{self.api.server_port}"}}],
            "users": [{"name": "stub", "user": {"tokenFile": str(self.token)}}],
            "contexts": [{"name": "stub", "context": {"cluster": "stub", "user": "stub", "namespace": "shop"}}],
            "current-context": "stub",
        }
        self.kubeconfig.write_text(json.dumps(config))
        self.first = self.pod("127.0.1.1")

    def pod(self, ip):
        listener = self.listen(ip)
        self.api.ips.append(ip)
        return listener

    def requests(self, verb, count):
        """Waits for this many requests, and returns them."""

        def enough():
            found = [request for request in self.api.requests if request.verb == verb]
            return len(found) >= count and found[:count]

        return wait_for(enough, lambda: f"no {count} requests to {verb}: {self.api.requests}")

    def test_429_is_retried_after_the_requested_delay(self):
        self.api.script["list"] = ["throttle", "throttle", "pods"]
        announcer = self.announce(self.kubeconfig)
        self.first.wait()
        first, second, third = self.requests("list", 3)
        self.assertGreaterEqual(min(second.at - first.at, third.at - second.at), 2)
        self.assertIn("HTTP 429", self.logged(announcer, "kubernetes_unavailable"))
        self.logged(announcer, "recovered")

    def test_a_refusal_from_a_starting_server_is_retried(self):
        self.api.script["list"] = ["reset", "forbid_late", "forbid", "pods"]
        announcer = self.announce(self.kubeconfig, REDIS_BROADCAST_PODS_TIMEOUT=60)
        self.logged(announcer, "found 1 of")
        self.first.wait()
        self.assertEqual(warnings(announcer), [], announcer.stderr())

    def test_the_last_list_outlasts_every_kind_of_failure_with_one_warning(self):
        self.api.script["watch"] = ["forbid"]
        announcer = self.announce(self.kubeconfig, REDIS_BROADCAST_PODS_TIMEOUT=1)
        self.first.wait()
        self.api.script["list"] = ["reset", "gateway_error", "hang", "silence", "not_a_list", "pods"]
        wait_for(lambda: self.api.script["list"] == ["pods"], announcer.stderr)
        self.first.wait_rounds(3)
        self.pod("127.0.1.2").wait()
        self.logged(announcer, "recovered")
        self.assertEqual(warnings(announcer), ["kubernetes_unavailable", "recovered"], announcer.stderr())
        self.assertRegex(self.logged(announcer, "kubernetes_unavailable"), r"\A[ -~]{1,700}\Z")

    def test_a_silent_watch_is_replaced_by_a_list_with_the_current_token(self):
        self.announce(self.kubeconfig, REDIS_BROADCAST_PODS_TIMEOUT=1)
        self.requests("watch", 1)
        self.token.write_text("second-token\r\n")
        self.pod("127.0.1.2").wait()
        self.assertEqual([self.api.requests[at].token for at in (0, -1)], ["Bearer first-token", "Bearer second-token"])

    def test_a_watch_that_keeps_failing_is_retried_with_growing_delays(self):
        self.api.script["watch"] = ["reset", "empty", "throttle", "empty", "silence"]
        announcer = self.announce(self.kubeconfig)
        *_, fourth, fifth = self.requests("watch", 5)
        self.assertGreaterEqual(fifth.at - fourth.at, 1)
        self.logged(announcer, "recovered")

    def test_polling_follows_the_refresh_variable(self):
        self.api.script["watch"] = ["forbid"]
        announcer = self.announce(self.kubeconfig, REDIS_BROADCAST_PODS_REFRESH=2)
        _, second, third = self.requests("list", 3)
        self.assertGreaterEqual(third.at - second.at, 2)
        self.assertEqual([request.verb for request in self.api.requests].count("watch"), 1)
        self.assertEqual(announcer.stderr().count("polling the pods every 2 s"), 1)

    def test_a_hanging_request_delays_neither_other_destinations_nor_sigterm(self):
        self.api.script["list"] = ["hang"]
        fixed = self.listen("127.0.1.2")
        announcer = self.announce(self.kubeconfig, "--to", f"{fixed.ip}:{self.port}", REDIS_BROADCAST_PODS_TIMEOUT=60)
        self.requests("list", 1)
        fixed.wait_rounds(3)
        start = time.monotonic()
        announcer.terminate()
        self.assertEqual(announcer.wait(), 0)
        self.assert_faster(time.monotonic() - start, 30)
        self.assertEqual([status for status, _ in fixed.take()].count("down"), 3)

    def test_unusable_credentials_are_an_error_that_shows_no_secret(self):
        self.assertIn("KUBECONFIG", self.failure(self.announce(None), status=2)["hint"])
        self.token.unlink()
        self.assertIn(str(self.token), self.failure(self.announce(self.kubeconfig))["message"])
        self.kubeconfig.write_text("users: [{user: {token: s3cret}")
        for variables, status in (({}, 2), ({"DEPLOYMENT_ENV": "shop"}, 1)):
            announcer = self.announce(self.kubeconfig, **variables)
            self.assertIn("KUBECONFIG", self.failure(announcer, status)["message"])
            self.assertNotIn("s3cret", announcer.stderr())

"""Publishes small crates with the real Cargo, to a registry on loopback that limits new crates as crates.io does."""

import contextlib
import hashlib
import io
import json
import os
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

from common import Failure, run
from publish_crates import WORKSPACES, ordered, publish_all


class Order(unittest.TestCase):
    def test_the_seven_crates_follow_their_dependencies(self) -> None:
        names = list(ordered(WORKSPACES))
        self.assertEqual((len(names), names[0]), (7, "flota-core"))
        for dependent in ("flota", "flota-broadcast"):
            self.assertLess(names.index("flota-tokio"), names.index(dependent))


class Publishing(unittest.TestCase):
    def setUp(self) -> None:
        self.registry = self.enterContext(Registry())
        threading.Thread(target=self.registry.serve_forever).start()
        self.addCleanup(self.registry.shutdown)
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.waits: list[float] = []

        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        env = {
            "CARGO_HOME": str(home / "cargo"),
            "CARGO_TARGET_DIR": str(home / "target"),
            "CARGO_TERM_QUIET": "true",
            "CARGO_REGISTRY_DEFAULT": "loopback",
            "CARGO_REGISTRIES_LOOPBACK_INDEX": f"sparse+{self.registry.url}/",
            "CARGO_REGISTRIES_LOOPBACK_TOKEN": "anonymous",
        }
        self.enterContext(mock.patch.dict(os.environ, env))
        self.workspace = home / "workspace"
        base = 'base = { path = "../base", version = "1", registry = "loopback" }'
        for name, dependencies in (("application", base), ("base", "")):
            (self.workspace / name / "src").mkdir(parents=True)
            (self.workspace / name / "src/lib.rs").touch()
            package = f'name = "{name}"\nversion = "1.0.0"\nedition = "2024"\npublish = ["loopback"]'
            (self.workspace / name / "Cargo.toml").write_text(f"[package]\n{package}\n[dependencies]\n{dependencies}")
        (self.workspace / "Cargo.toml").write_text('[workspace]\nresolver = "3"\nmembers = ["application", "base"]')
        run("cargo", "generate-lockfile", cwd=self.workspace)

    def wait(self, seconds: float) -> None:
        self.waits.append(seconds)
        self.registry.allowance += int(seconds // 600)

    def test_it_waits_for_the_rate_limit(self) -> None:
        publish_all([self.workspace], self.wait)
        self.assertEqual((list(self.registry.crates), self.waits), (["base", "application"], [600]))

    def test_a_second_run_continues_after_a_failure(self) -> None:
        with self.assertRaisesRegex(Failure, "(?s)for application.*too many new crates"):
            publish_all([self.workspace], sleep=lambda _: None)
        self.registry.allowance = 1
        publish_all([self.workspace], self.wait)
        self.assertEqual((list(self.registry.crates), self.waits), (["base", "application"], []))

    def test_another_error_stops_it_at_once(self) -> None:
        (self.workspace / "base/src/lib.rs").write_text("not Rust")
        with self.assertRaisesRegex(Failure, "Cargo failed for base"):
            publish_all([self.workspace], self.wait)
        self.assertEqual((self.registry.crates, self.waits), ({}, []))


class Registry(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.allowance = 1
        self.crates: dict[str, bytes] = {}


class Request(BaseHTTPRequestHandler):
    server: Registry

    def do_GET(self) -> None:
        name = self.path.rpartition("/")[2]
        if name == "config.json":
            self.reply(200, {"api": self.server.url, "dl": self.server.url + "/download/{crate}"})
        elif name not in self.server.crates:
            self.reply(404, {})
        elif self.path.startswith("/download/"):
            self.reply(200, self.server.crates[name])
        else:
            checksum = hashlib.sha256(self.server.crates[name]).hexdigest()
            self.reply(200, {"name": name, "vers": "1.0.0", "deps": [], "features": {}, "cksum": checksum})

    def do_PUT(self) -> None:
        metadata, crate = (self.rfile.read(int.from_bytes(self.rfile.read(4), "little")) for _ in range(2))
        if self.server.allowance == 0:
            self.reply(429, {"errors": [{"detail": "You have published too many new crates"}]})
            return
        self.server.allowance -= 1
        self.server.crates[json.loads(metadata)["name"]] = crate
        self.reply(200, {})

    def reply(self, status: int, body: object) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

    def log_message(self, format: str, *args: object) -> None:
        """Keeps the requests out of the test's output."""

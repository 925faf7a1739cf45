"""Runs deploy/entrypoint.sh on loopback, for the tests of the entrypoint."""

import os
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

from support import FLOTA, ROOT, TestCase, environment, free_port, json_lines, redis, wait_for

ENTRYPOINT = str(ROOT / "deploy/entrypoint.sh")
# A shell's background commands ignore SIGINT. The entrypoint would inherit that, and could not trap it.
signal.signal(signal.SIGINT, signal.default_int_handler)


def run(*args, env, stdin=""):
    command = [str(arg) for arg in args]
    return subprocess.run(
        command, env=environment(**env), input=stdin, capture_output=True, text=True, errors="replace", timeout=120
    )


def children(pid):
    """The process ids of the children of `pid`, by command name."""
    found = {}
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        try:
            found[Path(f"/proc/{child}/comm").read_text().strip()] = int(child)
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


class Broker:
    """A running entrypoint."""

    def __init__(self, process, env):
        self.process, self.env = process, env
        host, _, port = env["FLOTA_LISTEN"].rpartition(":")
        self.address = (host, int(port))

    def log(self):
        return self.process.stdout() + self.process.stderr()

    def probe(self, name="health", **variables):
        return run(ENTRYPOINT, name, env=self.env | variables)

    def wait_until_healthy(self):
        wait_for(lambda: self.process.popen.poll() is not None or self.probe().returncode == 0, self.log)
        assert self.process.popen.returncode is None, self.log()
        return self

    def wait_for_log(self, text):
        wait_for(lambda: text in self.log(), lambda: f"no {text!r} in:\n{self.log()}")

    def child(self, name):
        return wait_for(lambda: children(self.process.popen.pid).get(name), self.log)

    def config(self, name, password=None):
        return redis(self.address, "CONFIG", "GET", name, password=password)[1]

    def stop(self):
        self.process.terminate()
        return self.process.wait()


class BrokerTestCase(TestCase):
    """The brokers of one test announce themselves on a loopback port of their own."""

    def setUp(self):
        super().setUp()
        self.discover = f"127.255.255.255:{free_port(socket.SOCK_DGRAM)}"
        self.programs = self.folder / "bin"
        self.programs.mkdir()
        (self.programs / "flota").symlink_to(FLOTA)

    def variables(self, **variables):
        """The environment of a new broker. A value of None removes a variable."""
        defaults = {
            "PATH": f"{self.programs}:{os.environ['PATH']}",
            "HOME": self.folder,
            "TMPDIR": self.folder,
            "FLOTA_LISTEN": f"127.0.0.1:{free_port()}",
            "FLOTA_DATA_DIR": tempfile.mkdtemp(dir=self.folder),
            "FLOTA_ANNOUNCE_TO": self.discover,
            "FLOTA_DISCOVER": self.discover,
            "FLOTA_DRAIN_ON_STOP": "off",
        }
        return {name: value for name, value in (defaults | variables).items() if value is not None}

    def launch(self, *args, prefix=(), **variables):
        env = self.variables(**variables)
        return Broker(self.start(*prefix, ENTRYPOINT, *args, env=env), env)

    def broker(self, *args, **options):
        return self.launch(*args, **options).wait_until_healthy()

    def watch(self, **variables):
        """Starts `flota watch`, and returns a function that waits for an event about an address."""
        process = self.start(FLOTA, "watch", "--json", env={"FLOTA_DISCOVER": self.discover} | variables)

        def wait_for_event(event, address):
            wanted = {"event": event, "address": f"{address[0]}:{address[1]}"}
            wait_for(
                lambda: any(wanted.items() <= line.items() for line in json_lines(process.stdout())),
                lambda: f"no {wanted} in:\n{process.stdout()}{process.stderr()}",
            )

        return wait_for_event

    def file(self, name, content):
        path = self.folder / name
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    def assert_refused(self, problem, remedy, *args, **variables):
        """Checks the error and its hint, and that no server has started. Returns the output."""
        env = self.variables(**variables)
        process = self.start(ENTRYPOINT, *args, env=env)
        wait_for(lambda: process.popen.poll() is not None or process.stdout(), process.stderr)
        self.assertEqual((process.stdout(), process.popen.returncode), ("", 2), process.stderr())
        error, hint = process.stderr().splitlines()[-2:]
        self.assertTrue(error.startswith("error: ") and hint.startswith("hint: "), process.stderr())
        self.assertIn(problem, error)
        self.assertIn(remedy, hint)
        return process.stderr()

"""Processes, ports and a Redis connection for the deployment tests. Uses only the standard library."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FLOTA = str(Path(os.environ.get("FLOTA_BIN", ROOT / "target/debug/flota")).resolve())
# Settings of the developer's shell must not reach the programs under test.
SETTINGS = ("FLOTA_", "IMQ_", "REDIS_", "KUBE", "DEPLOYMENT_ENV", "SELECTED_INTERFACES", "RUST_LOG")
# Upper time bounds hold only on an idle machine. The nightly step `timing` sets the variable.
CHECKS_TIMING = os.environ.get("FLOTA_TIMING") == "1"
# Below the ports of the browser tests, the Rust tests and outgoing connections.
PORT_BLOCKS = range(10_000, 11_500, 100)


def free_port(kind=socket.SOCK_STREAM):
    """Returns a port that no other test gets, in this process or another."""
    for port in _ports:
        with socket.socket(socket.AF_INET, kind) as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError(f"no free port from {PORT_BLOCKS.start} to {PORT_BLOCKS.stop}")


def _reserved_ports():
    """A process reserves a block by keeping its first port bound."""
    with contextlib.ExitStack() as locks:
        for first in PORT_BLOCKS:
            lock = locks.enter_context(socket.socket())
            try:
                lock.bind(("127.0.0.1", first))
            except OSError:
                continue
            yield from range(first + 1, first + PORT_BLOCKS.step)


_ports = _reserved_ports()


def environment(**variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(SETTINGS)}
    return inherited | {name: str(value) for name, value in variables.items()}


def wait_for(condition, what, seconds=60, remaining=lambda: 0):
    """Returns the first true result of `condition`. `what` is the text of the failure, or a function that builds it.

    A wait for many events passes `remaining`, which counts them. The `seconds` start again at each new minimum.
    """
    deadline, fewest = time.monotonic() + seconds, remaining()
    while not (result := condition()):
        if (count := remaining()) < fewest:
            deadline, fewest = time.monotonic() + seconds, count
        elif time.monotonic() > deadline:
            raise AssertionError(f"timed out after {seconds} s: {what() if callable(what) else what}")
        time.sleep(0.05)
    return result


def wait_for_all(expected, found, what):
    """Waits until `found()` returns every item of `expected`. Fails when no further item arrives."""

    def missing():
        return len(set(expected).difference(found()))

    wait_for(lambda: not missing(), lambda: f"{missing()} {what} are missing", remaining=missing)


def json_lines(text):
    """Parses the complete lines of `text` that are JSON objects."""
    return [json.loads(line) for line in text.split("\n")[:-1] if line.startswith("{")]


class Process:
    """A program in its own process group, with its output in files."""

    started = []

    def __init__(self, folder, args, env=None, stdin=subprocess.DEVNULL):
        logs = Path(tempfile.mkdtemp(dir=folder))
        self._out, self._err = logs / "out", logs / "err"
        with self._out.open("wb") as out, self._err.open("wb") as err:
            self.popen = subprocess.Popen(
                [str(arg) for arg in args],
                env=environment(**(env or {})),
                stdin=stdin,
                stdout=out,
                stderr=err,
                start_new_session=True,
            )
        Process.started.append(self)

    def stdout(self):
        return self._out.read_text(errors="replace")

    def stderr(self):
        return self._err.read_text(errors="replace")

    def terminate(self):
        """Sends SIGTERM to the program alone, as a container runtime does."""
        self.popen.terminate()

    def wait(self, seconds=120):
        try:
            return self.popen.wait(seconds)
        except subprocess.TimeoutExpired as error:
            error.add_note(self.stdout() + self.stderr())
            raise

    def kill(self):
        """Kills the program and its process group, unless it has been waited for."""
        if self.popen.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.popen.pid, signal.SIGKILL)
            self.popen.wait()


def _stop_all(number, _frame):
    """A signal to the tests' process group does not reach the programs, which have their own."""
    for process in Process.started:
        if process.popen.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.popen.pid, signal.SIGKILL)
    os._exit(128 + number)


signal.signal(signal.SIGTERM, _stop_all)


class TestCase(unittest.TestCase):
    """Gives each test a temporary folder, and kills the processes that it started."""

    def setUp(self):
        self.folder = Path(tempfile.mkdtemp(prefix="flota-deploy-"))
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)

    def start(self, *args, **options):
        process = Process(self.folder, args, **options)
        self.addCleanup(process.kill)
        return process

    def assert_faster(self, seconds, limit):
        """Checks an upper time bound, if FLOTA_TIMING is 1."""
        if CHECKS_TIMING:
            self.assertLess(seconds, limit)

    def start_redis(self, *args):
        """Starts a server on loopback and returns its address as (host, port)."""
        address = ("127.0.0.1", free_port())
        data = tempfile.mkdtemp(dir=self.folder)
        self.start("redis-server", "--bind", address[0], "--port", address[1], "--dir", data, "--save", "", *args)
        wait_for(lambda: answers(address), f"no server at {address}")
        return address


class RedisError(Exception):
    """An error reply."""


def redis(address, *words, password=None):
    """Runs one command on a new connection."""
    commands = [("AUTH", password), words] if password else [words]
    with socket.create_connection(address, 30) as connection, connection.makefile("rb") as replies:
        for command in commands:
            encoded = [str(word).encode() for word in command]
            connection.sendall(b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in encoded))
            reply = _read_reply(replies)
        return reply


def answers(address, password=None):
    try:
        return redis(address, "PING", password=password) == "PONG"
    except OSError, RedisError:
        return False


def _read_reply(replies):
    line = replies.readline()
    kind, rest = line[:1], line[1:-2].decode()
    if kind == b"+":
        return rest
    if kind == b":":
        return int(rest)
    if kind not in (b"$", b"*"):
        raise RedisError(rest or "the connection was closed")
    if int(rest) < 0:
        return None
    if kind == b"*":
        return [_read_reply(replies) for _ in range(int(rest))]
    return replies.read(int(rest) + 2)[:-2].decode(errors="replace")

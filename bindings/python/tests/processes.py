"""Starts programs and servers for a test, and ends them afterwards."""

import contextlib
import http.client
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

# Seconds after which a wait counts as a hang.
PATIENCE = 90
STARTUP = Path(__file__).with_name("startup")


def until(condition, explain=lambda: "the condition never held"):
    """Returns the first true value of `condition()`."""
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline, explain()
        time.sleep(0.02)
    return value


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def get(address, path):
    """Returns the status and the body, or (None, "") if nothing answers."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError, http.client.HTTPException:
            return None, ""


def total(metrics, name, label=""):
    """Sums up the series of a Prometheus text that have this name, and a label such as `state="done"`."""
    samples = (line.rpartition(" ") for line in metrics.splitlines())
    return sum(float(value) for series, _, value in samples if series.partition("{")[0] == name and label in series)


def metrics_address(program):
    """Returns the address that a worker with `--metrics` has logged."""
    program.expect("[metrics_serving]")
    return re.search(r"on http://(\S+) \[metrics_serving]", program.output)[1]


def is_running(pid):
    """A zombie counts as ended, because not every container reaps orphans."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return state.strip()[:1] not in ("", "Z")


class Program:
    """A process in its own process group, which is killed at the end of a `with` block."""

    def __init__(self, *command, env=None, **options):
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("FLOTA_")}
        env = {**inherited, "PYTHONUNBUFFERED": "1", **(env or {})}
        env["PYTHONPATH"] = os.pathsep.join(filter(None, [env.get("PYTHONPATH"), str(STARTUP)]))
        self._directory = tempfile.TemporaryDirectory()
        self._log = Path(self._directory.name, "output")
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [str(word) for word in command],
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                **options,
            )
        self.pid = self.process.pid

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with contextlib.suppress(ProcessLookupError, PermissionError):
            self.signal_group(signal.SIGKILL)
        self.process.wait()
        self._directory.cleanup()

    @property
    def output(self):
        """Standard output and standard error so far."""
        return self._log.read_text(errors="replace")

    def expect(self, text, count=1):
        """Waits until the program has printed `text` at least `count` times."""
        until(lambda: self.output.count(text) >= count or self.process.poll() is not None, lambda: self.output)
        assert self.output.count(text) >= count, self.output

    def signal(self, number):
        self.process.send_signal(number)

    def signal_group(self, number):
        os.killpg(self.pid, number)

    def wait(self):
        """Returns the exit status."""
        until(lambda: self.process.poll() is not None, lambda: f"the program hangs:\n{self.output}")
        return self.process.returncode

    def finish(self, status=0):
        """Checks the exit status, and returns the output."""
        assert self.wait() == status, f"exit status {self.process.returncode}:\n{self.output}"
        return self.output


def write(path, *sources):
    """Writes a file from pieces of indented source text."""
    path.write_text("\n".join(textwrap.dedent(source) for source in sources))
    return path


def python(*arguments, brokers, env=None, **options):
    """Starts this interpreter with `FLOTA_BROKERS` set."""
    return Program(sys.executable, *arguments, env={"FLOTA_BROKERS": brokers, **(env or {})}, **options)


@contextlib.contextmanager
def redis_server(*settings):
    """Yields the `Program` of an empty Redis server, with the attributes `port` and `address`."""
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", *settings]
    with tempfile.TemporaryDirectory() as directory, Program(*command, cwd=directory) as server:
        server.expect("Ready to accept connections")
        server.port, server.address = port, f"127.0.0.1:{port}"
        yield server

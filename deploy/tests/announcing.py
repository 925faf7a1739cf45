"""What the announcer's tests share: announcers, and UDP sockets that stand in for pods."""

import contextlib
import socket
import time

from support import FLOTA, TestCase, free_port, json_lines, wait_for


class Listener:
    """The announcement socket of a pod."""

    def __init__(self, ip, port):
        self.ip = ip
        self._socket = socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((ip, port))

    def close(self):
        self._socket.close()

    def take(self):
        """Returns the datagrams that have arrived, as (status, address)."""
        self._socket.setblocking(False)
        taken = []
        with contextlib.suppress(BlockingIOError):
            while True:
                taken.append(self._receive())
        return taken

    def wait(self, brokers=1, seconds=60):
        """Waits for an `up` from this many different brokers."""
        deadline, heard = time.monotonic() + seconds, set()
        while len(heard) < brokers:
            self._socket.settimeout(max(deadline - time.monotonic(), 0.001))
            try:
                status, address = self._receive()
            except TimeoutError:
                raise AssertionError(f"{self.ip} heard only {sorted(heard)} within {seconds} s") from None
            if status == "up":
                heard.add(address)

    def wait_rounds(self, rounds=1):
        """Waits for announcements that arrive from now on."""
        self.take()
        for _ in range(rounds):
            self.wait()

    def _receive(self):
        return tuple(self._socket.recv(2048).decode().split("\t")[2:4])


class AnnouncerCase(TestCase):
    def setUp(self):
        super().setUp()
        self.port = free_port(socket.SOCK_DGRAM)

    def listen(self, ip):
        listener = Listener(ip, self.port)
        self.addCleanup(listener.close)
        return listener

    def announce(self, kubeconfig, *args, interval="100ms", wrapper=(), **variables):
        """Starts a server and its announcer, and returns the announcer."""
        server = "{}:{}".format(*self.start_redis())
        command = [FLOTA, "announce", "--json", "--kubernetes", "--redis", server, "--advertise", server]
        env = {"REDIS_BROADCAST_PORT": self.port} | ({"KUBECONFIG": kubeconfig} if kubeconfig else {}) | variables
        return self.start(*wrapper, *command, "--interval", interval, *args, env=env)

    def logged(self, announcer, text):
        """Waits for a log line that contains `text`, and returns its message."""

        def find():
            return next(
                (log["message"] for log in logs(announcer) if text in f"{log.get('code')} {log['message']}"), ""
            )

        return wait_for(find, lambda: f"{text!r} is not in the log:\n{announcer.stderr()}")

    def failure(self, announcer, status=1):
        """Waits for the announcer to fail, and returns its error."""
        self.assertEqual(announcer.wait(60), status, announcer.stderr())
        return json_lines(announcer.stderr())[-1]["error"]

    def assert_silent(self, listener, witness):
        """Asserts that `listener` receives nothing while `witness` receives three announcements."""
        witness.wait_rounds(2)
        listener.take()
        witness.wait_rounds(3)
        self.assertEqual(listener.take(), [], listener.ip)


def logs(announcer):
    return [line["log"] for line in json_lines(announcer.stderr()) if "log" in line]


def warnings(announcer):
    """The codes of the warnings and errors so far, except those about the server's settings."""
    codes = [log.get("code") for log in logs(announcer) if log["level"] != "info"]
    return [code for code in codes if code != "risky_setting"]

"""Drives the program that uses the package under test. README.md describes its commands."""

import json

from ledger import Json, Ledger
from support import Process

TOPIC = "orders"
GROUP = "billing"
# For a limit that must not end a scenario, however busy the machine is.
NEVER = "10m"


class Actor:
    def __init__(self, name: str, process: Process, ledger: Ledger) -> None:
        self.name, self.process, self._ledger = name, process, ledger

    def do(self, command: str, **fields: object) -> Actor:
        """Queues a command, without waiting for its effect."""
        self.process.popen.stdin.write(json.dumps({"do": command} | fields).encode() + b"\n")
        self.process.popen.stdin.flush()
        return self

    def send(self, bodies: list[Json], results: str = "await", **options: object) -> Actor:
        return self.do("send", topic=TOPIC, bodies=bodies, results=results, options=options)

    def consume(self, source: Json | None = None, until_signal: bool = False, **options: object) -> Actor:
        source = {"topic": TOPIC, "source_options": {}} | (source or {})
        options = {"handler_timeout": NEVER, "grace": NEVER} | options
        return self.do("consume", **source, group=GROUP, options=options, until_signal=until_signal)

    def health(self) -> Json:
        earlier = len(self._ledger.events("health", actor=self.name))
        self.do("health")
        return self._ledger.wait("health", earlier + 1, actor=self.name)[-1]

    def close(self) -> None:
        """Closes the client, and checks that it has finished everything and lets the process exit."""
        assert self.start_closing().finish() == 0, f"{self.name} has failed"
        assert self._ledger.events("closed", actor=self.name, failed=0), f"{self.name} left operations unfinished"

    def start_closing(self) -> Actor:
        return self.do("close", options={"grace": NEVER})

    def finish(self) -> int:
        """Ends the input, and returns the exit status."""
        self.end_input()
        return self.process.wait(300)

    def end_input(self) -> None:
        self.process.popen.stdin.close()

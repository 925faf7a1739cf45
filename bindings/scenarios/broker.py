"""Looks at a Redis server directly, so that a check does not depend on the package under test."""

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from typing import Any

from actor import TOPIC
from ledger import Json
from support import redis

STREAM = f"stream:topic:{TOPIC}:p:0"


class Broker:
    def __init__(self, address: tuple[str, int]) -> None:
        self.host, self.port = address
        self.address = f"{self.host}:{self.port}"
        self._pid = int(self.info("process_id"))

    def call(self, *words: object) -> Any:
        return redis((self.host, self.port), *words)

    def info(self, name: str) -> str:
        return self.call("INFO").partition(f"\n{name}:")[2].partition("\r")[0]

    def entries(self) -> list[Json]:
        """Returns the fields of the entries in the topic's first partition."""
        return [pairs(fields) for _, fields in self.call("XRANGE", STREAM, "-", "+")]

    def bodies(self) -> list[Json]:
        return [json.loads(entry["payload"]) for entry in self.entries()]

    def entries_added(self, stream: str) -> int:
        """Returns how many entries a stream has ever had."""
        return pairs(self.call("XINFO", "STREAM", stream))["entries-added"] if self.call("EXISTS", stream) else 0

    def groups(self) -> list[Json]:
        """Returns XINFO GROUPS of all streams."""
        streams = [key for key in self.call("KEYS", "*") if self.call("TYPE", key) == "stream"]
        return [pairs(group) for stream in streams for group in self.call("XINFO", "GROUPS", stream)]

    def pending(self) -> int:
        return sum(group["pending"] for group in self.groups())

    def is_idle(self) -> bool:
        return not any(group["pending"] or group["lag"] for group in self.groups())

    def kill(self) -> None:
        os.kill(self._pid, signal.SIGKILL)

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        os.kill(self._pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self._pid, signal.SIGCONT)


def pairs(items: list[Any]) -> Json:
    return dict(zip(items[::2], items[1::2], strict=True))

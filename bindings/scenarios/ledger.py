"""The events of all actors. They append to one file, so its order is that of the events, and no check needs a clock."""

import json
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable
from pathlib import Path
from typing import Any

from support import wait_for

Json = dict[str, Any]


class Ledger:
    def __init__(self, path: Path) -> None:
        path.touch()
        self.path = path
        self._events: list[Json] = []
        self._offset = 0

    def events(self, *kinds: str, **fields: object) -> list[Json]:
        """Returns the events of these kinds that have these fields."""
        self._read()
        return [event for event in self._events if event["event"] in kinds and fields.items() <= event.items()]

    def wait(self, kind: str, count: int = 1, **fields: object) -> list[Json]:
        """Returns the matching events once there are at least `count`."""

        def missing() -> int:
            return count - len(self.events(kind, **fields))

        wait_for(lambda: missing() <= 0, lambda: f"{missing()} of {count} {kind} {fields} missing", remaining=missing)
        return self.events(kind, **fields)

    def names(self, kind: str, **fields: object) -> list[str]:
        """Returns the names of the bodies of the matching events."""
        return names(event["body"] for event in self.events(kind, **fields))

    def most_at_once(self) -> int:
        """Returns the largest number of handlers that ran at the same time."""
        running = most = 0
        for event in self.events("start", "end"):
            running += 1 if event["event"] == "start" else -1
            most = max(most, running)
        return most

    def assert_serial(self, sent: list[Json], queue_of: Callable[[Json], Hashable]) -> None:
        """Checks that each body was handled once, and that those of one queue ran one at a time, in the order sent."""
        assert_serial(self.events("start", "end"), sent, queue_of)

    def summary(self) -> str:
        """Returns the last warnings and the last other events, to explain a failure."""
        warnings = [it for it in self.events("diagnostic") if it["level"] != "info" and it["code"] != "risky_setting"]
        others = [event for event in self._events if event["event"] != "diagnostic"]
        return "\n".join(map(json.dumps, warnings[-10:] + others[-10:]))

    def _read(self) -> None:
        with self.path.open("rb") as file:
            file.seek(self._offset)
            for line in file.read().split(b"\n")[:-1]:
                self._events.append(json.loads(line))
                self._offset += len(line) + 1


def assert_serial(events: list[Json], sent: list[Json], queue_of: Callable[[Json], Hashable]) -> None:
    """Applies `Ledger.assert_serial` to a selection of starts and ends."""
    started = names(event["body"] for event in events if event["event"] == "start")
    assert sorted(started) == sorted(names(sent)), f"sent {len(sent)}, started {started}"
    for queue, steps in queues(events, sent, queue_of).items():
        expected = [(position, step) for position in sorted(dict(steps)) for step in ("start", "end")]
        assert steps == expected, f"the jobs of {queue} overlap or are out of order: {steps}"


def queues(
    events: list[Json], sent: list[Json], queue_of: Callable[[Json], Hashable]
) -> dict[Any, list[tuple[int, str]]]:
    """Returns the events of each queue, as pairs of the body's position in `sent` and the event's kind."""
    steps = defaultdict(list)
    for event in events:
        steps[queue_of(event)].append((sent.index(event["body"]), event["event"]))
    return steps


def names(bodies: Iterable[Json]) -> list[str]:
    return [body["name"] for body in bodies]


def key_of(event: Json) -> str:
    return event["body"]["key"]

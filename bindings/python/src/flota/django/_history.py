"""The note beside a job's record, with what Django reports and the record lacks: arguments and earlier attempts."""

from __future__ import annotations

import json
from typing import Any

import msgspec

MAX_ARGUMENT_BYTES = 4 * 1024
_MAX_NOTE_BYTES = 64 * 1024
_MIN_TRACEBACK = 400


class Attempt(msgspec.Struct, array_like=True, omit_defaults=True):
    number: int
    worker: str
    started: float
    failed: float | None = None
    error: str = ""
    """The path of the exception's class."""
    traceback: str = ""


class History(msgspec.Struct, omit_defaults=True):
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    attempts: list[Attempt] = []

    @classmethod
    def of(cls, args: list[Any], kwargs: dict[str, Any]) -> History:
        """Omits large arguments, which would otherwise stay in a broker's memory as long as the result."""
        return cls(args, kwargs) if len(_dump([args, kwargs])) <= MAX_ARGUMENT_BYTES else cls()

    @classmethod
    def decode(cls, note: bytes) -> History:
        try:
            return msgspec.convert(json.loads(note), cls)
        except ValueError, msgspec.ValidationError:
            return cls()

    def encode(self) -> bytes:
        """Makes the note fit: first by shortening tracebacks, then by dropping the oldest attempts after the first."""
        limit = _MAX_NOTE_BYTES
        while len(note := _dump(msgspec.to_builtins(self))) > _MAX_NOTE_BYTES:
            if (limit := limit // 2) < _MIN_TRACEBACK:
                del self.attempts[min(1, len(self.attempts) - 1)]
                continue
            for attempt in self.attempts:
                if len(text := attempt.traceback) > limit:
                    attempt.traceback = f"{text[: limit // 2 - 7]}\n  ...\n{text[-limit // 2 :]}"
        return note


def _dump(value: object) -> bytes:
    # A lone surrogate becomes a valid escape.
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="backslashreplace")

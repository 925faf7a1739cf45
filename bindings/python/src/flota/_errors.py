"""The errors that Flota raises."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from ._native import Refused

if TYPE_CHECKING:
    from ._messages import Stored

Failure = tuple[str, str, bool]
"""An error of the bridge: its code, its message, and whether the request may have taken effect."""


class FlotaError(Exception):
    """The base class of Flota's errors. The `code` is stable, and the message is not. Later releases can add codes."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code

    def __str__(self) -> str:
        return str(self.args[1])


class InvalidInput(FlotaError, ValueError):
    """A name, an option or a body is wrong. Nothing was sent, and the same call would fail again."""


class NotSent(FlotaError):
    """A message or a request was not stored, so it is safe to send again."""


class Ambiguous(FlotaError):
    """A message may have been stored, or a request may have been handled."""


class CallFailed(FlotaError):
    """The handler of a service has raised an error, or a task has ended without success. The message has the reason."""


class Aborted(FlotaError):
    """Why a handler should stop. The code is `handler_timeout`, `cancelled` or `stopped`."""


class BulkError(FlotaError):
    """Some messages of a bulk send have failed. The `code` is that of the first."""

    results: Sequence[Stored | FlotaError] = ()
    """The result of each message, in the order of the input."""


def invalid(message: str) -> InvalidInput:
    return InvalidInput("invalid_input", message)


def to_error(failure: Failure, *, is_send: bool = False) -> FlotaError:
    """Only the errors of sends and calls tell by their class whether a repeat is safe."""
    code, message, may_have_taken_effect = failure
    if code in ("invalid_name", "invalid_input", "too_large"):
        return InvalidInput(code, message)
    if not is_send:
        return FlotaError(code, message.removeprefix("not sent: "))
    if code == "failed":
        return CallFailed(code, message)
    return Ambiguous(code, message) if may_have_taken_effect else NotSent(code, message)


def failure_of(refused: Refused) -> Failure:
    code, message, may_have_taken_effect = json.loads(refused.args[0])
    return code, message, may_have_taken_effect


@contextmanager
def checked() -> Iterator[None]:
    """Converts the errors of the extension module."""
    try:
        yield
    except Refused as refused:
        raise to_error(failure_of(refused)) from None

"""The exceptions that a handler raises, and the reasons that are stored for them."""

import traceback

from ._arguments import to_seconds
from .options import Duration

# Ends a cyclic chain of causes.
MAX_CAUSES = 8
MAX_SUMMARY = 2_000
MAX_DETAILS = 14_000


class Reject(Exception):
    """Makes a job a dead letter at once, because a retry cannot succeed. It also counts as an error's cause."""


class Retry(Exception):
    """Fails a job like any other error, but retries it `after` this delay instead of the group's backoff."""

    def __init__(self, message: str = "", *, after: Duration | None = None) -> None:
        super().__init__(message)
        self.after = to_seconds(after)


class Unreadable(Exception):
    """Reports a task that this worker cannot read, and that a newer one may. Its argument is the reason.

    Only Flota raises it, before it calls the application's function. It does not count as another error's cause.
    """


def verdict_of(error: BaseException) -> Reject | Retry | None:
    return next((cause for cause in _causes(error) if isinstance(cause, (Reject, Retry))), None)


def is_deliberate(error: BaseException) -> bool:
    return isinstance(error, (Reject, Retry)) and error.__cause__ is None


def explain(error: BaseException) -> tuple[str, str]:
    """Returns one line, and the details: the traceback, or the further lines of a deliberate verdict."""
    if is_deliberate(error):
        line, _, details = shorten(_name(error)).partition("\n")
        return line, details
    line = shorten(" ".join(": ".join(map(_name, _causes(error)))[:MAX_SUMMARY].split()))
    try:
        return line, shorten("".join(traceback.format_exception(error)))
    except Exception:
        return line, shorten("".join(traceback.format_tb(error.__traceback__)))


def shorten(text: str) -> str:
    if len(text) > MAX_DETAILS:
        text = f"{text[: MAX_DETAILS // 2]}\n  ...\n{text[-MAX_DETAILS // 2 :]}"
    return text.strip().encode(errors="backslashreplace").decode()


def _causes(error: BaseException) -> list[BaseException]:
    chain = [error]
    while len(chain) < MAX_CAUSES:
        # A task group wraps even a single error.
        members = chain[-1].args[-1] if type(chain[-1]).__name__ == "ExceptionGroup" and chain[-1].args else None
        cause = members[0] if isinstance(members, (list, tuple)) and len(members) == 1 else chain[-1].__cause__
        if not isinstance(cause, BaseException):
            break
        chain.append(cause)
    return chain


def _name(error: BaseException) -> str:
    name = f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")
    try:
        message = str(error)
    except Exception:
        return name
    return name if not message else message if isinstance(error, (Reject, Retry)) else f"{name}: {message}"

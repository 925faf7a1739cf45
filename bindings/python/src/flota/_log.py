"""Reports through the logger `flota`. Each record has the attribute `code`."""

import contextlib
import logging
import sys
from typing import Any

LEVELS = {"info": logging.INFO, "warn": logging.WARNING, "error": logging.ERROR}


def log(level: int, code: str, message: str, error: BaseException | None = None, **fields: object) -> None:
    try:
        # Not created at import, because `dictConfig` disables the loggers that exist.
        logger = logging.getLogger("flota")
        # The code is part of the template, by which error trackers group records.
        logger.log(level, f"%s [{code}]", _escape(message), exc_info=error, extra={"code": code, **fields})
    except Exception as failure:
        # A log handler that fails must neither hide the report nor stop the client.
        print_error(code, f"{message} (logging failed with {type(failure).__name__})")


def log_diagnostic(diagnostic: dict[str, Any]) -> None:
    # This package logs each failed handler itself, with the job's id and the exception.
    if diagnostic["code"] != "handler_failed":
        message = without_traceback(diagnostic["message"])
        log(LEVELS[diagnostic["level"]], diagnostic["code"], message, broker=diagnostic.get("broker"))


def without_traceback(message: str) -> str:
    """Shortens a diagnostic that ends with the reason of a failed job."""
    return message.partition("\\nTraceback (most recent call last):")[0]


def print_error(code: str, message: str) -> None:
    with contextlib.suppress(OSError, ValueError):
        print(f"flota: {_escape(message)} [{code}]", file=sys.stderr, flush=True)


def _escape(text: str) -> str:
    """Keeps the text of a message from starting a line or controlling the terminal."""
    return text if text.isprintable() else "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)

"""The flags that `python -m flota` and `manage.py flota_worker` share."""

from __future__ import annotations

import re
from argparse import ArgumentParser
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

_UNITS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


class FlagError(Exception):
    """A flag's value cannot be used. The text names the flag."""


@dataclass(frozen=True)
class Flags:
    processes: int | None
    """Without it, the worker runs in the command's own process."""
    metrics: str | None
    max_jobs: int | None
    max_memory: int | None

    @staticmethod
    def declare(parser: ArgumentParser) -> None:
        parser.add_argument(
            "--processes",
            metavar="N",
            help="run the worker in N child processes, and replace any that dies or is stuck "
            "(default: run it in this process)",
        )
        parser.add_argument(
            "--metrics",
            metavar="ADDRESS",
            help="serve /metrics, /healthz and /readyz on this IP:PORT, such as 0.0.0.0:9464 (default: no server)",
        )
        parser.add_argument(
            "--max-jobs",
            metavar="N",
            help="replace a child process once it has made N attempts; implies --processes 1 (default: no limit)",
        )
        parser.add_argument(
            "--max-memory",
            metavar="SIZE",
            help="replace a child process whose resident memory exceeds SIZE, such as 512M or 1G, once it has "
            "finished a job; implies --processes 1 (default: no limit)",
        )

    @staticmethod
    def read(options: Mapping[str, Any]) -> Flags:
        """The parser checks no value, because Django's `call_command` passes keyword arguments around it."""
        processes, max_jobs = (_count(f"--{it.replace('_', '-')}", options.get(it)) for it in ("processes", "max_jobs"))
        max_memory = _size("--max-memory", options.get("max_memory"))
        metrics = None if options.get("metrics") is None else str(options["metrics"])
        return Flags(processes or (1 if max_jobs or max_memory else None), metrics, max_jobs, max_memory)


def _count(flag: str, value: object) -> int | None:
    if value is None:
        return None
    if not re.fullmatch(r"\s*\+?\d{1,18}\s*", text := str(value)) or int(text) < 1:
        raise FlagError(f"{flag}: expected a whole number of at least 1, not {text!r}")
    return int(text)


def _size(flag: str, value: object) -> int | None:
    if value is None:
        return None
    match = re.fullmatch(r"(\d{1,18}(?:\.\d+)?) ?(?:([kmgt])i?)?b?", str(value).lower())
    if not match or (size := int(float(match[1]) * _UNITS[match[2] or ""])) < 1:
        raise FlagError(f"{flag}: expected a size above 0, such as 512M or 1G, not {str(value)!r}")
    return size

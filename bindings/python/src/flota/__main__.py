"""The command `python -m flota MODULE:WORKER`."""

import argparse
import importlib
import inspect
import logging
import sys
from collections.abc import Callable
from typing import Any, NoReturn

from . import Task, Tasks, Worker, _supervisor
from ._flags import FlagError, Flags
from ._supervised import exit_if_stuck

_EXPECTED = "a set of tasks, a flota.Worker, a handler, or a function without arguments that returns a Worker"


def _target(text: str) -> tuple[str, str]:
    module, _, name = text.partition(":")
    if "/" in module or not all(f"{module}.{name}".split(".")):
        raise argparse.ArgumentTypeError(f"expected a module and a name, such as shop.jobs:worker, not {text!r}")
    return module, name


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m flota",
        description="Run a worker until SIGTERM or Ctrl-C, then let its running jobs finish. "
        "A second signal abandons them.",
        epilog="Exit status: 0 stopped cleanly, 2 usage error, 128+N ended by signal N, otherwise a failure.",
    )
    parser.add_argument("target", metavar="MODULE:WORKER", type=_target, help=f"{_EXPECTED}, such as shop:tasks")
    Flags.declare(parser)
    parser.add_argument(
        "--log-level",
        metavar="LEVEL",
        type=str.lower,
        choices=["debug", "info", "warning", "error", "critical"],
        help="one of %(choices)s (default: info, unless the application configures logging)",
    )
    return parser


def _is_factory(value: Any) -> bool:
    try:
        inspect.signature(value).bind()
    except TypeError, ValueError:
        return False
    return not inspect.iscoroutinefunction(value)


def _load(module: str, name: str, fail: Callable[[str], NoReturn]) -> Worker:
    try:
        value: Any = importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise  # The module exists, and one of its own imports has failed.
        remedy = "leave out '.py'" if module.endswith(".py") else "check the working directory and PYTHONPATH"
        fail(f"no module named {module!r}; {remedy}")
    for part in name.split("."):
        if not hasattr(value, part):
            fail(f"module {module!r} has no attribute {name!r}")
        value = getattr(value, part)

    if isinstance(value, Worker):
        return value
    if isinstance(value, Tasks) or hasattr(value, "_flota_sources"):
        return Worker(value)
    if isinstance(value, Task):
        fail(f"{module}:{name} is one task; name its set, the result of fleet.tasks()")
    if not _is_factory(value):
        fail(f"{module}:{name} has the type {type(value).__name__}; expected {_EXPECTED}")
    worker = value()
    if not isinstance(worker, Worker):
        fail(f"{module}:{name} returned {type(worker).__name__}; expected a flota.Worker")
    return worker


def _configure_logging(level: str | None) -> None:
    logger = logging.getLogger("flota")
    if not logger.hasHandlers():
        layout = "%(asctime)s %(levelname)s %(name)s[%(process)d]: %(message)s"
        logging.basicConfig(level=(level or "info").upper(), format=layout)
    if level:
        logger.setLevel(level.upper())


def _main() -> int:
    parser = _parser()
    arguments = parser.parse_args()

    def make_worker() -> Worker:
        module, name = arguments.target
        worker = _load(module, name, parser.error)
        _configure_logging(arguments.log_level)  # After the application, whose own `basicConfig` would do nothing.
        return worker

    try:
        flags = Flags.read(vars(arguments))
        if _supervisor.is_supervisor(flags):
            _configure_logging(arguments.log_level)
        status = _supervisor.run(make_worker, flags)
    except FlagError as error:
        parser.error(str(error))
    exit_if_stuck()
    return status


if __name__ == "__main__":
    sys.exit(_main())

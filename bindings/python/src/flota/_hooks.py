"""Checks and calls the middleware of one fleet."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from types import MethodType
from typing import Any, cast

from ._arguments import describe
from ._errors import invalid
from ._log import log
from ._middleware import Outgoing
from ._verdicts import explain

Layer = Generator[object]
"""One call of a hook, which yields once."""
Around = Callable[[Any], Layer]

ENDED = object()
# The code of every function that `@contextmanager` returns.
_DECORATED = contextmanager(lambda: iter(())).__code__


class Hooks:
    """The methods of a list of middleware, outermost first."""

    def __init__(self, middleware: object) -> None:
        if middleware is None:
            middleware = ()
        if not isinstance(middleware, (list, tuple)):
            raise invalid(f"the option middleware must be a list, not {describe(middleware)}")
        names = "around_job", "around_send", "on_outcome"
        for layer in middleware:
            if all(getattr(layer, name, None) is None for name in names):
                raise invalid(f"a middleware needs around_job, around_send or on_outcome; {describe(layer)} has none")
        self.around_job = tuple(map(_to_generator, _methods(middleware, "around_job")))
        self.around_send = tuple(map(_to_generator, _methods(middleware, "around_send")))
        self.on_outcome = _methods(middleware, "on_outcome")


class Sending:
    """Runs the hooks around one send. Once that has begun, none can change its result, which tells what to do next."""

    __slots__ = ("_entered", "_hooks", "_message")

    def __init__(self, hooks: Sequence[Around], message: Outgoing) -> None:
        self._hooks, self._message = hooks, message
        self._entered: list[Layer] = []

    def __enter__(self) -> None:
        try:
            for hook in self._hooks:
                if next(layer := hook(self._message), ENDED) is ENDED:
                    raise invalid("not sent: around_send has returned without yielding")
                self._entered.append(layer)
        except BaseException as error:
            self.__exit__(None, error, None)
            raise

    def __exit__(self, _kind: object, error: BaseException | None, _frames: object) -> None:
        while self._entered:
            try:
                leave(self._entered.pop(), error)
            except Exception as failure:
                if failure is not error:
                    log_failure(f"around_send has failed after a send to {self._message.topic}", failure)
            except BaseException as interrupt:
                self.__exit__(None, interrupt, None)
                raise


def leave(layer: Layer, error: BaseException | None) -> None:
    """Resumes a hook as the end of a `with` block would."""
    contextmanager(lambda: layer)().__exit__(
        None if error is None else type(error), error, getattr(error, "__traceback__", None)
    )


def log_failure(what: str, error: BaseException) -> None:
    log(logging.WARNING, "middleware_failed", f"{what}: {explain(error)[0]}", error)


def expect_callback(function: Any, what: str) -> None:
    """Refuses what could not be called with one argument, and what would need an event loop."""
    if not callable(function):
        raise invalid(f"{what} must be a function, not {describe(function)}")
    for it in function, inspect.unwrap(function), type(function).__call__:
        if inspect.iscoroutinefunction(it) or inspect.isasyncgenfunction(it):
            raise invalid(f"{what} must be a def, not an async def")
    try:
        inspect.signature(function).bind(None)
    except TypeError as error:
        raise invalid(f"{what} must take one argument: {error}") from None
    except ValueError, NameError:
        pass  # A built-in function may have no signature, and annotations may exist only for type checkers.


def _methods(middleware: Sequence[object], name: str) -> tuple[Callable[[Any], Any], ...]:
    methods = []
    for layer in middleware:
        if (method := getattr(layer, name, None)) is None:
            continue
        what = f"the method {name} of the class {layer.__name__}" if isinstance(layer, type) else f"the method {name}"
        expect_callback(method, what)
        if inspect.isgeneratorfunction(method):
            raise invalid(f"{what} must not yield" if name == "on_outcome" else f"{what} needs @contextmanager")
        methods.append(method)
    return tuple(methods)


def _to_generator(hook: Any) -> Around:
    """Skips the object that `@contextmanager` creates for each call, which costs more than the rest of a hook."""
    function: Any = hook.__func__ if isinstance(hook, MethodType) else hook
    if getattr(function, "__code__", None) is _DECORATED and inspect.isgeneratorfunction(function.__wrapped__):
        return cast(
            Around, function.__wrapped__ if function is hook else MethodType(function.__wrapped__, hook.__self__)
        )

    def generator(subject: object) -> Layer:
        if not hasattr(manager := hook(subject), "__enter__"):
            raise invalid(f"around_job and around_send must return a context manager, not {describe(manager)}")
        with manager:
            yield None

    return generator

"""Marks the application's functions as handlers, and reports how each call ends. The bridge decides everything else."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import logging
import os
import sys
import types
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ._arguments import describe
from ._client import handling
from ._codec import Codec
from ._connection import Connection
from ._errors import Aborted, checked, invalid
from ._events import Dispatcher, Event
from ._hooks import ENDED, Around, leave
from ._log import log
from ._loops import is_task_exiting
from ._native import Queue, on_fork
from ._signals import SecondSignal
from ._verdicts import Reject, Unreadable, explain, is_deliberate, shorten, verdict_of

if TYPE_CHECKING:
    from ._group import Pool
    from ._messages import Job

F = TypeVar("F", bound=Callable[..., Any])

UNFINISHED = (Awaitable, types.GeneratorType, types.AsyncGeneratorType)
STOPS = (Aborted, asyncio.CancelledError)

# Each call of a handler has its own context.
current: ContextVar[Job[Any] | None] = ContextVar("flota_job", default=None)

# Called when a stop interrupts a handler that is within its timeout.
stop_listeners: list[Callable[[], None]] = []
_timed_out: weakref.WeakSet[Call] = weakref.WeakSet()

# A child that returns from a handler must neither settle its job nor begin another.
os.register_at_fork(after_in_child=on_fork)


@dataclass(frozen=True, eq=False)
class Source:
    """A group, a service, a schedule or a set of tasks, as a worker sees it."""

    title: str
    connection: Connection
    codecs: tuple[Codec, ...]
    concurrency: int | None
    start: Callable[[Queue, int | None], int]
    """Starts a runner with this concurrency."""
    decode: Callable[[Call, Any, bytes], object]
    """Builds the handler's argument from the details and the body of an event."""
    encode: Callable[[Any], bytes]
    has_jobs: bool = False
    routes: Mapping[str, tuple[Source, bool]] | None = None
    """For a set of tasks: the source of each name, and whether the handler's call for that name is async."""
    pool: Pool | None = None
    hooks: Sequence[Around] = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "hooks", self.connection.hooks.around_job if self.has_jobs else ())

    def decorate(self, function: F) -> F:
        """Returns a wrapper, because a function can serve several workers, and a method takes no attributes."""
        expect_function(function, "a handler")

        def handler(*args: object, **kwargs: object) -> object:
            return function(*args, **kwargs)

        async def async_handler(*args: object, **kwargs: object) -> object:
            return await function(*args, **kwargs)

        wrapper = functools.wraps(function)(async_handler if is_async(function) else handler)
        vars(wrapper).update(_flota_sources=(*sources_of(function), self), _flota_wrapper=wrapper)
        return cast(F, wrapper)


def expect_function(function: object, what: str) -> None:
    if not callable(function):
        raise invalid(f"{what} must be a function, not {describe(function)}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise invalid(f"{what} must not be a generator, because its body would never run")


def sources_of(function: object) -> tuple[Source, ...]:
    return getattr(function, "_flota_sources", ())


def unwrap(function: Any) -> Any:
    """Skips the wrappers of `decorate`, but not those of other decorators."""
    while getattr(function, "_flota_wrapper", None) is function:
        function = vars(function)["__wrapped__"]
    return function


def is_async(function: Callable[..., object]) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


class Call:
    """One call of a handler."""

    __slots__ = (
        "__weakref__",
        "_dispatcher",
        "_event",
        "_has_task_started",
        "_is_suspect",
        "_snooze",
        "_source",
        "aborted",
        "task",
    )

    def __init__(self, dispatcher: Dispatcher, source: Source, event: Event) -> None:
        self._dispatcher, self._source, self._event = dispatcher, source, event
        self._snooze: float | None = None
        self._has_task_started = self._is_suspect = False
        self.aborted: Aborted | None = None
        self.task: asyncio.Task[None] | None = None
        dispatcher.interrupts[event[1]] = self._interrupt

    def run(self, function: Callable[[Any], object]) -> None:
        _, token, value, body = self._event
        try:
            if self._dispatcher.queue.begin(token):
                if "sentry_sdk" in sys.modules:
                    _fork_sentry_scopes(is_inherited=False)
                argument, hooks = self._source.decode(self, value[1], body), self._source.hooks
                self._succeed(_call(hooks, current.get(), function, argument) if hooks else function(argument))
        except BaseException as error:
            self._fail(error)
            _forget_frames(error)
        finally:
            del self._dispatcher.interrupts[token]
            if self.aborted:
                _detach(self.aborted)

    async def arun(self, function: Callable[[Any], Any]) -> None:
        _, token, value, body = self._event
        self._has_task_started = True
        try:
            if self._dispatcher.queue.begin(token):
                if "sentry_sdk" in sys.modules:
                    _fork_sentry_scopes(is_inherited=True)
                argument, hooks = self._source.decode(self, value[1], body), self._source.hooks
                self._succeed(await (_acall(hooks, current.get(), function, argument) if hooks else function(argument)))
        except GeneratorExit:
            raise
        except BaseException as error:
            self._fail(error)
            if isinstance(error, (KeyboardInterrupt, SecondSignal)):
                raise
            _forget_frames(error)
        finally:
            self._dispatcher.interrupts.pop(token, None)
            self.task = None
            if self.aborted:
                _detach(self.aborted)
        self._dispatcher.flush()

    def progress(self, percent: float) -> None:
        with checked():
            self._dispatcher.queue.progress(self._event[1], percent)

    def snooze(self, seconds: float) -> None:
        if self._event[1] not in self._dispatcher.interrupts:
            raise invalid("cannot snooze a job after its handler has returned")
        self._snooze = seconds

    def is_failure(self, error: BaseException) -> bool:
        """An error is none if it only postpones the job, or obeys a stop or a cancellation."""
        has_obeyed = self.aborted and self.aborted.code != "handler_timeout" and isinstance(error, STOPS)
        return not has_obeyed and not isinstance(error, (Unreadable, SecondSignal, GeneratorExit))

    def _interrupt(self, code: str, message: str) -> None:
        if self.task is not None and (not self._has_task_started or self.task.get_loop().is_closed()):
            # The task will report no outcome.
            self._dispatcher.interrupts.pop(self._event[1], None)
            self._release()
        if self.aborted is not None and self.aborted.code == code:
            return
        if code == "stopped" and is_task_exiting():
            # The handler may have started that task. Unless its job uses an attempt, it ends one worker after another.
            self._is_suspect, message = True, "a task has called sys.exit()"
        self.aborted = Aborted(code, message)
        if self.task is not None:
            with contextlib.suppress(RuntimeError):  # The loop has closed.
                self.task.cancel()
            if not self._has_task_started:
                self.task = None  # Its traceback will refer to this call.
        if code == "handler_timeout":
            _timed_out.add(self)
        elif code == "stopped" and self not in _timed_out:
            for listener in stop_listeners:
                listener()
        if code != "cancelled":
            option = " (option handler_timeout)" if code == "handler_timeout" and self._source.has_jobs else ""
            self._log(logging.WARNING, "handler_aborted", f"is asked to stop: {message}{option}")

    def _succeed(self, returned: object) -> None:
        if returned is not None:
            _expect_finished(returned)
        if self._snooze is None:
            self._dispatcher.queue.done(self._event[1], self._source.encode(returned))
        else:
            self._dispatcher.queue.snooze(self._event[1], self._snooze)

    def _fail(self, error: BaseException) -> None:
        queue, token = self._dispatcher.queue, self._event[1]
        if isinstance(error, Unreadable):
            # The dispatcher logs it.
            return queue.unreadable(token, shorten(str(error)))
        if error.__traceback__ and error.__traceback__.tb_next:
            BaseException.with_traceback(error, error.__traceback__.tb_next)
        verdict, (summary, details) = verdict_of(error), explain(error)
        if is_deliberate(error):
            self._log(logging.WARNING, "handler_failed", f"raised {type(error).__name__}: {summary}")
        elif self.is_failure(error) or isinstance(error, GeneratorExit):
            self._log(logging.ERROR, "handler_failed", f"failed: {summary}", error)
        # The caller of a service has no use for file names.
        reason = f"{summary}\n{details}" if details and self._source.has_jobs else summary
        if isinstance(verdict, Reject):
            is_decoded = not self._source.has_jobs or getattr(current.get(), "_call", None) is self
            (queue.reject if is_decoded else queue.undecodable)(token, reason)
        elif verdict is None and self.aborted and self.aborted.code == "stopped":
            if self._is_suspect:
                queue.retry(token, str(self.aborted), None)
            else:
                self._release()
        else:
            queue.retry(token, reason, getattr(verdict, "after", None))

    def _release(self) -> None:
        """Has the message delivered again without using an attempt. The loop may get no further turn to flush."""
        self._dispatcher.queue.snooze(self._event[1], 0)
        self._dispatcher.queue.flush()

    def _log(self, level: int, code: str, predicate: str, error: BaseException | None = None) -> None:
        details = self._event[2][1]
        job = f" (job {details[0]}, attempt {details[3]})" if self._source.has_jobs else ""
        log(level, code, f"the handler of {self._source.title}{job} {predicate}", error)


def has_overdue_call() -> bool:
    """Whether a handler is still running after its timeout."""
    return any(call._event[1] in call._dispatcher.interrupts for call in _timed_out.copy())


def _call(hooks: Sequence[Around], job: Any, function: Callable[[Any], Any], argument: object) -> object:
    """Unlike `with`, this lets no hook suppress an error, which would acknowledge a job that has failed."""
    if next(layer := hooks[0](job), ENDED) is ENDED:
        return _skip(job)
    try:
        returned = _call(hooks[1:], job, function, argument) if len(hooks) > 1 else function(argument)
        if returned is not None:
            _expect_finished(returned)
    except BaseException as error:
        leave(layer, error)
        raise
    for _ in layer:
        raise invalid("around_job must yield only once")
    return returned


async def _acall(hooks: Sequence[Around], job: Any, function: Callable[[Any], Any], argument: object) -> object:
    if next(layer := hooks[0](job), ENDED) is ENDED:
        return _skip(job)
    try:
        returned = await (_acall(hooks[1:], job, function, argument) if len(hooks) > 1 else function(argument))
        if returned is not None:
            _expect_finished(returned)
    except BaseException as error:
        leave(layer, error)
        raise
    for _ in layer:
        raise invalid("around_job must yield only once")
    return returned


def _skip(job: Job[Any]) -> Any:
    if job._call is None or job._call._snooze is None:
        raise invalid("around_job has returned without yielding, so the handler has not run")


def _expect_finished(returned: object) -> None:
    if isinstance(returned, UNFINISHED) and not asyncio.isfuture(returned):
        if isinstance(returned, types.CoroutineType):
            returned.close()
        raise TypeError(f"the handler returned a {type(returned).__name__} without running it; use async def and await")


def _fork_sentry_scopes(is_inherited: bool) -> None:
    """Gives a call its own copy of the worker's scopes, which a copy of the context would still share."""
    scope = getattr(sys.modules["sentry_sdk"], "Scope", None)
    if scope is None or not hasattr(scope, "set_isolation_scope"):
        return  # The import has not finished, or it is version 1.
    client = None if is_inherited else handling.get(None)
    context = client.receiver.context.copy() if client else copy_context()
    scope.set_isolation_scope(context.run(scope.get_isolation_scope).fork())
    scope.set_current_scope(context.run(scope.get_current_scope).fork())


def _forget_frames(error: BaseException) -> None:
    """Frees the handler's variables now, even if one refers to the error. A log record has its own traceback."""
    BaseException.with_traceback(error, None)


def _detach(aborted: Aborted) -> None:
    """Once raised, the error refers to frames, which refer to it through the job."""
    aborted.__traceback__ = aborted.__context__ = aborted.__cause__ = None

"""One task of a set, and the handle of each of its sends."""

from __future__ import annotations

import copy
import functools
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, Unpack, cast, overload

from ._arguments import encode_options
from ._codec import PARSE_ERRORS, Codec, parse_any
from ._connection import LazyHandle, Start
from ._errors import FlotaError, invalid
from ._events import REJECTED, Event, value_of
from ._group import JobStatus
from ._handlers import current, is_async
from ._schema import explain_mismatch
from ._sender import Sender
from ._signature import Signature, encode_unchecked
from .options import Duration, SendOptions

if TYPE_CHECKING:
    from ._tasks import Tasks

P = ParamSpec("P")
R = TypeVar("R", covariant=True)
T = TypeVar("T")

ENCODED = Codec(bytes, None)


class Task(Generic[P, R]):
    """A named function that any process can send to a worker. `R` is what a direct call returns."""

    def __init__(self, tasks: Tasks, name: str, signature: Signature | None) -> None:
        self.name, self._tasks, self._signature = name, tasks, signature
        self._options: SendOptions = {}
        to = LazyHandle(tasks._connection, lambda queue: queue.task_sender(tasks._handle.part(queue), name))
        self._sender = Sender(tasks.name, to, ENCODED, task=name)
        if signature:
            functools.update_wrapper(self, signature.function, updated=())

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls the function here and now, without checks or retries. Its `current_job()` is a dummy."""
        if self._signature is None:
            raise invalid(f"tasks[{self.name!r}] has no function to call; use `send`")
        function: Callable[..., Any] = self._signature.function
        if current.get() is not None and is_async(function):
            return cast(R, _without_job(function(*args, **kwargs)))
        outer = current.set(None)
        try:
            return cast(R, function(*args, **kwargs))
        finally:
            current.reset(outer)

    def __repr__(self) -> str:
        return f"<flota.Task {self.name} of {self._tasks.name}>"

    def using(self, **options: Unpack[SendOptions]) -> Task[P, R]:
        """Returns a copy whose sends have these options, such as `delay`, `unique` and `key`."""
        task = copy.copy(self)
        task._options = {**self._options, **options}
        return task

    @overload
    def send(self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> Sent[T]: ...
    @overload
    def send(self, /, *args: P.args, **kwargs: P.kwargs) -> Sent[R]: ...
    def send(self, /, *args: Any, **kwargs: Any) -> Sent[Any]:
        """Returns once a broker has stored the task. Raises `NotSent` or `Ambiguous` like a topic's `send`.

        Raises `InvalidInput` if the arguments do not fit the function's parameters and their annotations.
        """
        return Sent(self, self._sender.send(self._encode(args, kwargs), self._options).id)

    @overload
    async def asend(self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> Sent[T]: ...
    @overload
    async def asend(self, /, *args: P.args, **kwargs: P.kwargs) -> Sent[R]: ...
    async def asend(self, /, *args: Any, **kwargs: Any) -> Sent[Any]:
        """The async form of `send`. If the caller is cancelled, the send goes on, and a failure is logged."""
        return Sent(self, (await self._sender.asend(self._encode(args, kwargs), self._options)).id)

    def _encode(self, args: tuple[object, ...], kwargs: dict[str, object]) -> bytes:
        return self._signature.encode(args, kwargs) if self._signature else encode_unchecked(self.name, args, kwargs)


class Sent(Generic[R]):
    """A task that a broker has stored. To follow it from another process, pass its `id` to the methods of `Tasks`."""

    __slots__ = ("_task", "id")

    def __init__(self, task: Task[..., Any], id: str) -> None:
        self._task = task
        self.id = id
        """A UUID, which stays the same across retries and brokers."""

    def __repr__(self) -> str:
        return f"<flota.Sent {self._task.name} {self.id}>"

    def result(self, timeout: Duration | None = None) -> R:
        """Waits for the task, and returns its result as the type of the function's annotation.

        Raises `CallFailed` if the task ends without success, and `Ambiguous` with the code `no_answer` after the
        `timeout`, 1 minute by default. A `FlotaError` has the code `not_found` if the result could not be stored,
        and `invalid_reply` if it does not fit the annotation.
        """
        return self._decode(self._task._tasks._connection.request(self._await_result(timeout)))

    async def aresult(self, timeout: Duration | None = None) -> R:
        """The async form of `result`."""
        return self._decode(await self._task._tasks._connection.arequest(self._await_result(timeout)))

    def status(self) -> JobStatus:
        """Returns the task's status, without waiting for it."""
        return self._task._tasks.status(self.id)

    async def astatus(self) -> JobStatus:
        """The async form of `status`."""
        return await self._task._tasks.astatus(self.id)

    def cancel(self) -> str:
        """Cancels the task, and returns what has happened, like `Tasks.cancel`."""
        return self._task._tasks.cancel(self.id)

    async def acancel(self) -> str:
        """The async form of `cancel`."""
        return await self._task._tasks.acancel(self.id)

    def _await_result(self, timeout: Duration | None) -> Start:
        handle, options = self._task._tasks._handle, encode_options({"timeout": timeout})
        return lambda client, queue: queue.task_result(handle.get(client), self.id, options)

    def _decode(self, event: Event) -> R:
        # Any other failure, as `NotSent`, would invite the caller to send the task again.
        value_of(event, is_send=event[0] == REJECTED and event[2][0] in ("failed", "no_answer"))
        signature = self._task._signature
        try:
            return cast(R, signature.decode_result(event[3]) if signature else parse_any(event[3]))
        except PARSE_ERRORS as error:
            message = f"the task {self._task.name} is done, but its result is invalid: {explain_mismatch(error)}"
            raise FlotaError("invalid_reply", message) from None


async def _without_job(call: Awaitable[T]) -> T:
    outer = current.set(None)
    try:
        return await call
    finally:
        current.reset(outer)

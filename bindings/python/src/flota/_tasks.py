"""Sets of tasks: declaring them, looking them up by id, and describing them to a worker."""

from __future__ import annotations

import logging
import operator
import os
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NoReturn, ParamSpec, TypeVar, Unpack, overload
from uuid import UUID
from weakref import WeakKeyDictionary

from ._admin import Administered
from ._arguments import describe, encode_options, expect_id, expect_text
from ._client import Client
from ._codec import encode_any
from ._connection import Connection, LazyHandle, Start
from ._errors import invalid
from ._events import value_of
from ._group import JobStatus, expect_pool, to_status
from ._handlers import Call, Source, expect_function, is_async
from ._log import log
from ._messages import enter_job
from ._native import Handle, Queue
from ._runners import Handler, Runners
from ._signature import Signature
from ._task import Task
from ._verdicts import Unreadable
from .options import Duration, TaskOptions, TasksOptions

P = ParamSpec("P")
R = TypeVar("R")

GROUP = "tasks"
# Unlike a Python function, this adds no frame to a task's traceback.
CALL = operator.methodcaller("__call__")


class Tasks(Administered):
    """A set of tasks, which share one topic and the concurrency of each `Worker` that runs them."""

    # `__getitem__` accepts every name, so iterating would not end.
    __iter__ = None

    def __init__(self, connection: Connection, name: str, options: TasksOptions) -> None:
        self.name = expect_text(name, "the name of a set of tasks")
        self._connection, self._pool, self._options = connection, expect_pool(options.pop("pool", None)), options
        self._handle = LazyHandle(connection, lambda queue: self._create(queue, options.get("concurrency")))
        self._declared: dict[str, tuple[Signature, str]] = {}
        # The id of each run's process, because a forked child does not inherit a worker.
        self._runs: WeakKeyDictionary[Runners, int] = WeakKeyDictionary()

    @overload
    def task(self, function: Callable[P, R], /, **options: Unpack[TaskOptions]) -> Task[P, R]: ...
    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    def task(self, function: Any = None, /, **options: Unpack[TaskOptions]) -> Any:
        """Declares a function as a task: `@tasks.task`, or with options, `@tasks.task(max_deliveries=9)`.

        A worker runs it on a thread or, if it is async, on the event loop. `Reject` makes it a dead letter, and other
        exceptions retry it. Raises `InvalidInput` if the name is taken, or if this process already runs the set.
        """
        if function is None:
            return lambda function: self._declare(function, options.copy())
        return self._declare(function, options)

    def __getitem__(self, name: str) -> Task[..., Any]:
        """Returns a task that only sends, for a producer without its code. It takes unchecked keyword arguments."""
        return Task(self, expect_text(name, "the name of a task"), None)

    def status(self, id: str | UUID) -> JobStatus:
        """Returns the status of a task. Its `result` has JSON values, because an id does not name a type."""
        return to_status(self._connection.request(self._look_up(id, None)))

    async def astatus(self, id: str | UUID) -> JobStatus:
        """The async form of `status`."""
        return to_status(await self._connection.arequest(self._look_up(id, None)))

    def wait(self, id: str | UUID, timeout: Duration | None = None) -> JobStatus:
        """Returns the status once it is final, or the last one after the `timeout`, 1 minute by default."""
        return to_status(self._connection.request(self._look_up(id, encode_options({"timeout": timeout}))))

    async def await_(self, id: str | UUID, timeout: Duration | None = None) -> JobStatus:
        """The async form of `wait`."""
        return to_status(await self._connection.arequest(self._look_up(id, encode_options({"timeout": timeout}))))

    def cancel(self, id: str | UUID) -> str:
        """Makes workers skip a task, or abort it if it is running. Returns what has happened, like `Topic.cancel`."""
        return str(value_of(self._connection.request(self._cancel(expect_id(id)))))

    async def acancel(self, id: str | UUID) -> str:
        """The async form of `cancel`."""
        return str(value_of(await self._connection.arequest(self._cancel(expect_id(id)))))

    def _group_handle(self, client: Client) -> Handle:
        return client.background.queue.group_of(self._handle.get(client))

    def _look_up(self, id: object, wait_options: str | None) -> Start:
        text = expect_id(id)
        return lambda client, queue: queue.task_status(self._handle.get(client), text, wait_options)

    def _cancel(self, id: str) -> Start:
        return lambda client, queue: queue.task_cancel(self._handle.get(client), id)

    def _create(self, queue: Queue, concurrency: int | None) -> Handle:
        encoded = encode_options({**self._options, "concurrency": concurrency})
        return queue.tasks(self.name, encoded, self._pool._handle.part(queue) if self._pool else None)

    def _declare(self, function: Any, options: TaskOptions) -> Task[..., Any]:
        if isinstance(function, Task) and function._signature:
            function = function._signature.function
        if isinstance(function, str):
            raise invalid(f"pass the name of a task as an option: @tasks.task(name={function!r:.110})")
        expect_function(function, "a task")
        if (name := options.pop("name", None)) is None and (name := getattr(function, "__name__", None)) is None:
            raise invalid(f"a task needs the option name if it is {describe(function)}")
        name, encoded = expect_text(name, "the name of a task"), encode_options(options)
        LazyHandle(self._connection, lambda queue: queue.task(self._handle.part(queue), name, encoded))
        signature = Signature(name, function)
        if signature.required and (options.get("every") is not None or options.get("cron") is not None):
            raise invalid(f"a tick has no arguments, so {min(signature.required)!r} of the task {name} needs a default")
        if self._declared.setdefault(name, (signature, encoded))[0] is not signature:
            raise invalid(f"the set {self.name} already has a task {name}; give one of them the option name")
        # Checked last, so that a worker that starts on another thread either has the task or causes this error.
        if any(pid == os.getpid() and not run.is_stopping for run, pid in self._runs.copy().items()):
            del self._declared[name]
            raise invalid(f"the task {name} is declared after the worker of {self.name} has started; import it earlier")
        return Task(self, name, signature)

    def _handler(self, run: Runners) -> Handler:
        """Returns the tasks that are declared by now, and refuses further ones until the run stops."""
        self._runs[run] = os.getpid()
        declared = self._declared.copy()
        if not declared:
            raise invalid(f"the set {self.name} has no tasks; import the modules that declare them before it runs")
        for signature, _ in declared.values():
            signature.check()

        def start(queue: Queue, concurrency: int | None) -> int:
            tasks = self._create(queue, concurrency)
            return queue.run_tasks(tasks, [queue.task(tasks, name, it) for name, (_, it) in declared.items()])

        slots = self._options.get("concurrency") or (self._pool._slots if self._pool else None)
        whole = Source(f"set {self.name}", self._connection, (), slots, start, _refuse, encode_any, has_jobs=True)
        routes = {name: (self._route(whole, it), is_async(it.function)) for name, (it, _) in declared.items()}
        return replace(whole, routes=routes, pool=self._pool), CALL

    def _route(self, whole: Source, signature: Signature) -> Source:
        title = f"task {signature.name} of {self.name}"

        def decode(call: Call, details: Any, body: bytes) -> object:
            arguments = signature.decode(body)
            enter_job(call, self.name, GROUP, details, arguments)
            return signature.bind(arguments)

        def encode(result: object) -> bytes:
            try:
                return signature.encode_result(result)
            except Exception as error:
                # The work is done, and must not be repeated.
                log(logging.WARNING, "result_not_stored", f"the {title} is done without its result: {error}")
                return b""

        return replace(whole, title=title, decode=decode, encode=encode)


def _refuse(*_: object) -> NoReturn:
    raise Unreadable("the task is not declared in this worker")

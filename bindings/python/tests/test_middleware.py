"""The hooks around handlers and sends."""

import asyncio
import contextvars
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from types import SimpleNamespace as Layer

import pytest
from processes import until

import flota

ONCE = {"track": "1h", "max_deliveries": 1}
TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"


@pytest.fixture
def connect(flota_brokers):
    return lambda *middleware, **options: flota.connect(middleware=middleware, slow_when_failing=False, **options)


def around_job(function):
    return Layer(around_job=contextmanager(function))


def around_send(function):
    return Layer(around_send=contextmanager(function))


def run_one(fleet, handler, **options):
    group = fleet.topic("t").group("g", **ONCE | options)
    with flota.Worker(group.handler(handler)):
        return group.wait(fleet.topic("t").send(1).id)


def stored_headers(fleet, count):
    """Returns the headers of each message of the topic `t`, by its body."""
    seen = {}
    with flota.Worker(fleet.topic("t").group("g").handler(lambda job: seen.update({job.data: job.headers}))):
        until(lambda: len(seen) >= count)
    return seen


def test_the_first_middleware_is_outermost_and_shares_the_context_of_the_handler(connect, kind):
    calls, tenant = [], contextvars.ContextVar("tenant")

    def layer(name):
        def hook(job):
            tenant.set(name)
            calls.append((name, job.data, job.task, threading.get_ident(), job is flota.current_job()))
            yield
            calls.append(f"/{name}")

        return around_job(hook)

    status = run_one(connect(layer("a"), layer("b")), kind(lambda job: [tenant.get(), threading.get_ident()]))
    name, thread = status.result
    assert name == "b"
    assert calls == [("a", 1, None, thread, True), ("b", 1, None, thread, True), "/b", "/a"]


def test_tasks_pass_both_hooks_with_their_names(connect):
    seen = []

    class Audit:
        @contextmanager
        def around_send(self, message):
            message.headers["route"] = f"{message.topic}/{message.task}"
            yield

        @contextmanager
        def around_job(self, job):
            seen.append((job.task, job.data, job.headers["route"]))
            yield

    tasks = connect(Audit()).tasks("shop")

    @tasks.task
    def double(n: int) -> int:
        return 2 * n

    @tasks.task
    async def name() -> str:
        return flota.current_job().task

    with flota.Worker(tasks):
        assert double.send(4).result() == 8
        assert asyncio.run(name.asend()).result() == "name"
    assert double(1) == 2
    assert seen == [("double", {"n": 4}, "shop/double"), ("name", {}, "shop/name")]


def rejects_first(job):
    raise flota.Reject("no tenant")
    yield


def fails_afterwards(job):
    yield
    raise KeyError("commit")


def yields_twice(job):
    yield
    yield


def never_yields(job):
    return
    yield


@pytest.mark.parametrize(
    ("layer", "error", "runs"),
    [
        (around_job(rejects_first), "no tenant", 0),
        (around_job(fails_afterwards), "KeyError: 'commit'", 1),
        (around_job(never_yields), "without yielding", 0),
        (around_job(yields_twice), "only once", 1),
        (Layer(around_job=lambda job: contextmanager(fails_afterwards)(job)), "KeyError: 'commit'", 1),
        (Layer(around_job=lambda job: None), "must return a context manager", 0),
    ],
)
def test_the_error_of_a_hook_fails_the_job(connect, kind, layer, error, runs):
    ran = []
    status = run_one(connect(layer), kind(ran.append))
    assert (status.state, len(ran)) == ("dead", runs)
    assert error in status.error.splitlines()[0]


def test_a_hook_can_replace_an_error_but_not_suppress_it(connect, kind):
    seen = []

    def swallow(job):
        try:
            yield
        except Exception as error:
            seen.append(type(error))

    def translate(job):
        try:
            yield
        except ZeroDivisionError as error:
            raise flota.Reject("hopeless") from error

    suppressing = Layer(around_job=lambda job: suppress(Exception))
    fleet = connect(around_job(swallow), around_job(translate), around_job(swallow), suppressing)
    status = run_one(fleet, kind(lambda job: 1 / 0), max_deliveries=9)
    assert (status.state, status.attempt, seen) == ("dead", 1, [ZeroDivisionError, flota.Reject])


def test_a_hook_can_postpone_a_job_without_running_it(connect, kind):
    attempts = []

    def once(job):
        attempts.append(job.attempt)
        if len(attempts) == 1:
            return job.snooze(0.01)
        yield

    assert run_one(connect(around_job(once)), kind(lambda job: len(attempts))).result == 2
    assert attempts == [1, 1]


def test_calls_broadcasts_ticks_and_bad_bodies_pass_no_hook(connect):
    seen = []

    def note(subject):
        seen.append(type(subject))
        yield

    fleet = connect(around_job(note), around_send(note))
    service, group = fleet.service("s"), fleet.topic("t", str).group("g", **ONCE)
    bad = connect().topic("t").send(1)
    ticks = fleet.topic("ticks").recur("r", every=0.1).handler(lambda tick: 1)
    ticked = []
    counter = connect().topic("ticks").group("g").handler(ticked.append)
    with flota.Worker(service.handler(lambda request: 2), group.handler(print), ticks, counter):
        fleet.broadcast("b").publish(1)
        assert (service.call(1), group.wait(bad.id).state) == (2, "dead")
        until(lambda: ticked)
    assert seen == []


def test_a_hook_changes_the_headers_of_each_kind_of_send(connect):
    calls = []

    def hook(message):
        calls.append(dict(message.headers))
        message.headers.pop("secret", None)
        message.headers |= {"tenant": "acme"}
        with pytest.raises(AttributeError):
            message.topic = "other"
        yield

    fleet = connect(around_send(hook))
    topic, given, shared = fleet.topic("t"), {"a": "1", "secret": "s", "none": None}, {"headers": {}}

    def each(n):
        shared["headers"]["n"] = str(n)
        return {8: {}, 9: {"headers": {"tenant": "own"}}}.get(n, shared)

    topic.send(1, headers=given, trace={"traceparent": TRACEPARENT})
    asyncio.run(topic.asend(2))
    topic.send_all([3, 4], headers=given)
    asyncio.run(topic.asend_all([5]))
    topic.send_all([6, 7, 8, 9], each=each, headers=given)
    assert topic.send_all([]) == topic.send_all([], each=each) == []

    common, acme = {"a": "1", "secret": "s"}, {"tenant": "acme"}
    assert given == common | {"none": None}
    assert calls == [common | {"traceparent": TRACEPARENT}, {}, common, {}, common]
    assert stored_headers(fleet, 9) == {
        1: acme | {"a": "1", "traceparent": TRACEPARENT},
        **dict.fromkeys([2, 5], acme),
        **dict.fromkeys([3, 4, 8], acme | {"a": "1"}),
        **{n: acme | {"n": str(n)} for n in (6, 7)},
        9: {"tenant": "own"},
    }


def swallows(message):
    try:
        yield
    except Exception:
        return


@pytest.mark.parametrize(
    ("hook", "error"),
    [(rejects_first, flota.Reject), (never_yields, flota.InvalidInput), (None, flota.InvalidInput)],
)
def test_an_error_before_the_send_prevents_it(connect, hook, error):
    def bad_header(message):
        message.headers["n"] = 1
        yield

    topic = connect(around_send(swallows), around_send(hook or bad_header)).topic("t")
    for send in lambda: topic.send(1), lambda: asyncio.run(topic.asend(1)), lambda: topic.send_all([1]):
        with pytest.raises(error):
            send()
    connect().topic("t").send(2)
    assert stored_headers(connect(), 1) == {2: {}}


def test_no_hook_changes_the_result_of_a_send(connect, flota_brokers, logged):
    seen = []

    def outer(message):
        try:
            yield
            seen.append("stored")
        except flota.NotSent:
            seen.append("not sent")

    def inner(message):
        try:
            yield
        finally:
            raise flota.NotSent("no_broker", "another send of the hook")

    topic = connect(around_send(outer), around_send(inner)).topic("t")
    assert topic.send(1).id and asyncio.run(topic.asend(2)).id and len(topic.send_all([3])) == 1
    flota_brokers.kill()
    with pytest.raises(flota.NotSent) as raised:
        connect(around_send(outer), around_send(inner), wait=0.1).topic("t").send(4)
    assert "another send" not in str(raised.value)
    assert seen == ["stored"] * 3 + ["not sent"]
    assert len(logged("middleware_failed")) == 4


@pytest.mark.parametrize("options", [{"headers": "a"}, {"headers": {1: "a"}}, {"trace": {"traceparent": "x"}}])
def test_wrong_headers_are_still_refused(connect, options):
    with pytest.raises(flota.InvalidInput, match=next(iter(options))):
        connect(around_send(swallows)).topic("t").send(1, **options)


class Forgotten:
    def around_job(self, job):
        yield


@asynccontextmanager
async def asynchronous(job):
    yield


@pytest.mark.parametrize(
    ("middleware", "error"),
    [
        (Forgotten(), "must be a list"),
        ([None], "needs around_job"),
        ([Layer(aroundJob=print)], "needs around_job"),
        ([Layer(on_outcome=1)], "must be a function"),
        ([Forgotten], "of the class Forgotten must take one argument"),
        ([Forgotten()], "needs @contextmanager"),
        ([Layer(around_job=asynchronous)], "not an async def"),
        ([Layer(on_outcome=asyncio.sleep)], "not an async def"),
    ],
)
def test_a_wrong_middleware_is_refused_at_once(middleware, error):
    with pytest.raises(flota.InvalidInput, match=error):
        flota.connect(middleware=middleware)

"""Django's connections in each kind of handler. Runs in a process that `test_django_connections.py` starts."""

import asyncio
import collections
import contextlib
import functools
import itertools
import queue
import threading

import django
import pytest
import redis
from asgiref.sync import sync_to_async
from django.core.cache import cache
from django.db import connections, models
from processes import PATIENCE, until

import flota

WAYS = {
    "sync_to_async": lambda function: sync_to_async(function)(),
    "not thread-sensitive": lambda function: sync_to_async(function, thread_sensitive=False)(),
    "to_thread": asyncio.to_thread,
    "run_in_executor": lambda function: asyncio.get_running_loop().run_in_executor(None, function),
}


class Session(models.Model):
    pid = models.IntegerField(primary_key=True)

    class Meta:
        app_label, db_table, managed = "cases", "pg_stat_activity", False


def session(alias):
    with connections[alias].cursor() as cursor:
        return cursor.execute("select pg_backend_pid()").fetchone()[0]


def cache_session():
    cache.set("key", 1)
    return cache._cache.get_client().client_id()


class Probe:
    """Opens each kind of connection in a handler, when asked to."""

    def __init__(self):
        self.is_asked, self.answers, self.send = False, queue.SimpleQueue(), lambda: None

    def __call__(self, *_):
        if self.is_asked:
            self.is_asked = False
            try:
                reused = session("kept"), cache_session()
                self.answers.put({"default": session("default"), "pooled": session("pooled"), "reused": reused})
            except Exception as error:
                self.answers.put(error)
        return 0

    def ask(self):
        self.is_asked = True
        self.send()
        if isinstance(answer := self.answers.get(timeout=PATIENCE), Exception):
            raise answer
        return answer

    def as_function(self, way):
        async def handle(argument=None):
            return await WAYS[way](self)

        return handle if way else lambda argument=None: self()


PROBES = {}
if django.VERSION >= (6,):
    from django.tasks import task

    from flota.django import worker as django_worker

    @task
    def django_task():
        PROBES["Django task", None]()

    @task
    async def async_django_task(way):
        await WAYS[way](PROBES["Django task", way])


@pytest.fixture
def fleet(flota_brokers):
    with flota.connect(slow_when_failing=False) as fleet:
        yield fleet


def declare(fleet):
    """Fills `PROBES`, and returns their handlers."""
    handlers = []
    for number, (kind, way) in enumerate(itertools.product(["group", "task", "service", "schedule"], [None, *WAYS])):
        probe = PROBES[kind, way] = Probe()
        name, function = f"n{number}", probe.as_function(way)
        if kind == "group":
            handlers.append(fleet.topic(name).group("g", concurrency=1).handler(function))
            probe.send = functools.partial(fleet.topic(name).send, 0)
        elif kind == "task":
            handlers.append(fleet.tasks(name, concurrency=1))
            probe.send = handlers[-1].task(function, name=name).send
        elif kind == "service":
            handlers.append(fleet.service(name, concurrency=1).handler(function))
            probe.send = functools.partial(fleet.service(name).call, 0, timeout=PATIENCE)
        elif way in (None, "sync_to_async"):
            handlers.append(fleet.topic(name).recur(name, every=0.2).handler(function))
        else:
            del PROBES[kind, way]
    for way in [None, *WAYS] if django.VERSION >= (6,) else []:
        probe = PROBES["Django task", way] = Probe()
        probe.send = functools.partial(async_django_task.enqueue, way) if way else django_task.enqueue
    return handlers


@contextlib.contextmanager
def on_the_applications_loop(worker):
    thread = threading.Thread(target=asyncio.run, args=[worker.arun()])
    thread.start()
    try:
        yield
    finally:
        worker.stop()
        thread.join()


def test_every_kind_of_handler_reuses_connections_and_survives_a_restart(fleet, postgres, pytestconfig):
    tasks = django_worker() if django.VERSION >= (6,) else contextlib.nullcontext()
    with on_the_applications_loop(flota.Worker(*declare(fleet))), tasks:
        for kind, probe in PROBES.items():
            # The worker chooses the thread, so it can take several calls until one is used again.
            answers = [probe.ask()]
            while (last := probe.ask())["reused"] not in [it["reused"] for it in answers]:
                answers.append(last)
                assert len(answers) < 40, kind
            assert last["default"] not in [it["default"] for it in answers], kind
        until(lambda: not postgres.sessions("default"))
        assert len(postgres.sessions("pooled")) == 2
        postgres.restart()
        redis.Redis("127.0.0.1", pytestconfig.cache_server.port).client_kill_filter(_type="normal")
        for probe in PROBES.values():
            probe.ask()


def run_all(fleet, function, count, **options):
    """Returns the final status of each job."""
    topic = fleet.topic("jobs")
    group = topic.group("g", **{"track": "1m", "retry": {"base": 0.01}} | options)
    sent = topic.send_all(range(count))
    with flota.Worker(group.handler(function)):
        return [group.wait(it.id, PATIENCE) for it in sent]


@pytest.mark.parametrize("way", [None, *WAYS])
def test_without_health_checks_a_dead_connection_fails_one_attempt(fleet, postgres, way):
    def query(job):
        pid = session("unchecked")
        if job.data == 0:
            postgres.terminate(pid)

    async def handle(job):
        await WAYS[way](functools.partial(query, job))

    ended = run_all(fleet, handle if way else query, 5, concurrency=1)
    assert [it.state for it in ended] == ["done"] * 5
    assert sum(it.attempt for it in ended) <= 6


@pytest.mark.parametrize("way", [None, "sync_to_async"])
def test_a_stopped_worker_closes_its_connections(fleet, postgres, way):
    held = []

    def query(job=None):
        held.append(connections["kept"])  # The garbage collector must not be what closes it.
        return session("kept")

    async def handle(job):
        return await WAYS[way](query)

    [ended] = run_all(fleet, handle if way else query, 1)
    assert ended.state == "done"
    until(lambda: ended.result not in postgres.sessions("kept"))


def test_many_async_jobs_share_eight_connections_and_keep_their_cursors(fleet, postgres):
    count, sessions, all_have_begun = 40, [], asyncio.Event()

    async def handle(job):
        rows = Session.objects.aiterator(chunk_size=1)
        await anext(rows)
        sessions.append(await sync_to_async(session)("default"))
        if len(sessions) == count:
            sessions.append(await asyncio.to_thread(postgres.sessions, "default"))
            all_have_begun.set()
        await all_have_begun.wait()
        await asyncio.sleep(job.data / 200)
        return len([row async for row in rows])

    ended = run_all(fleet, handle, count, handler_timeout=PATIENCE)
    assert all(it.attempt == 1 and it.result > 0 for it in ended)
    assert len(on_server := sessions.pop()) == 8
    assert set(sessions) == on_server


def test_the_queries_of_async_jobs_run_at_the_same_time(fleet):
    together = threading.Barrier(8)

    async def handle(job):
        return await sync_to_async(together.wait)(PATIENCE)

    assert {it.result for it in run_all(fleet, handle, 8, handler_timeout=PATIENCE)} == set(range(8))


def test_shared_connections_are_closed_for_their_age_under_constant_load(fleet):
    topic, sessions, running = fleet.topic("jobs"), collections.defaultdict(set), collections.deque()

    @topic.group("g", handler_timeout=PATIENCE, grace=0).handler
    async def handle(job):
        await sync_to_async(lambda: sessions[threading.get_ident()].add(session("aging")))()
        running.append(end := asyncio.Event())
        if len(running) > 24:
            running.popleft().set()
        await topic.asend(0)
        await end.wait()

    topic.send(0)
    with flota.Worker(handle):
        until(lambda: [len(it) > 1 for it in sessions.copy().values()] == [True] * 8)


def test_threads_take_turns_with_the_connections_of_a_smaller_pool(fleet):
    async def handle(job):
        await sync_to_async(session)("pooled")
        await asyncio.sleep(0.01)

    assert {(it.state, it.attempt) for it in run_all(fleet, handle, 64, handler_timeout=PATIENCE)} == {("done", 1)}


@pytest.mark.parametrize(("alias", "most_attempts"), [("kept", 1), ("unchecked", 9)])
def test_connections_recover_while_long_jobs_hold_every_thread(fleet, postgres, alias, most_attempts):
    topic, sessions, end = fleet.topic("jobs"), [], asyncio.Event()
    group = topic.group("g", track="1m", handler_timeout=PATIENCE, max_deliveries=9, retry={"base": 0.01, "cap": 0.01})

    @group.handler
    async def handle(job):
        sessions.append(await sync_to_async(session)(alias))
        await end.wait() if job.data == "long" else end.set()

    topic.send_all(["long"] * 8)
    with flota.Worker(handle):
        until(lambda: len(sessions) == 8)
        for pid in sessions:
            postgres.terminate(pid)
        ended = group.wait(topic.send("short").id, PATIENCE)
    assert ended.state == "done"
    assert ended.attempt <= most_attempts


def test_the_hung_query_of_a_cancelled_job_does_not_hold_up_the_next_job(fleet):
    topic, has_begun, cure = fleet.topic("jobs"), threading.Event(), threading.Event()
    group = topic.group("g", concurrency=1, track="1m", handler_timeout=PATIENCE)

    @group.handler
    async def handle(job):
        if job.data == "hang":
            await sync_to_async(lambda: has_begun.set() or cure.wait())()
        await Session.objects.acount()

    try:
        with flota.Worker(handle):
            hung = topic.send("hang")
            assert has_begun.wait(PATIENCE)
            topic.cancel(hung.id)
            assert group.wait(topic.send("count").id, PATIENCE).state == "done"
    finally:
        cure.set()


def test_a_failed_cleanup_is_reported_and_repeats_no_job(fleet, monkeypatch, caplog):
    def fail(*_):
        raise OSError("cannot close")

    monkeypatch.setattr("django.core.cache.backends.redis.RedisCache.close", fail)
    monkeypatch.setattr(type(connections["default"]), "close_if_unusable_or_obsolete", fail)
    assert [it.attempt for it in run_all(fleet, lambda job: session("default"), 2, concurrency=1)] == [1, 1]
    for what in "the cache 'default'", "the database 'default'":
        assert f"connection to {what}: OSError('cannot close') [django_cleanup_failed]" in caplog.text

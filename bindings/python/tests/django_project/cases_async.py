"""The shared event loop, and the connections of tasks."""

import asyncio
import sys
import threading

import pytest
from asgiref.sync import sync_to_async
from conftest import act, finish
from django.core.cache import caches
from django.db import connection, connections
from django.tasks import task
from processes import until
from store.models import Order
from store.tests import refresh_until

import flota
from flota.django import worker


@task
async def run():
    """Awaits the function that was passed to the fixture `later`."""
    return await run.func.body()


@pytest.fixture
def later(flota_brokers, configure):
    configure(group={"max_deliveries": 1})

    def later(body):
        run.func.body = body
        return run.enqueue()

    return later


def test_tasks_of_all_queues_and_workers_share_a_loop(later, configure):
    configure(["default", "mail"])
    together, loops = asyncio.Barrier(2), set()

    async def meet():
        loops.add(asyncio.get_running_loop())
        await together.wait()

    for _ in range(2):
        results = later(meet), run.using(queue_name="mail").enqueue()
        with worker():
            assert [refresh_until(result).attempts for result in results] == [1, 1]
    assert len(loops) == 1


def test_a_slow_query_does_not_hold_up_the_queries_of_other_tasks(later, transactional_db):
    together = threading.Barrier(2)

    async def query():
        await sync_to_async(together.wait)(90)
        return await asyncio.gather(Order.objects.acount(), Order.objects.aexists())

    results = later(query), later(query)
    with worker():
        assert [refresh_until(result).return_value for result in results] == [[0, False]] * 2


@pytest.mark.parametrize("thread_sensitive", [True, False])
@pytest.mark.parametrize("max_age", [0, 3600])
def test_database_connections_are_closed_or_reused(later, transactional_db, monkeypatch, thread_sensitive, max_age):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    used = []

    def query():
        used.append(connections["default"])
        return Order.objects.count()

    with worker():
        assert refresh_until(later(sync_to_async(query, thread_sensitive=thread_sensitive))).return_value == 0
        until(lambda: (used[0].connection is None) == (max_age == 0))
        used[0].close_at = 0


def test_a_timeout_cancels_a_task(later, configure, events):
    configure(group={"max_deliveries": 1, "handler_timeout": 0.2})
    result = finish(later(asyncio.Event().wait))
    [error] = result.errors
    assert (result.status, error.exception_class) == ("FAILED", flota.Aborted)
    assert "CancelledError" in error.traceback
    assert events[-1] == ("FAILED", 1)


def test_a_running_task_can_be_cancelled(later, configure, flota_brokers, events):
    configure()
    with flota.connect(flota_brokers.addresses) as fleet, worker():
        result = refresh_until(later(asyncio.Event().wait), lambda result: result.started_at)
        fleet.topic("default").cancel(flota.unique_id(result.id))
    result.refresh()
    assert (result.status, result.attempts, len(result.errors)) == ("FAILED", 1, 1)
    assert result.finished_at
    assert events[-1] == ("FAILED", 1)


def test_a_stop_releases_a_task_without_a_failure(later, configure, events):
    configure(group={"max_deliveries": 1, "grace": 0.1})
    with worker():
        result = refresh_until(later(asyncio.Event().wait), lambda result: result.started_at)
    run.func.body = lambda: asyncio.sleep(0, "again")
    assert (finish(result).return_value, result.attempts, result.errors) == ("again", 1, [])
    assert ("FAILED", 1) not in events


@pytest.mark.parametrize("in_child", [False, True])
def test_an_exit_leaves_the_loop_running(later, in_child):
    async def leave():
        sys.exit(1)

    result = finish(later(lambda: asyncio.create_task(leave()) if in_child else leave()))
    assert result.errors[0].exception_class is SystemExit
    assert finish(later(lambda: asyncio.sleep(0, "alive"))).return_value == "alive"


def test_the_tasks_of_a_thread_share_its_caches(action, later, configure):
    configure(group={"concurrency": 1})
    used = []
    action.side_effect = lambda context: used.append(caches["default"])

    async def use():
        used.append(caches["default"])

    with worker():
        for _ in range(2):
            refresh_until(act.enqueue())
            refresh_until(later(lambda: asyncio.gather(use())))
    assert used == [used[0]] * 4
    assert used[0] is not caches["default"]

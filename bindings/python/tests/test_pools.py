"""The threads of the `def` handlers that share a pool."""

import importlib.util
import threading

import pytest
from processes import PATIENCE, python, until, write

import flota

PROGRAM = """
    import os, threading, flota
    fleet = flota.connect()
    pool, together, threads = fleet.pool(3), threading.Barrier(3), set()

    def meet(job=None):
        threads.add(threading.get_ident())
        together.wait(90)

    def use(name):
        threads.clear()
        topics = [fleet.topic(f"{name}{n}") for n in range(3)]
        groups = [topic.group("g", pool=pool, track="1m") for topic in topics]
        tasks = fleet.tasks(name, pool=pool)
        task = tasks.task(meet)
        with flota.Worker(*(it.handler(meet) for it in groups[1:])), flota.Worker(groups[0].handler(meet), tasks):
            for topic, group in zip(topics, groups):
                assert [group.wait(it.id).state for it in [topic.send(0) for _ in range(6)]] == ["done"] * 6
            for sent in [task.send() for _ in range(6)]:
                sent.result(90)
        print(f"{name}: {len(threads)} threads", flush=True)
"""
FORK = """
    busy = fleet.topic("busy")
    group = busy.group("g", pool=pool, track="1m")
    with flota.Worker(group.handler(lambda job: None)):
        group.wait(busy.send(0).id)
        if os.fork() == 0:
            use("shared")
            os._exit(0)
        os.wait()
"""
needs_gevent = pytest.mark.skipif(not importlib.util.find_spec("gevent"), reason="gevent is not installed")


@pytest.mark.parametrize(
    "sources",
    [
        pytest.param([PROGRAM, "use('shared')"], id="threads"),
        pytest.param([PROGRAM, FORK], id="forked"),
        pytest.param(
            ["import gevent.monkey; gevent.monkey.patch_all()", PROGRAM, "use('shared')"],
            id="greenlets",
            marks=needs_gevent,
        ),
    ],
)
def test_the_groups_and_sets_of_two_workers_share_the_threads_of_their_pool(flota_brokers, tmp_path, sources):
    with python(write(tmp_path / "app.py", *sources), brokers=flota_brokers.addresses[0]) as program:
        assert "shared: 3 threads" in program.finish()


def test_threads_last_until_the_last_worker_of_their_pool_stops(fleet):
    pool, threads = fleet.pool(1), []

    def worker(name):
        return flota.Worker(fleet.topic(name).group("g", pool=pool).handler(note))

    def note(job):
        threads.append(threading.current_thread())

    with worker("b"):
        with worker("a"):
            fleet.topic("a").send(0)
            until(lambda: threads)
        fleet.topic("b").send(0)
        until(lambda: len(threads) == 2)
    assert threads[0] is threads[1]
    until(lambda: not threads[0].is_alive())


def test_a_hung_handler_of_a_stopped_worker_does_not_keep_a_thread_from_the_pool(fleet):
    pool, cure, threads = fleet.pool(1), threading.Event(), []

    def hang(job):
        threads.append(threading.current_thread())
        cure.wait()

    hung = fleet.topic("hung").group("g", pool=pool, handler_timeout=1, grace=0.1)
    other = fleet.topic("other").group("g", pool=pool, track="1m")
    try:
        with flota.Worker(other.handler(lambda job: threading.get_ident())):
            with flota.Worker(hung.handler(hang)):
                fleet.topic("hung").send(0)
                until(lambda: threads)
            first = other.wait(fleet.topic("other").send(0).id, PATIENCE)
            assert (first.state, first.attempt) == ("done", 1)
            cure.set()
            until(lambda: not threads[0].is_alive())
            assert other.wait(fleet.topic("other").send(0).id, PATIENCE).result == first.result
    finally:
        cure.set()

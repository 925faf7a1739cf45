"""Jobs free their variables without the garbage collector, and clients that pile up are reported."""

import asyncio
import contextlib
import gc
import time
import weakref

import pytest
from processes import python, until

import flota


class Large:
    pass


@pytest.fixture
def variables():
    """Returns a set that shows which of its members are still in memory."""
    gc.disable()
    yield weakref.WeakSet()
    gc.enable()


def obeys(job, large):
    while True:
        job.raise_if_aborted()
        time.sleep(0.01)


def raises_it(job, large):
    until(lambda: job.aborted)
    try:
        raise KeyError
    except KeyError as error:
        raise job.aborted from error


def replaces_it(job, large):
    try:
        obeys(job, large)
    except flota.Aborted as error:
        raise TimeoutError from error


def returns(job, large):
    with contextlib.suppress(flota.Aborted):
        obeys(job, large)


def keeps_its_error(job, large):
    error = KeyError()
    raise error


class Passive:
    @contextlib.contextmanager
    def around_job(self, job):
        yield


@pytest.mark.parametrize("middleware", [[], [Passive()]], ids=["plain", "middleware"])
@pytest.mark.parametrize("end", [obeys, raises_it, replaces_it, returns, keeps_its_error, "sleeps", "catches"])
def test_a_job_frees_its_variables_however_it_ends(flota_brokers, variables, end, monkeypatch, middleware):
    fleet = flota.connect(middleware=middleware)
    # pytest keeps each log record, with its traceback.
    monkeypatch.setattr("logging.Logger.callHandlers", lambda *_: None)

    def blocking(job):
        variables.add(large := Large())
        job.data = large
        end(job, large)

    async def waiting(job):
        variables.add(large := Large())
        job.data = large
        try:
            await asyncio.Event().wait()
        finally:
            if end == "catches":
                job.raise_if_aborted()

    group = fleet.topic("t").group("g", track="1h", handler_timeout=0.2, max_deliveries=1)
    with flota.Worker(group.handler(blocking if callable(end) else waiting)):
        assert group.wait(fleet.topic("t").send(1).id).state == ("done" if end is returns else "dead")
        until(lambda: not variables)


def test_a_process_that_keeps_opening_clients_gets_one_warning(flota_brokers):
    source = """if True:
        import flota
        def used():
            fleet = flota.connect()
            fleet.health()
            return fleet
        closed, idle = [used() for _ in range(20)], [flota.connect() for _ in range(40)]
        for fleet in closed:
            fleet.close()
        kept = [used() for _ in range(31)]
        print("31 are open")
        kept.append(used())
        print("32 are open")
        kept += [used() for _ in range(3)]
    """
    with python("-c", source, brokers=flota_brokers.addresses[0]) as program:
        before, warning, after = program.finish().splitlines()
    assert (before, after) == ("31 are open", "32 are open")
    assert warning.endswith("[many_clients]")

"""The hook `on_outcome`."""

import asyncio
import importlib.util
import re
import threading
import time
from types import SimpleNamespace as Layer

import pytest
from processes import PATIENCE, python, until

import flota

PATCH = "import gevent.monkey; gevent.monkey.patch_all()"


@pytest.fixture
def connect(flota_brokers):
    def connect(*hooks):
        return flota.connect(middleware=[Layer(on_outcome=hook) for hook in hooks], slow_when_failing=False)

    return connect


def test_each_end_of_a_job_has_an_outcome(connect, kind):
    outcomes = []
    fleet = connect(outcomes.append)
    topic = fleet.topic("t", str)

    def handle(job):
        if job.data == "fails":
            raise KeyError("declined")
        if job.data == "rejected":
            raise flota.Reject("no total")

    names = {topic.send(data).id: data for data in ("good", "fails", "rejected")}
    names |= {topic.send("", expires=0.001).id: "stale", fleet.topic("t").send(7).id: "garbled"}
    time.sleep(0.01)
    with flota.Worker(topic.group("g", max_deliveries=2, retry={"base": 0.01}).handler(kind(handle))):
        until(lambda: len(outcomes) == 6)
    assert {(it.topic, it.group, it.task) for it in outcomes} == {("t", "g", None)}
    found = {(names[it.id], it.state): it for it in outcomes}
    assert {key: it.duration is not None for key, it in found.items()} == {
        ("good", "done"): True,
        ("fails", "retrying"): True,
        ("fails", "dead"): True,
        ("rejected", "dead"): True,
        ("garbled", "dead"): False,
        ("stale", "expired"): False,
    }
    assert (found["good", "done"].error, found["rejected", "dead"].error) == (None, "no total")
    assert (found["fails", "retrying"].attempt, found["fails", "dead"].attempt) == (1, 2)
    assert found["fails", "dead"].error.startswith("KeyError: 'declined'\n")


def test_the_outcomes_of_tasks_have_their_names_and_seconds(connect):
    outcomes = []
    tasks = connect(outcomes.append).tasks("shop")
    nap = tasks.task(name="nap")(lambda: time.sleep(0.1))
    with flota.Worker(tasks):
        slept, unknown = nap.send(), tasks["newer"].send()
        until(lambda: len(outcomes) >= 2)
    found = {it.id: it for it in outcomes}
    assert (found[slept.id].task, found[slept.id].state) == ("nap", "done")
    assert 0.1 <= found[slept.id].duration < PATIENCE
    assert (found[unknown.id].task, found[unknown.id].state, found[unknown.id].duration) == ("newer", "retrying", None)


def test_an_error_is_only_logged(connect, logged):
    outcomes = []
    fleet = connect(lambda outcome: fleet.close(), lambda outcome: 1 / 0, outcomes.append)
    with flota.Worker(fleet.topic("t").group("g").handler(lambda job: None)):
        fleet.topic("t").send_all([1, 2])
        until(lambda: len(outcomes) == 2)
    errors = [record.exc_info[0] for record in logged("middleware_failed")]
    assert errors == [flota.InvalidInput, ZeroDivisionError] * 2


def test_a_blocked_hook_delays_no_job_and_its_backlog_is_bounded(connect, logged, monkeypatch):
    monkeypatch.setattr("flota._outcomes.MAX_BACKLOG", 100)
    gate, outcomes, ran = threading.Event(), [], []
    fleet = connect(lambda outcome: gate.wait(PATIENCE), outcomes.append)
    with flota.Worker(fleet.topic("t").group("g").handler(lambda job: ran.append(1))):
        fleet.topic("t").send_all(range(500))
        until(lambda: len(ran) == 500 and logged("outcomes_dropped"))
        assert not outcomes
    gate.set()
    fleet.close()
    dropped = sum(int(re.search(r"\d+", record.getMessage())[0]) for record in logged("outcomes_dropped"))
    assert len(outcomes) + dropped == 500


def test_a_close_gives_up_on_a_hung_hook(connect, logged, monkeypatch):
    monkeypatch.setattr("flota._errands.PATIENCE_SECONDS", 0.05)
    gate, entered, ran = threading.Event(), [], []
    fleet = connect(entered.append, lambda outcome: gate.wait())
    with flota.Worker(fleet.topic("t").group("g").handler(lambda job: ran.append(1))):
        fleet.topic("t").send_all(range(5))
        until(lambda: entered and len(ran) == 5)
    asyncio.run(fleet.aclose())
    gate.set()
    assert "dropped 4 outcome" in logged("outcomes_dropped")[0].getMessage()


@pytest.mark.parametrize("end", ["fleet.close()", "exit"])
@pytest.mark.parametrize("patch", ["", "first", "after use", "while running"])
def test_the_last_outcomes_reach_a_slow_hook_that_sends(flota_brokers, patch, end):
    if patch and not importlib.util.find_spec("gevent"):
        pytest.skip("gevent is not installed")
    source = f"""if True:
        {PATCH if patch == "first" else ""}
        import os, time, flota

        class Audit:
            def on_outcome(self, outcome):
                time.sleep(0.02)
                os.write(1, f"audited {{fleet.topic('audit').send(outcome.id).id}}\\n".encode())

        fleet, ran = flota.connect(middleware=[Audit()]), []
        fleet.topic("t").send_all(range(10))
        {PATCH if patch == "after use" else ""}
        with flota.Worker(fleet.topic("t").group("g").handler(lambda job: ran.append(1))):
            {PATCH if patch == "while running" else "pass"}
            while len(ran) < 10:
                time.sleep(0.01)
        {end}
    """
    with python("-c", source, brokers=flota_brokers.addresses[0]) as program:
        assert program.finish().count("audited") == 10, program.output


@pytest.mark.parametrize("patch", ["", PATCH], ids=["threads", "gevent"])
def test_a_forked_child_reports_only_its_own_outcomes(flota_brokers, patch):
    if patch and not importlib.util.find_spec("gevent"):
        pytest.skip("gevent is not installed")
    source = f"""if True:
        {patch}
        import os, sys, time, flota

        class Audit:
            def on_outcome(self, outcome):
                os.write(1, f"{{outcome.topic}} in {{name}}\\n".encode())
                time.sleep(0.05)

        def work():
            ran = []
            fleet.topic(name).send_all(range(5))
            with flota.Worker(fleet.topic(name).group("g").handler(lambda job: ran.append(1))):
                while len(ran) < 5:
                    time.sleep(0.01)

        fleet, name = flota.connect(middleware=[Audit()]), "parent"
        work()
        if os.fork() == 0:
            name = "child"
            sys.exit(work())
        os.wait()
    """
    with python("-W", "ignore", "-c", source, brokers=flota_brokers.addresses[0]) as program:
        assert sorted(program.finish().splitlines()) == ["child in child"] * 5 + ["parent in parent"] * 5

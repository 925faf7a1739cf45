"""Runs the examples of docs/python.md as they stand."""

import json
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from processes import python, redis_server, until, write

import flota

GUIDE = (Path(__file__).parents[3] / "docs/python.md").read_text()
EXAMPLES = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", GUIDE, re.DOTALL))
PYTEST = ("-m", "pytest", "-p", "flota.testing")


@pytest.fixture
def start(tmp_path):
    for name, source in EXAMPLES.items():
        path = tmp_path / name
        if path.parent != tmp_path:
            path.parent.mkdir(exist_ok=True)
            path.with_name("__init__.py").touch()
        path.write_text(source)
    return lambda *arguments, brokers="not an address": python(*arguments, brokers=brokers, cwd=tmp_path)


def test_the_tests_below_cover_every_example():
    django = {"mysite/settings.py", "shop/tasks.py", "shop/views.py", "shop/test_tasks.py"}
    assert set(EXAMPLES) == {"billing.py", "test_billing.py", "api.py", "tour.py"} | django
    assert GUIDE.count("```python") == len(EXAMPLES)


def test_the_worker_bills_an_order_and_stops_on_sigterm(start):
    with redis_server() as redis, start("-m", "flota", "billing:worker", brokers=redis.address) as worker:
        with flota.connect(redis.address) as fleet:
            orders = fleet.topic("orders")
            assert orders.group("billing").wait(orders.send({"total": 3}).id).result == "paid 3"
        worker.signal(signal.SIGTERM)
        worker.finish()


def test_the_tests_need_no_server(start):
    with start(*PYTEST, "test_billing.py") as tests:
        assert "2 passed" in tests.finish()


def test_the_fastapi_application_bills_an_order(start, tmp_path):
    pytest.importorskip("fastapi")
    source = """
        from api import app, billing
        from fastapi.testclient import TestClient

        def test(flota_brokers):
            with TestClient(app) as client:
                id = client.post("/orders", json={"total": 4}).json()["id"]
                billing.wait(id)
                assert client.get(f"/orders/{id}").json() == {"state": "done", "result": "paid 4"}
    """
    with start(*PYTEST, write(tmp_path / "test_api.py", source)) as tests:
        assert "1 passed" in tests.finish()


def test_the_django_application_runs_its_task(start, tmp_path):
    pytest.importorskip("django.tasks")
    source = """
        import queue, flota.django
        from django.tasks.signals import task_finished
        from .views import checkout

        def test(flota_brokers, transactional_db):
            results = queue.SimpleQueue()
            task_finished.connect(lambda task_result, **_: results.put(task_result), weak=False)
            with flota.django.worker():
                assert checkout(None, 8).status_code == 202
                assert results.get().return_value == "billed 8"
    """
    write(tmp_path / "shop/test_views.py", source)
    with start(*PYTEST, "--ds", "mysite.settings", "shop") as tests:
        assert "2 passed" in tests.finish()


def test_the_tour_prints_what_it_says(start, flota_brokers):
    with start("tour.py", brokers=flota_brokers.addresses[0]) as tour:
        printed = [line for line in tour.finish().splitlines() if not line.endswith("]")]
    assert printed == re.findall(r"print\(.*# (.*)", EXAMPLES["tour.py"])


def test_the_examples_are_strictly_typed_and_mistakes_are_found(start, tmp_path):
    pytest.importorskip("mypy")
    source = """
        from billing import Order, billing, orders
        from tour import deliver
        orders.send("7")  # type: ignore[arg-type]
        orders.send(Order(1), countdown=1)  # type: ignore[call-arg]
        billing.handler(deliver)  # type: ignore[arg-type]
    """
    with start("-m", "mypy", "--strict", write(tmp_path / "mistakes.py", source)) as mypy:
        mypy.finish()


def test_the_command_shows_a_traceback_but_keeps_it_out_of_tables(fleet, flota_brokers):
    def command(*arguments):
        words = [os.environ["FLOTA_BIN"], *arguments, "--broker", flota_brokers.addresses[0]]
        return subprocess.run(words, capture_output=True, text=True, check=True).stdout

    def handle(job):
        raise KeyError(job.data)

    dead, retrying = (
        fleet.topic("t").group("a", track="1h", max_deliveries=1),
        fleet.topic("t").group("b", retry={"base": "1h"}),
    )
    with flota.Worker(dead.handler(handle), retrying.handler(handle)):
        id = fleet.topic("t").send(1).id
        for table in (("dlq", "list", "t"), ("job", "show", "t", id), ("jobs", "t", "--state", "retrying")):
            until(lambda table=table: "KeyError: 1" in command(*table))
            assert "\\n" not in command(*table)
    assert "\n               raise KeyError(job.data)\n" in command("dlq", "show", "t", id)
    assert json.loads(command("dlq", "list", "t", "--json"))["reason"] == dead.status(id).error


@pytest.mark.parametrize(
    "source",
    [
        pytest.param(source, id=page.name)
        for page in sorted((Path(__file__).parents[3] / "docs").glob("*.md"))
        if page.name != "python.md"
        for source in re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)
    ],
)
def test_the_fragments_on_other_pages_run(fleet, logged, source):
    names = {"flota": flota, "fleet": fleet, "handle": lambda job: "handled"}
    exec(source, names)
    with names.get("worker", fleet):
        fleet.ready()
    assert not logged("handler_failed")

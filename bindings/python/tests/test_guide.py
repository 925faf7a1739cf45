"""Runs the examples of docs/python.md as they stand."""

import json
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from processes import Program, python, redis_server, until, write

import flota

ROOT = Path(__file__).parents[3]
GUIDE = (ROOT / "docs/python.md").read_text()
EXAMPLES = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", GUIDE, re.DOTALL))
PYTEST = ("-m", "pytest", "-p", "flota.testing")


@pytest.fixture
def start(tmp_path):
    for name, source in EXAMPLES.items():
        (tmp_path / name).write_text(source)
    return lambda *arguments, brokers="not an address": python(*arguments, brokers=brokers, cwd=tmp_path)


def assert_prints_its_comments(program, name):
    """Ignores diagnostics, which end with their code in brackets."""
    printed = [line for line in program.finish().splitlines() if not line.endswith("]")]
    assert printed == re.findall(r"print\(.*# (.*)", EXAMPLES[name])


def test_the_tests_below_cover_every_example():
    assert set(EXAMPLES) == {"shop.py", "checkout.py", "test_shop.py", "api.py", "billing.py", "admin.py", "tour.py"}
    assert GUIDE.count("```python") == len(EXAMPLES)


def test_the_checkout_prints_what_it_says(start):
    with redis_server() as redis, start("-m", "flota", "shop:tasks", brokers=redis.address) as worker:
        with start("checkout.py", brokers=redis.address) as checkout:
            assert_prints_its_comments(checkout, "checkout.py")
        worker.expect("Thanks, support")
        with start("-c", "import shop; shop.report.send()", brokers=redis.address) as sender:
            sender.finish()
        worker.expect("Daily report, sales")


def test_the_worker_of_the_readme_handles_its_task(flota_brokers):
    (source,) = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    with python("-c", source, brokers=flota_brokers.addresses[0]) as worker:
        worker.expect("billing 7")
        worker.signal(signal.SIGTERM)
        worker.finish()


def test_the_worker_bills_an_order_and_stops_on_sigterm(start):
    with redis_server() as redis, start("-m", "flota", "billing:worker", brokers=redis.address) as worker:
        with flota.connect(redis.address) as fleet:
            orders = fleet.topic("orders")
            assert orders.group("billing").wait(orders.send({"total": 3}, key="eu").id).result == "paid 3"
        worker.expect("eu Order(total=3)")
        worker.signal(signal.SIGTERM)
        worker.finish()


def test_the_administration_prints_what_it_says(start, fleet, flota_brokers):
    tasks, broker = fleet.tasks("shop"), flota_brokers.addresses[0]
    with start("-m", "flota", "shop:tasks", brokers=broker):
        tasks["charge"].send(order="7" * 32, amount="0")
        until(lambda: tasks.counts().dead)
        with start("admin.py", brokers=broker) as admin:
            assert_prints_its_comments(admin, "admin.py")


def test_the_middleware_examples_carry_a_tenant_from_python_to_node(flota_brokers):
    page, broker = (ROOT / "docs/middleware.md").read_text(), flota_brokers.addresses[0]
    sending = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0] + "tenant.set('acme'); fleet.topic('t').send(1)"
    audit, *others = re.findall(r"```javascript\n(.*?)```", page, re.DOTALL)

    def node(source):
        command = "node", "--input-type=module", "--eval", source
        return Program(*command, env={"FLOTA_BROKERS": broker}, cwd=ROOT / "bindings/node")

    with python("-c", sending, brokers=broker) as sender:
        sender.finish()
    with node(audit + "fleet.topic('t').group('g').run(() => console.log(tenant.getStore()));") as worker:
        worker.expect("acme\nt done")
    for source in others:
        with node(source + "await fleet.topic('u').send(1);") as sender:
            sender.finish()


def test_the_tests_need_no_server(start):
    with start(*PYTEST, "test_shop.py") as tests:
        assert "2 passed" in tests.finish()


def test_the_fastapi_application_charges_an_order(start, tmp_path):
    pytest.importorskip("fastapi")
    source = """
        from api import app, tasks
        from fastapi.testclient import TestClient

        def test(flota_brokers):
            with TestClient(app) as client:
                id = client.post(f"/orders/{'7' * 32}/charges?amount=4.50").json()["id"]
                tasks.wait(id)
                assert client.get(f"/charges/{id}").json() == {"state": "done", "result": "4.50"}
    """
    with start(*PYTEST, write(tmp_path / "test_api.py", source)) as tests:
        assert "1 passed" in tests.finish()


def test_the_tour_prints_what_it_says(start, flota_brokers):
    with start("tour.py", brokers=flota_brokers.addresses[0]) as tour:
        assert_prints_its_comments(tour, "tour.py")


def test_the_examples_are_strictly_typed_and_mistakes_are_found(start, tmp_path):
    pytest.importorskip("mypy")
    source = """
        import admin, checkout, flota
        from billing import Order, billing, orders
        from tour import deliver
        orders.send("7")  # type: ignore[arg-type]
        orders.send(Order(1), countdown=1)  # type: ignore[call-arg]
        billing.handler(deliver)  # type: ignore[arg-type]
        class Audit:
            def on_outcome(self, it: flota.Outcome) -> None: ...
        layers: list[flota.Middleware] = [flota.otel, flota.sentry, Audit()]
        flota.connect(middleware=[flota.otel, flota.sentry, Audit()], credentials=lambda broker: {"password": broker})
        flota.connect(middleware=[orders])  # type: ignore[list-item]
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
        for page in sorted((ROOT / "docs").glob("*.md"))
        if page.name not in ("python.md", "django.md")
        for source in re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)
    ],
)
def test_the_fragments_on_other_pages_run(fleet, logged, source):
    names = {"flota": flota, "fleet": fleet, "handle": lambda job: "handled"}
    exec(source, names)
    with names.get("worker", fleet):
        fleet.ready()
    assert not logged("handler_failed")

"""Counts, dead letters, pausing, metrics and credentials."""

import asyncio
import contextlib
import logging
import os
import re
import subprocess
import threading
from datetime import UTC, datetime, timedelta
from signal import SIGKILL
from uuid import UUID

import pytest
from processes import PATIENCE, redis_server, until

import flota


@pytest.fixture(params=["blocking", "async"])
def call(request):
    """Calls either form of a method."""
    if request.param == "async":
        return lambda it, name, **options: asyncio.run(getattr(it, f"a{name}")(**options))
    return lambda it, name, **options: getattr(it, name)(**options)


def test_dead_letters_are_counted_listed_and_replayed(fleet, call):
    topic, is_broken, done = fleet.topic("t", list[int]), True, []
    group = topic.group("g", max_deliveries=2, retry={"base": 0.01})

    @group.handler
    def handle(job):
        if is_broken:
            raise TimeoutError("the bank")
        done.append(job.data)

    failing = topic.send([1], headers={"tenant": "acme"})
    bad = [fleet.topic("t", bytes).send(body).id for body in (b"{", b"\xff", b"")]
    topic.send([2], delay="1h")
    with flota.Worker(handle):
        expected = flota.Counts(0, 0, 0, scheduled=1, dead=4, is_paused=False, is_partial=False)
        until(lambda: call(group, "counts") == expected, group.counts)
        listed = {it.id: it.data for it in call(group, "dead_letters")}
        assert listed == {failing.id: [1], **dict(zip(bad, ["{", b"\xff", None], strict=True))}
        [letter] = call(group, "dead_letters", reason="the bank", since="1h")
        assert (letter.id, letter.task, letter.headers, letter.attempts) == (failing.id, None, {"tenant": "acme"}, 2)
        assert letter.reason.startswith("TimeoutError: the bank\n")
        assert len(group.dead_letters(limit=2)) == 2
        assert group.dead_letters(since=datetime.now(UTC) + timedelta(hours=1)) == []
        assert topic.group("other").dead_letters() == []
        is_broken = False
        assert call(group, "replay", ids=[UUID(failing.id)]) == 1
        until(lambda: done == [[1]])
    assert group.replay(ids=[]) == 0
    assert group.replay(all=True) == 3


def test_a_set_of_tasks_is_paused_and_repaired(fleet, call):
    tasks, ran = fleet.tasks("shop"), []

    def reject(n: int):
        ran.append(n)
        raise flota.Reject("no")

    charge, mail = tasks.task(reject, name="charge"), tasks.task(reject, name="mail")
    with flota.Worker(tasks):
        charge.send(1), mail.send(2)
        until(lambda: tasks.counts().dead == 2)
    assert [(it.task, it.data) for it in tasks.dead_letters(task="mail")] == [("mail", {"n": 2})]
    call(tasks, "pause")
    assert tasks.counts().is_paused
    assert tasks.replay(task="mail") == 1
    call(tasks, "resume")
    assert not tasks.counts().is_paused
    with flota.Worker(tasks):
        until(lambda: sorted(ran) == [1, 2, 2])


@pytest.mark.parametrize(
    "options", [{}, {"all": False}, {"ids": None}, {"ids": "abc"}, {"id": "abc"}, {"since": datetime(2020, 1, 1)}]
)
def test_a_replay_needs_a_valid_selection(fleet, options):
    with pytest.raises(flota.InvalidInput):
        fleet.topic("t").group("g").replay(**options)


def test_an_unavailable_broker_is_not_hidden():
    with flota.testing.Brokers(2) as brokers:
        fleet = flota.connect(wait=0.5)
        group = fleet.topic("t").group("g")
        with flota.Worker(group.handler(lambda job: None)):
            until(lambda: fleet.health().status == "healthy")
            fleet.topic("t").send(1)
        brokers.kill(1)
        assert group.counts().is_partial
        for method in group.dead_letters, lambda: group.replay(all=True):
            with pytest.raises(flota.FlotaError):
                method()


def test_the_metrics_count_the_sends_of_the_process(fleet, call, request):
    name = f"metrics-{request.node.callspec.id}"
    fleet.topic(name).send_all(range(3))
    until(lambda: re.search(rf'^flota_messages_produced_total{{.*"{name}".*}} 3$', call(fleet, "metrics"), re.M))


def test_a_rotated_password_is_fetched_while_jobs_go_on():
    asked, gate, ran = [], threading.Event(), []

    def credentials(broker):
        asked.append(broker)
        if broker == rotating.address and len(asked) > 2:
            gate.wait(PATIENCE)
        return {"user": "app", "password": passwords[broker]}

    user = "--user", "app", "on", ">old", "~*", "&*", "+@all", "--requirepass", "admin"
    with redis_server(*user) as rotating, redis_server(*user) as steady:
        passwords = {rotating.address: "old", steady.address: "old"}
        with flota.connect(list(passwords), credentials=credentials) as fleet:
            worker = flota.Worker(fleet.topic("t").group("g").handler(lambda job: ran.append(job.data)))

            def send_to(server, data):
                with flota.connect(server.address, password="admin") as direct:
                    direct.topic("t").send(data)

            with worker:
                until(lambda: fleet.health().status == "healthy")
                assert sorted(asked) == sorted(passwords)
                passwords[rotating.address] = "new"
                for command in "ACL SETUSER app resetpass >new", "CLIENT KILL USER app":
                    cli = ["redis-cli", "-p", str(rotating.port), "-a", "admin", *command.split()]
                    subprocess.run(cli, check=True, capture_output=True)
                until(lambda: len(asked) > 2)
                send_to(steady, "during the callback")
                until(lambda: ran)
                gate.set()
                send_to(rotating, "after it")
                until(lambda: ran == ["during the callback", "after it"])


def test_a_failed_callback_is_reported_without_its_values(caplog):
    callbacks = {
        "KeyError: 'vault'": lambda broker: {}["vault"],
        "not a value of type str": lambda broker: "s3cret",
        "the strings password": lambda broker: {"passwd": "s3cret"},
    }
    with redis_server("--requirepass", "x") as redis, contextlib.ExitStack() as stack:
        for callback in callbacks.values():
            stack.enter_context(flota.connect(redis.address, credentials=callback)).health()
        until(lambda: all(reason in caplog.text for reason in callbacks), lambda: caplog.text)
    assert "s3cret" not in caplog.text


@pytest.mark.parametrize(
    "options",
    [{"credentials": {"password": "x"}}, {"credentials": asyncio.sleep}, {"credentials": dict, "password": "x"}],
)
def test_wrong_credentials_are_refused_at_once(options):
    with pytest.raises(flota.InvalidInput, match="credentials"):
        flota.connect(**options)


def test_a_log_handler_that_sends_does_not_block_the_callback(caplog):
    passwords, sent = iter(["wrong"]), []

    class Forwarder(logging.Handler):
        def emit(self, record):
            sent.append(fleet.topic("logs").send(record.code))

    caplog.set_level("INFO", "flota")
    with redis_server("--requirepass", "x") as redis:
        fleet = flota.connect(redis.address, credentials=lambda _: {"password": next(passwords, "x")}, wait=PATIENCE)
        logging.getLogger("flota").addHandler(forwarder := Forwarder())
        try:
            fleet.topic("t").send(1)
            until(lambda: sent)
        finally:
            logging.getLogger("flota").removeHandler(forwarder)
            fleet.close()


def test_the_brokers_of_a_test_need_no_credentials(flota_brokers):
    asked = []
    assert flota.connect(credentials=asked.append).topic("t").send(1).id
    assert not asked


def test_an_id_may_be_in_upper_case_or_a_unique_name(fleet):
    topic = fleet.topic("t")
    group, plain = topic.group("g", max_deliveries=1), topic.send(1)
    topic.send(2, unique="order-17")
    with flota.Worker(group.handler(lambda job: 1 / 0)):
        until(lambda: group.counts().dead == 2)
    assert [it.data for it in group.dead_letters(ids=[plain.id.upper()])] == [1]
    assert group.replay(ids=["order-17", "unknown"]) == 1


def test_a_callback_without_a_user_gets_that_of_the_options(monkeypatch):
    monkeypatch.setenv("FLOTA_USER", "nobody")
    with redis_server("--requirepass", "other", "--user", "app", "on", ">secret", "~*", "&*", "+@all") as server:
        with flota.connect(server.address, user="app", credentials=lambda _: {"password": "secret"}) as fleet:
            fleet.ready(PATIENCE)
        with flota.connect(server.address, credentials=lambda _: {"user": "app", "password": "secret"}) as fleet:
            fleet.ready(PATIENCE)


def test_a_broker_that_has_vanished_from_a_bootstrapped_fleet_is_missed():
    with contextlib.ExitStack() as stack:
        servers, announcers = [stack.enter_context(redis_server()) for _ in range(2)], []
        for server in servers:
            command = ["announce", "--redis", server.address, "--advertise", server.address]
            announcers.append(subprocess.Popen([os.environ["FLOTA_BIN"], *command, "--bootstrap", servers[0].address]))
            stack.callback(announcers[-1].wait)
            stack.callback(announcers[-1].kill)
        listed = [os.environ["FLOTA_BIN"], "roster", "--broker", servers[0].address]
        until(lambda: servers[1].address in subprocess.run(listed, capture_output=True, text=True, check=False).stdout)
        announcers[1].kill()
        servers[1].signal(SIGKILL)
        fleet = stack.enter_context(flota.connect(bootstrap=servers[0].address))
        group = fleet.topic("t").group("g")
        fleet.ready(PATIENCE)
        assert group.counts().is_partial
        with pytest.raises(flota.FlotaError, match=f"cannot list the dead letters of {servers[1].address}"):
            group.dead_letters()
        with pytest.raises(flota.FlotaError, match=f"replayed 0 .* more may be on {servers[1].address}"):
            group.replay(all=True)

"""Sends, schedules, broadcasts and calls."""

import asyncio
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from uuid import uuid4

import pytest
from processes import PATIENCE

import flota
from flota.testing import Brokers

TRACE = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}


def test_a_job_has_the_fields_of_its_message(fleet):
    jobs, topic, id = queue.SimpleQueue(), fleet.topic("t", partitions=1), uuid4()
    assert topic.send(7, id=id, key="é", headers={"a": "b", "c": None}, trace=TRACE, delay=None).id == str(id)
    with flota.Worker(topic.group("g", order="key").handler(jobs.put)):
        job = jobs.get(timeout=PATIENCE)
    assert (job.data, job.id, job.key, job.topic, job.group, job.attempt) == (7, str(id), "é", "t", "g", 1)
    assert (job.headers, job.trace) == ({"a": "b"} | TRACE, TRACE)
    assert job.fence.token > 0


def test_strict_placement_applies_to_the_brokers_of_a_test():
    topic = flota.connect(placement="strict", rehome_after=timedelta(0)).topic("t", wait=3)
    with Brokers(2) as brokers:
        brokers.kill(0)
        with pytest.raises(flota.BulkError):
            topic.send_all(range(64), each=lambda number: {"key": f"key-{number}"})


def test_a_lone_async_send_does_not_wait_for_the_next_turn_of_its_loop(flota_brokers, fleet):
    jobs, group = queue.SimpleQueue(), flota.connect(flota_brokers.addresses).topic("t").group("g")

    async def main():
        sending = asyncio.create_task(fleet.topic("t").asend(7))
        await asyncio.sleep(0)
        assert jobs.get(timeout=PATIENCE).data == 7
        await sending

    with flota.Worker(group.handler(jobs.put)):
        asyncio.run(main())


def test_times_are_seconds_timedeltas_and_datetimes_of_any_zone(fleet):
    topic, west, east = fleet.topic("t"), timezone(timedelta(hours=-11)), timezone(timedelta(hours=11))
    group = topic.group("g", track=timedelta(hours=1))
    later = [{"delay": 300}, {"delay": timedelta(minutes=5)}, {"at": datetime.now(west) + timedelta(minutes=5)}]
    ids = [stored.id for stored in topic.send_all(range(3), each=lambda n: later[n] | {"unique": str(n)})]
    assert ids == [flota.unique_id(name) for name in "012"]
    with flota.Worker(group.handler(lambda job: None)):
        assert group.wait(topic.send(1, at=datetime.now(east) + timedelta(seconds=1)).id).state == "done"
        assert [topic.cancel(id) for id in ids] == ["removed"] * 3


def test_a_bulk_send_that_partly_fails_has_the_result_of_each_message(flota_brokers):
    with pytest.raises(flota.BulkError, match="1 of 3.*body_bytes") as raised:
        flota.connect(body_bytes=100).topic("t").send_all([1, "x" * 200, 3])
    assert [type(result) for result in raised.value.results] == [flota.Stored, flota.InvalidInput, flota.Stored]


def test_many_threads_get_their_own_results(fleet, flota_brokers):
    flota_brokers.kill()
    ids, topic = [str(uuid4()) for _ in range(500)], fleet.topic("t", wait="5m")
    with ThreadPoolExecutor(50) as threads:
        stored = threads.map(lambda id: topic.send_all([id], each=lambda id: {"id": id})[0].id, ids)
        flota_brokers.restart()
        assert list(stored) == ids


def test_errors_and_health_tell_of_a_dead_broker_and_a_closed_client(fleet, flota_brokers):
    flota_brokers.kill()
    with pytest.raises(flota.NotSent) as raised:
        fleet.topic("t", wait=0.1).send(1)
    assert raised.value.code == "no_broker"
    with pytest.raises(flota.FlotaError, match=flota_brokers.addresses[0]):
        fleet.ready(0.2)
    assert fleet.health().is_live and not fleet.health().is_ready and fleet.health().reasons
    assert fleet.close() == fleet.close() == flota.CloseReport(0)
    with pytest.raises(flota.NotSent, match="closed"):
        fleet.topic("t").send(1)
    with pytest.raises(flota.FlotaError, match="closed"):
        flota.Worker(fleet.topic("t").group("g").handler(print)).run()
    assert not fleet.health().is_live


def test_a_recurring_job_sends_what_its_function_returns_also_after_a_failure(fleet, kind, logged):
    jobs, ticks, topic = queue.SimpleQueue(), [], fleet.topic("t", datetime)

    def build(tick):
        ticks.append(tick)
        return tick if len(ticks) > 1 else "not a date"

    with flota.Worker(topic.recur("r", every=0.1).handler(kind(build)), topic.group("g").handler(jobs.put)):
        tick = jobs.get(timeout=PATIENCE).data
    assert tick in ticks and tick.utcoffset() == timedelta(0)
    assert len(logged("handler_failed")) == 1


def test_every_listener_gets_every_message_that_it_can_decode(fleet, logged):
    channel = fleet.broadcast("c", int)
    with channel.subscribe() as first, channel.subscribe() as second:
        with pytest.raises(TimeoutError):
            first.get(timeout=0.01)
        fleet.broadcast("c").publish("x")
        channel.publish_all(range(300))
        for listener in (first, second):
            assert [next(listener).data for _ in range(300)] == list(range(300))
            assert (listener.dropped, listener.gaps) == (1, 0)
    assert len(logged("body_unreadable")) == 2
    assert first.get() is None


def test_a_waiting_loop_ends_with_its_listener_or_its_fleet(fleet):
    first, second = fleet.broadcast("c").subscribe(), fleet.broadcast("c").subscribe()
    for listener, close in ((first, first.close), (second, fleet.close)):
        threading.Timer(0.1, close).start()
        assert list(listener) == []


def test_a_call_returns_the_reply_or_tells_whether_it_was_handled(fleet, kind):
    service = fleet.service("s", int, float)
    serve = service.handler(kind(lambda request: int(request.headers.get("top", 1)) / request.data))
    with flota.Worker(serve, fleet.service("b", bytes).handler(lambda request: request.data[::-1])):
        assert service.call(2, headers={"top": "3"}) == asyncio.run(service.acall(4, headers={"top": "6"})) == 1.5
        assert fleet.service("b", bytes).call(b"\xff\0") == b"\0\xff"
        with pytest.raises(flota.CallFailed, match="division by zero$"):
            service.call(0)
        with pytest.raises(flota.Ambiguous, match="cannot decode the reply"):
            fleet.service("s", int, str).call(1)
    with pytest.raises(flota.Ambiguous) as raised:
        service.call(1, timeout=1)
    assert raised.value.code == "no_answer"

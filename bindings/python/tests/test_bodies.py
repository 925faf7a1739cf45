"""Formats and types of bodies."""

import enum
import pickle
import queue
from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from processes import PATIENCE

import flota

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Colour(enum.Enum):
    RED = "red"


class Customer(pydantic.BaseModel, strict=True):
    full_name: str = pydantic.Field(alias="fullName")
    since: datetime = NOON


@dataclass
class Order:
    id: int
    lines: "list[Line]" = field(default_factory=list)  # noqa: UP037
    customer: Customer | None = None


@dataclass
class Line:
    price: Decimal
    colours: set[Colour]
    dates: dict[UUID, datetime]


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr | None = None
    user_id: int = pydantic.Field(0, serialization_alias="userId")


@dataclass
class Count:
    number: pydantic.PositiveInt = 1


ORDER = Order(1, [Line(Decimal("1.10"), {Colour.RED}, {UUID(int=1): NOON})], Customer(fullName="A"))


def receive(topic, count=1):
    jobs = queue.SimpleQueue()
    with flota.Worker(topic.group("g", concurrency=1).handler(jobs.put)):
        return [jobs.get(timeout=PATIENCE).data for _ in range(count)]


@pytest.mark.parametrize(
    ("type", "format", "values"),
    [
        (None, None, [None, False, 0, "", "é\0😀\udc80", 2**70, 0.1, {"a": [1]}]),
        (bytes, None, [b"", b"\xff\0", bytes(3 << 20)]),
        (str, "text", ["", '"é']),
        (Order, None, [ORDER]),
        (Customer, None, [ORDER.customer]),
        (list[Customer], None, [[ORDER.customer]]),
        (Customer | Login, None, [Login(), ORDER.customer]),
        (str, None, [type("Markup", (str,), {})("a")]),
        (int | None, None, [1, None]),
    ],
)
def test_a_value_arrives_as_it_was_sent(fleet, type, format, values):
    topic = fleet.topic("t", type, format=format)
    topic.send_all(values, key="k")
    assert receive(topic, len(values)) == values


def test_only_values_with_other_types_than_those_of_json_are_decoded_before_a_send(fleet, monkeypatch):
    decode, decoded = msgspec.json.decode, []
    monkeypatch.setattr(msgspec.json, "decode", lambda body: decoded.append(body) or decode(body))
    fleet.topic("t").send_all([{"a": [None, True, 1, 0.5, "x"]}, OrderedDict(b=1)])
    assert [body for body in decoded if body.startswith(b"{")] == [b'{"b":1}']


def test_plain_json_and_similar_containers_fit_a_type(fleet):
    autumn = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Madrid"))
    for type, value in [(Order, {"id": 1}), (list[Decimal], ("1", 2)), (dict, {1: (2,)}), (datetime, autumn)]:
        assert fleet.topic("t", type).send(value).id


def test_records_are_stored_as_bare_json(fleet):
    fleet.topic("t", Order).send(Order(7), key="k")
    fleet.topic("t").send(ORDER.customer, key="k")
    expected = [b'{"id":7,"lines":[],"customer":null}', b'{"fullName":"A","since":"2030-01-01T12:00:00Z"}']
    assert receive(fleet.topic("t", bytes), 2) == expected


def test_a_field_that_a_later_deploy_adds_is_ignored(fleet):
    fleet.topic("t", bytes).send(b'\xef\xbb\xbf{"id": 7, "note": "new"}')
    assert receive(fleet.topic("t", Order)) == [Order(7)]


@pytest.mark.parametrize(
    ("type", "body", "reason"),
    [
        (None, pickle.dumps(ORDER), "not UTF-8"),
        (None, pickle.dumps(1, 0), "not JSON"),
        (None, b"", "not JSON: it is empty"),
        (None, b"[" * 1_000_000, "not JSON"),
        (Order, b'{"id": "seven"}', "$.id"),
        (list[int], b'["7"]', "$[0]"),
        (Customer, b"{}", "Field required - at `$.fullName`"),
        (Count, b'{"number": -1}', "greater than 0"),
        (Login, b'{"password": ["hunter2"]}', "$.password"),
    ],
    ids=range(9),
)
def test_an_undecodable_body_is_a_dead_letter_without_a_call(fleet, type, body, reason):
    calls, group = [], fleet.topic("t", type).group("g", track="1h")
    with flota.Worker(group.handler(calls.append)):
        status = group.wait(fleet.topic("t", bytes).send(body).id)
    assert (status.state, status.attempt, calls) == ("dead", 1, [])
    assert reason in status.error and "hunter2" not in status.error


def test_a_type_that_no_body_can_have_stops_the_worker_before_any_job(fleet):
    @dataclass
    class Unresolved:
        part: "Missing"  # noqa: F821, UP037

    class UnresolvedModel(pydantic.BaseModel):
        part: Missing  # noqa: F821

    for type in (Unresolved, UnresolvedModel, queue.Queue, list[queue.Queue]):
        with pytest.raises(flota.InvalidInput, match="as the type of a body"):
            flota.Worker(fleet.topic("t", type).group("g").handler(print)).run()


def test_a_body_that_would_not_arrive_whole_is_refused(fleet):
    cycle = []
    cycle.append(cycle)
    untyped = [(None, value) for value in (b"x", {1}, [NOON], float("nan"), object(), cycle, Order)]
    untyped += [(None, {"a": [1, {"b": value}]}) for value in (b"x", NOON, float("inf"), Decimal(1), cycle)]
    typed = [
        (Order, Order("seven")),
        (int, "7"),
        (Order, {}),
        (Customer, Order(1)),
        (bytes, "x"),
        (bytes, 3),
        (float, float("inf")),
    ]
    changed = [
        (Login, Login(password="x")),
        (None, [Login(password="x")]),
        (Login, Login(password="x").model_dump()),
        (Customer, {"fullName": "A", "since": b"2030-01-01T12:00:00Z"}),
        (Login, Login(user_id=7)),
        (str, b"x"),
        (dict, {"a": NOON}),
        (Count, Order(1)),
    ]
    for type, value in untyped + typed + changed:
        with pytest.raises(flota.InvalidInput):
            fleet.topic("t", type).send(value, key="k")
    fleet.topic("t").send("first", key="k")
    assert receive(fleet.topic("t")) == ["first"]

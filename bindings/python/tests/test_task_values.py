"""Checks and converts the arguments and results of tasks, with annotations that are strings."""

from __future__ import annotations

import functools
import json
import queue
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, NoReturn
from uuid import UUID

import msgspec
import pydantic
import pytest
from processes import PATIENCE, until

import flota

if TYPE_CHECKING:
    from fractions import Fraction

Logged = Callable[[str], list[Any]]
ORDER, NOON = UUID(int=7), datetime(2030, 1, 2, 12, tzinfo=UTC)


@dataclass
class Line:
    price: Decimal


class Parcel(msgspec.Struct):
    due: datetime


class User(pydantic.BaseModel):
    id: UUID


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


@dataclass
class Guarded:
    error: str

    def __post_init__(self) -> None:
        raise flota.Reject("banned") if self.error == "reject" else ConnectionError("no database")


@pytest.fixture
def tasks(fleet: flota.Fleet) -> flota.Tasks:
    return fleet.tasks("shop", max_deliveries=1)


def send_raw(fleet: flota.Fleet, name: str, body: bytes) -> str:
    return fleet.topic("shop", bytes).send(body, headers={"flota-task": name}).id


def test_each_type_arrives_and_returns_as_itself(tasks: flota.Tasks) -> None:
    seen: list[object] = []

    @tasks.task
    def mixed(a: UUID, b: Decimal, c: datetime, d: list[Line], e: Parcel, f: User, g: bytes, h: set[int]) -> Line:
        seen.extend([a, b, c, d, e, f, g, h])
        return d[0]

    @tasks.task
    async def model(id: UUID | None = None) -> User | None:
        return User(id=id) if id else None

    values: Any = [ORDER, Decimal("9.90"), NOON, [Line(Decimal("1.10"))], Parcel(NOON), User(id=ORDER), b"\xff", {1}]
    with flota.Worker(tasks):
        sent = mixed.send(*values)
        assert repr(sent.result(PATIENCE)) == "Line(price=Decimal('1.10'))"
        assert sent.status().result == {"price": "1.10"}
        assert model.send(ORDER).result(PATIENCE) == User(id=ORDER)
        assert model.send().result(PATIENCE) is None
    assert seen == values


@pytest.mark.parametrize("text", ["007", "null", '{"a": 1}', "2030-01-02", " é\r\n\0\ufeff😀 ", "**********", ""])
def test_text_stays_text(tasks: flota.Tasks, text: str) -> None:
    @tasks.task
    def typed(value: str) -> str:
        return value

    untyped = tasks.task(lambda value: value, name="untyped")
    with flota.Worker(tasks):
        assert [it.send(text).result(PATIENCE) for it in (typed, untyped)] == [text, text]


def test_a_parameter_without_an_annotation_takes_only_json(tasks: flota.Tasks) -> None:
    echo = tasks.task(lambda value: [value, ORDER], name="echo")
    with flota.Worker(tasks):
        for value in ({"a": [1, 2.5, None, 10**30]}, "half a pair \ud83d"):
            assert echo.send(value).result(PATIENCE) == [value, str(ORDER)]
    for wrong in (ORDER, NOON, float("nan"), object()):
        with pytest.raises(flota.InvalidInput, match="argument 'value' of the task echo"):
            echo.send(wrong)


def test_the_message_has_the_name_and_only_the_given_arguments(fleet: flota.Fleet, tasks: flota.Tasks) -> None:
    @tasks.task
    def charge(order: UUID, /, amount: Decimal, tip: int = 0, *, note: str = "") -> None: ...

    jobs: queue.SimpleQueue[flota.Job[Any]] = queue.SimpleQueue()
    charge.using(key="eu").using(headers={"a": "b"}).send(ORDER, Decimal("9.90"))
    tasks["charge"].using(key="eu", headers={"a": "b"}).send(order=ORDER, amount=Decimal("9.90"))
    with flota.Worker(fleet.topic("shop").group("spy").handler(lambda job: jobs.put(job))):
        for job in (jobs.get(timeout=PATIENCE), jobs.get(timeout=PATIENCE)):
            assert job.data == {"order": str(ORDER), "amount": "9.90"}
            assert (job.key, job.headers) == ("eu", {"flota-task": "charge", "a": "b"})


def test_each_kind_of_parameter_is_bound(tasks: flota.Tasks) -> None:
    @tasks.task
    def call(a: int = 1, b: int = 2, /, self: int = 3, *, d: int = 4, **rest: Decimal) -> str:
        return f"{a} {b} {self} {d} {rest}"

    with flota.Worker(tasks):
        assert call.send().result(PATIENCE) == call() == "1 2 3 4 {}"
        assert call.send(5, self=6, d=7, rest=Decimal(8)).result(PATIENCE) == "5 2 6 7 {'rest': Decimal('8')}"
        assert tasks["call"].send(b=9).result(PATIENCE) == "1 9 3 4 {}"
    with pytest.raises(flota.InvalidInput, match="'a'"):
        call.send(1, a=Decimal(2))


def test_wrappers_partials_and_objects_keep_their_annotations(tasks: flota.Tasks) -> None:
    def scale(factor: int, price: Decimal) -> Decimal:
        return factor * price

    @functools.wraps(scale)
    def wrapper(*args: Any, **kwargs: Any) -> Decimal:
        return scale(*args, **kwargs)

    class Doubler:
        async def __call__(self, price: Decimal) -> Decimal:
            return 2 * price

    wrapped = tasks.task(wrapper)
    partial = tasks.task(functools.partial(scale, 2), name="partial")
    instance = tasks.task(Doubler(), name="object")
    with flota.Worker(tasks):
        sent = [wrapped.send(2, Decimal(3)), partial.send(Decimal(3)), instance.send(Decimal(3))]
        assert [repr(it.result(PATIENCE)) for it in sent] == ["Decimal('6')"] * 3


@pytest.mark.parametrize(
    ("args", "kwargs", "message"),
    [
        (("no UUID",), {}, "argument 'order' of the task charge: .*Invalid UUID"),
        ((), {}, "missing a required argument: 'order'"),
        ((ORDER,), {"tip": 1}, "unexpected keyword argument 'tip'"),
        ((ORDER, 1, None, 2), {}, "too many"),
        ((ORDER, True), {}, "argument 'count'"),
        ((ORDER, 0), {}, "argument 'count' .*>= 1"),
        ((ORDER,), {"login": Login(password=pydantic.SecretStr("hunter2"))}, "a secret would arrive as asterisks"),
    ],
)
def test_a_wrong_send_is_refused(tasks: flota.Tasks, args: Any, kwargs: Any, message: str) -> None:
    @tasks.task
    def charge(order: UUID, count: Annotated[int, msgspec.Meta(ge=1)] = 1, login: Login | None = None) -> None: ...

    with pytest.raises(flota.InvalidInput, match=message):
        charge.send(*args, **kwargs)


def test_a_task_by_name_takes_only_named_json_arguments(tasks: flota.Tasks) -> None:
    with pytest.raises(flota.InvalidInput, match="by name"):
        tasks["charge"].send(7)
    for wrong in (object(), float("inf"), Login(password=pydantic.SecretStr("hunter2"))):
        with pytest.raises(flota.InvalidInput, match="argument 'order'"):
            tasks["charge"].send(order=wrong)
    with pytest.raises(flota.InvalidInput, match="no function to call"):
        tasks["charge"]()


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (json.dumps({"order": str(ORDER), "tip": 1}).encode(), "the argument 'tip' is unknown"),
        (json.dumps({"order": str(ORDER), "return": 1}).encode(), "the argument 'return' is unknown"),
        (b"{}", "the argument 'order' is missing"),
        (b'{"order": 7}', "the argument 'order' is invalid: Expected `uuid`, got `int`"),
        (b'{"user": {"id": "secret"}}', "the argument 'user' is invalid: Input should be a valid UUID"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_unreadable_task_is_postponed(
    fleet: flota.Fleet, tasks: flota.Tasks, logged: Logged, body: bytes, reason: str
) -> None:
    @tasks.task
    def charge(order: UUID, user: User | None = None) -> None: ...

    id = send_raw(fleet, "charge", body)
    with flota.Worker(tasks):
        status = until(lambda: (it := tasks.status(id)).state == "retrying" and it)
        until(lambda: logged("task_unknown"))
    assert reason in status.error and "secret" not in status.error
    assert not logged("handler_failed")


@pytest.mark.parametrize(
    ("body", "outcome"),
    [
        (b'{"f1": [{"price": "1.10"}]}', "[Line(price=Decimal('1.10'))] 1 kept"),
        (b'{"\xc3\xa9": null, "__dict__": 2, "f1": []}', "[] 2 None"),
        (b'{"f1": [], "\\u00e9": "\\ud83d"}', "[] 1 \ud83d"),
        (b'{"f1": [], "f0": []}', "the argument 'f0' is unknown"),
        (b'{"__dict__": 2}', "the argument 'f1' is missing"),
        (b'{"f1": [], "__dict__": 0}', "the argument '__dict__' is invalid: Expected `int` >= 1"),
    ],
    ids=range(6),
)
def test_arguments_are_read_alike_with_and_without_pydantic(
    fleet: flota.Fleet, tasks: flota.Tasks, body: bytes, outcome: str
) -> None:
    @tasks.task
    def plain(f1: list[Line], __dict__: Annotated[int, msgspec.Meta(ge=1)] = 1, é: Any = "kept") -> Any:
        return f"{f1} {__dict__} {é}"

    @tasks.task
    def mixed(
        f1: list[Line], __dict__: Annotated[int, msgspec.Meta(ge=1)] = 1, é: Any = "kept", user: User | None = None
    ) -> Any:
        return plain(f1, __dict__, é)

    def outcome_of(id: str) -> Any:
        status = tasks.status(id)
        return status.result or (status.error or "").partition('": ')[2]

    with flota.Worker(tasks):
        for name in ("plain", "mixed"):
            assert until(functools.partial(outcome_of, send_raw(fleet, name, body))) == outcome


@pytest.mark.parametrize(
    "body",
    [b"", b"[7]", b'{"value": ', b'{"value": NaN}', b'{"value": "\xff"}', b'{"value": ' + b"[" * 200_000],
    ids=lambda it: it[:16],
)
def test_a_body_that_is_no_json_object_is_a_dead_letter_at_once(fleet: flota.Fleet, body: bytes) -> None:
    tasks = fleet.tasks("shop")
    tasks.task(lambda value=1: value, name="echo")
    with flota.Worker(tasks):
        status = tasks.wait(send_raw(fleet, "echo", body), PATIENCE)
    assert (status.state, status.attempt) == ("dead", 1)
    assert 'the arguments of the task "echo" are not' in (status.error or "")


def test_a_newer_worker_gets_a_postponed_task_as_its_first_attempt(fleet: flota.Fleet, tasks: flota.Tasks) -> None:
    tasks.task(lambda name: name, name="greet")
    newer = fleet.tasks("shop", max_deliveries=1)
    greet = newer.task(lambda name, loud=False: [loud, flota.current_job().attempt], name="greet")
    added = newer.task(lambda: [None, flota.current_job().attempt], name="added")
    with flota.Worker(tasks):
        sent: list[flota.Sent[Any]] = [greet.send("a", loud=True), added.send()]
        until(lambda: all(it.status().state == "retrying" for it in sent))
    with flota.Worker(newer):
        assert [it.result(PATIENCE) for it in sent] == [[True, 1], [None, 1]]


@pytest.mark.parametrize("error", [TypeError("missing 1 required argument"), msgspec.ValidationError("Expected `int`")])
def test_an_error_in_the_function_is_never_unreadable(tasks: flota.Tasks, logged: Logged, error: Exception) -> None:
    @tasks.task
    def fail() -> NoReturn:
        raise error

    with flota.Worker(tasks), pytest.raises(flota.CallFailed, match=type(error).__name__):
        fail.send().result(PATIENCE)
    assert not logged("task_unknown")


@pytest.mark.parametrize(("error", "reason"), [("reject", "banned"), ("other", "no database")])
def test_a_validator_can_reject_or_fail_a_task(tasks: flota.Tasks, error: str, reason: str) -> None:
    @tasks.task
    def guarded(value: Guarded) -> None: ...

    with flota.Worker(tasks), pytest.raises(flota.CallFailed, match=reason):
        tasks["guarded"].send(value={"error": error}).result(PATIENCE)


@pytest.mark.parametrize("result", [7, object(), "x" * 70_000], ids=["mistyped", "not JSON", "too large"])
def test_a_task_succeeds_without_a_result_that_cannot_be_stored(
    tasks: flota.Tasks, logged: Logged, result: Any
) -> None:
    @tasks.task
    def render() -> str:
        return result  # type: ignore[no-any-return]

    with flota.Worker(tasks), pytest.raises(flota.FlotaError) as raised:
        (sent := render.send()).result(PATIENCE)
    assert (type(raised.value), raised.value.code, sent.status().state) == (flota.FlotaError, "not_found", "done")
    assert len(until(lambda: logged("result_not_stored"))) == 1


def test_the_sender_checks_the_result_of_another_version(fleet: flota.Fleet, tasks: flota.Tasks) -> None:
    tasks.task(lambda: "many", name="count")

    @fleet.tasks("shop").task
    def count() -> int:
        return 1

    with flota.Worker(tasks), pytest.raises(flota.FlotaError, match="count is done, but .*Expected `int`") as raised:
        count.send().result(PATIENCE)
    assert raised.value.code == "invalid_reply"


def test_an_unusable_annotation_fails_the_send_and_the_worker(fleet: flota.Fleet) -> None:
    def hidden(share: Fraction) -> None: ...
    def opaque(lock: queue.Queue[int]) -> None: ...
    def opaque_result() -> flota.Fleet:
        return fleet

    cases: list[tuple[Any, str]] = [(hidden, "TYPE_CHECKING"), (opaque, "'lock'"), (opaque_result, "'return'")]
    for function, message in cases:
        tasks = fleet.tasks("shop")
        task = tasks.task(function)
        for use in (task.send, flota.Worker(tasks).run):
            with pytest.raises(flota.InvalidInput, match=message):
                use()

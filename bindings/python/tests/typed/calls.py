"""Read by mypy and pyright, and never run. Both report a `type: ignore` on a line that has no error."""

# pyright: strict, reportUnnecessaryTypeIgnoreComment=true

from decimal import Decimal
from typing import Any, assert_type
from uuid import UUID

import flota

tasks = flota.connect().tasks("shop", concurrency=8, partitions=2)
order, total = UUID(int=7), Decimal(1)


@tasks.task
def charge(order: UUID, amount: Decimal) -> Decimal:
    return amount


@tasks.task(max_deliveries=9, retry={"base": "1s"})
def resize(name: str, /, *, width: int = 800) -> list[str]:
    return [name] * width


@tasks.task
async def mail(to: str) -> int:
    return len(to)


@tasks.task(cron="0 3 * * *")
async def report(days: int = 1) -> None:
    print(days)


@tasks.task
def loose(count: int) -> Any:
    return count


async def right() -> None:
    assert_type(charge(order, total), Decimal)
    assert_type(await mail("a"), int)
    assert_type(charge.send(order, amount=total), flota.Sent[Decimal])
    assert_type(charge.using(delay="1h", unique="7").send(order, total).result(), Decimal)
    assert_type(resize.send("a", width=1).result(timeout=30), list[str])
    assert_type(await (await resize.asend("a")).aresult(), list[str])
    assert_type(mail.send("a").result(), int)
    assert_type(await (await mail.using(key="eu").asend("a")).aresult(), int)
    assert_type(report.send(), flota.Sent[None])
    assert_type(report.send().status(), flota.JobStatus)
    tasks["charge"].send(order=order).result()
    flota.Worker(tasks)


async def wrong() -> None:
    charge("7", total)  # type: ignore[arg-type]
    charge.send("7", total)  # type: ignore[arg-type]
    charge.send(order)  # type: ignore[call-arg]
    charge.send(order, total, tip=1)  # type: ignore[call-arg]
    charge.using(delay=1).send(order, "1")  # type: ignore[arg-type]
    charge.using(countdown=1)  # type: ignore[call-arg]
    await charge.asend(order, 1.5)  # type: ignore[arg-type]
    resize.send("a", 1)  # type: ignore[call-arg]
    resize.send(name="a")  # type: ignore[call-arg]
    mail.send(7)  # type: ignore[call-overload]
    await mail.asend()  # type: ignore[call-overload]
    report.send(days="1")  # type: ignore[call-overload]
    loose.send("1")  # type: ignore[call-overload]
    mail.send("a").result().upper()  # type: ignore[attr-defined]
    tasks.task(max_retries=3)  # type: ignore[call-overload]
    flota.connect().tasks("shop", dedupe="1h")  # type: ignore[call-arg]

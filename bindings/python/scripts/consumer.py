"""An application with its tests, which smoke.py runs on an installed package."""

import asyncio
from dataclasses import dataclass
from importlib import metadata
from typing import TYPE_CHECKING

import pytest

import flota


@dataclass
class Order:
    id: int


fleet = flota.connect()
orders = fleet.topic("orders", Order)
billing = orders.group("billing", track="10m")


@billing.handler
def bill(job: flota.Job[Order]) -> int:
    return job.data.id * 2


if TYPE_CHECKING:
    # If the package's types were missing, `mypy --strict` would report the comment as unused.
    orders.send("not an order")  # type: ignore[arg-type]


@pytest.mark.usefixtures("flota_brokers")
def test_a_worker_handles_sync_and_async_sends() -> None:
    with flota.Worker(bill):
        sent = [orders.send(Order(1)), asyncio.run(orders.asend(Order(2)))]
        assert [billing.wait(stored.id, timeout=120).result for stored in sent] == [2, 4]


def test_the_package_has_its_licences_its_stub_and_one_library() -> None:
    names = [file.name for file in metadata.files("flota") or []]
    assert {"LICENSE-APACHE", "LICENSE-MIT", "_native.pyi"} <= set(names)
    assert [name for name in names if name.endswith(".so")] == ["_native.abi3.so"]

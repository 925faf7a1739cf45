"""Runs both versions of examples/shop against Redis, with the same calls and the same expected results."""

import runpy
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from processes import PATIENCE, python, redis_server, until

import flota

SHOP = Path(__file__).parents[3] / "examples/shop"
ORDER, MAIL = UUID(int=7), "a@example.com"
# The arguments and the result of each function.
CALLS: dict[str, tuple[tuple[object, ...], object]] = {
    "send_welcome": ((MAIL,), f"{MAIL}: Welcome"),
    "send_receipt": ((MAIL, Decimal("9.9")), f"{MAIL}: You paid 9.90"),
    "send_login_code": (("555", "0042"), "555: Your code is 0042"),
    "send_cart_reminder": ((MAIL, ["tea", "mug"]), f"{MAIL}: Still in your cart: tea, mug"),
    "charge": ((ORDER, Decimal("9.9")), Decimal("9.90")),
    "refund": ((ORDER, Decimal("9.9")), Decimal("-9.90")),
    "check_stock": (("mug", 4), False),
    "ship": ((ORDER, date(2030, 1, 2), MAIL), "20300102-000007"),
    "send_tracking": ((MAIL, "p1"), f"{MAIL}: Your parcel is p1"),
    "call_webhook": (("https://example.com", {"type": "paid"}), 200),
    "resize_image": (("mug.png",), "files/800/mug.png"),
    "render_invoice": ((ORDER,), f"files/{ORDER.hex}.pdf"),
    "export_orders": ((["may", "june"],), ["files/may.csv", "files/june.csv"]),
    "expire_carts": ((), "purged carts"),
    "daily_report": ((), "sales@example.com: files/report.csv"),
}
RESULTS = {name: result for name, (_, result) in CALLS.items()}


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    with redis_server() as server:
        monkeypatch.syspath_prepend(SHOP)
        monkeypatch.setenv("FLOTA_BROKERS", server.address)
        monkeypatch.setenv("REDIS_URL", f"redis://{server.address}")
        yield server.address


def test_flota_runs_every_kind(broker: str) -> None:
    shop = runpy.run_module("shop")
    assert {name for name, it in shop.items() if isinstance(it, flota.Task)} == set(CALLS)
    with flota.Fleet(shop["tasks"]._connection), python("-m", "flota", "shop:tasks", brokers=broker, cwd=SHOP):
        sent = {name: shop[name].send(*args) for name, (args, _) in CALLS.items()}
        assert {name: it.result(PATIENCE) for name, it in sent.items()} == RESULTS
        with pytest.raises(flota.CallFailed, match="declined"):
            shop["charge"].send(ORDER, Decimal(5000)).result(PATIENCE)
        throttled = shop["call_webhook"].send("https://busy.example.com", {})
        until(lambda: throttled.status().state == "retrying")


def test_celery_runs_every_kind(broker: str, tmp_path: Path) -> None:
    pytest.importorskip("celery")
    shop: dict[str, Any] = runpy.run_module("shop_celery")
    app = shop["app"]
    assert {it["task"] for it in app.conf.beat_schedule.values()} == {shop[it].name for it in list(CALLS)[-2:]}
    command = ("-m", "celery", "-A", "shop_celery", "worker", "--concurrency", "1", "--beat", "-s", tmp_path / "beat")
    with python(*command, brokers=broker, cwd=SHOP):
        sent = {name: shop[name].delay(*args) for name, (args, _) in CALLS.items()}
        assert {name: it.get(PATIENCE) for name, it in sent.items()} == RESULTS
        with pytest.raises(shop["services"].Declined):
            shop["charge"].delay(ORDER, Decimal(5000)).get(PATIENCE)
        throttled = shop["call_webhook"].delay("https://busy.example.com", {})
        until(lambda: throttled.state == "RETRY")
        throttled.forget()


def test_the_flota_version_is_not_longer() -> None:
    ours, theirs = ((SHOP / name).read_text() for name in ("shop.py", "shop_celery.py"))
    assert ours.count("\n@tasks.task") == theirs.count("\n@app.task") == len(CALLS) == 15
    assert ours.count("\n") <= theirs.count("\n")
    assert len(ours) <= len(theirs)

"""A shop's tasks on Flota. Run them with `python -m flota shop:tasks`."""

from datetime import date
from decimal import Decimal
from uuid import UUID

import services

import flota

tasks = flota.connect().tasks("shop")


@tasks.task
def send_welcome(email: str) -> str:
    return services.notify(email, "Welcome")


@tasks.task
def send_receipt(email: str, total: Decimal) -> str:
    return services.notify(email, f"You paid {total:.2f}")


@tasks.task(max_deliveries=3, retry={"cap": "10s"})
def send_login_code(phone: str, code: str) -> str:
    return services.notify(phone, f"Your code is {code}")


@tasks.task(max_deliveries=1)
def send_cart_reminder(email: str, products: list[str]) -> str:
    return services.notify(email, f"Still in your cart: {', '.join(products)}")


@tasks.task(max_deliveries=9)
def charge(order: UUID, amount: Decimal) -> Decimal:
    try:
        return services.pay(order, amount)
    except services.Declined as error:
        raise flota.Reject("declined") from error


@tasks.task(retry={"base": "1m"})
def refund(order: UUID, amount: Decimal) -> Decimal:
    return services.pay(order, -amount)


@tasks.task(handler_timeout="10s")
def check_stock(product: str, count: int = 1) -> bool:
    return services.available(product, count)


@tasks.task
def ship(order: UUID, day: date, email: str) -> str:
    parcel = services.book_parcel(order, day)
    send_tracking.send(email, parcel)
    return parcel


@tasks.task
def send_tracking(email: str, parcel: str) -> str:
    return services.notify(email, f"Your parcel is {parcel}")


@tasks.task(handler_timeout="30s")
def call_webhook(url: str, event: dict[str, str]) -> int:
    try:
        return services.post(url, event)
    except services.Throttled as error:
        raise flota.Retry("throttled", after=60) from error


@tasks.task(max_deliveries=2, handler_timeout="1m")
def resize_image(name: str, *, width: int = 800) -> str:
    return services.store(f"{width}/{name}")


@tasks.task(name="invoices.render")
def render_invoice(order: UUID) -> str:
    return services.store(f"{order.hex}.pdf")


@tasks.task(handler_timeout="30m")
def export_orders(months: list[str]) -> list[str]:
    files = []
    for done, month in enumerate(months):
        flota.current_job().progress(100 * done / len(months))
        files.append(services.store(f"{month}.csv"))
    return files


@tasks.task(every="15m", max_deliveries=1)
def expire_carts() -> str:
    return services.purge("carts")


@tasks.task(cron="0 3 * * *", zone="Europe/Madrid")
def daily_report() -> str:
    return services.notify("sales@example.com", services.store("report.csv"))

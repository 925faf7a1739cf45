"""The same tasks on Celery. Run them with `celery -A shop_celery worker --beat`."""

import os
from datetime import date
from decimal import Decimal
from uuid import UUID

import services
from celery import Celery, Task
from celery.schedules import crontab


class Retried(Task):
    autoretry_for = (Exception,)
    max_retries = 19
    retry_backoff = 1
    retry_backoff_max = 3600


app = Celery("shop", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"], task_cls=Retried)
app.conf.update(task_acks_late=True, task_soft_time_limit=600, timezone="Europe/Madrid")
app.conf.beat_schedule = {
    "carts": {"task": "shop_celery.expire_carts", "schedule": 15 * 60},
    "report": {"task": "shop_celery.daily_report", "schedule": crontab(hour=3, minute=0)},
}


@app.task
def send_welcome(email: str) -> str:
    return services.notify(email, "Welcome")


@app.task
def send_receipt(email: str, total: Decimal) -> str:
    return services.notify(email, f"You paid {total:.2f}")


@app.task(max_retries=2, retry_backoff_max=10)
def send_login_code(phone: str, code: str) -> str:
    return services.notify(phone, f"Your code is {code}")


@app.task(max_retries=0)
def send_cart_reminder(email: str, products: list[str]) -> str:
    return services.notify(email, f"Still in your cart: {', '.join(products)}")


@app.task(max_retries=8, dont_autoretry_for=(services.Declined,))
def charge(order: UUID, amount: Decimal) -> Decimal:
    return services.pay(order, amount)


@app.task(retry_backoff=60)
def refund(order: UUID, amount: Decimal) -> Decimal:
    return services.pay(order, -amount)


@app.task(soft_time_limit=10)
def check_stock(product: str, count: int = 1) -> bool:
    return services.available(product, count)


@app.task
def ship(order: UUID, day: date, email: str) -> str:
    parcel = services.book_parcel(order, day)
    send_tracking.delay(email, parcel)
    return parcel


@app.task
def send_tracking(email: str, parcel: str) -> str:
    return services.notify(email, f"Your parcel is {parcel}")


@app.task(bind=True, soft_time_limit=30)
def call_webhook(self: Task, url: str, event: dict[str, str]) -> int:
    try:
        return services.post(url, event)
    except services.Throttled as error:
        raise self.retry(exc=error, countdown=60) from error


@app.task(max_retries=1, soft_time_limit=60)
def resize_image(name: str, *, width: int = 800) -> str:
    return services.store(f"{width}/{name}")


@app.task(name="invoices.render")
def render_invoice(order: UUID) -> str:
    return services.store(f"{order.hex}.pdf")


@app.task(bind=True, soft_time_limit=1800)
def export_orders(self: Task, months: list[str]) -> list[str]:
    files = []
    for done, month in enumerate(months):
        self.update_state(state="PROGRESS", meta={"percent": 100 * done / len(months)})
        files.append(services.store(f"{month}.csv"))
    return files


@app.task(max_retries=0)
def expire_carts() -> str:
    return services.purge("carts")


@app.task
def daily_report() -> str:
    return services.notify("sales@example.com", services.store("report.csv"))

"""Stands in for the shop's database, mail server, payment provider and carrier. Both versions of the tasks call it."""

from datetime import date
from decimal import Decimal
from uuid import UUID

CARD_LIMIT = Decimal(1000)
STOCK = {"tea": 40, "mug": 3}


class Declined(Exception):
    """The payment provider has refused the card."""


class Throttled(Exception):
    """A partner asks for a pause of a minute."""


def notify(to: str, text: str) -> str:
    return f"{to}: {text}"


def pay(order: UUID, amount: Decimal) -> Decimal:
    if amount > CARD_LIMIT:
        raise Declined(f"the card of order {order} is over its limit")
    return amount.quantize(Decimal("0.01"))


def available(product: str, count: int) -> bool:
    return STOCK[product] >= count


def book_parcel(order: UUID, day: date) -> str:
    return f"{day:%Y%m%d}-{order.hex[-6:]}"


def post(url: str, event: dict[str, str]) -> int:
    if "busy" in url:
        raise Throttled(url)
    return 200 if event else 204


def store(name: str) -> str:
    return f"files/{name}"


def purge(table: str) -> str:
    return f"purged {table}"

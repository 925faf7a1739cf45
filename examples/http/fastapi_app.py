"""A handler in FastAPI. README.md has the commands."""

from typing import Annotated
from urllib.parse import unquote

from fastapi import FastAPI, Header
from pydantic import BaseModel

app = FastAPI()


class Order(BaseModel):
    order: int


@app.post("/orders")
def bill(body: Order, tenant: Annotated[str, Header(alias="Flota-Header-tenant_id")] = "") -> dict[str, int | str]:
    """FastAPI answers an invalid body with 422, which dead-letters the message."""
    return {"order": body.order, "tenant": unquote(tenant)}

"""A handler in Flask. README.md has the commands."""

from urllib.parse import unquote

from flask import Flask, request
from flask.typing import ResponseReturnValue

app = Flask(__name__)


@app.post("/orders")
def bill() -> ResponseReturnValue:
    match request.get_json():
        case {"order": int(order)}:
            # gunicorn drops header names with an underscore, so read the encoded spelling.
            return {"order": order, "tenant": unquote(request.headers.get("Flota-Header-tenant%5Fid", ""))}
        case _:
            return "expected an order number", 422

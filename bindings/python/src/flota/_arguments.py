"""Passes options to the bridge, which checks their names and values, and checks the arguments that stay in Python."""

import json
import math
import os
from collections.abc import Mapping
from datetime import datetime, timedelta
from uuid import UUID

from . import _native
from ._errors import checked, invalid

MAX_DEPTH = 3


def encode_options(options: Mapping[str, object]) -> str:
    """Returns the options as JSON, without those that are None."""
    return json.dumps(_to_json(options, 0)) if options else ""


def _to_json(value: object, depth: int) -> object:
    if isinstance(value, str) or isinstance(value, (int, float)) and abs(value) < 1e300:
        return value
    if depth < MAX_DEPTH and isinstance(value, Mapping) and all(isinstance(name, str) for name in value):
        return {name: _to_json(item, depth + 1) for name, item in value.items() if item is not None}
    if depth < MAX_DEPTH and isinstance(value, (list, tuple)):
        return [_to_json(item, depth + 1) for item in value]
    if isinstance(value, timedelta):
        return {"$duration": value.total_seconds()}
    if isinstance(value, datetime):
        is_naive = value.utcoffset() is None
        return {"$other": ["a naive datetime"]} if is_naive else {"$date": math.ceil(value.timestamp() * 1000)}
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    return str(value) if isinstance(value, UUID) else {"$other": [describe(value)]}


def to_seconds(duration: object, name: str = "after") -> float | None:
    with checked():
        try:
            return _native.delay(encode_options({"after": duration}))
        except _native.Refused as refused:
            raise _native.Refused(refused.args[0].replace("after", name, 1)) from None


def expect_text(value: object, what: str) -> str:
    if not isinstance(value, str):
        raise invalid(f"{what} must be a str, not {describe(value)}")
    try:
        return value.encode().decode()
    except UnicodeError:
        raise invalid(f"{what} is not well-formed Unicode") from None


def expect_id(value: object) -> str:
    return str(value) if isinstance(value, UUID) else expect_text(value, "the id")


def describe(value: object) -> str:
    """Names a value without its contents, which may be large or secret."""
    is_small = value is None or isinstance(value, float) or isinstance(value, int) and value.bit_length() < 64
    return repr(value) if is_small else f"a value of type {type(value).__name__}"

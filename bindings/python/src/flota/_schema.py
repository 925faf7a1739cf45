"""The declared type of a JSON body. Pydantic reads the types that use any part of it, and msgspec reads the others."""

import dataclasses
import json
import typing
from collections.abc import Callable, Mapping
from datetime import datetime
from functools import partial
from typing import Any

import msgspec

from ._arguments import describe


class Schema:
    parse: Callable[[bytes], Any]
    dump: Callable[[object], str]
    msgspec_type: Any = None
    """`None` if Pydantic reads the type."""

    def __init__(self, annotation: Any) -> None:
        annotation = getattr(annotation, "__value__", annotation)  # Of a `type` statement.
        if _needs_pydantic(annotation, set()):
            from pydantic import TypeAdapter

            adapter = TypeAdapter(annotation)
            adapter.validator.title  # noqa: B018  # Fails for an unresolved forward reference.
            self.parse = adapter.validate_json
            self.dump = lambda data: adapter.dump_json(data, by_alias=True, round_trip=True, warnings=False).decode()
        else:
            _check_classes(msgspec.inspect.type_info(annotation), set())
            self.parse, self.dump = msgspec.json.Decoder(annotation).decode, dump_any
            self.msgspec_type = annotation


def dump_any(data: object) -> str:
    """Also accepts the values that only a declared type can restore, such as dates."""
    return dump_plain(_simplify(data))


def explain_mismatch(error: Exception) -> str:
    """Returns one line, without the values that Pydantic would quote, which may be secret."""
    if type(error).__module__.startswith("pydantic") and hasattr(error, "errors"):
        return "; ".join(f"{it['msg']} - at `{'.'.join(map(str, ('$', *it['loc'])))}`" for it in error.errors())
    return " ".join(str(error).split())


def find_change(sent: Any, received: Any, path: str = "$") -> str | None:
    """Returns the path of a value that does not survive encoding and parsing, such as a masked secret."""
    if (sent == received) is True:
        return None
    parts: list[tuple[object, object, object]]
    if (names := _field_names(sent)) is not None:
        get = received.get if isinstance(received, Mapping) else partial(getattr, received)
        # A receiver of the base class ignores the fields of a subclass.
        names = _field_names(received) or names if isinstance(sent, type(received)) else names
        parts = [(name, getattr(sent, name, ...), get(name, ...)) for name in names]
    elif isinstance(sent, Mapping) and isinstance(received, Mapping) and len(sent) == len(received):
        pairs = zip(sent.items(), received.values(), strict=True)
        parts = [(name, value, received.get(name, in_place)) for (name, value), in_place in pairs]
    elif isinstance(sent, Mapping) and (names := _field_names(received)) is not None:
        # A dict is raw input, whose JSON values validators may convert.
        raw = (str, int, float, dict, list, type(None))
        parts = [(name, sent[name], getattr(received, name)) for name in names if not isinstance(sent.get(name), raw)]
    elif isinstance(sent, (list, tuple)) and isinstance(received, (list, tuple)) and len(sent) == len(received):
        parts = [(index, *pair) for index, pair in enumerate(zip(sent, received, strict=True))]
    elif isinstance(sent, datetime) and isinstance(received, datetime):
        # A time in the repeated hour of autumn equals none of another zone.
        return None if sent.timestamp() == received.timestamp() else path
    else:
        # Plain JSON may become the declared type.
        is_plain = isinstance(sent, (str, int, float, list, tuple, dict))
        return None if is_plain and received not in (None, ...) and not isinstance(sent, type(received)) else path
    return next(filter(None, (find_change(first, second, f"{path}.{name}") for name, first, second in parts)), None)


def has_secret(value: Any) -> bool:
    """Returns whether a value holds one that Pydantic masks."""
    if (names := _field_names(value)) is not None:
        return any(has_secret(getattr(value, name, None)) for name in names)
    parts = value.values() if isinstance(value, Mapping) else value if isinstance(value, (list, tuple, set)) else ()
    return hasattr(value, "get_secret_value") or any(map(has_secret, parts))


def _field_names(value: Any) -> list[str] | None:
    if hasattr(type(value), "model_fields"):
        return [name for name, field in type(value).model_fields.items() if not field.exclude]
    if dataclasses.is_dataclass(type(value)):
        return [field.name for field in dataclasses.fields(value) if field.init and field.compare]
    return list(value.__struct_fields__) if isinstance(value, msgspec.Struct) else None


def _needs_pydantic(node: Any, seen: set[type]) -> bool:
    origin = str(getattr(node, "__module__", ""))
    if hasattr(node, "__pydantic_validator__") or origin.startswith(("pydantic", "annotated_types")):
        return True
    parts = typing.get_args(node)
    if isinstance(node, type) and (dataclasses.is_dataclass(node) or hasattr(node, "__total__")) and node not in seen:
        seen.add(node)
        parts = tuple(typing.get_type_hints(node, include_extras=True).values())
    return any(_needs_pydantic(part, seen) for part in parts)


def _check_classes(node: object, seen: set[int]) -> None:
    if isinstance(node, msgspec.inspect.CustomType) and node.cls is not object:
        raise TypeError(f"{node.cls!r} is not a JSON type, a dataclass or a Pydantic 2 model")
    if isinstance(node, (tuple, msgspec.Struct)) and id(node) not in seen:
        seen.add(id(node))
        for part in node if isinstance(node, tuple) else msgspec.structs.astuple(node):
            _check_classes(part, seen)


def _simplify(value: object) -> object:
    return msgspec.to_builtins(value, str_keys=True, enc_hook=_simplify_foreign)


def _simplify_foreign(value: Any) -> object:
    if hasattr(type(value), "model_fields"):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    if isinstance(value, (str, int, float)):
        return json.loads(dump_plain(value))
    raise TypeError(f"it contains {describe(value)}")


def _simplify_record(value: object) -> object:
    """Without a type, a date, a set or bytes would arrive as something else."""
    if _field_names(value) is not None:
        return _simplify(value)
    raise TypeError(f"it contains {describe(value)}; convert that, or declare a type such as a dataclass or bytes")


# The encoder of msgspec would turn NaN into null.
dump_plain = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_simplify_record
).encode

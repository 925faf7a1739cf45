"""Converts between values and bodies. A body never chooses the class that it becomes."""

import codecs
import dataclasses
import json
import typing
from collections.abc import Callable
from functools import cached_property
from typing import Any

import msgspec

from ._arguments import describe, expect_text
from ._errors import invalid
from ._verdicts import Reject


class Codec:
    def __init__(self, annotation: Any, format: str | None) -> None:
        self.format = format if format is not None else "bytes" if annotation is bytes else "json"
        self._type = None if annotation in (Any, object) else annotation
        if not (self._type is None or callable(self._type) or typing.get_origin(self._type)):
            raise invalid(f"the type must be a class, not {describe(annotation)}; pass options as keyword arguments")
        if self.format in ("text", "bytes") and self._type not in (None, str if self.format == "text" else bytes):
            raise invalid(f"the format {self.format!r} cannot be combined with the type {annotation!r}")

    def check(self) -> None:
        """Fails for a type that no body could have, which would make every job a dead letter."""
        _ = self._parse

    def encode(self, data: object) -> bytes:
        if self.format == "text":
            return expect_text(data, "a body with the format 'text'").encode()
        if self.format == "bytes":
            if isinstance(data, (bytes, bytearray, memoryview)):
                return bytes(data)
            raise invalid(f"a body with the format 'bytes' must be bytes, not {describe(data)}")
        if self._type is None:
            return _dump(_untyped, data)
        body, parse = _dump(_typed, data), self._parse
        try:
            parse(body)
        except Exception as error:
            raise invalid(f"the body is not a valid {getattr(self._type, '__name__', self._type)}: {error}") from error
        return body

    def encode_returned(self, data: object) -> bytes:
        """Like `encode`, for what a function returns, which may be nothing."""
        return b"" if data is None and self.format != "json" else self.encode(data)

    def decode(self, body: bytes) -> Any:
        """Raises `Reject` if the body is not what the type and the format expect."""
        if self.format != "json":
            return body if self.format == "bytes" else _text(body)
        body, parse = body.removeprefix(codecs.BOM_UTF8), self._parse
        try:
            return parse(body)
        except (ValueError, RecursionError, msgspec.DecodeError) as error:
            reason = " ".join(str(error).split())
        # This tells a wrong shape from wrong syntax, and accepts the lone surrogates that JavaScript can send.
        value = _load(_text(body))
        if self._type is not None:
            raise Reject(f"the body is invalid: {reason}")
        return value

    @cached_property
    def _parse(self) -> Callable[[bytes], Any]:
        """Built on first use, when the type's forward references can be resolved."""
        if self._type is None:
            return msgspec.json.decode
        try:
            if _is_model(self._type):
                self._type.model_rebuild()
                return typing.cast(Callable[[bytes], Any], self._type.model_validate_json)
            _check_classes(msgspec.inspect.type_info(self._type), set())
            return msgspec.json.Decoder(self._type, dec_hook=_load_model).decode
        except (TypeError, NameError) as error:
            raise invalid(f"cannot use {self._type!r} as the type of a body: {error}") from None


def encode_result(result: object) -> bytes:
    return b"" if result is None else result if isinstance(result, bytes) else _dump(_typed, result)


def decode_result(result: bytes) -> Any:
    """Workers in other languages can store any bytes."""
    value: Any = result or None
    try:
        value = value and _text(value)
        return value and _load(value)
    except Reject:
        return value


def _check_classes(node: object, seen: set[int]) -> None:
    if isinstance(node, msgspec.inspect.CustomType) and node.cls is not object and not _is_model(node.cls):
        raise TypeError(f"{node.cls!r} is not a JSON type, a dataclass or a Pydantic 2 model")
    if isinstance(node, (tuple, msgspec.Struct)) and id(node) not in seen:
        seen.add(id(node))
        for part in node if isinstance(node, tuple) else msgspec.structs.astuple(node):
            _check_classes(part, seen)


def _is_model(annotation: object) -> bool:
    return isinstance(annotation, type) and hasattr(annotation, "model_validate_json")


def _load_model(annotation: Any, value: object) -> object:
    return annotation.model_validate_json(json.dumps(value)) if _is_model(annotation) else value


def _dump_model(value: Any) -> object:
    if not _is_model(type(value)):
        raise TypeError(f"{describe(value)} is not supported")
    return value.model_dump(mode="json", by_alias=True, round_trip=True)


def _simplify(value: object) -> object:
    return msgspec.to_builtins(value, str_keys=True, enc_hook=_dump_model)


def _simplify_record(value: object) -> object:
    """Without a type, a date, a set or bytes would arrive as something else."""
    if dataclasses.is_dataclass(value) or _is_model(type(value)):
        return _simplify(value)
    raise TypeError(f"it contains {describe(value)}; convert that, or declare a type such as a dataclass or bytes")


# The encoder of msgspec would turn NaN into null.
_untyped = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_simplify_record).encode


def _typed(data: object) -> str:
    return _untyped(_simplify(data))


def _dump(encode: Callable[[object], str], data: object) -> bytes:
    try:
        # A lone surrogate becomes a valid escape.
        return encode(data).encode("utf-8", "backslashreplace")
    except (TypeError, ValueError, RecursionError) as error:
        raise invalid(f"cannot encode the value as JSON: {error}") from None


def _text(body: bytes) -> str:
    try:
        return body.decode()
    except UnicodeError:
        raise Reject("the body is not UTF-8") from None


def _load(text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise Reject(f"the body is not JSON: {error}") from None

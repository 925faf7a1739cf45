"""Converts between values and bodies. A body never chooses the class that it becomes."""

import codecs
import json
from collections.abc import Callable
from functools import cached_property
from typing import Any

import msgspec

from ._arguments import describe, expect_text
from ._errors import InvalidInput, invalid
from ._native import is_plain
from ._schema import Schema, dump_any, dump_plain, explain_mismatch, find_change, has_secret
from ._verdicts import Reject

PARSE_ERRORS = (ValueError, RecursionError, msgspec.DecodeError)


class Codec:
    def __init__(self, annotation: Any, format: str | None, noun: str = "body") -> None:
        self._noun = noun
        self.format = format if format is not None else "bytes" if annotation is bytes else "json"
        self._type = None if annotation in (Any, object) else annotation
        self.is_typed = self._type is not None
        if isinstance(annotation, (str, int, dict, list)):
            raise invalid(f"the type must be a class, not {describe(annotation)}; pass options as keyword arguments")
        if self.format in ("text", "bytes") and self._type not in (None, str if self.format == "text" else bytes):
            raise invalid(f"the format {self.format!r} cannot be combined with the type {annotation!r}")

    def check(self) -> None:
        """Fails for a type that no body could have, which would make every job a dead letter."""
        _ = self._schema

    def encode(self, data: object) -> bytes:
        if self.format == "text":
            return expect_text(data, "a body with the format 'text'").encode()
        if self.format == "bytes":
            if isinstance(data, (bytes, bytearray, memoryview)):
                return bytes(data)
            raise invalid(f"a body with the format 'bytes' must be bytes, not {describe(data)}")
        if self._schema is None:
            # msgspec is much faster, but also accepts values that it cannot restore, such as dates and NaN.
            try:
                body = msgspec.json.encode(data)
                if is_plain(data) or msgspec.json.decode(body) == data:
                    return body
            except Exception:
                pass
            return _without_secret(_dump(dump_plain, data), data)
        dump = self._schema.dump
        body = encode_any(data) if dump is dump_any else _without_secret(_dump(dump, data), data)
        try:
            received = self._schema.parse(body)
        except Exception as error:
            raise invalid(f"the {self._noun} does not fit {self._type!r}: {explain_mismatch(error)}") from None
        if path := find_change(data, received):
            raise invalid(f"`{path}` would arrive changed; check its type, aliases and validators in {self._type!r}")
        return body

    def encode_returned(self, data: object) -> bytes:
        """Like `encode`, for what a function returns, which may be nothing."""
        try:
            return b"" if data is None and self.format != "json" else self.encode(data)
        except InvalidInput as error:
            raise invalid(f"cannot send what the handler has returned: {error}") from None

    def decode(self, body: bytes) -> Any:
        """Raises `Reject` if the body is not what the type and the format expect."""
        if self.format != "json":
            return body if self.format == "bytes" else _text(body)
        body, parse = body.removeprefix(codecs.BOM_UTF8), self._schema.parse if self._schema else msgspec.json.decode
        try:
            return parse(body)
        except PARSE_ERRORS as error:
            reason = explain_mismatch(error)
        # This tells a wrong shape from wrong syntax, and accepts the lone surrogates that JavaScript can send.
        value = _load(_text(body))
        if self._type is not None:
            raise Reject(f"the body is invalid: {reason}")
        return value

    @property
    def parse(self) -> Callable[[bytes], Any]:
        """Reads JSON, and raises one of `PARSE_ERRORS` if it does not fit. A validator's other errors pass."""
        return self._schema.parse if self._schema else parse_any

    @property
    def msgspec_type(self) -> Any:
        """The type that msgspec reads as `parse` does, or `None` if there is none."""
        return self._schema.msgspec_type if self._schema else Any

    @cached_property
    def _schema(self) -> Schema | None:
        """Built on first use, when the type's forward references can be resolved."""
        try:
            return None if self._type is None else Schema(self._type)
        except Exception as error:
            raise invalid(f"cannot use {self._type!r} as the type of a {self._noun}: {error}") from None


def encode_any(data: object) -> bytes:
    """Returns JSON, also for the values that only a declared type can restore."""
    if is_plain(data):
        try:
            return msgspec.json.encode(data)
        except ValueError:
            pass  # A lone surrogate.
    return _without_secret(_dump(dump_any, data), data)


def parse_any(body: bytes) -> Any:
    try:
        return msgspec.json.decode(body)
    except msgspec.DecodeError:
        # This accepts the lone surrogates that JavaScript can send.
        return json.loads(body.decode())


def encode_result(result: object) -> bytes:
    return b"" if result is None else result if isinstance(result, bytes) else _dump(dump_any, result)


def decode_result(result: bytes) -> Any:
    """Workers in other languages can store any bytes."""
    value: Any = result or None
    try:
        value = value and _text(value)
        return value and _load(value)
    except Reject:
        return value


def _dump(encode: Callable[[object], str], data: object) -> bytes:
    try:
        # A lone surrogate becomes a valid escape.
        return encode(data).encode("utf-8", "backslashreplace")
    except (TypeError, ValueError, RecursionError) as error:
        raise invalid(f"cannot encode the value as JSON: {error}") from None


def _without_secret(body: bytes, data: object) -> bytes:
    if b'"**********"' in body and has_secret(data):
        raise invalid("a secret would arrive as asterisks; send a reference to it, or give its field a serializer")
    return body


def _text(body: bytes) -> str:
    try:
        return body.decode()
    except UnicodeError:
        raise Reject("the body is not UTF-8") from None


def _load(text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise Reject(f"the body is not JSON: {error if text.strip() else 'it is empty'}") from None

"""Converts between the calls of a task's function and the JSON objects of their arguments."""

from __future__ import annotations

import functools
import inspect
import typing
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping
from inspect import Parameter
from typing import Any

import msgspec
from msgspec import NODEFAULT, UNSET

from ._codec import PARSE_ERRORS, Codec, encode_any, parse_any
from ._errors import InvalidInput, invalid
from ._schema import explain_mismatch
from ._verdicts import Unreadable

NO_RESULT = (typing.NoReturn, getattr(typing, "Never", typing.NoReturn))

_split = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class Signature:
    """Each parameter has its own codec, so one function can mix dataclasses, msgspec and Pydantic."""

    def __init__(self, name: str, function: Callable[..., object]) -> None:
        self.name, self.function, self._signature = name, function, _signature_of(function)
        parameters = self._signature.parameters.values()
        for it in parameters:
            if it.kind is Parameter.VAR_POSITIONAL:
                raise invalid(f"the task {name} cannot take *{it.name}, because arguments are sent by name; use a list")
        self._positional_only = [it for it in parameters if it.kind is Parameter.POSITIONAL_ONLY]
        self._rest = next((it.name for it in parameters if it.kind is Parameter.VAR_KEYWORD), None)
        self.required = {it.name for it in parameters if it.default is Parameter.empty and it.name != self._rest}

    def check(self) -> None:
        """Fails for an annotation that no value could fit, which would postpone every task."""
        _ = self._codecs, self._parse_all

    def encode(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        """Leaves out defaults, so that a worker without a new parameter can still run the task."""
        codecs = self._codecs
        try:
            given = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise invalid(f"cannot send the task {self.name}: {error}") from None
        rest = given.pop(self._rest, {}) if self._rest else {}
        for it in self._positional_only:
            if it.name in rest:
                raise invalid(f"cannot send the task {self.name}: {it.name!r} also names a positional-only parameter")
        fields = [(name, value, codecs[name].encode) for name, value in given.items()]
        if self._rest:
            fields += [(name, value, codecs[self._rest].encode) for name, value in rest.items()]
        return _join(self.name, fields)

    def decode(self, body: bytes) -> dict[str, Any]:
        """Returns the arguments by name, or raises `Unreadable`."""
        if self._parse_all:
            try:
                pairs = zip(self._parsers, msgspec.structs.astuple(self._parse_all(body)), strict=True)
                return {name: value for name, value in pairs if value is not UNSET}
            except PARSE_ERRORS:
                pass  # The loop names the argument, and accepts lone surrogates.
        arguments, parsers = _fields(body), self._parsers
        for name, text in arguments.items():
            if (parse := parsers.get(name) or parsers.get(self._rest or "")) is None:
                raise Unreadable(f"the argument {name!r:.100} is unknown")
            try:
                arguments[name] = parse(bytes(text))
            except PARSE_ERRORS as error:
                raise Unreadable(f"the argument {name!r:.100} is invalid: {explain_mismatch(error)}") from None
        if not arguments.keys() >= self.required:
            raise Unreadable(f"the argument {min(self.required - arguments.keys())!r} is missing")
        return arguments

    def bind(self, arguments: dict[str, Any]) -> Callable[[], object]:
        if not self._positional_only:
            return functools.partial(self.function, **arguments)
        named = dict(arguments)
        leading = [named.pop(it.name, it.default) for it in self._positional_only]
        return functools.partial(self.function, *leading, **named)

    def encode_result(self, result: object) -> bytes:
        codec = self._codecs["return"]
        return codec.encode(result) if codec.is_typed else encode_any(result)

    def decode_result(self, body: bytes) -> Any:
        return self._codecs["return"].parse(body)

    @functools.cached_property
    def _parsers(self) -> dict[str, Callable[[bytes], Any]]:
        return {name: self._codecs[name].parse for name in self._signature.parameters}

    @functools.cached_property
    def _parse_all(self) -> Callable[[bytes], msgspec.Struct] | None:
        """Reads all arguments in one pass, if msgspec reads each of them."""
        types = {name: self._codecs[name].msgspec_type for name in self._parsers}
        if self._rest or any(it is None for it in types.values()):
            return None
        # A struct reserves some names, so its fields have numbers.
        fields = [
            (f"f{at}", it, msgspec.field(name=name, default=NODEFAULT if name in self.required else UNSET))
            for at, (name, it) in enumerate(types.items())
        ]
        struct = msgspec.defstruct("Arguments", fields, kw_only=True, forbid_unknown_fields=True)
        return msgspec.json.Decoder(struct).decode

    @functools.cached_property
    def _codecs(self) -> dict[str, Codec]:
        """Built on first use, when forward references can be resolved."""
        try:
            hints = typing.get_type_hints(_annotated(self.function), include_extras=True)
        except Exception as error:
            raise invalid(
                f"cannot resolve the annotations of the task {self.name}: {error}; "
                "define or import each type at the top level of its module, and not under TYPE_CHECKING"
            ) from None
        if hints.get("return") in NO_RESULT:
            del hints["return"]
        codecs = {}
        for name in (*self._signature.parameters, "return"):
            try:
                codecs[name] = Codec(hints.get(name), "json", "value")
                codecs[name].check()
            except InvalidInput as error:
                raise invalid(f"the annotation of {name!r} in the task {self.name} is unusable: {error}") from None
        return codecs


def encode_unchecked(task: str, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
    if args:
        raise invalid(f"pass the arguments of tasks[{task!r}] by name, because its parameters are not known")
    return _join(task, [(name, value, encode_any) for name, value in kwargs.items()])


def _join(task: str, fields: Iterable[tuple[str, object, Callable[[object], bytes]]]) -> bytes:
    parts = []
    for name, value, encode in fields:
        try:
            parts.append(b"%b:%b" % (encode_any(name), encode(value)))
        except InvalidInput as error:
            raise invalid(f"cannot send the argument {name!r:.100} of the task {task}: {error}") from None
    return b"{%b}" % b",".join(parts)


def _fields(body: bytes) -> dict[str, Any]:
    """Returns the JSON text of each field."""
    try:
        return _split(body)
    except PARSE_ERRORS:
        pass
    try:
        # msgspec refuses lone surrogates even in a value that it skips.
        return {name: encode_any(value) for name, value in parse_any(body).items()}
    except PARSE_ERRORS as error:
        raise Unreadable(f"the arguments are not JSON: {error}") from None


def _signature_of(function: Callable[..., object]) -> inspect.Signature:
    try:
        # The default would evaluate annotations whose types are defined later.
        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    except (TypeError, ValueError) as error:
        raise invalid(f"cannot read the parameters of a task: {error}") from None


def _annotated(function: Any) -> Any:
    """Returns the function that has the annotations of a wrapper, a partial or a callable object."""
    function = inspect.unwrap(function)
    if isinstance(function, functools.partial):
        return _annotated(function.func)
    return function if inspect.isroutine(function) else type(function).__call__

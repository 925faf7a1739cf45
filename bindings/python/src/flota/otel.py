"""Middleware that creates OpenTelemetry spans: `flota.connect(middleware=[flota.otel])`.

It uses the application's global tracer provider and propagator. The spans are those of the Rust client.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ._errors import Ambiguous, BulkError, FlotaError, InvalidInput, NotSent
from ._messages import Job
from ._middleware import Outgoing
from ._native import VERSION
from ._verdicts import Reject, explain, is_deliberate, verdict_of

try:
    from opentelemetry import context, propagate, trace
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("flota.otel needs the package opentelemetry-api", name=missing.name) from missing

__all__ = ["around_job", "around_send"]

_ERROR_TYPES: dict[type, str] = {NotSent: "not_sent", Ambiguous: "ambiguous", InvalidInput: "rejected"}
_REFUSALS = {"closed": "stopped", "refused": "refused", "out_of_memory": "refused"}

_tracer = trace.get_tracer("flota", VERSION)


@contextmanager
def around_job(job: Job[Any]) -> Iterator[None]:
    """Creates the span `handle TOPIC`. Its parent is the sender, and never the span in which the worker runs."""
    attributes: dict[str, str | int] = _attributes("handle", "process", job.topic, job.task) | {
        "messaging.consumer.group.name": job.group,
        "messaging.message.id": job.id,
        "messaging.destination.partition.id": str(job.partition),
        "messaging.flota.attempt": job.attempt,
    }
    sender = propagate.extract(job.headers, context.Context())
    span = _tracer.start_span(f"handle {job.topic}", sender, trace.SpanKind.CONSUMER, attributes, _links(sender))
    token = context.attach(trace.set_span_in_context(span, sender))
    try:
        yield
    except BaseException as error:
        if job._has_failed(error):
            if not is_deliberate(error):
                span.record_exception(error)
            _record(span, "reject" if isinstance(verdict_of(error), Reject) else "retry", error)
        raise
    finally:
        span.end()
        context.detach(token)


@contextmanager
def around_send(message: Outgoing) -> Iterator[None]:
    """Creates the span `send TOPIC`. A message that has a trace context keeps it, and the span links to it."""
    attributes = _attributes("send", "send", message.topic, message.task)
    if message._count is not None:
        attributes["messaging.batch.message_count"] = message._count
    is_traced = "traceparent" in message.headers
    links = _links(propagate.extract(message.headers, context.Context())) if is_traced else []
    span = _tracer.start_span(f"send {message.topic}", None, trace.SpanKind.PRODUCER, attributes, links)
    with trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False):
        if not is_traced:
            _inject(message)
        try:
            yield
        except Exception as error:
            _record(span, _error_type(error), error)
            raise
        if message._id:
            span.set_attribute("messaging.message.id", message._id)


def _attributes(name: str, type: str, topic: str, task: str | None) -> dict[str, str | int]:
    return {
        "messaging.system": "flota",
        "messaging.operation.name": name,
        "messaging.operation.type": type,
        "messaging.destination.name": topic,
        **({"messaging.flota.task": task} if task else {}),
    }


def _links(other: context.Context) -> list[trace.Link]:
    linked = trace.get_current_span(other).get_span_context()
    return [trace.Link(linked)] if linked.is_valid else []


def _inject(message: Outgoing) -> None:
    headers: dict[str, str] = {}
    propagate.inject(headers)
    if "baggage" in headers and (earlier := message.headers.get("baggage")):
        # Sentry and the application use this header too.
        names = {member.partition("=")[0].strip() for member in earlier.split(",")}
        further = [member for member in headers["baggage"].split(",") if member.partition("=")[0] not in names]
        headers["baggage"] = ",".join([earlier, *further])
    message._add_trace(headers)


def _record(span: trace.Span, kind: str, error: BaseException) -> None:
    if span.is_recording():
        span.set_attribute("error.type", kind)
        span.set_status(trace.Status(trace.StatusCode.ERROR, explain(error)[0]))


def _error_type(error: Exception) -> str:
    if isinstance(error, BulkError):
        error = next((result for result in error.results if isinstance(result, FlotaError)), error)
    if isinstance(error, NotSent) and error.code in _REFUSALS:
        return _REFUSALS[error.code]
    return _ERROR_TYPES.get(type(error), "_OTHER")

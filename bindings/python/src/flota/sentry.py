"""Middleware that reports to Sentry: `flota.connect(middleware=[flota.sentry])`. The application calls `init`."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from ._messages import Job
from ._middleware import Outcome, Outgoing
from ._outcomes import MAX_BACKLOG
from ._verdicts import Retry, verdict_of

try:
    import sentry_sdk
    from sentry_sdk.utils import event_from_exception
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("flota.sentry needs the package sentry-sdk", name=missing.name) from missing

__all__ = ["around_job", "around_send", "on_outcome"]

_ORIGIN = "auto.queue.flota"
# Version 2 of the SDK has transactions, and other signatures.
_v2: Any = sentry_sdk if sentry_sdk.VERSION.startswith("2.") else None

_Attempt = tuple[str, str, int]

# Counts the events of each attempt until its outcome arrives. The entries of an existing stream may all have the empty
# id. An outcome can be lost, so the oldest keys give way.
_explained: OrderedDict[_Attempt, int] = OrderedDict()


@contextmanager
def around_job(job: Job[Any]) -> Iterator[None]:
    """Continues the sender's trace, and captures the exception, unless it is a `Retry`."""
    # Each handler has its own copy of the scope. What is set here also applies to the log record of a failure.
    scope, attempt = sentry_sdk.get_isolation_scope(), _attempt(job)
    scope.clear_breadcrumbs()
    scope.set_tags(_tags(job))
    scope.add_event_processor(lambda event, hint: _review(attempt, event, hint))
    with _job_span(job):
        try:
            yield
        except BaseException as error:
            if job._has_failed(error) and not isinstance(verdict_of(error), Retry):
                _note_event(attempt)
                options = {"client_options": sentry_sdk.get_client().options} if _v2 else {}
                event, hint = event_from_exception(error, **options, mechanism={"type": "flota", "handled": False})
                sentry_sdk.capture_event(event, hint)
            raise


@contextmanager
def around_send(message: Outgoing) -> Iterator[None]:
    """Adds the headers `sentry-trace` and `baggage`, unless the message has a trace of Sentry already."""
    with _send_span(message):
        if sentry_sdk.get_client().is_active() and "sentry-trace" not in message.headers:
            headers = dict(sentry_sdk.get_current_scope().iter_trace_propagation_headers())
            if "baggage" in headers and (earlier := message.headers.get("baggage")):
                # OpenTelemetry and the application use this header too.
                others = [member for member in earlier.split(",") if not member.lstrip().startswith("sentry-")]
                headers["baggage"] = ",".join(filter(None, [*others, headers["baggage"]]))
            message._add_trace(headers)
        yield


def on_outcome(outcome: Outcome) -> None:
    """Captures a dead letter that no exception explains, such as one after crashes or with an invalid body."""
    if outcome.state == "done":
        return
    if (count := _explained.pop(attempt := _attempt(outcome), 0)) > 1:
        _explained[attempt] = count - 1
    if count or outcome.state != "dead":
        return
    reason = outcome.error or ""
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        sentry_sdk.continue_trace({})
        scope.set_tags(_tags(outcome))
        scope.set_extra("reason", reason)
        # The message would make an issue for each job.
        scope.fingerprint = ["flota-dead-letter", outcome.topic, outcome.group, outcome.task or ""]
        summary = reason.partition("\n")[0]
        sentry_sdk.capture_message(
            f"the job {outcome.id} of {outcome.task or outcome.topic} is a dead letter: {summary}", "error"
        )


def _attempt(job: Job[Any] | Outcome) -> _Attempt:
    return job.group, job.id, job.attempt


def _tags(job: Job[Any] | Outcome) -> dict[str, str]:
    tags = {"topic": job.topic, "group": job.group, "task": job.task, "id": job.id, "attempt": str(job.attempt)}
    return {f"flota.{name}": value for name, value in tags.items() if value}


def _note_event(attempt: _Attempt) -> None:
    _explained[attempt] = _explained.get(attempt, 0) + 1
    if len(_explained) > 2 * MAX_BACKLOG:
        _explained.popitem(last=False)


def _review(attempt: _Attempt, event: Any, hint: dict[str, Any]) -> Any:
    """Keeps Flota's and Django's log records of a failure from repeating its event, or from reporting a `Retry`."""
    record, error = hint.get("log_record"), hint.get("exc_info", (None, None))[1]
    if record is None or error is None or record.name not in ("flota", "django.tasks"):
        return event
    if isinstance(verdict_of(error), Retry):
        return None
    if getattr(record, "code", None) == "handler_failed":
        if attempt in _explained:
            return None
        _note_event(attempt)
    return event


def _job_span(job: Job[Any]) -> AbstractContextManager[object, Any]:
    name, headers = job.task or job.topic, dict(job.headers)
    data: dict[str, Any] = {
        "messaging.system": "flota",
        "messaging.destination.name": job.topic,
        "messaging.message.id": job.id,
        "messaging.message.retry.count": job.attempt - 1,
    }
    if _v2:
        span = _v2.start_transaction(_v2.continue_trace(headers, "queue.process", name, "task", _ORIGIN))
        return _with_data(span, data)
    sentry_sdk.continue_trace(headers)
    data |= {"sentry.op": "queue.process", "sentry.origin": _ORIGIN, "sentry.segment.name.source": "task"}
    return sentry_sdk.start_span(name=name, attributes=data, parent_span=None)


def _send_span(message: Outgoing) -> AbstractContextManager[object, Any]:
    if sentry_sdk.get_current_span() is None:
        return nullcontext()
    name = message.task or message.topic
    data: dict[str, Any] = {"messaging.system": "flota", "messaging.destination.name": message.topic}
    if _v2:
        return _with_data(_v2.start_span(op="queue.publish", name=name, origin=_ORIGIN), data)
    return sentry_sdk.start_span(name=name, attributes=data | {"sentry.op": "queue.publish", "sentry.origin": _ORIGIN})


def _with_data(span: Any, data: dict[str, Any]) -> AbstractContextManager[object, Any]:
    for key, value in data.items():
        span.set_data(key, value)
    manager: AbstractContextManager[object, Any] = span
    return manager

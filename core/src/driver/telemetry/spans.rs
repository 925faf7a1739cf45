//! `tracing` spans for sends, handlers and calls.
//!
//! The fields follow OpenTelemetry's semantic conventions for messaging. `tracing-opentelemetry` takes a span's name, kind
//! and status from the fields that start with `otel.`.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt::Display;
use core::mem;

use tracing::Span;
use tracing::field::{Empty, display};

use crate::call::{Answer, CallError};
use crate::driver::client::Error;
use crate::driver::message::Source;
use crate::op::{Op, OpError, Stored, Verdict};
use crate::options::{Options, SharedPropagator};
use crate::output::Delivery;
use crate::topic::{Message, TRACEPARENT, Trace};

/// Creates a span with every field that this module records. The span's OpenTelemetry name is `NAME DESTINATION`.
macro_rules! messaging_span {
    ($(parent: $parent:expr,)? name: $name:literal, kind: $kind:literal, type: $type:literal, $destination:expr) => {
        tracing::info_span!(
            target: "flota::spans",
            $(parent: $parent,)?
            $name,
            "otel.name" = format_args!("{} {}", $name, $destination),
            "otel.kind" = $kind,
            "messaging.system" = "flota",
            "messaging.operation.name" = $name,
            "messaging.operation.type" = $type,
            "messaging.destination.name" = $destination,
            "messaging.destination.partition.id" = Empty,
            "messaging.consumer.group.name" = Empty,
            "messaging.message.id" = Empty,
            "messaging.batch.message_count" = Empty,
            "messaging.flota.attempt" = Empty,
            "error.type" = Empty,
            "otel.status_code" = Empty,
            "otel.status_description" = Empty,
        )
    };
}

/// Creates the spans of a client that has them turned on.
#[derive(Clone, Debug)]
pub(crate) struct Spans {
    propagator: SharedPropagator,
    max_headers: usize,
}

impl Spans {
    pub(crate) fn of(options: &Options) -> Option<Self> {
        let propagator = options.settings().spans.clone()?;
        Some(Self { propagator, max_headers: options.config().limits.headers as usize })
    }

    /// Starts the span of one send, and adds its context to the message.
    pub(crate) fn send(&self, op: &mut Op) -> OperationSpan {
        let span = send_span(op);
        self.propagate(&span, self.trace_of(&span).as_ref(), op);
        OperationSpan(Some(Box::new(span)))
    }

    /// Creates and ends the span of one message of a stream. The stream itself may be endless, so it has no span.
    pub(crate) fn create(&self, op: &mut Op) {
        let span = messaging_span!(name: "create", kind: "producer", type: "create", destination(op));
        self.propagate(&span, self.trace_of(&span).as_ref(), op);
    }

    /// Starts the span of a call, and returns the context for its request.
    pub(crate) fn call(&self, service: &str) -> (OperationSpan, Option<Box<Trace>>) {
        let span = messaging_span!(name: "call", kind: "client", type: "send", service);
        let trace = self.trace_of(&span).map(Box::new);
        (OperationSpan(Some(Box::new(span))), trace)
    }

    /// If a filter has disabled `span`, the trace continues from the application's current span.
    fn trace_of(&self, span: &Span) -> Option<Trace> {
        if span.is_disabled() { self.propagator.trace_of(&Span::current()) } else { self.propagator.trace_of(span) }
    }

    fn propagate(&self, span: &Span, trace: Option<&Trace>, op: &mut Op) {
        // The envelope of a list queue has no headers.
        let Op::Send(send) = op else { return };
        let headers = headers(&send.message);
        if headers.clone().any(|(name, _)| name == TRACEPARENT) {
            return Trace::among(headers).iter().for_each(|explicit| self.propagator.add_link(span, explicit));
        }
        // Tracing must not make a send fail with too many headers.
        let count = headers.count();
        let fits = |trace: &&Trace| count + 1 + usize::from(trace.tracestate().is_some()) <= self.max_headers;
        send.message = mem::take(&mut send.message).trace(trace.filter(fits));
    }
}

/// The span of a send or call in progress. The default has no span.
#[derive(Default)]
pub(crate) struct OperationSpan(Option<Box<Span>>);

impl OperationSpan {
    #[inline]
    pub(crate) fn finish_send(self, result: Result<Stored, Error>) -> Result<Stored, Error> {
        if let Some(span) = self.0 {
            record_send(&span, &result);
        }
        result
    }

    pub(crate) fn finish_call(self, result: Result<Answer, Error>) -> Result<Answer, Error> {
        if let (Some(span), Err(error)) = (self.0, &result) {
            record_error(&span, error_type(error), error);
        }
        result
    }
}

/// The one span of a `send_all`. It starts with the first message.
pub(crate) struct BatchSpan<'a> {
    spans: &'a Spans,
    started: Option<(Span, Option<Trace>)>,
}

impl<'a> BatchSpan<'a> {
    pub(crate) fn new(spans: &'a Spans) -> Self {
        Self { spans, started: None }
    }

    /// Adds the span's context to a message of the batch.
    pub(crate) fn add(&mut self, op: &mut Op) {
        let (span, trace) = self.started.get_or_insert_with(|| {
            let span = send_span(op);
            let trace = self.spans.trace_of(&span);
            (span, trace)
        });
        self.spans.propagate(span, trace.as_ref(), op);
    }

    pub(crate) fn finish(self, results: &[Result<Stored, Error>]) {
        let Some((span, _)) = self.started else { return };
        record_count(&span, results.len());
        if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
            record_error(&span, error_type(error), error);
        }
    }
}

/// Creates the spans of one subscription's handlers.
#[derive(Debug)]
pub(crate) struct HandlerSpans {
    propagator: SharedPropagator,
    source: Source,
}

impl HandlerSpans {
    pub(crate) fn new(spans: &Spans, source: &Source) -> Box<Self> {
        Box::new(Self { propagator: spans.propagator.clone(), source: source.clone() })
    }

    /// Starts the span of one handler call. Its parent is the message's sender, and never the long-lived span in which
    /// the consumer runs. A batch has many senders, so it gets links instead.
    pub(super) fn start(&self, deliveries: &[Delivery]) -> Span {
        let handle =
            |name: &str| messaging_span!(parent: None, name: "handle", kind: "consumer", type: "process", name);
        let span = match &self.source {
            Source::Topic(sub) => handle(sub.topic.name()),
            Source::List(sub) => handle(sub.list.name()),
            Source::Service(serve) => {
                messaging_span!(parent: None, name: "serve", kind: "server", type: "process", serve.service.name())
            }
        };
        if span.is_disabled() {
            return span;
        }
        let traces = deliveries.iter().filter_map(|delivery| Trace::among(delivery.headers()));
        if deliveries.len() == 1 {
            traces.for_each(|parent| self.propagator.set_parent(&span, &parent));
        } else {
            traces.for_each(|linked| self.propagator.add_link(&span, &linked));
            record_count(&span, deliveries.len());
        }
        if let Source::Topic(sub) = &self.source {
            span.record("messaging.consumer.group.name", &*sub.group);
            if let [delivery] = deliveries {
                span.record("messaging.message.id", delivery.id());
                span.record("messaging.destination.partition.id", display(delivery.partition));
                span.record("messaging.flota.attempt", i64::from(delivery.attempt));
            }
        }
        span
    }
}

pub(super) fn record_verdict(span: &Span, verdict: &Verdict) {
    match verdict {
        Verdict::Retry { reason, .. } => record_error(span, "retry", reason),
        Verdict::Reject { reason } => record_error(span, "reject", reason),
        Verdict::Done | Verdict::Answer(_) | Verdict::Release { .. } => {}
    }
}

fn send_span(op: &Op) -> Span {
    messaging_span!(name: "send", kind: "producer", type: "send", destination(op))
}

fn destination(op: &Op) -> &str {
    match op {
        Op::Send(send) => send.topic.name(),
        Op::Push(push) => push.list.name(),
        Op::Call(_) => "",
    }
}

fn headers(message: &Message) -> impl Iterator<Item = (&str, &[u8])> + Clone {
    let headers = message.attributes.iter().flat_map(|attributes| &attributes.headers);
    headers.map(|(name, value)| (String::as_str(name), &**value))
}

fn record_send(span: &Span, result: &Result<Stored, Error>) {
    match result {
        Ok(stored) => {
            span.record("messaging.message.id", display(stored.id));
            span.record("messaging.destination.partition.id", display(stored.partition));
        }
        Err(error) => record_error(span, error_type(error), error),
    }
}

/// OpenTelemetry has only signed integers, and `tracing-opentelemetry` exports unsigned ones as text.
fn record_count(span: &Span, messages: usize) {
    span.record("messaging.batch.message_count", i64::try_from(messages).unwrap_or(i64::MAX));
}

fn record_error(span: &Span, kind: &str, description: &dyn Display) {
    span.record("error.type", kind);
    span.record("otel.status_code", "error");
    span.record("otel.status_description", description.to_string());
}

fn error_type(error: &Error) -> &'static str {
    match error {
        Error::Op(OpError::NotSent(_) | OpError::Partitions(_)) | Error::Call(CallError::NotSent(_)) => "not_sent",
        Error::Op(OpError::Ambiguous(_)) | Error::Call(CallError::Ambiguous(_)) => "ambiguous",
        Error::Op(OpError::Refused(_)) | Error::Call(CallError::Refused(_)) => "refused",
        Error::Call(CallError::Timeout(_)) => "timeout",
        Error::Call(CallError::Failed(_)) => "failed",
        Error::Rejected(_) => "rejected",
        Error::Stopped => "stopped",
        _ => "_OTHER",
    }
}

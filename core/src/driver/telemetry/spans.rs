//! `tracing` spans for sends, handlers and calls.
//!
//! The fields follow OpenTelemetry's semantic conventions for messaging. `tracing-opentelemetry` takes a span's name, kind
//! and status from the fields that start with `otel.`.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt::{self, Display};
use core::mem;

use tracing::Span;
use tracing::field::{Empty, display};

use crate::call::{Answer, CallError};
use crate::config::Endpoint;
use crate::driver::error::Error;
use crate::driver::fleet::FleetView;
use crate::driver::source::Source;
use crate::id::BrokerId;
use crate::op::{Op, OpError, Stored, Verdict};
use crate::options::{Options, SharedPropagator};
use crate::output::Delivery;
use crate::sync::Arc;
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
            "messaging.flota.verdict" = Empty,
            "server.address" = Empty,
            "server.port" = Empty,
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
    brokers: Brokers,
}

impl Spans {
    pub(crate) fn of(options: &Options, fleet: &Arc<FleetView>) -> Option<Self> {
        let propagator = options.settings().spans.clone()?;
        Some(Self {
            propagator,
            max_headers: options.config().limits.headers as usize,
            brokers: Brokers(Arc::clone(fleet)),
        })
    }

    /// Starts the span of one send, and adds its context to the message.
    pub(crate) fn send(&self, op: &mut Op) -> OperationSpan {
        let span = send_span(op);
        self.propagate(&span, self.trace_of(&span).as_ref(), op);
        OperationSpan(Some(Box::new((span, self.brokers.clone()))))
    }

    /// Creates and ends the span of one message of a stream. The stream itself may be endless, so it has no span.
    pub(crate) fn create(&self, op: &mut Op) {
        let span = messaging_span!(name: "create", kind: "producer", type: "create", destination(op));
        self.propagate(&span, self.trace_of(&span).as_ref(), op);
    }

    /// Starts the span of a call, and returns the context for its request.
    pub(crate) fn call(&self, service: &str) -> (OperationSpan, Option<Box<Trace>>) {
        let span = messaging_span!(name: "call", kind: "producer", type: "send", service);
        let trace = self.trace_of(&span).map(Box::new);
        (OperationSpan(Some(Box::new((span, self.brokers.clone())))), trace)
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
pub(crate) struct OperationSpan(Option<Box<(Span, Brokers)>>);

impl OperationSpan {
    #[inline]
    pub(crate) fn finish_send(self, result: Result<Stored, Error>) -> Result<Stored, Error> {
        if let Some(started) = self.0 {
            record_send(&started.0, &started.1, &result);
        }
        result
    }

    pub(crate) fn finish_call(self, result: Result<Answer, Error>) -> Result<Answer, Error> {
        if let (Some((span, _)), Err(error)) = (self.0.as_deref(), &result) {
            record_error(span, error_type(error), error);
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
    brokers: Brokers,
    source: Source,
    /// The topic or list. A request has no settle span, because its verdict is the reply.
    settled: Option<Arc<str>>,
}

impl HandlerSpans {
    pub(crate) fn new(spans: &Spans, source: &Source) -> Box<Self> {
        let settled = match source {
            Source::Topic(sub) => Some(sub.topic.name().into()),
            Source::List(sub) => Some(sub.list.name().into()),
            Source::Service(_) => None,
        };
        let (propagator, brokers) = (spans.propagator.clone(), spans.brokers.clone());
        Box::new(Self { propagator, brokers, source: source.clone(), settled })
    }

    /// Starts the span of one handler call. Its parent is the message's sender, and never the long-lived span in which
    /// the consumer runs. A batch has many senders, so it has only links.
    pub(super) fn start(&self, deliveries: &[Delivery]) -> HandlerSpan {
        let server = if let [delivery] = deliveries { self.brokers.address(delivery.broker) } else { None };
        let span = self.process_span(deliveries);
        record_server(&span, server.as_ref());
        HandlerSpan { span, settled: self.settled.clone(), server }
    }

    fn process_span(&self, deliveries: &[Delivery]) -> Span {
        let handle =
            |name: &str| messaging_span!(parent: None, name: "handle", kind: "consumer", type: "process", name);
        let span = match &self.source {
            Source::Topic(sub) => handle(sub.topic.name()),
            Source::List(sub) => handle(sub.list.name()),
            Source::Service(serve) => {
                messaging_span!(parent: None, name: "serve", kind: "consumer", type: "process", serve.service.name())
            }
        };
        if span.is_disabled() {
            return span;
        }
        for sender in deliveries.iter().filter_map(|delivery| Trace::among(delivery.headers())) {
            if deliveries.len() == 1 {
                self.propagator.set_parent(&span, &sender);
            }
            self.propagator.add_link(&span, &sender);
        }
        if deliveries.len() != 1 {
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

/// The span of one handler call.
pub(super) struct HandlerSpan {
    span: Span,
    settled: Option<Arc<str>>,
    server: Option<Endpoint>,
}

impl HandlerSpan {
    pub(super) fn span(&self) -> &Span {
        &self.span
    }

    /// Records the verdict, and creates its `settle` span. That span has no duration, because the driver sends verdicts
    /// later and in batches.
    pub(super) fn finish(&self, verdict: &Verdict) {
        let (name, failure) = match verdict {
            Verdict::Done | Verdict::Answer(_) => ("done", None),
            Verdict::Release { .. } => ("release", None),
            Verdict::Retry { reason, .. } => ("retry", Some(reason)),
            Verdict::Reject { reason } => ("reject", Some(reason)),
        };
        if let Some(reason) = failure {
            record_error(&self.span, name, reason);
        }
        if let Some(settled) = self.settled.as_deref().filter(|_| !self.span.is_disabled()) {
            let settle = messaging_span!(parent: &self.span, name: "settle", kind: "client", type: "settle", settled);
            settle.record("messaging.flota.verdict", name);
            record_server(&settle, self.server.as_ref());
        }
    }
}

/// Finds the addresses of brokers.
#[derive(Clone)]
struct Brokers(Arc<FleetView>);

impl Brokers {
    fn address(&self, broker: BrokerId) -> Option<Endpoint> {
        self.0.brokers().iter().find(|info| info.id == broker).map(|info| info.address.clone())
    }
}

impl fmt::Debug for Brokers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Brokers(..)")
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

fn record_send(span: &Span, brokers: &Brokers, result: &Result<Stored, Error>) {
    match result {
        Ok(stored) => {
            span.record("messaging.message.id", display(stored.id));
            span.record("messaging.destination.partition.id", display(stored.partition));
            record_server(span, brokers.address(stored.broker).as_ref());
        }
        Err(error) => record_error(span, error_type(error), error),
    }
}

fn record_server(span: &Span, server: Option<&Endpoint>) {
    let Some(server) = server else { return };
    match server {
        Endpoint::Ip(address) => span.record("server.address", display(address.ip())),
        Endpoint::Name(host, _) => span.record("server.address", display(host)),
    };
    span.record("server.port", i64::from(server.port()));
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

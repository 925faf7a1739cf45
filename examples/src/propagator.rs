//! Links Flota's spans across processes with OpenTelemetry. Copy this file into your service.

use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use flota_tokio::{Propagator, Trace};

/// The argument of `Options::propagator` for a service that exports its spans with `tracing-opentelemetry`.
#[derive(Debug)]
pub struct OpenTelemetry;

impl Propagator for OpenTelemetry {
    fn trace_of(&self, span: &Span) -> Option<Trace> {
        let context = span.context().span().span_context().clone();
        let flags = context.trace_flags().to_u8();
        let traceparent = format!("00-{}-{}-{flags:02x}", context.trace_id(), context.span_id());
        // Outside a trace the ids are zero, which is not a valid `traceparent`.
        Trace::from_headers(traceparent.as_bytes(), Some(context.trace_state().header().as_bytes()))
    }

    fn set_parent(&self, span: &Span, parent: &Trace) {
        if let Some(parent) = remote(parent) {
            // This fails only if the OpenTelemetry layer does not record the span.
            let _ = span.set_parent(Context::new().with_remote_span_context(parent));
        }
    }

    fn add_link(&self, span: &Span, linked: &Trace) {
        if let Some(linked) = remote(linked) {
            span.add_link(linked);
        }
    }
}

fn remote(trace: &Trace) -> Option<SpanContext> {
    let state = trace.tracestate().and_then(|state| str::from_utf8(state).ok()?.parse().ok());
    Some(SpanContext::new(
        TraceId::from_hex(trace.trace_id()).ok()?,
        SpanId::from_hex(trace.parent_id()).ok()?,
        TraceFlags::new(trace.flags()),
        true,
        state.unwrap_or_default(),
    ))
}

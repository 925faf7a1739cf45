//! The settings for `tracing` spans, and the hook that links them across processes.

use alloc::sync::Arc;
use core::fmt;
use core::ops::Deref;
use core::panic::AssertUnwindSafe;

use tracing::Span;

use super::Options;
use crate::topic::Trace;

/// Converts between `tracing` spans and the W3C [`Trace`] context that messages and requests carry.
///
/// `tracing` has no trace ids of its own, so the application implements this for the library that exports its spans.
/// `docs/tracing.md` in the repository has an implementation for OpenTelemetry. The client calls the methods in the task
/// that sends or handles the message.
pub trait Propagator: Send + Sync + 'static {
    /// Returns the context that identifies `span` to other processes, or `None` if the span is not part of a trace.
    fn trace_of(&self, span: &Span) -> Option<Trace>;

    /// Makes `span` a child of the remote span that `parent` identifies. `span` has not been entered yet.
    fn set_parent(&self, span: &Span, parent: &Trace);

    /// Links `span` to a remote span, such as the sender of a message that it handles. The default does nothing.
    fn add_link(&self, span: &Span, linked: &Trace) {
        let _ = (span, linked);
    }
}

impl Options {
    /// Creates a `tracing` span for each send, handler, verdict and call, with the level `INFO` and the target `flota::spans`.
    /// By default the client creates no spans.
    ///
    /// These spans stay within the process. To link them across processes, use [`propagator`](Self::propagator) instead.
    ///
    /// `send`, `create` and `call` have the kind *producer*, and the current span as their parent. `handle` and `serve`
    /// have the kind *consumer*, and link to the sender of each message. They start a new trace for a batch of several
    /// messages, or without a valid `traceparent`. `settle` has the kind *client* and is a child of `handle`; only
    /// topics and lists have it. In OpenTelemetry, the name is followed by the destination, as in `send orders`.
    ///
    /// | Attribute | Value |
    /// | --- | --- |
    /// | `messaging.system` | `flota` |
    /// | `messaging.operation.name` | The span's name |
    /// | `messaging.operation.type` | `send`, `create`, `process` or `settle` |
    /// | `messaging.destination.name` | The topic, channel, list or service |
    /// | `messaging.message.id` | For a single send, and for the handler of one message of a topic |
    /// | `messaging.destination.partition.id` | As `messaging.message.id` |
    /// | `messaging.consumer.group.name` | For the handlers of a topic |
    /// | `messaging.flota.attempt` | `Job::attempt` |
    /// | `messaging.flota.verdict` | For `settle`: `done`, `retry`, `reject` or `release` |
    /// | `server.address`, `server.port` | The broker, for the send, handler and verdict of one message |
    /// | `messaging.batch.message_count` | For `send_all` and for batches |
    ///
    /// A failed span has the status *error* with the error's text, and the attribute `error.type`. For a handler, that
    /// is `retry` or `reject`. For a send or call, it is `not_sent`, `ambiguous`, `refused`, `rejected`, `timeout`,
    /// `failed`, `stopped` or `_OTHER`.
    pub fn spans(mut self) -> Self {
        self.settings.spans.get_or_insert_with(|| SharedPropagator::new(NoPropagation));
        self
    }

    /// Turns on [`spans`](Self::spans), and links them across processes with `propagator`.
    ///
    /// Each message and request then carries the `traceparent` of the span that sent it, and that span is the parent of
    /// the handler's span. A message that already has a `traceparent` header keeps it.
    ///
    /// The `send` span of such a message links to that context. Without a propagator, `Message::trace` and `Job::trace`
    /// carry a context by hand.
    pub fn propagator(mut self, propagator: impl Propagator) -> Self {
        self.settings.spans = Some(SharedPropagator::new(propagator));
        self
    }
}

/// A propagator that keeps the types that hold it `Clone`, `Debug` and unwind safe.
pub(crate) struct SharedPropagator(AssertUnwindSafe<Arc<dyn Propagator>>);

impl SharedPropagator {
    fn new(propagator: impl Propagator) -> Self {
        Self(AssertUnwindSafe(Arc::new(propagator)))
    }
}

impl Deref for SharedPropagator {
    type Target = dyn Propagator;

    fn deref(&self) -> &Self::Target {
        &**self.0
    }
}

impl Clone for SharedPropagator {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(Arc::clone(&self.0)))
    }
}

impl fmt::Debug for SharedPropagator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Propagator(..)")
    }
}

struct NoPropagation;

impl Propagator for NoPropagation {
    fn trace_of(&self, _: &Span) -> Option<Trace> {
        None
    }

    fn set_parent(&self, _: &Span, _: &Trace) {}
}

//! Metrics and spans. `docs/metrics.md` and `docs/tracing.md` describe what applications see.

mod handling;
#[cfg(feature = "metrics")]
mod metrics;
#[cfg(not(feature = "metrics"))]
mod no_metrics;
mod spans;

pub(super) use self::handling::Handling;
#[cfg(feature = "metrics")]
pub(super) use self::metrics::{HandlerTimer, Meter, Metrics, Started};
#[cfg(not(feature = "metrics"))]
pub(super) use self::no_metrics::{HandlerTimer, Meter, Metrics, Started};
pub(super) use self::spans::{BatchSpan, HandlerSpans, OperationSpan, Spans};

//! The timer and the span of one handler call, or of one job that the application settles itself.

use alloc::boxed::Box;
use core::panic::AssertUnwindSafe;

use tracing::Span;
use tracing::span::Entered;

use super::spans::HandlerSpan;
use super::{HandlerSpans, HandlerTimer, Meter};
use crate::op::Verdict;
use crate::output::Delivery;

/// It is empty unless the call is sampled or spans are on. Dropping it ends the timer and the span.
#[derive(Default)]
pub(crate) struct Handling(Option<Box<Observed>>);

struct Observed {
    _timer: Option<HandlerTimer>,
    /// The wrapper keeps `Job` unwind safe.
    span: Option<AssertUnwindSafe<HandlerSpan>>,
}

impl Handling {
    /// Counts `deliveries` as consumed, and starts the timer and the span.
    #[inline]
    pub(crate) fn start(meter: &Meter, spans: Option<&HandlerSpans>, deliveries: &[Delivery]) -> Self {
        let timer = meter.start_handler(deliveries.len());
        if timer.is_none() && spans.is_none() {
            return Self(None);
        }
        let span = spans.map(|spans| AssertUnwindSafe(spans.start(deliveries)));
        Self(Some(Box::new(Observed { _timer: timer, span })))
    }

    #[inline]
    pub(crate) fn span(&self) -> Option<&Span> {
        self.0.as_ref()?.span.as_deref().map(HandlerSpan::span)
    }

    #[inline]
    pub(crate) fn enter(&self) -> Option<Entered<'_>> {
        self.span().map(Span::enter)
    }

    /// Ends the timer and the span. Call it before the verdict goes to the driver, whose next flush then includes them.
    #[inline]
    pub(crate) fn finish(&mut self, verdict: &Verdict) {
        if let Some(observed) = self.0.take() {
            observed.span.iter().for_each(|span| span.finish(verdict));
        }
    }
}

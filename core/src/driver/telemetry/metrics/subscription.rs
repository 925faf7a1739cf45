//! The series of one subscription or broadcast listener.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "handlers run outside the driver's turns")]

use alloc::sync::Arc;
use core::mem;
use core::sync::atomic::{AtomicU64, Ordering};
use std::sync::OnceLock;
use std::time::Instant;

use metrics::{Counter, Histogram};

use super::labels::Destination;
use super::sampler::{Rank, Sampler};
use super::series::{
    self, ACKNOWLEDGED, CLAIMED, CONSUMED, DEAD_LETTERED, GaugeShare, HANDLER_DURATION, IN_FLIGHT, LEASES_HELD, RETRIED,
};
use crate::driver::source::Source;
use crate::op::Mode;
use crate::session::{Counted, Holdings, Tally};

/// The application's side of a subscription's metrics. It counts nothing until the driver connects it.
///
/// Messages are counted here and not in the driver, because prefetched messages may be released without ever reaching
/// the application.
#[derive(Debug, Default)]
pub(crate) struct Meter(OnceLock<Arc<HandlerCounts>>);

#[derive(Debug, Default)]
struct HandlerCounts {
    consumed: AtomicU64,
    sampler: Sampler,
}

impl Meter {
    /// Counts the messages of one handler call. Returns a timer if the call is sampled.
    #[inline]
    pub(crate) fn start_handler(&self, messages: usize) -> Option<HandlerTimer> {
        let counts = self.0.get()?;
        counts.consumed.fetch_add(messages as u64, Ordering::Relaxed);
        let rank = counts.sampler.draw()?;
        Some(HandlerTimer { counts: Arc::clone(counts), rank, started: Instant::now() })
    }
}

/// Records a handler's duration when it is dropped.
pub(crate) struct HandlerTimer {
    counts: Arc<HandlerCounts>,
    rank: Rank,
    started: Instant,
}

impl Drop for HandlerTimer {
    fn drop(&mut self) {
        self.counts.sampler.record(self.rank, self.started.elapsed());
    }
}

/// The driver's side of a subscription's metrics. Dropping it flushes the counts.
pub(super) struct SubscriptionSeries {
    handlers: Arc<HandlerCounts>,
    tally: Tally,
    consumed: Counter,
    outcomes: [(Counted, Counter); 5],
    duration: Histogram,
    in_flight: GaugeShare,
    /// Only for exclusive partitions.
    leases: Option<GaugeShare>,
}

impl SubscriptionSeries {
    pub(super) fn new(source: &Source, tally: Tally, meter: &Meter) -> Self {
        let labels = &match source {
            Source::Topic(sub) => Destination::topic(sub.topic.name()).consumer_labels(&sub.group),
            Source::List(sub) => Destination::list(sub.list.name()).consumer_labels(""),
            Source::Service(serve) => Destination::service(serve.service.name()).consumer_labels(""),
        };
        let has_leases = matches!(source, Source::Topic(sub) if sub.mode == Mode::Partitioned);
        Self {
            handlers: Arc::clone(meter.0.get_or_init(Arc::default)),
            tally,
            consumed: CONSUMED.counter(labels),
            outcomes: [
                (Counted::Acknowledged, ACKNOWLEDGED.counter(labels)),
                (Counted::Retried, RETRIED.counter(labels)),
                (Counted::DeadLettered, DEAD_LETTERED.counter(labels)),
                (Counted::Claimed, CLAIMED.counter(labels)),
                (Counted::Cancelled, series::CANCELLED.counter(labels)),
            ],
            duration: HANDLER_DURATION.histogram(labels),
            in_flight: IN_FLIGHT.gauge(labels),
            leases: has_leases.then(|| LEASES_HELD.gauge(labels)),
        }
    }

    pub(super) fn is_sampling(&self) -> bool {
        self.handlers.sampler.is_sampling()
    }

    pub(super) fn flush(&mut self, holdings: Holdings) {
        self.handlers.sampler.take().for_each(|seconds| self.duration.record(seconds));
        series::add(&self.consumed, self.handlers.consumed.swap(0, Ordering::Relaxed));
        self.outcomes.iter().for_each(|(outcome, counter)| series::add(counter, self.tally.take(*outcome)));
        self.in_flight.set(holdings.in_flight as usize);
        self.leases.iter_mut().for_each(|leases| leases.set(holdings.leases));
    }
}

impl Drop for SubscriptionSeries {
    fn drop(&mut self) {
        self.flush(Holdings::default());
    }
}

/// The count of a broadcast listener. Dropping it flushes the count.
pub(super) struct ListenerSeries {
    messages: u64,
    consumed: Counter,
}

impl ListenerSeries {
    pub(super) fn new(channel: &str) -> Self {
        Self { messages: 0, consumed: CONSUMED.counter(&Destination::channel(channel).consumer_labels("")) }
    }

    pub(super) fn add(&mut self, messages: u32) {
        self.messages += u64::from(messages);
    }

    pub(super) fn flush(&mut self) {
        series::add(&self.consumed, mem::take(&mut self.messages));
    }
}

impl Drop for ListenerSeries {
    fn drop(&mut self) {
        self.flush();
    }
}

//! Derives a subscription's limits from the application's settings, in the same way for topics, lists and services.

use core::slice;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use super::rate::{Pace, Pacer, Rate, update_prefetch};
use crate::driver::client::group::Plan;
use crate::driver::client::job::{Job, Origin};
use crate::driver::client::{Client, Error, Feed};
use crate::driver::message::ToDriver;
use crate::driver::source::Source;
use crate::op::Prefetch;
use crate::sync::Arc;

/// More than one read returns, so that the next read overlaps with running handlers.
const RUN_IN_FLIGHT: u32 = 256;
/// Enough for a loop that handles one message at a time.
const STREAM_IN_FLIGHT: u32 = 64;
const GRACE: Duration = Duration::from_secs(10);

/// The application's settings for the handlers of a group, a list queue or a service.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::driver) struct Handlers {
    pub(in crate::driver) in_flight: Option<u32>,
    pub(in crate::driver) concurrency: Option<u32>,
    pub(in crate::driver) bytes: Option<u64>,
    pub(in crate::driver) rate: Option<Rate>,
    pub(in crate::driver) timeout: Option<Duration>,
    pub(in crate::driver) grace: Option<Duration>,
}

/// The settings with defaults filled in.
#[derive(Clone, Copy, Debug)]
pub(in crate::driver) struct Bounds {
    pub(in crate::driver) in_flight: u32,
    pub(in crate::driver) concurrency: u32,
    pub(in crate::driver) prefetch: Prefetch,
    pub(in crate::driver) pace: Option<Pace>,
}

impl Handlers {
    pub(in crate::driver) fn plan(
        self,
        client: &Client,
        source: Result<Source, Error>,
        bounds: Bounds,
        origin: Arc<Origin>,
    ) -> Plan {
        Plan { client: client.clone(), source, bounds, grace: self.grace.unwrap_or(GRACE), origin }
    }

    /// Bounds for one handler per message.
    pub(in crate::driver) fn for_run(self) -> Bounds {
        match self.concurrency.or(self.in_flight) {
            Some(handlers) => self.bounds(handlers, 1, RUN_IN_FLIGHT),
            // The application did not ask for this many handlers, so the byte budget limits them too.
            None => self.complete(RUN_IN_FLIGHT, RUN_IN_FLIGHT, Prefetch::eager(1), 1),
        }
    }

    /// Bounds for one thread per message.
    pub(in crate::driver) fn for_threads(self, client: &Client) -> Bounds {
        let cores = || std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(1));
        let usual = || if client.has_threads { cores() } else { 1 };
        self.bounds(self.concurrency.or(self.in_flight).unwrap_or_else(usual), 1, RUN_IN_FLIGHT)
    }

    /// Bounds for batches of `max` messages. A whole batch always fits.
    pub(in crate::driver) fn for_batches(self, max: u32) -> Bounds {
        let bounds = self.bounds(self.concurrency.unwrap_or(1), max, RUN_IN_FLIGHT);
        Bounds { in_flight: bounds.in_flight.max(max), ..bounds }
    }

    /// Initial bounds for the application's own loop; see [`Jobs`].
    pub(in crate::driver) fn for_stream(self) -> Bounds {
        self.bounds(self.concurrency.unwrap_or(1), 1, STREAM_IN_FLIGHT)
    }

    fn bounds(self, concurrency: u32, per_handler: u32, min_in_flight: u32) -> Bounds {
        let concurrency = concurrency.max(1);
        let running = concurrency.saturating_mul(per_handler);
        let (in_flight, prefetch) = match self.in_flight {
            Some(in_flight) => (in_flight, Prefetch::eager(running)),
            None => (running.saturating_mul(2).max(min_in_flight), Prefetch::adaptive(running)),
        };
        self.complete(in_flight, concurrency, prefetch, per_handler)
    }

    /// Applies the byte budget and the rate limit.
    fn complete(self, in_flight: u32, concurrency: u32, prefetch: Prefetch, per_handler: u32) -> Bounds {
        let prefetch = self.bytes.map_or(prefetch, |bytes| prefetch.bytes(bytes));
        let pace = self.rate.map(|rate| rate.pace(per_handler));
        Bounds { in_flight, concurrency, prefetch: pace.map_or(prefetch, |pace| pace.limit(prefetch)), pace }
    }
}

/// The jobs of a stream. Its concurrency is observed: a loop that waits for a job while it holds n has n + 1 handlers.
pub(in crate::driver) struct Jobs {
    pub(in crate::driver) feed: Feed,
    pub(in crate::driver) origin: Arc<Origin>,
    /// The jobs that the application has said it holds at once.
    concurrency: u32,
    prefetch: Prefetch,
    pacer: Option<Pacer>,
    /// The origin's count of failures when the subscription was last known not to be paused.
    failures: u32,
}

impl Jobs {
    pub(in crate::driver) async fn open(
        client: &Client,
        source: Source,
        bounds: Bounds,
        origin: Arc<Origin>,
    ) -> Result<Self, Error> {
        let pacer = bounds.pace.map(|pace| Pacer::new(pace, &origin.inbox));
        Ok(Self {
            feed: client.feed(source, bounds.prefetch, origin.controls.clone()).await?,
            origin,
            concurrency: bounds.concurrency,
            prefetch: bounds.prefetch,
            pacer,
            failures: 0,
        })
    }

    pub(in crate::driver) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Job>> {
        if self.pacer.is_some() {
            ready!(self.poll_ready(cx));
        }
        let Poll::Ready(next) = self.feed.queue().poll_next(cx) else {
            self.observe_concurrency();
            if self.origin.controls.is_some() {
                let free = (self.concurrency as usize + 1).saturating_sub(Arc::strong_count(&self.origin));
                self.feed.queue().want(if self.pacer.is_some() { 1 } else { free.max(1) });
                self.feed.announce_demand();
            }
            return Poll::Pending;
        };
        let job = next.map(|delivery| {
            let handling = self.feed.start_handling(slice::from_ref(&delivery));
            Job::new(delivery, &self.origin, handling)
        });
        if let (Some(pacer), Some(_)) = (&mut self.pacer, &job) {
            pacer.on_start();
            // A pause in fetching must reach the driver before this job's verdict frees its credit.
            let prefetch = pacer.limit(self.prefetch, self.prefetch.running);
            update_prefetch(&mut self.prefetch, prefetch, self.feed.queue(), &self.origin.inbox);
        }
        Poll::Ready(job)
    }

    /// Waits for the end of a pause that the verdicts so far have caused.
    pub(in crate::driver) async fn resumed(&mut self) {
        let failures = self.origin.failures();
        if failures != self.failures {
            let queue = Arc::clone(self.feed.queue());
            // The promise also resolves if the driver has stopped.
            let _ = self.origin.inbox.push_with_ticket(|ticket| ToDriver::AwaitResume { queue, ticket }).await;
            self.failures = failures;
        }
    }

    /// Resolves when the rate limit allows the next job, or the subscription has ended.
    pub(in crate::driver) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.pacer.as_mut().is_none_or(|pacer| pacer.poll_permit(cx).is_ready()) {
            return Poll::Ready(());
        }
        self.observe_concurrency();
        self.feed.queue().poll_ended(cx)
    }

    fn observe_concurrency(&mut self) {
        // One reference for each unsettled job, and this stream's own.
        let handlers = u32::try_from(Arc::strong_count(&self.origin)).unwrap_or(u32::MAX);
        let prefetch = Prefetch { handlers: handlers.max(self.prefetch.handlers), ..self.prefetch };
        let prefetch = self.pacer.as_ref().map_or(prefetch, |pacer| pacer.limit(prefetch, handlers - 1));
        update_prefetch(&mut self.prefetch, prefetch, self.feed.queue(), &self.origin.inbox);
    }
}

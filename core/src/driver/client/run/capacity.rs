//! Derives a subscription's limits from the application's settings, in the same way for topics, lists and services.

use core::slice;
use core::task::{Context, Poll};

use crate::driver::client::job::{Job, Origin};
use crate::driver::client::{Client, Error, Feed};
use crate::driver::message::{Message, Source};
use crate::op::Prefetch;
use crate::sync::Arc;

/// More than one read returns, so that the next read overlaps with running handlers.
const RUN_IN_FLIGHT: u32 = 256;
/// Enough for a loop that handles one message at a time.
const STREAM_IN_FLIGHT: u32 = 64;

/// The application's settings.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::driver) struct Capacity {
    pub(in crate::driver) in_flight: Option<u32>,
    pub(in crate::driver) concurrency: Option<u32>,
    pub(in crate::driver) bytes: Option<u64>,
}

/// The settings with defaults filled in.
#[derive(Clone, Copy, Debug)]
pub(in crate::driver) struct Bounds {
    pub(in crate::driver) in_flight: u32,
    pub(in crate::driver) concurrency: u32,
    pub(in crate::driver) prefetch: Prefetch,
}

impl Capacity {
    /// Bounds for one handler per message.
    pub(in crate::driver) fn for_run(self) -> Bounds {
        match self.concurrency.or(self.in_flight) {
            Some(handlers) => self.bounds(handlers, 1, RUN_IN_FLIGHT),
            // The application did not ask for this many handlers, so the byte budget limits them too.
            None => Bounds {
                in_flight: RUN_IN_FLIGHT,
                concurrency: RUN_IN_FLIGHT,
                prefetch: self.with_bytes(Prefetch::eager(1)),
            },
        }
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
        Bounds { in_flight, concurrency, prefetch: self.with_bytes(prefetch) }
    }

    fn with_bytes(self, prefetch: Prefetch) -> Prefetch {
        self.bytes.map_or(prefetch, |bytes| prefetch.bytes(bytes))
    }
}

/// The jobs of a stream. Its concurrency is observed: a loop that waits for a job while it holds n has n + 1 handlers.
pub(in crate::driver) struct Jobs {
    pub(in crate::driver) feed: Feed,
    pub(in crate::driver) origin: Arc<Origin>,
    prefetch: Prefetch,
}

impl Jobs {
    pub(in crate::driver) async fn open(
        client: &Client,
        source: Source,
        bounds: Bounds,
        origin: Arc<Origin>,
    ) -> Result<Self, Error> {
        Ok(Self { feed: client.feed(source, bounds.prefetch).await?, origin, prefetch: bounds.prefetch })
    }

    pub(in crate::driver) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Job>> {
        let next = self.feed.queue().poll_next(cx);
        if next.is_pending() {
            self.observe_concurrency();
        }
        let job = |delivery| {
            let handling = self.feed.start_handling(slice::from_ref(&delivery));
            Job::new(delivery, &self.origin, handling)
        };
        next.map(|next| next.map(job))
    }

    fn observe_concurrency(&mut self) {
        // One reference for each unsettled job, and this stream's own.
        let handlers = u32::try_from(Arc::strong_count(&self.origin)).unwrap_or(u32::MAX);
        if handlers > self.prefetch.handlers
            && let Some(sub) = self.feed.queue().sub()
        {
            self.prefetch.handlers = handlers;
            // If the driver is gone, the queue ends.
            let _ = self.origin.inbox.push(Message::Prefetch { sub, prefetch: self.prefetch });
        }
    }
}

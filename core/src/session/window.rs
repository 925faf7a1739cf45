//! The prefetch window: how much of `in_flight` a subscription uses at the moment.
//!
//! A message that waits for a handler is unavailable to other workers, takes memory, and counts as delivered if the process
//! crashes. So the window covers the handlers, plus the messages that they finish in [`HORIZON_US`], within a byte budget.

use super::Throttle;
use crate::op::Prefetch;
use crate::time::Mono;

/// Handler time that is prefetched: several round trips, so that fast handlers do not wait for reads.
const HORIZON_US: u64 = 10_000;
/// Rate samples are halved after this much handler time, and discarded after this much idle time.
const MEMORY_US: u64 = 1_000_000;
/// Rate samples are halved after this many settlements.
const SAMPLES: u64 = 1_024;
/// Messages that are assumed to fit the byte budget until one has been seen.
const FIRST_READ: u64 = 4;

/// The prefetch state of one subscription.
#[derive(Debug)]
pub(crate) struct Window {
    settings: Prefetch,
    throttle: Throttle,
    /// Messages in flight, and their size.
    held: u32,
    bytes: u64,
    /// Messages fetched since the last update, and their size.
    fetched: u64,
    fetched_bytes: u64,
    /// The expected size of the next message.
    size: Option<u64>,
    /// Recent settlements, and the time with messages in flight that they took.
    settled: u64,
    busy_us: u64,
    /// The end of the time counted in `busy_us`.
    since: Mono,
    by_rate: u32,
    /// What `by_rate` grows to at the handler speed last measured.
    by_speed: u32,
    by_size: u32,
}

impl Window {
    /// Applies settings to a subscription with `held` messages in flight. An existing window keeps its measurements.
    pub(crate) fn configure(window: &mut Option<Self>, settings: Prefetch, held: u32, now: Mono) {
        let window = window.get_or_insert(Self {
            settings,
            throttle: Throttle::NONE,
            held,
            bytes: 0,
            fetched: 0,
            fetched_bytes: 0,
            size: None,
            settled: 0,
            busy_us: 0,
            since: now,
            by_rate: 0,
            by_speed: 0,
            by_size: 0,
        });
        window.settings = settings;
        window.update(now);
    }

    /// Replaces the throttle, and returns whether that ends a pause.
    pub(crate) fn throttle(&mut self, throttle: Throttle) -> bool {
        core::mem::replace(&mut self.throttle, throttle).most == 0 && throttle.most > 0
    }

    pub(crate) fn on_fetched(&mut self, bytes: u64, now: Mono) {
        if self.held == 0 {
            self.forget_if_idle(now);
            self.since = now;
        }
        self.held += 1;
        self.bytes += bytes;
        self.fetched += 1;
        self.fetched_bytes += bytes;
    }

    pub(crate) fn on_settled(&mut self, bytes: u64, now: Mono) {
        self.settled += 1;
        self.on_removed(bytes, now);
    }

    /// Removes a message without taking it as a sample of the handlers' speed.
    pub(crate) fn on_removed(&mut self, bytes: u64, now: Mono) {
        self.held = self.held.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        if self.held == 0 {
            self.count_busy_time(now);
        }
    }

    /// Recomputes the limits. Called once per flush, before reads are issued.
    pub(crate) fn update(&mut self, now: Mono) {
        if self.held > 0 {
            self.count_busy_time(now);
        } else {
            self.forget_if_idle(now);
        }
        let handlers = u64::from(self.settings.handlers);
        // Handlers that start together finish together, so a sample covers several rounds of them.
        if self.settled > 4 * handlers && (self.settled > SAMPLES || self.busy_us > MEMORY_US) {
            self.settled /= 2;
            self.busy_us /= 2;
        }
        // At most one per settlement: a single fast message does not open the window.
        let ahead = self.settled * HORIZON_US / self.busy_us.max(HORIZON_US);
        self.by_rate = if self.settings.adaptive { saturate(handlers + ahead) } else { u32::MAX };
        if self.settled > 0 {
            self.by_speed = saturate(handlers + self.settled * HORIZON_US / self.busy_us.max(1));
        }

        if let Some(mean) = self.fetched_bytes.checked_div(self.fetched) {
            self.size = Some(mean.max(self.size.map_or(1, |size| size - size / 4)));
            (self.fetched, self.fetched_bytes) = (0, 0);
        }
        let fit = self.size.map_or(FIRST_READ, |size| self.settings.bytes.saturating_sub(self.bytes) / size);
        self.by_size = saturate(fit.saturating_add(self.held.into()));
    }

    /// The most messages in flight or requested. `blocked` of those in flight cannot take a handler yet.
    pub(crate) fn limit(&self, blocked: u32) -> u32 {
        let limit = self.by_rate.saturating_add(blocked).min(self.by_size).max(self.settings.handlers);
        let limit = if self.throttle.most == 0 { 0 } else { limit.min(self.throttle.most.saturating_add(blocked)) };
        if self.settings.ahead == u32::MAX {
            return limit;
        }
        // `running` may still count messages that have been settled.
        limit.min(self.settings.running.saturating_add(blocked).min(self.held).saturating_add(self.settings.ahead))
    }

    /// The limit at which every message finds a free handler, if the window is adaptive.
    pub(crate) fn limit_without_prefetch(&self, blocked: u32) -> Option<u32> {
        self.settings.adaptive.then(|| self.limit(blocked).min(self.settings.handlers.saturating_add(blocked)))
    }

    /// The limit to plan reads with: unlike [`limit`](Self::limit), it disregards the slow start.
    pub(crate) fn expected_limit(&self) -> u32 {
        let by_size = if self.size.is_some() { self.by_size } else { u32::MAX };
        let ahead = self.settings.ahead.min(self.throttle.most);
        self.by_rate.max(self.by_speed).min(by_size).max(self.settings.handlers).min(ahead.max(1))
    }

    fn count_busy_time(&mut self, now: Mono) {
        self.busy_us = self.busy_us.saturating_add(now.0.saturating_sub(self.since.0));
        self.since = now;
    }

    fn forget_if_idle(&mut self, now: Mono) {
        if now.0.saturating_sub(self.since.0) > MEMORY_US {
            (self.settled, self.busy_us) = (0, 0);
        }
    }
}

fn saturate(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Worker {
        window: Window,
        now: Mono,
    }

    impl Worker {
        fn new(settings: Prefetch) -> Self {
            let mut window = None;
            Window::configure(&mut window, settings, 0, Mono(0));
            Self { window: window.expect("configured"), now: Mono(0) }
        }

        /// Runs rounds of concurrent handlers, 50 ms of network latency apart, and returns the limit.
        fn run(&mut self, rounds: u32, handler_us: u64, bytes: u64) -> u32 {
            for _ in 0..rounds {
                self.now.0 += 50_000;
                (0..self.window.settings.handlers).for_each(|_| self.window.on_fetched(bytes, self.now));
                self.now.0 += handler_us;
                for _ in 0..self.window.settings.handlers {
                    self.window.on_settled(bytes, self.now);
                    self.window.update(self.now);
                }
            }
            self.window.limit(0)
        }
    }

    #[test]
    fn slow_handlers_get_no_prefetch() {
        for handlers in [1, 4, 32] {
            let mut worker = Worker::new(Prefetch::adaptive(handlers));
            (0..20).for_each(|_| assert_eq!(worker.run(1, 1_000_000, 10), handlers));
            assert_eq!(worker.window.limit(7), handlers + 7);
        }
    }

    #[test]
    fn the_window_follows_handler_speed_regardless_of_latency() {
        let mut worker = Worker::new(Prefetch::adaptive(1));
        assert_eq!(worker.run(1, 10, 10), 2);
        assert!(worker.run(300, 10, 10) > 256);
        assert_eq!(worker.window.limit_without_prefetch(0), Some(1));
        assert_eq!(worker.run(3, 1_000_000, 10), 1);
        assert!(worker.run(5_000, 10, 10) > 256);
        worker.window.update(Mono(worker.now.0 + 2 * MEMORY_US));
        assert_eq!(worker.window.limit(0), 1);
    }

    #[test]
    fn a_rate_limit_leaves_free_handlers_without_messages() {
        let mut worker = Worker::new(Prefetch::eager(8).paced(3, 2));
        assert_eq!((worker.window.limit(0), worker.window.expected_limit()), (2, 2));
        (0..5).for_each(|_| worker.window.on_fetched(10, worker.now));
        assert_eq!((worker.window.limit(0), worker.window.limit(1)), (5, 6));
    }

    #[test]
    fn the_byte_budget_limits_prefetch_but_not_handlers() {
        let mut worker = Worker::new(Prefetch::eager(2).bytes(1_000));
        assert_eq!(worker.window.limit(0), 4);
        assert_eq!(worker.run(1, 10, 100), 10);
        assert_eq!(worker.run(1, 10, 5_000), 2);
        assert!(worker.run(50, 10, 0) > 256);
    }
}

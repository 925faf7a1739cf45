//! Detects an application that has stopped taking messages, and handlers that only time out.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Health, HealthStatus};
use crate::diagnostic::Diagnostic;
use crate::driver::message::{Queue, Unattended};
use crate::engine::Engine;
use crate::id::{DeliveryId, SubId};
use crate::op::Verdict;
use crate::options::Options;
use crate::sync::Arc;
use crate::time::Mono;

/// The consecutive timeouts after which a subscription's handlers count as stuck. Fewer may be one slow message.
const TIMEOUTS: u32 = 3;
/// Added to a handler timeout, for the time between two handlers.
const MARGIN: Duration = Duration::from_secs(5);

/// The progress of the handlers of all subscriptions.
pub(in crate::driver) struct HandlerWatch {
    subscriptions: BTreeMap<SubId, Watched>,
    /// Only subscriptions whose last handler timed out, so that other verdicts cost one comparison.
    timeouts: BTreeMap<SubId, Timeouts>,
    max_poll_interval: Duration,
}

struct Watched {
    source: Arc<str>,
    queue: Arc<Queue>,
    /// The longest time that one message may occupy a runner.
    limit: Duration,
    /// The queue's poll count, and when a check first saw the queue unattended with that count.
    unattended: Option<(u32, Mono)>,
}

struct Timeouts {
    count: u32,
    last: Mono,
}

impl HandlerWatch {
    pub(in crate::driver) fn new(options: &Options) -> Self {
        let max_poll_interval = options.settings().max_poll_interval;
        Self { subscriptions: BTreeMap::new(), timeouts: BTreeMap::new(), max_poll_interval }
    }

    pub(in crate::driver) fn add(&mut self, sub: SubId, source: &str, queue: &Arc<Queue>, handler_timeout: Duration) {
        let limit = handler_timeout.saturating_add(MARGIN);
        let watched = Watched { source: source.into(), queue: Arc::clone(queue), limit, unattended: None };
        self.subscriptions.insert(sub, watched);
    }

    /// Stops watching a subscription that is ending. Its application no longer has to take messages.
    pub(in crate::driver) fn remove(&mut self, sub: SubId) {
        self.subscriptions.remove(&sub);
        self.timeouts.remove(&sub);
    }

    pub(in crate::driver) fn on_timeout(&mut self, sub: SubId, now: Mono) {
        if self.subscriptions.contains_key(&sub) {
            let timeouts = self.timeouts.entry(sub).or_insert(Timeouts { count: 0, last: now });
            *timeouts = Timeouts { count: timeouts.count.saturating_add(1), last: now };
        }
    }

    /// Call it before the engine settles the delivery.
    #[inline]
    pub(in crate::driver) fn on_verdict(&mut self, engine: &Engine, delivery: DeliveryId, verdict: &Verdict) {
        if !self.timeouts.is_empty() {
            self.end_timeouts(engine, delivery, verdict);
        }
    }

    pub(in crate::driver) fn health(&mut self, engine: &Engine, now: Mono, is_closing: bool) -> Health {
        let mut reasons = Vec::new();
        if is_closing {
            reasons.push((HealthStatus::NotReady, Diagnostic::info("shutting_down", "the client is closing")));
        }
        for (sub, watched) in &mut self.subscriptions {
            let unattended = watched.check_attended(self.max_poll_interval, now);
            reasons.extend(unattended.map(|reason| (HealthStatus::Failed, reason)));
            // The cause is often a dependency of the handler, so a restart may not help.
            let stuck = self.timeouts.get(sub).and_then(|timeouts| watched.check_timeouts(timeouts, now));
            reasons.extend(stuck.map(|reason| (HealthStatus::NotReady, reason)));
        }
        Health::new(engine.obstacles(now), reasons)
    }

    #[cold]
    fn end_timeouts(&mut self, engine: &Engine, delivery: DeliveryId, verdict: &Verdict) {
        // A handler that timed out is settled with a retry.
        if !matches!(verdict, Verdict::Retry { .. } | Verdict::Release { .. })
            && let Some((sub, _)) = engine.origin(delivery)
        {
            self.timeouts.remove(&sub);
        }
    }
}

impl Watched {
    fn check_attended(&mut self, max_poll_interval: Duration, now: Mono) -> Option<Diagnostic> {
        let previous = self.unattended.take();
        let Unattended { polls, has_runner } = self.queue.unattended()?;
        let since = previous.filter(|(before, _)| *before == polls).map_or(now, |(_, since)| since);
        self.unattended = Some((polls, since));
        let waited = now.since(since);
        (waited > if has_runner { self.limit } else { max_poll_interval }).then(|| {
            let message = format!("the application has taken no message of {} for {} s", self.source, waited.as_secs());
            Diagnostic::warning("consumer_stuck", message)
                .with_remedy("restart the process, and find the handler or output that blocks it")
        })
    }

    /// Without a recent timeout, no handler is known to be running, so the subscription may be merely idle.
    fn check_timeouts(&self, timeouts: &Timeouts, now: Mono) -> Option<Diagnostic> {
        (timeouts.count >= TIMEOUTS && now.since(timeouts.last) <= self.limit).then(|| {
            let message = format!("{} handlers of {} timed out, and none succeeded since", timeouts.count, self.source);
            Diagnostic::warning("handlers_stuck", message)
                .with_remedy("check the services that the handler calls, or raise the handler timeout")
        })
    }
}

//! Detects an application that has stopped taking messages, and handlers that only time out.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use crate::diagnostic::Diagnostic;
use crate::driver::message::{Queue, Unattended};
use crate::driver::reports::HealthStatus;
use crate::engine::Engine;
use crate::id::{DeliveryId, SubId};
use crate::machine::consumer::JobName;
use crate::op::Verdict;
use crate::options::Options;
use crate::session::WarningLimit;
use crate::sync::Arc;
use crate::time::Mono;

/// The consecutive timeouts after which a subscription's handlers count as stuck. Fewer may be one slow message.
const TIMEOUTS: u32 = 3;
/// Added to a handler timeout, for the time between two handlers.
const MARGIN: Duration = Duration::from_secs(5);
const TIMEOUT_REMEDY: &str = "check the services that the handler calls, raise `handler_timeout`, or lower `concurrency` if \
    handlers wait for one another";

/// The progress of the handlers of all subscriptions.
pub(super) struct HandlerWatch {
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
    /// The timeouts since the last warning, whether or not other handlers succeeded.
    unreported: u32,
    warnings: WarningLimit<60>,
}

struct Timeouts {
    count: u32,
    /// Until when the last one shows that handlers are running.
    until: Mono,
}

impl HandlerWatch {
    pub(super) fn new(options: &Options) -> Self {
        let max_poll_interval = options.settings().max_poll_interval;
        Self { subscriptions: BTreeMap::new(), timeouts: BTreeMap::new(), max_poll_interval }
    }

    pub(super) fn add(&mut self, sub: SubId, source: &str, queue: &Arc<Queue>, handler_timeout: Duration) {
        let limit = handler_timeout.saturating_add(MARGIN);
        let watched = Watched {
            source: source.into(),
            queue: Arc::clone(queue),
            limit,
            unattended: None,
            unreported: 0,
            warnings: WarningLimit::default(),
        };
        self.subscriptions.insert(sub, watched);
    }

    /// Stops watching a subscription that is ending. Its application no longer has to take messages.
    pub(super) fn remove(&mut self, sub: SubId) {
        self.subscriptions.remove(&sub);
        self.timeouts.remove(&sub);
    }

    /// Records a timeout. Returns a warning unless there is a recent one.
    pub(super) fn on_timeout(
        &mut self,
        sub: SubId,
        job: Option<&JobName>,
        timeout: Duration,
        now: Mono,
    ) -> Option<Diagnostic> {
        let watched = self.subscriptions.get_mut(&sub)?;
        let timeouts = self.timeouts.entry(sub).or_insert(Timeouts { count: 0, until: now });
        *timeouts = Timeouts { count: timeouts.count.saturating_add(1), until: now + timeout + MARGIN };
        watched.unreported = watched.unreported.saturating_add(1);
        watched.warnings.admit(now).then(|| {
            let source = &watched.source;
            let job = job.map(|name| format!(" ({name})")).unwrap_or_default();
            let message = match core::mem::take(&mut watched.unreported) {
                1 => format!("a handler of {source}{job} timed out after {timeout:?}"),
                count => format!("{count} handlers of {source} timed out after {timeout:?}"),
            };
            Diagnostic::warning("handler_timeouts", message).with_remedy(TIMEOUT_REMEDY)
        })
    }

    /// A handler that reports progress is not stuck, even if it keeps the application from taking messages.
    pub(super) fn on_progress(&mut self, sub: SubId) {
        if let Some(watched) = self.subscriptions.get_mut(&sub) {
            watched.unattended = None;
        }
    }

    /// Call it before the engine settles the delivery.
    #[inline]
    pub(super) fn on_verdict(&mut self, engine: &Engine, delivery: DeliveryId, verdict: &Verdict) {
        if !self.timeouts.is_empty() {
            self.end_timeouts(engine, delivery, verdict);
        }
    }

    /// Why handlers are not healthy. `timed_out` gives the deadline and the timeout of a subscription's most overdue handler,
    /// where a later report of progress takes the place of the deadline.
    pub(super) fn reasons(
        &mut self,
        now: Mono,
        timed_out: impl Fn(SubId) -> Option<(Mono, Duration)>,
    ) -> Vec<(HealthStatus, Diagnostic)> {
        let mut reasons = Vec::new();
        for (sub, watched) in &mut self.subscriptions {
            let unattended = watched.check_attended(self.max_poll_interval, now);
            let unattended = unattended.or_else(|| watched.check_returned(timed_out(*sub)?, now));
            reasons.extend(unattended.map(|reason| (HealthStatus::Failed, reason)));
            // The cause is often a dependency of the handler, so a restart may not help.
            let stuck = self.timeouts.get(sub).and_then(|timeouts| watched.check_timeouts(timeouts, now));
            reasons.extend(stuck.map(|reason| (HealthStatus::NotReady, reason)));
        }
        reasons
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

    /// A handler on a blocking thread cannot be cancelled, and keeps its message.
    fn check_returned(&self, (timed_out, timeout): (Mono, Duration), now: Mono) -> Option<Diagnostic> {
        let overdue = now.since(timed_out);
        (overdue > timeout.saturating_add(MARGIN)).then(|| {
            let message = format!(
                "a handler of {} has not returned {} s after its timeout or last progress",
                self.source,
                overdue.as_secs()
            );
            Diagnostic::warning("consumer_stuck", message).with_remedy(
                "restart the process, and find the call that blocks; for a long job, raise `handler_timeout`",
            )
        })
    }

    /// Without a recent timeout, no handler is known to be running, so the subscription may be merely idle.
    fn check_timeouts(&self, timeouts: &Timeouts, now: Mono) -> Option<Diagnostic> {
        (timeouts.count >= TIMEOUTS && now <= timeouts.until).then(|| {
            let message = format!("{} handlers of {} timed out, and none succeeded since", timeouts.count, self.source);
            Diagnostic::warning("handlers_stuck", message).with_remedy(TIMEOUT_REMEDY)
        })
    }
}

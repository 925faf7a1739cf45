//! The rules of a set of tasks: attempts, backoff, timeouts and postponing. They do no I/O and read no clock.

#![cfg_attr(not(feature = "serde"), allow(dead_code, reason = "only the feature `serde` creates a table"))]

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::op::{Sub, Verdict};
use crate::output::Delivery;
use crate::topic::TASK_HEADER;

/// The consumer group of every set.
pub(in crate::driver) const GROUP: &str = "tasks";
/// How the reason of a postponed task begins.
pub(in crate::driver) const UNREADABLE: &str = "cannot read the task";
/// The default of `max_deliveries`.
pub(in crate::driver) const ATTEMPTS: u32 = 20;

const SHORTEST_POSTPONEMENT: Duration = Duration::from_secs(1);
const LONGEST_POSTPONEMENT: Duration = Duration::from_secs(300);
/// After this time, no deploy can be expected to bring a worker that reads the task.
const DEPLOY: Duration = Duration::from_secs(86_400);

/// The options that a task has for itself. The others are its set's. Only for the Node and Python packages.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskOptions {
    pub max_deliveries: Option<u32>,
    pub retry_base: Option<Duration>,
    pub retry_cap: Option<Duration>,
    pub handler_timeout: Option<Duration>,
}

/// The options of one task, with its set's defaults filled in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::driver) struct Rules {
    pub(in crate::driver) max_deliveries: u32,
    pub(in crate::driver) retry_base: Duration,
    pub(in crate::driver) retry_cap: Duration,
    pub(in crate::driver) handler_timeout: Duration,
    /// The rules are those of the subscription, so the engine applies them.
    is_shared: bool,
}

impl Rules {
    pub(in crate::driver) fn of(sub: &Sub) -> Self {
        let Sub { max_deliveries, retry_base, retry_cap, handler_timeout, .. } = *sub;
        Self { max_deliveries: max_deliveries.max(1), retry_base, retry_cap, handler_timeout, is_shared: true }
    }

    /// An inherited bound of the backoff gives way to the task's own.
    pub(in crate::driver) fn with(self, own: TaskOptions) -> Self {
        let retry_base = own.retry_base.unwrap_or(self.retry_base.min(own.retry_cap.unwrap_or(Duration::MAX)));
        Self {
            max_deliveries: own.max_deliveries.unwrap_or(self.max_deliveries).max(1),
            retry_base,
            retry_cap: own.retry_cap.unwrap_or(self.retry_cap.max(own.retry_base.unwrap_or_default())),
            handler_timeout: own.handler_timeout.unwrap_or(self.handler_timeout),
            is_shared: false,
        }
    }

    pub(in crate::driver) fn max_deliveries(&self) -> u32 {
        self.max_deliveries
    }

    /// Gives a failure the task's backoff, or makes it final after the last attempt. `id` is the message's.
    pub(in crate::driver) fn review(&self, verdict: Verdict, attempt: u32, id: impl FnOnce() -> u64) -> Verdict {
        match verdict {
            verdict if self.is_shared => verdict,
            Verdict::Retry { reason, .. } if attempt >= self.max_deliveries => Verdict::Reject { reason },
            Verdict::Retry { reason, after: None } => {
                Verdict::Retry { reason, after: Some(self.backoff(attempt, id())) }
            }
            verdict => verdict,
        }
    }

    /// From half of the delay to all of it, so that tasks that have failed together do not return together.
    fn backoff(&self, attempt: u32, id: u64) -> Duration {
        let most = self.retry_base.saturating_mul(1 << attempt.saturating_sub(1).min(31)).min(self.retry_cap);
        let per_mille = fnv1a(&(id ^ u64::from(attempt)).to_le_bytes()) % 1_001;
        most - most / 2_000 * per_mille as u32
    }
}

/// A hash of a message, which spreads its retries.
pub(in crate::driver) fn hash_of(delivery: &Delivery) -> u64 {
    fnv1a(delivery.id().as_bytes()) ^ delivery.entry().seq
}

/// The tasks that one worker knows.
#[derive(Debug)]
pub(in crate::driver) struct Table {
    /// `None` if every message has the rules of the `set`, and the handler finds its task. Django declares tasks at any time.
    named: Option<BTreeMap<Box<str>, Rules>>,
    set: Rules,
    charges_postponing: bool,
}

impl Table {
    pub(in crate::driver) fn new(
        set: Rules,
        tasks: Option<Vec<(&str, TaskOptions)>>,
        is_mutant: impl Fn(Mutant) -> bool,
    ) -> Self {
        let task = |(name, own): (&str, TaskOptions)| {
            let max_deliveries = own.max_deliveries.filter(|_| !is_mutant(Mutant::TaskLimitIgnored));
            (name.into(), set.with(TaskOptions { max_deliveries, ..own }))
        };
        let named = tasks.map(|tasks| tasks.into_iter().map(task).collect());
        Self { named, set, charges_postponing: is_mutant(Mutant::PostponingUsesAttempt) }
    }

    pub(in crate::driver) fn is_named(&self) -> bool {
        self.named.is_some()
    }

    pub(in crate::driver) fn names(&self) -> impl Iterator<Item = &str> {
        self.named.iter().flat_map(BTreeMap::keys).map(|name| &**name)
    }

    pub(in crate::driver) fn charges_postponing(&self) -> bool {
        self.charges_postponing
    }

    /// `None` if this worker does not know the message's task.
    pub(in crate::driver) fn rules_of(&self, delivery: &Delivery) -> Option<&Rules> {
        let Some(named) = &self.named else { return Some(&self.set) };
        named.get(core::str::from_utf8(name_of(delivery)?).ok()?)
    }

    /// Whether a message has arrived without an attempt left, which follows a crash in its last one.
    pub(in crate::driver) fn is_exhausted(&self, delivery: &Delivery) -> bool {
        delivery.attempt > 1 && self.rules_of(delivery).is_some_and(|rules| delivery.attempt > rules.max_deliveries)
    }

    /// Raises the limits of `sub` to those of its tasks, so that the engine does not act before the dispatcher.
    ///
    /// An unknown task may have any limit. So the engine of a named set counts only the crashes in a row, as a last resort.
    pub(in crate::driver) fn cover(&self, sub: &mut Sub) {
        let Some(named) = &self.named else { return };
        sub.max_deliveries = named.values().map(|rules| rules.max_deliveries).fold(ATTEMPTS, u32::max);
        sub.handler_timeout = named.values().map(|rules| rules.handler_timeout).max().unwrap_or(sub.handler_timeout);
    }
}

/// The value of the message's header `flota-task`.
pub(in crate::driver) fn name_of(delivery: &Delivery) -> Option<&[u8]> {
    delivery.headers().find(|(name, _)| *name == TASK_HEADER).map(|(_, value)| value)
}

/// How long to postpone an unreadable task of this age. `None` if it becomes a dead letter.
pub(in crate::driver) fn postponement(age: Duration) -> Option<Duration> {
    (age < DEPLOY).then(|| (age / 10).clamp(SHORTEST_POSTPONEMENT, LONGEST_POSTPONEMENT))
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3_600);
    const RULES: Rules =
        Rules { max_deliveries: 20, retry_base: SECOND, retry_cap: HOUR, handler_timeout: SECOND, is_shared: false };

    fn failure(after: Option<Duration>) -> Verdict {
        Verdict::Retry { reason: "no".into(), after }
    }

    #[test]
    fn the_default_retries_span_four_to_nine_hours() {
        let spans: BTreeSet<Duration> =
            (0..200).map(|id| (1..20).map(|attempt| RULES.backoff(attempt, id * 7_919)).sum()).collect();
        assert!(spans.len() > 190, "the retries are spread");
        assert!(*spans.first().unwrap() > 4 * HOUR && *spans.last().unwrap() < 9 * HOUR, "{spans:?}");
    }

    #[test]
    fn only_the_last_failure_is_final_whatever_its_delay() {
        assert_eq!(RULES.review(failure(Some(HOUR)), 19, || 0), failure(Some(HOUR)));
        for after in [None, Some(HOUR)] {
            assert_eq!(RULES.review(failure(after), 20, || 0), Verdict::Reject { reason: "no".into() });
        }
        assert_eq!(RULES.review(Verdict::Done, 20, || 0), Verdict::Done);
    }

    #[test]
    fn an_inherited_bound_gives_way() {
        let bounds = |retry_base, retry_cap| {
            let rules = RULES.with(TaskOptions { retry_base, retry_cap, ..TaskOptions::default() });
            (rules.retry_base, rules.retry_cap)
        };
        assert_eq!(bounds(Some(2 * HOUR), None), (2 * HOUR, 2 * HOUR));
        assert_eq!(bounds(None, Some(SECOND / 2)), (SECOND / 2, SECOND / 2));
        assert_eq!(bounds(Some(2 * SECOND), None), (2 * SECOND, HOUR));
    }

    #[test]
    fn a_task_is_postponed_by_a_tenth_of_its_age_for_a_day() {
        let delays = [0, 50, 3_600, 86_399, 86_400].map(|age| postponement(age * SECOND).map(|delay| delay.as_secs()));
        assert_eq!(delays, [Some(1), Some(5), Some(300), Some(300), None]);
    }
}

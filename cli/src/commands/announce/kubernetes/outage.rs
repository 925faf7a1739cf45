//! Decides when to retry a failing API and when to warn about it.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use tokio::time::Instant;

use super::problem::{Kind, Problem};

const FIRST_DELAY: Duration = Duration::from_millis(250);
/// New pods hear nothing until the next attempt, so this is short.
const LONGEST_DELAY: Duration = Duration::from_secs(5);
/// The limit when the API asks for fewer requests.
const LONGEST_THROTTLED_DELAY: Duration = Duration::from_secs(30);
/// How long refusals are retried after an outage. A starting API server refuses requests until it has loaded its roles.
const WARM_UP: Duration = Duration::from_secs(15);
/// The number of failures in about half a minute.
const MANY_FAILURES: u32 = 12;

/// The failures since the last success.
pub(super) struct Outage {
    since: Instant,
    failures: u32,
    /// Whether a failure could have been a restart of the API server.
    was_unavailable: bool,
    /// The first refusal since that failure. The warm-up starts here, because the server may take any time to answer.
    refused_at: Option<Instant>,
    counts: BTreeMap<Kind, u32>,
}

impl Outage {
    pub(super) fn new() -> Self {
        Self { since: Instant::now(), failures: 0, was_unavailable: false, refused_at: None, counts: BTreeMap::new() }
    }

    /// Whether the problem is real and will not pass by itself.
    pub(super) fn is_final(&self, problem: &Problem) -> bool {
        problem.is_permanent() && (!self.was_unavailable || self.refused_at.is_some_and(|at| at.elapsed() >= WARM_UP))
    }

    /// Counts a failure and returns whether to warn. Each kind gets one warning, at its second failure, because a
    /// single lost connection is routine.
    pub(super) fn record(&mut self, problem: &Problem) -> bool {
        self.failures = self.failures.saturating_add(1);
        if !problem.is_permanent() {
            (self.was_unavailable, self.refused_at) = (true, None);
        } else if !self.is_final(problem) {
            self.refused_at.get_or_insert_with(Instant::now);
            return false;
        }
        let count = self.counts.entry(problem.kind()).or_default();
        *count = count.saturating_add(1);
        *count == 2
    }

    /// Whether the outage has lasted longer than a restart of the API server should.
    pub(super) fn is_long(&self) -> bool {
        self.failures >= MANY_FAILURES
    }

    /// The time until the next attempt. It is partly random, so that announcers do not all return at once.
    pub(super) fn delay(&self, problem: &Problem) -> Duration {
        let doubled = |failures: u32| FIRST_DELAY * (1 << failures.saturating_sub(1).min(8));
        // A starting API server answers 429 too, so only repeated ones lengthen the delay.
        let throttled = self.counts.get(&Kind::Throttled).filter(|_| problem.kind() == Kind::Throttled);
        let longest = doubled(throttled.copied().unwrap_or(0)).clamp(LONGEST_DELAY, LONGEST_THROTTLED_DELAY);
        let full = doubled(self.failures).min(longest);
        let random = u32::from(RandomState::new().hash_one(()).to_le_bytes()[0]);
        (full / 2).max(problem.retry_after().min(LONGEST_THROTTLED_DELAY)) + full / 2 * random / 255
    }

    /// Logs the recovery, if the outage was reported.
    pub(super) fn end(self) {
        if self.counts.values().any(|count| *count >= 2) {
            let seconds = self.since.elapsed().as_secs();
            tracing::warn!(code = "recovered", "recovered after {seconds} s: the Kubernetes API answers");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn delays_grow_to_a_limit_and_vary() {
        let (mut outage, problem) = (Outage::new(), Problem::new(Kind::Unavailable, ""));
        outage.record(&problem);
        assert!(outage.delay(&problem) <= FIRST_DELAY);
        assert_eq!((0..100).filter(|_| outage.record(&problem)).count(), 1, "one warning");
        let delays: BTreeSet<_> = (0..50).map(|_| outage.delay(&problem)).collect();
        assert!(delays.len() > 1 && delays.iter().all(|delay| (LONGEST_DELAY / 2..=LONGEST_DELAY).contains(delay)));
        let throttled = Problem::new(Kind::Throttled, "");
        outage.record(&throttled);
        assert!(outage.delay(&throttled) <= LONGEST_DELAY);
        (0..10).for_each(|_| _ = outage.record(&throttled));
        assert!(outage.delay(&throttled) >= LONGEST_THROTTLED_DELAY / 2);
        let hostile = Problem::new(Kind::Throttled, "").retry_after_seconds(u64::MAX);
        assert!((LONGEST_THROTTLED_DELAY..LONGEST_THROTTLED_DELAY * 2).contains(&outage.delay(&hostile)));
    }

    #[test]
    fn after_a_restart_only_lasting_refusals_are_final() {
        let (mut outage, refusal) = (Outage::new(), Problem::new(Kind::Forbidden, ""));
        assert!(outage.is_final(&refusal));
        outage.record(&Problem::new(Kind::Unavailable, ""));
        assert!(!outage.is_final(&refusal) && !outage.record(&refusal));
        outage.refused_at = outage.refused_at.map(|at| at - WARM_UP);
        assert!(outage.is_final(&refusal));
    }
}

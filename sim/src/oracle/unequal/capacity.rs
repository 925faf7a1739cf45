//! Invariant 70: under a saturating load, capped brokers together store nearly the sum of their capacities.

use crate::oracle::track::seconds;
use crate::oracle::{Oracle, Scene, Verdict};
use crate::plan::{SlowdownKind, Unequal};
use crate::seen::{Host, Seen, What};

/// The part of the capacity that must be used, in percent.
const USED_PERCENT: u64 = 85;
/// A shorter saturation is not judged, in microseconds.
const LEAST_US: u64 = 300_000;

pub(super) struct Capacity {
    unequal: Unequal,
    unresolved: u32,
    /// The time at which `unresolved` last changed.
    changed_at: u64,
    /// The time for which all brokers were capped and the window was nearly full.
    saturated_us: u64,
    /// The sends that were stored in that time.
    stored: u64,
    /// The commands that the brokers could have executed in that time, in millionths.
    possible: u64,
}

impl Capacity {
    pub(super) fn new(unequal: &Unequal) -> Self {
        Self { unequal: unequal.clone(), unresolved: 0, changed_at: 0, saturated_us: 0, stored: 0, possible: 0 }
    }

    /// The commands per second that the fleet can execute, if every broker is capped.
    fn per_second(&self, scene: &Scene<'_>) -> Option<u64> {
        let capacity = |broker| match self.unequal.slowdown(broker, scene.at)? {
            SlowdownKind::Capped(command_us) => 1_000_000u64.checked_div(command_us),
            SlowdownKind::Late(_) => None,
        };
        (0..scene.plan.brokers.len() as u32).map(capacity).sum()
    }
}

impl Oracle for Capacity {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, _: &mut Verdict) {
        let (unresolved, is_stored) = match &seen.what {
            What::Submitted { accepted: Ok(()), .. } => (self.unresolved + 1, false),
            What::Done { result, .. } => (self.unresolved.saturating_sub(1), result.is_ok()),
            _ => return,
        };
        if self.unequal.window.is_some_and(|window| self.unresolved >= window - window / 4)
            && let Some(per_second) = self.per_second(scene)
        {
            self.saturated_us += seen.at - self.changed_at;
            self.possible += (seen.at - self.changed_at) * per_second;
            self.stored += u64::from(is_stored);
        }
        (self.unresolved, self.changed_at) = (unresolved, seen.at);
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        if self.saturated_us < LEAST_US {
            return;
        }
        let (stored, possible) = (self.stored, self.possible / 1_000_000);
        if stored * 100 >= possible * USED_PERCENT {
            return verdict.mark("capped brokers were used to capacity");
        }
        verdict.fail(70, scene.at, Host::World, || {
            format!(
                "the brokers stored {stored} messages in {} of saturating load, less than {USED_PERCENT}% of their \
                 capacity of {possible}",
                seconds(self.saturated_us)
            )
        });
    }
}

//! Counts each consumer's failures in a row, to tell when `Options::slow_when_failing` may take effect.

use std::collections::BTreeMap;

use super::{Hands, Who};
use crate::seen::{Given, Host, Seen, What};

/// The fewest failures in a row that slow a worker down, according to the manual.
const STREAK: u32 = 8;

#[derive(Default)]
pub(super) struct Streaks(BTreeMap<Who, u32>);

impl Streaks {
    /// Applies an observation, and returns whether it completes a streak.
    pub(super) fn may_slow_down(&mut self, seen: &Seen, hands: &Hands) -> bool {
        let Host::Service(service) = seen.host else { return false };
        let (hand, has_failed) = match seen.what {
            What::Settled { hand, verdict: Given::Done, .. } => (hand, false),
            What::Settled { hand, verdict: Given::Retry, .. } | What::Overdue(hand) => (hand, true),
            _ => return false,
        };
        let Some(hand) = hands.hand(service, hand) else { return false };
        let streak = self.0.entry(hand.who).or_default();
        *streak = if has_failed { *streak + 1 } else { 0 };
        *streak >= STREAK
    }
}

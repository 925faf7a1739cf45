//! Decides where a drain holds one ordered group, and when the group's backlog may be moved.
//!
//! A producer sends a key's next message to another broker no sooner than `rehome_after` after the last one that it sent here. A
//! group that keeps up has handled that one by then, and is never held. A group that falls behind is held on the other brokers, and
//! keeps consuming on the draining one. Once no producer sends there, it is held there too, and the rest is moved.

use alloc::vec::Vec;
use core::time::Duration;

use crate::reply::StreamId;
use crate::time::Mono;
use crate::topic::progress::Progress;

/// How long a hold lasts without progress, and without its drain.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// A group is behind if a message has waited for this long. The hold then takes effect within a review and a tick, which is
/// sooner than the default `rehome_after`.
const BEHIND_MS: i64 = 1_000;

/// The drain's dealings with one exclusive group.
#[derive(Debug, Default)]
pub(super) struct Hold {
    phase: Phase,
    /// Brokers may have placeholders.
    is_placed: bool,
    /// The drain is to move the backlog now, instead of leaving it to the consumers.
    is_wanted: bool,
    confirmation: Option<Confirmation>,
    /// The number of partitions that the group has leased. The topic may have grown since its consumers last ran.
    partitions: Option<usize>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Unknown,
    /// The group keeps no order.
    Free,
    Watched,
    /// Held on the other brokers.
    Targets,
    /// Held on all brokers. The oldest unhandled entries have been the same since this time.
    Everywhere(Vec<StreamId>, Mono),
    /// The hold has reached its bound, and is not placed again.
    Overdue,
}

/// The brokers' replies to a hold.
#[derive(Debug)]
pub(super) struct Confirmation {
    /// No consumer still reads one of the other brokers.
    pub(super) is_heard: bool,
    /// The partitions that have an owner on the draining broker, or `None` if the group is not held there.
    pub(super) owned: Option<Vec<u32>>,
    /// Another broker may have older messages of the same keys, which a retry stream would overtake.
    pub(super) has_older_elsewhere: bool,
}

/// The state of the drain at a review.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub(super) now: Mono,
    /// No producer can still send to the draining broker.
    pub(super) is_quiet: bool,
    /// The topic's moved messages precede the newer ones of their keys.
    pub(super) is_sorted: bool,
    /// The drain moves messages.
    pub(super) may_hold: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    None,
    /// Place or renew the hold, on the draining broker too if `source`.
    Hold {
        source: bool,
    },
    Release,
    /// Report that the hold has reached its bound, and release it.
    GiveUp,
}

/// How the drain treats a group's backlog in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::driver::admin::drain) enum Standing {
    /// Like that of any other group.
    Free,
    /// A move could break its order.
    Waiting,
    /// No consumer reads it, here or elsewhere.
    Held,
    /// It is moved although consumers read it.
    Overdue,
}

impl Hold {
    /// The hold that an earlier drain has left.
    pub(super) fn inherited(source: bool, now: Mono) -> Self {
        let phase = if source { Phase::Everywhere(Vec::new(), now) } else { Phase::Targets };
        Self { phase, is_placed: true, ..Self::default() }
    }

    pub(super) fn is_free(&self) -> bool {
        self.phase == Phase::Free
    }

    pub(super) fn is_placed(&self) -> bool {
        self.is_placed
    }

    /// Whether a consumer may still read another broker in spite of the hold.
    pub(super) fn is_unheard(&self) -> bool {
        self.is_placed && self.confirmation.as_ref().is_none_or(|of| !of.is_heard)
    }

    pub(super) fn has_older_elsewhere(&self) -> bool {
        self.confirmation.as_ref().is_some_and(|of| of.has_older_elsewhere)
    }

    pub(super) fn standing(&mut self, partition: u32, is_wanted: bool) -> Standing {
        self.is_wanted |= is_wanted;
        let is_idle =
            |of: &Confirmation| of.is_heard && of.owned.as_ref().is_some_and(|owned| !owned.contains(&partition));
        match self.phase {
            Phase::Free => Standing::Free,
            Phase::Overdue => Standing::Overdue,
            _ if self.partitions.is_some_and(|count| partition as usize >= count) => Standing::Free,
            _ if self.confirmation.as_ref().is_some_and(is_idle) => Standing::Held,
            _ => Standing::Waiting,
        }
    }

    /// Decides from the group's `progress` on the draining broker, which is empty if the group keeps no order.
    pub(super) fn review(&mut self, progress: &[Progress], facts: Facts) -> Action {
        self.partitions = Some(progress.len());
        let oldest = || progress.iter().filter_map(|partition| partition.oldest);
        let ids: Vec<StreamId> = oldest().map(|entry| entry.id).collect();
        let is_behind = oldest().any(|entry| entry.age_ms >= BEHIND_MS);
        let is_wanted = core::mem::take(&mut self.is_wanted) && !ids.is_empty();
        let is_finished = ids.is_empty() && facts.is_quiet && facts.is_sorted;
        self.phase = match core::mem::take(&mut self.phase) {
            Phase::Unknown if progress.is_empty() => Phase::Free,
            phase @ (Phase::Free | Phase::Overdue) => phase,
            Phase::Unknown | Phase::Watched if !(facts.may_hold && (is_behind || is_wanted)) => Phase::Watched,
            _ if is_finished => Phase::Watched,
            Phase::Everywhere(before, since) if before == ids && (facts.is_quiet || !ids.is_empty()) => {
                if facts.now.since(since) < PATIENCE {
                    Phase::Everywhere(before, since)
                } else {
                    return self.give_up();
                }
            }
            Phase::Everywhere(..) => Phase::Everywhere(ids, facts.now),
            _ if is_wanted || facts.is_quiet => Phase::Everywhere(ids, facts.now),
            _ => Phase::Targets,
        };
        match self.phase {
            Phase::Targets | Phase::Everywhere(..) if facts.may_hold => {
                self.is_placed = true;
                Action::Hold { source: self.phase != Phase::Targets }
            }
            Phase::Targets | Phase::Everywhere(..) => Action::None,
            _ => {
                self.confirmation = None;
                if self.is_placed { Action::Release } else { Action::None }
            }
        }
    }

    pub(super) fn on_held(&mut self, confirmation: Confirmation) {
        self.confirmation = Some(confirmation);
    }

    pub(super) fn on_released(&mut self) {
        (self.is_placed, self.confirmation) = (false, None);
    }

    /// Ends the hold for good.
    pub(super) fn give_up(&mut self) -> Action {
        (self.phase, self.confirmation) = (Phase::Overdue, None);
        Action::GiveUp
    }
}

/// Whether the group has read a message `elsewhere` that a producer may have sent after one that is still on the `source`.
pub(super) fn is_overtaken(
    source: &[Progress],
    elsewhere: &[Progress],
    marked_age_ms: i64,
    rehome_after: Duration,
) -> bool {
    let rehome_ms = i64::try_from(rehome_after.as_millis()).unwrap_or(i64::MAX);
    pairs(source, elsewhere).any(|(here, there)| {
        let ages = here.oldest.zip(there.delivered_age_ms);
        ages.is_some_and(|(oldest, delivered_ms)| {
            delivered_ms < oldest.age_ms.min(marked_age_ms).saturating_sub(rehome_ms)
        })
    })
}

/// Whether a partition with a backlog on the `source` has a message `elsewhere` that is at least `age_ms` old.
pub(super) fn has_older(source: &[Progress], elsewhere: &[Progress], age_ms: i64) -> bool {
    pairs(source, elsewhere)
        .any(|(here, there)| here.oldest.is_some() && there.oldest.is_some_and(|of| of.age_ms >= age_ms))
}

/// Both lists begin with partition 0 and have no gaps.
fn pairs<'a>(source: &'a [Progress], elsewhere: &'a [Progress]) -> impl Iterator<Item = (&'a Progress, &'a Progress)> {
    source.iter().zip(elsewhere)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::progress::Unhandled;

    /// Reviews at `now_s` a group whose oldest message was stored at `stored_s`. Producers are quiet from 20 s on.
    fn review(hold: &mut Hold, now_s: u64, stored_s: Option<u64>) -> Action {
        let entry = |s: u64| Unhandled {
            id: StreamId { ms: s, seq: 0 },
            age_ms: (now_s - s) as i64 * 1_000,
            precedes_move: false,
        };
        let progress =
            [0, 1].map(|partition| Progress { partition, oldest: stored_s.map(entry), delivered_age_ms: None });
        hold.review(
            &progress,
            Facts { now: Mono(now_s * 1_000_000), is_quiet: now_s >= 20, is_sorted: true, may_hold: true },
        )
    }

    #[test]
    fn a_group_is_held_from_when_it_falls_behind_until_its_backlog_has_left() {
        let hold = &mut Hold::default();
        assert_eq!(review(hold, 3, Some(3)), Action::None);
        assert_eq!(review(hold, 4, Some(3)), Action::Hold { source: false });
        assert_eq!(review(hold, 5, None), Action::Hold { source: false });
        assert_eq!(review(hold, 20, Some(9)), Action::Hold { source: true });
        hold.on_held(Confirmation { is_heard: true, owned: Some([1].into()), has_older_elsewhere: false });
        assert_eq!([hold.standing(0, false), hold.standing(1, false)], [Standing::Held, Standing::Waiting]);
        assert_eq!(review(hold, 24, None), Action::Release);
        assert_eq!(review(hold, 25, None), Action::Release, "an interrupted release is repeated");
        hold.on_released();
        assert_eq!(review(hold, 26, None), Action::None);
    }

    #[test]
    fn a_hold_without_progress_ends_after_a_minute() {
        let hold = &mut Hold::default();
        review(hold, 20, Some(1));
        review(hold, 30, Some(2));
        assert_eq!(
            [review(hold, 89, Some(2)), review(hold, 90, Some(2))],
            [Action::Hold { source: true }, Action::GiveUp]
        );
        hold.on_released();
        assert_eq!((review(hold, 91, Some(2)), hold.standing(0, false)), (Action::None, Standing::Overdue));
    }
}

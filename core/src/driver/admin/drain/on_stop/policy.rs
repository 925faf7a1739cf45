//! The decisions of a drain on stop. Every time is measured from the start of the drain.
//!
//! Consumers get the first part of the time, because consuming a message is cheaper than moving it and keeps its order.
//! The broker is announced until its list queues have been moved: `@imqueue` clients ignore the drain mark and stop only
//! on `down`, and version 2 then deletes its queues on that broker.
//!
//! A walk over all keys takes seconds on a broker with millions of job records, so most rounds reuse the last one. The rounds
//! that withdraw the broker or confirm that it is empty do not.

use alloc::string::String;
use core::time::Duration;

use super::{FORGOTTEN, PRODUCERS_NOTICE};
use crate::driver::admin::drain::moving::Selection;

/// The time that is reserved for moving the messages in flight.
const FINAL_STAGE: Duration = Duration::from_secs(10);
/// The longest wait for the consumers of held groups before the broker is marked.
const HOLD_NOTICE: Duration = Duration::from_secs(5);
/// How long the drain continues without the server, or without any other broker.
const PATIENCE: Duration = Duration::from_secs(4);
/// The pause after a round that moved nothing. While consumers have their time, it grows to `LONG_PAUSE`.
const PAUSE: Duration = Duration::from_millis(500);
const LONG_PAUSE: Duration = Duration::from_secs(2);
/// A round that moves fewer messages has reached the end of every topic and queue.
const CAUGHT_UP: u64 = 1_000;
/// A walk is reused for this long for each of its `SCAN` calls.
const REUSE_PER_PAGE: Duration = Duration::from_millis(1_500);

/// Why a round could not cover a key space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The draining server is unavailable.
    NoServer(String),
    /// Every other broker is unavailable or draining.
    NoTarget,
    /// The other brokers have too little free memory.
    NoRoom(String),
    /// Another error that more time may resolve.
    Other(String),
}

/// Whether the broker's disk may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Yes.
    Empty,
    /// The drain ended early, but only a count is missing: yes, if that finds no message.
    IfEmpty,
    /// No broker could take the settings: yes, if a count finds no message and this is the last broker.
    IfEmptyAndLast,
    /// No, even if the broker is empty, for this reason.
    Keep(&'static str),
}

/// What to do in a round.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Orders {
    pub(super) selection: Selection,
    /// Close the producers' connections instead of waiting for them to notice the mark.
    pub(super) disconnects: bool,
    /// Search for new databases and namespaces.
    pub(super) lists_spaces: bool,
    /// Walk over the keys again.
    pub(super) lists_keys: bool,
    /// Copy the records although consumers still change some, because new clients do not read a withdrawn broker.
    pub(super) copies_early: bool,
    /// Whether the previous round moved messages.
    pub(super) is_moving: bool,
}

/// The result of a round.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    pub(super) moved: u64,
    pub(super) has_messages: bool,
    /// Whether no producer can still send to the broker.
    pub(super) is_quiet: bool,
    /// Whether other brokers had the final settings and records before the round, and after it.
    pub(super) was_saved: bool,
    pub(super) is_saved: bool,
    /// The `SCAN` calls of one walk.
    pub(super) pages: u32,
    pub(super) obstacle: Option<Obstacle>,
}

/// What to do before the next round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Next {
    pub(super) withdraws: bool,
    pub(super) pause: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    limit: Duration,
    patience: Duration,
    orders: Orders,
    last: Outcome,
    /// When a round last had both the server and a target.
    possible_at: Duration,
    listed_at: Duration,
    withdrawn_at: Option<Duration>,
    /// Whether the broker is empty, and has had no target for the whole patience.
    is_alone: bool,
    /// Whether the current round ends the drain if it finds the broker empty.
    is_final: bool,
    has_succeeded: bool,
}

impl Policy {
    pub(super) fn new(limit: Duration, interval: Duration) -> Self {
        Self { limit, patience: PATIENCE.max(interval.saturating_mul(2)), ..Self::default() }
    }

    pub(super) fn begin_round(&mut self, now: Duration) -> Orders {
        let (selection, last) = (self.selection(now), &self.last);
        self.is_final = last.is_empty() && self.until_forgotten(now).is_zero();
        // The search also tells whether an error was that of the server.
        let has_failed = matches!(last.obstacle, Some(Obstacle::NoServer(_) | Obstacle::Other(_)));
        let lists_spaces = self.is_final || has_failed || now >= self.listed_at + REUSE_PER_PAGE * last.pages;
        if lists_spaces {
            self.listed_at = now;
        }
        let may_withdraw = self.withdrawn_at.is_none() && last.obstacle.is_none() && self.has_caught_up();
        let is_short = self.limit < PRODUCERS_NOTICE + FINAL_STAGE;
        self.orders = Orders {
            selection,
            disconnects: self.is_alone || (is_short && selection != Selection::Idle),
            lists_spaces,
            lists_keys: lists_spaces || may_withdraw || selection != self.orders.selection,
            copies_early: selection == Selection::Undelivered && self.has_caught_up(),
            is_moving: last.moved > 0,
        };
        self.orders
    }

    /// Returns `None` if the drain has ended.
    pub(super) fn end_round(&mut self, now: Duration, outcome: Outcome) -> Option<Next> {
        self.last = outcome;
        let (is_empty, is_patient) = (self.last.is_empty(), now.saturating_sub(self.possible_at) < self.patience);
        let may_withdraw = match self.last.obstacle {
            Some(Obstacle::NoServer(_) | Obstacle::NoTarget) if is_patient => false,
            // Without a target, an empty broker only has to outlast its producers.
            Some(Obstacle::NoTarget) if !(self.last.has_messages || (is_empty && self.is_final)) => {
                self.is_alone = true;
                true
            }
            Some(Obstacle::NoServer(_) | Obstacle::NoTarget) => return None,
            None if is_empty && self.is_final && self.last.was_saved && self.last.moved == 0 => {
                self.has_succeeded = true;
                return None;
            }
            ref obstacle => {
                self.possible_at = now;
                obstacle.is_none() && (is_empty || (self.has_caught_up() && self.orders.lists_keys))
            }
        };
        let withdraws = (may_withdraw || self.orders.selection == Selection::All) && self.withdraw(now);
        Some(Next { withdraws, pause: self.pause(now) })
    }

    /// Records the withdrawal of the broker. Returns `false` if it has been withdrawn already.
    pub(super) fn withdraw(&mut self, now: Duration) -> bool {
        let is_first = self.withdrawn_at.is_none();
        self.withdrawn_at.get_or_insert(now);
        is_first
    }

    pub(super) fn until_forgotten(&self, now: Duration) -> Duration {
        self.withdrawn_at.map_or(FORGOTTEN, |at| (at + FORGOTTEN).saturating_sub(now))
    }

    /// `is_quiet` includes a round that the time limit has interrupted. It only affects the reason.
    pub(super) fn verdict(&self, is_quiet: bool) -> Verdict {
        match &self.last {
            _ if self.has_succeeded => Verdict::Empty,
            Outcome { is_quiet: false, .. } if !is_quiet => Verdict::Keep("producers can still send to it"),
            Outcome { is_quiet: true, obstacle: Some(Obstacle::NoTarget), .. } => Verdict::IfEmptyAndLast,
            Outcome { is_quiet: true, is_saved: true, .. } => Verdict::IfEmpty,
            _ => Verdict::Keep("its groups and job records were not all copied to another broker"),
        }
    }

    /// How long the mark may wait for the consumers of held groups. They tick every 3 s by default.
    pub(super) fn hold_notice(&self) -> Duration {
        self.limit.saturating_sub(PRODUCERS_NOTICE + FINAL_STAGE).min(HOLD_NOTICE)
    }

    pub(super) fn obstacle(&self) -> Option<&Obstacle> {
        self.last.obstacle.as_ref()
    }

    pub(super) fn awaited(&self) -> Option<(&'static str, Duration)> {
        match self.orders.selection {
            Selection::Idle if self.last.moved == 0 => Some(("consumers", self.undelivered_from())),
            Selection::Undelivered if self.last.moved == 0 => Some(("running handlers", self.all_from())),
            _ => None,
        }
    }

    fn pause(&self, now: Duration) -> Duration {
        let usual = match self.last.obstacle {
            None if self.last.is_empty() => return self.until_forgotten(now),
            _ if self.last.moved > 0 => Duration::ZERO,
            None if self.orders.selection == Selection::Idle => (now / 4).clamp(PAUSE, LONG_PAUSE),
            _ => PAUSE,
        };
        self.awaited().map_or(usual, |(_, until)| usual.min(until.saturating_sub(now)))
    }

    fn has_caught_up(&self) -> bool {
        self.orders.selection == Selection::Undelivered && self.last.moved < CAUGHT_UP
    }

    fn selection(&self, now: Duration) -> Selection {
        if now < self.undelivered_from() {
            Selection::Idle
        } else if now < self.all_from() {
            Selection::Undelivered
        } else {
            Selection::All
        }
    }

    fn undelivered_from(&self) -> Duration {
        PRODUCERS_NOTICE.min(self.limit / 2)
    }

    fn all_from(&self) -> Duration {
        self.limit - FINAL_STAGE.min(self.limit / 4)
    }
}

impl Outcome {
    fn is_empty(&self) -> bool {
        self.is_quiet && !self.has_messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs rounds of 10 ms until the drain ends. Returns the verdict, its time in seconds, and the rounds with a walk.
    fn drain(limit_s: u64, broker: impl Fn(u64) -> Outcome) -> (Verdict, u64, u32) {
        let mut policy = Policy::new(Duration::from_secs(limit_s), Duration::from_secs(1));
        let (mut now, mut walks) = (Duration::ZERO, 0);
        while now.as_secs() < limit_s {
            walks += u32::from(policy.begin_round(now).lists_keys);
            now += Duration::from_millis(10);
            let outcome = Outcome { was_saved: policy.last.is_saved, pages: 1_000, ..broker(now.as_secs()) };
            let Some(next) = policy.end_round(now, outcome) else { break };
            now += next.pause;
        }
        (policy.verdict(false), now.as_secs(), walks)
    }

    fn idle(seconds: u64) -> Outcome {
        Outcome { is_quiet: seconds >= 20, is_saved: seconds >= 20, ..Outcome::default() }
    }

    #[test]
    fn every_time_limit_has_all_three_stages() {
        for (limit_s, undelivered_ms, all_ms) in [(600, 20_000, 590_000), (60, 20_000, 50_000), (4, 2_000, 3_000)] {
            let policy = Policy::new(Duration::from_secs(limit_s), Duration::ZERO);
            let stages = [undelivered_ms - 1, undelivered_ms, all_ms - 1, all_ms];
            assert_eq!(
                stages.map(|ms| policy.selection(Duration::from_millis(ms))),
                [Selection::Idle, Selection::Undelivered, Selection::Undelivered, Selection::All]
            );
        }
    }

    #[test]
    fn a_large_broker_is_walked_at_the_start_before_its_withdrawal_and_at_the_end() {
        assert_eq!(drain(60, idle), (Verdict::Empty, 22, 3));
    }

    #[test]
    fn a_drain_that_is_out_of_time_keeps_the_disk_unless_the_records_were_copied() {
        assert_eq!(drain(4, |at| idle(at * 10)).0, Verdict::IfEmpty);
        let full = |at| Outcome { is_saved: false, obstacle: Some(Obstacle::NoRoom(String::new())), ..idle(at) };
        assert!(matches!(drain(60, full), (Verdict::Keep(_), 60, _)));
    }

    #[test]
    fn the_last_broker_gives_up_early_only_if_it_has_messages() {
        let alone = |at| Outcome { is_saved: false, obstacle: Some(Obstacle::NoTarget), ..idle(at) };
        assert!(matches!(drain(60, alone), (Verdict::IfEmptyAndLast, 20, _)));
        assert!(matches!(drain(60, |at| Outcome { has_messages: true, ..alone(at) }), (Verdict::Keep(_), 4, _)));
    }
}

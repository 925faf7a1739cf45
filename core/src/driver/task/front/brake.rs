//! Slows a subscription whose worker seems broken, so that healthy workers get its messages.
//!
//! A *streak* of failures starts a short pause. It counts first attempts, and retries that no other worker has failed. Each
//! pause is followed by a *round*, and its first failure decides what comes next:
//!
//! - If other workers take the group's messages, the round ends, and the next pause is twice as long. A failure uses no
//!   attempt if another worker is busy, or if it repeats this worker's last failure of that message.
//! - Otherwise, or if idle workers fail them too, the messages may really be bad, or every worker is broken. The rounds then
//!   double in size with a steady pause, so the backlog still reaches the dead letters.
//!
//! One success ends all of this. A streak that ends so raises the length that the next one needs, which keeps a group with
//! many bad messages at its speed.

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, VecDeque};
use core::time::Duration;

use crate::session::{Circumstances, Throttle};
use crate::time::Mono;

/// The shortest streak that starts a pause.
const STREAK: u32 = 8;
/// The longest streak that can count as usual.
const USUAL_MAX: u32 = 1_000;
/// This many successes shorten the usual streak by one.
const FORGETS_AFTER: u32 = 64;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Exclusive partitions are given up for a longer pause than this.
const KEEPS_PARTITIONS: Duration = Duration::from_secs(1);
/// After this time, a round goes on only with messages that no other worker takes.
const ROUND_TIME: Duration = Duration::from_secs(1);
/// The most failures in a round.
const ROUND_MAX: u32 = 256;
/// The number of failed messages that are remembered.
const REMEMBERED: usize = 4_096;

/// The pauses of one kind of subscription.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pauses {
    /// Between growing rounds.
    steady: Duration,
    longest: Duration,
}

impl Pauses {
    pub(super) const MESSAGES: Self = Self { steady: Duration::from_secs(1), longest: Duration::from_secs(30) };
    /// Callers wait, and every server may be paused.
    pub(super) const REQUESTS: Self = Self { steady: FIRST_PAUSE, longest: Duration::from_secs(2) };
}

/// The failures and the pace of one subscription.
#[derive(Debug)]
pub(super) struct Brake {
    pauses: Pauses,
    state: State,
    /// Failures since the last success.
    streak: u32,
    /// The longest recent streak that ended with a success.
    usual: u32,
    successes: u32,
    /// The length of the last pause.
    pause: Duration,
    /// The size of the current or next round.
    round: u32,
    /// The next attempt of each message that has failed here, or 0 once it has also failed elsewhere.
    failed: Recent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    Paused {
        until: Mono,
    },
    /// `since` is the time of the round's first failure.
    Round {
        left: u32,
        since: Option<Mono>,
    },
}

impl Brake {
    pub(super) fn new(pauses: Pauses) -> Self {
        let (state, pause, failed) = (State::Running, Duration::ZERO, Recent::default());
        Self { pauses, state, streak: 0, usual: 0, successes: 0, pause, round: 1, failed }
    }

    pub(super) fn throttle(&self) -> Throttle {
        match self.state {
            State::Running => Throttle::NONE,
            State::Paused { .. } => Throttle { most: 0, gives_up_partitions: self.pause > KEEPS_PARTITIONS },
            State::Round { .. } => Throttle { most: self.round, gives_up_partitions: false },
        }
    }

    /// The end of the current pause.
    pub(super) fn paused_until(&self) -> Option<Mono> {
        if let State::Paused { until } = self.state { Some(until) } else { None }
    }

    pub(super) fn is_running(&self) -> bool {
        self.state == State::Running
    }

    pub(super) fn streak(&self) -> u32 {
        self.streak
    }

    pub(super) fn on_success(&mut self) {
        self.usual = self.usual.max(self.streak.min(self.threshold())).min(USUAL_MAX);
        self.successes = (self.successes + 1) % FORGETS_AFTER;
        self.usual = self.usual.saturating_sub(u32::from(self.successes == 0));
        self.streak = 0;
        self.lift();
    }

    /// Returns to full speed, and keeps the streak.
    pub(super) fn lift(&mut self) {
        (self.state, self.pause, self.round) = (State::Running, Duration::ZERO, 1);
    }

    /// Handles a rejection or a snooze, which shows neither a broken worker nor a healthy one.
    pub(super) fn on_other_verdict(&mut self) {
        if matches!(self.state, State::Round { .. }) {
            self.round = (self.round + 1).min(ROUND_MAX);
        }
    }

    /// Records a failure. Returns whether its retry should use no attempt.
    pub(super) fn on_failure(&mut self, failure: Circumstances, now: Mono) -> bool {
        let left_at = failure.message.and_then(|message| self.failed.get(message));
        let has_failed_elsewhere = left_at.is_some_and(|attempt| failure.attempt > attempt);
        let is_own_repeat = left_at.is_some() && !has_failed_elsewhere;
        let is_wanted = !failure.is_unwanted && (!has_failed_elsewhere || failure.has_busy_peer);
        let is_waived = is_wanted && !self.is_running() && (is_own_repeat || failure.has_busy_peer);
        if let Some(message) = failure.message {
            let next = failure.attempt.saturating_add((!is_waived).into());
            self.failed.insert(message, if has_failed_elsewhere { 0 } else { next });
        }
        // Retries count because a worker may get only a few messages, as when it blocks their keys. One alone shows nothing.
        let counts = match failure.attempt {
            1 => left_at.is_none(),
            _ => is_wanted && is_own_repeat && self.streak > 1,
        };
        self.streak = self.streak.saturating_add(counts.into());
        match self.state {
            State::Running if self.streak >= self.threshold() => self.back_off(now),
            State::Running | State::Paused { .. } => {}
            State::Round { since, .. } if is_wanted && since.is_none_or(|at| now.since(at) >= ROUND_TIME) => {
                self.back_off(now);
            }
            State::Round { left: ..=1, .. } => {
                (self.pause, self.round) = (self.pauses.steady, (self.round * 2).min(ROUND_MAX));
                self.state = State::Paused { until: now + self.pause };
            }
            State::Round { left, since } => self.state = State::Round { left: left - 1, since: since.or(Some(now)) },
        }
        is_waived
    }

    /// Pauses because the worker cannot handle any message. Returns whether it has had this one before.
    pub(super) fn on_unable(&mut self, message: Option<u64>, now: Mono) -> bool {
        if self.paused_until().is_none() {
            self.back_off(now);
        }
        // Inverted, so that the message does not count as failed.
        message.is_some_and(|message| !self.failed.insert(!message, 0))
    }

    /// Ends a pause that is over.
    pub(super) fn on_time(&mut self, now: Mono) {
        if self.paused_until().is_some_and(|until| until <= now) {
            self.state = State::Round { left: self.round, since: None };
        }
    }

    fn threshold(&self) -> u32 {
        STREAK + 3 * self.usual
    }

    fn back_off(&mut self, now: Mono) {
        (self.pause, self.round) = ((self.pause * 2).clamp(FIRST_PAUSE, self.pauses.longest), 1);
        self.state = State::Paused { until: now + self.pause };
    }
}

/// A map that forgets its oldest keys.
#[derive(Debug, Default)]
struct Recent {
    members: BTreeMap<u64, u32>,
    order: VecDeque<u64>,
}

impl Recent {
    fn get(&self, key: u64) -> Option<u32> {
        self.members.get(&key).copied()
    }

    /// Returns whether the key is new.
    fn insert(&mut self, key: u64, value: u32) -> bool {
        if self.members.insert(key, value).is_some() {
            return false;
        }
        self.order.push_back(key);
        if self.order.len() > REMEMBERED {
            self.order.pop_front().map(|oldest| self.members.remove(&oldest));
        }
        true
    }
}

//! Slows a subscription whose worker is broken, so that healthy workers get its messages.
//!
//! A worker is *broken* if it has a streak of failures, and another worker has recently succeeded. It pauses after each
//! failure for as long as others keep succeeding, and it leaves the last retries to them. One success ends this.
//! A restart erases the streak, so an untested worker also leaves them to one that has just succeeded.

#[cfg(test)]
mod tests;

use core::time::Duration;

use crate::session::Throttle;
use crate::time::Mono;

/// The fewest failures in a row that count as a streak.
const STREAK: u32 = 8;
/// Before its first success, a worker leaves the last retries sooner, because each restart makes it forget its streak.
const FIRST_STREAK: u32 = 2;
/// The longest streak that can count as usual.
const USUAL_MAX: u32 = 1_000;
/// This many successes shorten the usual streak by one.
const FORGETS_AFTER: u32 = 64;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// For this long, another worker's success shows that it takes the messages. Later, it may be busy with a long job.
const FRESH: Duration = Duration::from_millis(1_200);
/// The longest wait for the result of the message after a pause, which may be a long job.
const TRIAL: Duration = Duration::from_millis(500);
/// Exclusive partitions are given up for a longer pause than this.
const KEEPS_PARTITIONS: Duration = Duration::from_secs(1);
/// The time that other workers need to take over the partitions.
const HANDOVER: Duration = Duration::from_secs(5);
/// The time in which an idle worker claims a released message, and the shortest time between two [offers](Brake::offer).
const OFFER: Duration = Duration::from_millis(1_200);
const OFFER_PERIOD: Duration = Duration::from_secs(10);

/// The failures and the pace of one subscription.
#[derive(Debug, Default)]
pub(super) struct Brake {
    longest_pause: Duration,
    state: State,
    /// The length of the last pause.
    pause: Duration,
    /// Failures since the last success, and the time of the first.
    streak: u32,
    streak_began: Mono,
    /// The longest recent streak that ended with a success. It keeps a group with many bad messages at its speed.
    usual: u32,
    successes: u32,
    has_succeeded: bool,
    /// The last success of another worker, if it shows that this one is broken.
    evidence: Option<Mono>,
    offer_end: Option<Mono>,
    next_offer: Mono,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Running,
    /// Paused until this time, while the evidence is fresh.
    Yielding(Mono),
    /// Paused until this time, whatever other workers do.
    Paused(Mono),
    /// Takes one message at a time, until this time.
    Trying(Mono),
}

impl Brake {
    pub(super) fn new(longest_pause: Duration) -> Self {
        Self { longest_pause, ..Self::default() }
    }

    pub(super) fn throttle(&self) -> Throttle {
        let most = match self.state {
            State::Running => u32::MAX,
            State::Yielding(_) | State::Paused(_) => 0,
            State::Trying(_) => 1,
        };
        let gives_up_partitions = most == 0 && self.pause > KEEPS_PARTITIONS;
        Throttle { most, gives_up_partitions, leaves_last_retries: self.evidence.is_some() || self.offer_end.is_some() }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.streak >= if self.has_succeeded { STREAK } else { FIRST_STREAK }
    }

    /// Whether the worker has too few results to tell if it works, as after a restart.
    pub(super) fn is_untested(&self) -> bool {
        !self.has_succeeded && !self.is_failing()
    }

    /// The number of failures in a row, if it is unusual.
    pub(super) fn streak(&self) -> Option<u32> {
        (self.streak >= self.threshold()).then_some(self.streak)
    }

    pub(super) fn on_success(&mut self) {
        self.usual = self.usual.max(self.streak.min(self.threshold())).min(USUAL_MAX);
        self.successes = (self.successes + 1) % FORGETS_AFTER;
        self.usual = self.usual.saturating_sub(u32::from(self.successes == 0));
        (self.streak, self.evidence, self.offer_end, self.has_succeeded) = (0, None, None, true);
        self.lift();
    }

    /// `is_shared` says that other workers can take the next messages, which rules out exclusive partitions.
    pub(super) fn on_failure(&mut self, is_shared: bool, now: Mono) {
        if self.streak == 0 {
            self.streak_began = now;
        }
        self.streak = self.streak.saturating_add(1);
        if is_shared && self.streak().is_some() && now < self.fresh_until() {
            self.back_off(State::Yielding, FIRST_PAUSE, now);
        }
    }

    /// Takes the time of the group's last success, or `None` if no other worker has had a recent one. `Mono(0)` stands for an
    /// unknown time. A success from before the streak counts only if the worker `has_peers` that can take single messages.
    pub(super) fn on_peer_success(&mut self, at: Option<Mono>, has_peers: bool, now: Mono) {
        if self.is_untested() {
            self.evidence = at.filter(|at| now < fresh_until(*at));
            return;
        }
        let is_current = |at: Mono| at > self.streak_began || now < fresh_until(at);
        self.evidence = at.filter(|at| (self.is_failing() && is_current(*at)) || (self.streak >= STREAK && has_peers));
    }

    /// Briefly leaves the last retries to others, without evidence. A worker that fails at once can win every read, and no
    /// other could then succeed.
    pub(super) fn offer(&mut self, now: Mono) {
        if self.streak >= STREAK && self.evidence.is_none() && self.next_offer <= now {
            (self.offer_end, self.next_offer) = (Some(now + OFFER), now + OFFER_PERIOD);
        }
    }

    /// Pauses because the worker has said that it cannot handle any message.
    pub(super) fn pause(&mut self, now: Mono) {
        self.back_off(State::Paused, FIRST_PAUSE, now);
    }

    /// Pauses for so long that other workers get the exclusive partitions.
    pub(super) fn hand_over(&mut self, now: Mono) {
        self.back_off(State::Paused, HANDOVER, now);
    }

    /// Returns to full speed, and keeps the streak.
    pub(super) fn lift(&mut self) {
        (self.state, self.pause) = (State::Running, Duration::ZERO);
    }

    pub(super) fn deadline(&self) -> Mono {
        self.state_end().min(self.offer_end.unwrap_or(Mono::NEVER))
    }

    fn state_end(&self) -> Mono {
        match self.state {
            State::Running => Mono::NEVER,
            State::Yielding(until) => until.min(self.fresh_until()),
            State::Paused(until) | State::Trying(until) => until,
        }
    }

    pub(super) fn on_time(&mut self, now: Mono) {
        self.offer_end.take_if(|end| *end <= now);
        if self.state_end() <= now {
            self.state = match self.state {
                State::Yielding(until) | State::Paused(until) if until <= now => State::Trying(now + TRIAL),
                _ => State::Running,
            };
        }
    }

    fn threshold(&self) -> u32 {
        STREAK + 3 * self.usual
    }

    fn fresh_until(&self) -> Mono {
        self.evidence.map_or(Mono(0), fresh_until)
    }

    fn back_off(&mut self, state: fn(Mono) -> State, shortest: Duration, now: Mono) {
        if self.throttle().most > 0 {
            self.pause = (self.pause * 2).max(shortest).min(self.longest_pause);
            self.state = state(now + self.pause);
        }
    }
}

fn fresh_until(success: Mono) -> Mono {
    if success > Mono(0) { success + FRESH } else { success }
}

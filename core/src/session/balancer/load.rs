//! One broker's unconfirmed messages and latency, as one [`Balancer`](super::Balancer) sees them.

use core::time::Duration;

use crate::session::latency::{Latency, Threshold};
use crate::time::Mono;

/// A slow broker gets a probe after this many times its latency, so that a sender that awaits each message spends at
/// most 5% of its time on the probes of one broker.
const PROBE_FACTOR: u32 = 20;
/// A broker that stays late without a queue loses this many turns, so that probes are about 3% of the messages. Time
/// alone would not limit them for a rare sender, or for one that awaits the probes of several brokers in a row.
const REST_TURNS: u32 = 32;
/// The bounds of the time between probes.
const PROBE_MIN: Duration = Duration::from_secs(1);
const PROBE_MAX: Duration = Duration::from_secs(10);
/// A slow broker is reported once its replies have been late for this long, if a probe was late too.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Without a late probe, the broker may only be working off a queue. It is still reported after this long, because
/// keyed messages can keep it too busy for any probe.
const REPORT_BUSY_AFTER: Duration = Duration::from_secs(5);

/// The load on one broker.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// Messages that are assigned to the broker and not confirmed.
    unconfirmed: u32,
    /// One message at a time is timed, as in TCP, so that the others cost only a counter.
    timed: Option<Timed>,
    latency: Latency,
    /// When a slow broker may get its next probe.
    probe_at: Mono,
    /// The broker gets no message for this many more turns, but only until `rest_ends_at`.
    rest_turns: u32,
    rest_ends_at: Mono,
    /// The broker was reported as slow, and its recovery was not.
    reported: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Timed {
    sent: Mono,
    /// The number of confirmations up to and including this message's. A broker answers in order.
    remaining: u32,
    /// No other message was ahead of this one, so its latency includes no queue of this process.
    alone: bool,
}

/// Whether a broker should get messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Responsive,
    /// A confirmation is late.
    Overdue,
    /// The broker is slow or stays late, and no probe is due.
    Slow,
    /// The broker is slow, and the next message is its probe.
    ProbeDue,
}

/// A change that the application should know about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Slow,
    Recovered,
}

impl Load {
    pub(super) fn unconfirmed(&self) -> u32 {
        self.unconfirmed
    }

    pub(super) fn latency(&self) -> &Latency {
        &self.latency
    }

    pub(super) fn health(&self, threshold: Threshold, now: Mono) -> Health {
        if self.rest_turns > 0 && now < self.rest_ends_at && self.latency.is_late(threshold) {
            Health::Slow
        } else if self.latency.is_slow(threshold) {
            if self.unconfirmed == 0 && now >= self.probe_at { Health::ProbeDue } else { Health::Slow }
        } else if self.timed.is_some_and(|timed| threshold.is_late(timed.sent, now)) {
            Health::Overdue
        } else {
            Health::Responsive
        }
    }

    /// Counts a turn that the broker lost because it is [slow](Health::Slow).
    pub(super) fn on_rested(&mut self) {
        self.rest_turns = self.rest_turns.saturating_sub(1);
    }

    pub(super) fn on_assigned(&mut self, now: Mono) {
        self.unconfirmed += 1;
        if self.timed.is_none() {
            self.timed = Some(Timed { sent: now, remaining: self.unconfirmed, alone: self.unconfirmed == 1 });
        }
    }

    /// Takes the latency sample of a timed message that was confirmed at `now`.
    pub(super) fn on_sample(&mut self, timed: Timed, threshold: Threshold, now: Mono) {
        self.latency.record(timed.sent, now, threshold);
        // A broker that was only busy is probed as soon as its queue is empty, so that its capacity stays in use.
        self.rest_turns = if timed.alone && self.latency.stays_late(now) { REST_TURNS } else { 0 };
        self.rest_ends_at = now + PROBE_MAX;
        if timed.alone && self.latency.is_slow(threshold) {
            self.probe_at = now + self.latency.latest().saturating_mul(PROBE_FACTOR).clamp(PROBE_MIN, PROBE_MAX);
        }
    }

    /// Removes messages that have ended without a latency sample. The broker may have answered them in time, so it
    /// loses no further turn before its next probe.
    pub(super) fn on_failed(&mut self, count: u32) {
        self.remove(count);
        self.rest_turns = 0;
    }

    /// Returns what has changed since the last report.
    pub(super) fn take_change(&mut self, threshold: Threshold, now: Mono) -> Option<Change> {
        let patience = if self.probe_at > now { REPORT_AFTER } else { REPORT_BUSY_AFTER };
        let change = match self.latency.late_for(now) {
            Some(late) if !self.reported && late >= patience && self.latency.is_slow(threshold) => Change::Slow,
            None if self.reported => Change::Recovered,
            _ => return None,
        };
        self.reported = change == Change::Slow;
        Some(change)
    }

    /// Removes messages that have ended. Returns the timed message if it is among them.
    #[inline]
    pub(super) fn remove(&mut self, count: u32) -> Option<Timed> {
        self.unconfirmed = self.unconfirmed.saturating_sub(count);
        self.timed.take_if(|timed| {
            timed.remaining = timed.remaining.saturating_sub(count);
            timed.remaining == 0
        })
    }
}

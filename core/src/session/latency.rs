//! Decides which brokers are slow, by comparing each broker's reply times with those of the fleet.
//!
//! The limit is relative, so a fleet that is far away or overloaded as a whole has no slow broker. It is based on the
//! median, so that one fast broker cannot attract all traffic.

use core::time::Duration;

use crate::time::Mono;

/// A reply is late after this many times the fleet's median latency, plus [`MARGIN`].
const FACTOR: u64 = 4;
/// Keeps scheduling noise and the distance between availability zones from counting as late, in microseconds.
const MARGIN: u64 = 10_000;
/// A broker is slow after this many late replies in a row, which must span [`SLOW_AFTER`].
const LATE_REPLIES: u32 = 4;
const SLOW_AFTER: Duration = Duration::from_millis(200);

/// The time after which a reply is late, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Threshold(u64);

impl Default for Threshold {
    /// No reply is late.
    fn default() -> Self {
        Self(u64::MAX)
    }
}

impl Threshold {
    /// Computes the threshold from the brokers' [`average`](Latency::average) latencies, and reorders them.
    pub(crate) fn of(averages: &mut [u64]) -> Self {
        if averages.is_empty() {
            return Self::default();
        }
        let (_, median, _) = averages.select_nth_unstable((averages.len() - 1) / 2);
        Self(median.saturating_mul(FACTOR).saturating_add(MARGIN))
    }

    /// Whether the reply to a command that was sent at `sent` is late at `now`.
    pub(crate) fn is_late(self, sent: Mono, now: Mono) -> bool {
        now.0.saturating_sub(sent.0) > self.0
    }

    /// The median latency from which the threshold was computed.
    pub(crate) fn median(self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(MARGIN) / FACTOR)
    }
}

/// The recent reply times of one broker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Latency {
    /// The exponentially weighted moving average, in microseconds.
    average: Option<u64>,
    /// The latest reply time, in microseconds.
    latest: u64,
    /// The number of late replies in a row.
    late_replies: u32,
    /// When the command of the first of those replies was sent.
    late_since: Mono,
    slow: bool,
}

impl Latency {
    /// Records that a command sent at `sent` was answered at `now`.
    pub(crate) fn record(&mut self, sent: Mono, now: Mono, threshold: Threshold) {
        self.latest = now.0.saturating_sub(sent.0);
        self.average = Some(self.average.map_or(self.latest, |average| average - average / 8 + self.latest / 8));
        if !threshold.is_late(sent, now) {
            (self.late_replies, self.slow) = (0, false);
            return;
        }
        if self.late_replies == 0 {
            self.late_since = sent;
        }
        self.late_replies = self.late_replies.saturating_add(1);
        self.slow = self.late_replies >= LATE_REPLIES && self.stays_late(now);
    }

    /// Whether the latest reply, received at `now`, was one of several late ones that a short pause does not explain.
    pub(crate) fn stays_late(&self, now: Mono) -> bool {
        self.late_replies > 1 && now.since(self.late_since) >= SLOW_AFTER
    }

    /// The average reply time in microseconds, or `None` before the first reply.
    pub(crate) fn average(&self) -> Option<u64> {
        self.average
    }

    pub(crate) fn latest(&self) -> Duration {
        Duration::from_micros(self.latest)
    }

    /// For how long all replies have been late, or `None` if the latest was not.
    pub(crate) fn late_for(&self, now: Mono) -> Option<Duration> {
        (self.late_replies > 0).then(|| now.since(self.late_since))
    }

    /// Whether the latest reply is late by the current threshold, which rises when the other brokers slow down.
    pub(crate) fn is_late(&self, threshold: Threshold) -> bool {
        self.latest > threshold.0
    }

    /// Whether the broker's replies have been late for long enough to rule out a short pause.
    pub(crate) fn is_slow(&self, threshold: Threshold) -> bool {
        self.slow && self.is_late(threshold)
    }
}

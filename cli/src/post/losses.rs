//! Decides what follows when a connection closes without a response.
//!
//! The application may have closed an idle connection or have been restarted, or another message may have crashed it. The
//! first losses of a message therefore use no attempt. It then becomes a *suspect*. Suspects are posted one at a time, which
//! separates a message that kills its process from those that died with it, while all other messages go on.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The most messages that are remembered.
const REMEMBERED: usize = 4_096;
/// The losses that make a suspect. They use no attempt.
const SUSPECT_AFTER: u32 = 2;
/// The losses that use no attempt if the whole application went down.
const FREE_RESTARTS: u32 = 4;
/// The range of the client's backoff.
const BACKOFF: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(300)];
/// How long a crash during a suspect's request shows that further messages may cause one.
const RIVALRY: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Clear,
    /// The message is posted on a new connection.
    Interrupted,
    /// No other suspect may be in flight.
    Suspect,
    /// No other request may be in flight. Several messages take the whole application down, so a new one could get an
    /// innocent suspect blamed.
    Isolated,
}

/// A request without a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    /// The hash of the message.
    pub(super) message: u64,
    pub(super) attempt: u32,
    /// Whether the application accepted no connection afterwards.
    pub(super) went_down: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consequence {
    Repeat,
    UseAttempt,
    /// The application has had the message `--max-deliveries` times, although attempts are left.
    DeadLetter,
}

pub(super) struct Losses {
    max_deliveries: u32,
    /// Oldest first.
    records: VecDeque<Record>,
    /// The last two suspects during whose request the application went down, newest first.
    crashes: Vec<(u64, Instant)>,
}

#[derive(Default)]
struct Record {
    message: u64,
    losses: u32,
    /// The losses that used no attempt although the application stayed up.
    excused: u32,
    /// Whether the application went down in the latest loss, and the message was a suspect by then.
    has_crashed: bool,
}

impl Losses {
    pub(super) fn new(max_deliveries: u32) -> Self {
        Self { max_deliveries, records: VecDeque::new(), crashes: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn standing(&self, message: u64, now: Instant) -> Standing {
        let is_rival = |(other, at): &(u64, Instant)| *other != message && now - *at < RIVALRY;
        match self.records.iter().find(|record| record.message == message) {
            None => Standing::Clear,
            Some(record) if record.losses < self.capped(SUSPECT_AFTER) => Standing::Interrupted,
            Some(record) if record.has_crashed && self.crashes.iter().any(is_rival) => Standing::Isolated,
            Some(_) => Standing::Suspect,
        }
    }

    pub(super) fn on_loss(&mut self, Loss { message, attempt, went_down }: Loss, now: Instant) -> Consequence {
        let Record { losses, excused, .. } = self.take(message).unwrap_or_default();
        let has_crashed = went_down && losses >= self.capped(SUSPECT_AFTER);
        if has_crashed {
            self.crashes.retain(|(other, _)| *other != message);
            self.crashes.insert(0, (message, now));
            self.crashes.truncate(2);
        }
        let is_last = attempt.saturating_add(excused) >= self.max_deliveries;
        let is_free = if went_down {
            losses < self.capped(FREE_RESTARTS)
        } else {
            losses < self.capped(SUSPECT_AFTER) && !is_last
        };
        // A dead letter leaves no record, so that its replay starts afresh.
        if is_last && !is_free {
            return if attempt < self.max_deliveries { Consequence::DeadLetter } else { Consequence::UseAttempt };
        }
        if self.records.len() >= REMEMBERED {
            self.records.pop_front();
        }
        let excused = excused + u32::from(is_free && !went_down);
        self.records.push_back(Record { message, losses: losses.saturating_add(1), excused, has_crashed });
        if is_free { Consequence::Repeat } else { Consequence::UseAttempt }
    }

    /// The delay after a failed attempt, if earlier losses have shortened the message's remaining attempts. It is the backoff
    /// of as many attempts as there were requests, so that the message outlasts the same outage as one that gets errors.
    pub(super) fn backoff(&self, message: u64, attempt: u32) -> Option<Duration> {
        let record = self.records.iter().find(|record| record.message == message && record.excused > 0)?;
        let doublings = attempt.saturating_add(record.excused - 1);
        (attempt < self.max_deliveries)
            .then(|| BACKOFF[0].saturating_mul(2_u32.saturating_pow(doublings)).min(BACKOFF[1]))
    }

    pub(super) fn on_response(&mut self, message: u64) {
        self.take(message);
    }

    fn take(&mut self, message: u64) -> Option<Record> {
        self.records.remove(self.records.iter().position(|record| record.message == message)?)
    }

    /// A message gets no more free repeats than retries.
    fn capped(&self, losses: u32) -> u32 {
        losses.min(self.max_deliveries.saturating_sub(1))
    }
}

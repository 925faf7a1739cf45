//! Decides which ticks a scheduler sends. It does no I/O and reads no clock. Times are Unix milliseconds.

#[cfg(test)]
mod tests;

use core::ops::RangeInclusive;
use core::time::Duration;

use crate::driver::admin::ScheduleRecord;
use crate::driver::{JobStatus, Schedule, TrackedState};

/// A running scheduler sends every tick that is at most this late. It covers an expired claim and a failover.
const LATE_MS: u64 = 30_000;
/// How late a tick may become while the state of the previous one cannot be read.
const LOOKUP_MS: u64 = 10_000;
/// How often an idle scheduler writes its record, which keeps that from expiring.
const REFRESH_MS: u64 = 3_600_000;

/// One scheduler's position in a schedule.
pub(super) struct Ticks<'a> {
    schedule: &'a Schedule,
    catch_up: Duration,
    /// No scheduler is known to have run for the ticks up to this time.
    started: u64,
    /// The last tick that is known to be sent or skipped.
    last: u64,
    /// The last tick whose send has begun, or 0.
    sent: u64,
}

/// What a scheduler does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait(Duration),
    /// Report that these missed ticks have been skipped.
    Missed(RangeInclusive<u64>),
    Claim(u64),
}

/// What a scheduler that avoids overlaps does with a claimed tick.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Overlap<'a> {
    Send,
    /// The previous tick is unfinished in this group.
    Skip(&'a JobStatus),
    /// An earlier attempt has stored this very tick.
    AlreadySent,
    LookAgain,
    /// Send with a warning, because the previous tick's state cannot be read.
    SendUnchecked,
}

impl<'a> Ticks<'a> {
    /// Starts from `now`, as a new schedule does.
    pub(super) fn new(schedule: &'a Schedule, catch_up: Duration, now: u64) -> Self {
        Self { schedule, catch_up, started: now, last: now, sent: 0 }
    }

    /// Continues from the brokers' records. If they are of another schedule, skips the ticks of the past, and returns the latest.
    pub(super) fn resume(&mut self, records: &[ScheduleRecord], broker_now: u64) -> Option<u64> {
        // A wrong clock of this host must not put the last tick into the future.
        let now = self.started.min(broker_now);
        // A scheduler that learns the last tick from one broker leaves an outdated `next` there, but not on the other.
        let newest = records.iter().max_by_key(|record| (record.last, record.next > record.last, record.ttl_ms));
        self.last = newest.map_or(now, |record| record.last);
        self.sent = records.iter().map(|record| record.sent).max()?;
        let claim = records.iter().map(|record| record.claim).max()?;
        let mut past = None;
        // An idle scheduler does not write the record, so the last writer may not be the last that ran.
        let last_to_run = records.iter().min_by_key(|record| record.silent_ms)?;
        if !last_to_run.is_own_heartbeat.unwrap_or(self.is_same_schedule(newest?)) {
            // A tick of both schedules that is being sent is still owed.
            let is_owed = self.schedule.last_ms(self.last, now) == Some(claim);
            past = self.schedule.last_ms(self.last, if is_owed { claim - 1 } else { now });
            self.last = past.unwrap_or(self.last);
        }
        if claim > self.last {
            // This may be the restart of a scheduler that died during a tick, which is no outage.
            self.started = self.last;
        }
        past
    }

    /// Release 0.1.0 neither writes nor removes the identity, so the record's ticks must fit too.
    fn is_same_schedule(&self, record: &ScheduleRecord) -> bool {
        let fits = |tick: u64, after: u64| tick == 0 || self.schedule.next_ms(after.min(tick - 1)) == Some(tick);
        let is_same = match &record.identity {
            Some(identity) => *identity == self.schedule.identity(),
            None => record.claim < record.last || fits(record.claim, record.claim),
        };
        is_same && fits(record.next, record.last)
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn upcoming(&self) -> Option<u64> {
        self.schedule.next_ms(self.last)
    }

    pub(super) fn sent(&self) -> Option<u64> {
        (self.sent > 0).then_some(self.sent)
    }

    /// Whether a tick was already due when this scheduler started.
    pub(super) fn is_behind(&self) -> bool {
        self.upcoming().is_some_and(|next| next <= self.started)
    }

    /// Notes that some scheduler has begun to send `tick`.
    pub(super) fn begin(&mut self, tick: u64) {
        self.sent = self.sent.max(tick);
    }

    /// Notes that some scheduler has sent or skipped `tick`.
    pub(super) fn finish(&mut self, tick: u64) {
        self.last = self.last.max(tick);
    }

    pub(super) fn step(&mut self, now: u64) -> Step {
        let next = self.upcoming().unwrap_or(u64::MAX);
        if next > now {
            return Step::Wait(Duration::from_millis(next - now));
        }
        let missed_until = self.started.min(now).max(now.saturating_sub(LATE_MS));
        let skipped = self.schedule.last_ms(self.last, missed_until).and_then(|latest| {
            let is_recent = u128::from(now - latest) <= self.catch_up.as_millis();
            if is_recent { self.schedule.last_ms(self.last, latest - 1) } else { Some(latest) }
        });
        let Some(skipped) = skipped else { return Step::Claim(next) };
        self.finish(skipped);
        Step::Missed(next..=skipped)
    }

    /// The time until the next tick, unless a scheduler that wrote its record at `written` must write it again. No tick is
    /// due before this host's clock has reached it, so the brokers need not be asked until then.
    pub(super) fn idle_for(&self, written: u64, now: u64) -> Option<Duration> {
        let left = self.upcoming().unwrap_or(u64::MAX).saturating_sub(now);
        (left > 0 && now.abs_diff(written) < REFRESH_MS).then(|| Duration::from_millis(left))
    }

    /// Judges `tick` by each group's status of the [last sent one](Self::sent), which is `None` if the lookup failed.
    pub(super) fn overlap<'s>(&self, tick: u64, previous: Option<&'s [JobStatus]>, now: u64) -> Overlap<'s> {
        let known = || previous.into_iter().flatten().filter(|status| status.state != TrackedState::Unknown);
        if self.sent == tick && known().next().is_some() {
            Overlap::AlreadySent
        } else if let Some(unfinished) = known().find(|status| !status.state.is_final()) {
            Overlap::Skip(unfinished)
        } else if previous.is_some_and(|all| all.iter().all(|status| status.state.is_final() || !status.is_partial)) {
            Overlap::Send
        } else if now < tick + LOOKUP_MS {
            Overlap::LookAgain
        } else {
            Overlap::SendUnchecked
        }
    }
}

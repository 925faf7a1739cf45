//! The *record* of a tracked job: its states, its stored format, and which of several records counts.
//! `scripts/lib/record.lua` has the same rules for scripts.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use self::TrackedState::*;
use super::run::Run;

/// The most bytes of a result or an error in a record.
pub(crate) const MAX_TEXT: usize = 64 << 10;
/// A running job is stalled if its record is this old. Consumers write it every second.
const STALLED_MS: u64 = 5_000;

/// The state of a job's latest run in one group.
///
/// | from | event | to |
/// | --- | --- | --- |
/// | a new run | a send with a delay or a debounce | `Scheduled` |
/// | a new run | any other send, or a replay | `Waiting` |
/// | `Scheduled` | it is due | `Waiting` |
/// | `Scheduled` | a debounced send with its key | `Replaced` |
/// | `Scheduled` | it is deleted | `Cancelled` |
/// | `Waiting`, `Retrying`, `Stalled` | a handler starts | `Running` |
/// | `Waiting`, `Retrying`, `Stalled` | a limit postpones it | `Waiting` |
/// | `Waiting`, `Retrying`, `Stalled` | a consumer finds it expired | `Expired` |
/// | `Running` | the handler succeeds | `Done` |
/// | `Running` | the handler rejects it, or fails its last attempt | `Dead` |
/// | `Running` | the handler fails, snoozes or releases it | `Retrying` |
/// | `Running` | the consumer is silent for 5 s | `Stalled` |
/// | `Stalled` | it is claimed after its last attempt | `Dead` |
/// | any state that is not final | a cancellation, once no handler runs | `Cancelled` |
///
/// # Runs
///
/// Each send of a [unique name](crate::topic::Message::unique) begins a *run*, and so does each replay. Flota's resends,
/// retries and drains do not, and neither does a send that the group [deduplicates](crate::driver::Group::dedupe). If a run is stored twice,
/// a success counts. An [id of your own](crate::topic::Message::id) is like a name, unless it is a UUID of version 7.
///
/// The runs of one process are in the order of its sends. Between processes, the fastest clock of the brokers decides, to
/// within a round trip. If the latest run leaves no record, for example because retention has deleted its message, the
/// record of an earlier run shows until it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TrackedState {
    /// There is no trace of the job: its record has expired, its group does not track, or it was never sent. A waiting job
    /// without a unique name is unknown unless a consumer of its group has tracked jobs within the last 30 days.
    Unknown,
    /// A handler is running.
    Running,
    /// The job's consumer has been silent for 5 s. Another will claim the job.
    Stalled,
    /// The job has failed, or was snoozed or released, and will be delivered again.
    Retrying,
    /// The handler has succeeded.
    Done,
    /// The job is a dead letter.
    Dead,
    /// The job was cancelled, deleted while it was scheduled, or skipped by a reset. A tracking consumer does not start it.
    /// If another consumer runs it, the job becomes unknown.
    Cancelled,
    /// The job waits for its due time.
    Scheduled,
    /// The job waits for a handler or a limit. In a group that does not track, it may also be running.
    Waiting,
    /// The job was skipped because its message had expired.
    Expired,
    /// A later debounced send has replaced the job. Each broker remembers a topic's last 5,000 replaced and deleted jobs, for
    /// up to a day.
    Replaced,
}

impl TrackedState {
    /// Whether the run has ended: it is done, dead, cancelled, expired or replaced.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::Dead | Self::Cancelled | Self::Expired | Self::Replaced)
    }

    /// The name that records store.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Unknown => "unknown",
            Running => "running",
            Stalled => "stalled",
            Retrying => "retrying",
            Done => "done",
            Dead => "dead",
            Cancelled => "cancelled",
            Scheduled => "scheduled",
            Waiting => "waiting",
            Expired => "expired",
            Replaced => "replaced",
        }
    }
}

/// The state's name in lower case.
impl fmt::Display for TrackedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// One broker's record of a job in one group.
pub(crate) struct Record {
    pub(crate) state: TrackedState,
    pub(crate) attempt: Option<u32>,
    pub(crate) progress: Option<u8>,
    /// The result or the error.
    pub(crate) text: Option<Bytes>,
    pub(crate) run: Run,
    pub(crate) written_ms: u64,
    pub(crate) left_ms: u64,
    /// How many brokers its consumer reached, or 0 if that is unknown.
    pub(crate) brokers: usize,
    /// The age of an ending, which no consumer has written.
    pub(crate) ending_age_ms: Option<u64>,
}

impl Record {
    /// Parses `STATE ATTEMPT PROGRESS WRITTEN EXPIRES`, a newline and the text. `None` if the record has expired.
    ///
    /// `run` is a value of the same form, with the run in place of the progress. It applies if it was written with `value`.
    pub(crate) fn parse(value: &Bytes, run: &[u8], now_ms: u64) -> Option<Self> {
        let ([state, attempt, progress, written, expires], text_at) = split(value)?;
        let run = split(run).filter(|(head, _)| head[3] == written);
        let stored = [Waiting, Running, Retrying, Done, Dead, Cancelled, Expired, Replaced];
        let state = stored.into_iter().find(|stored| stored.name() == state)?;
        let written_ms = written.parse().ok()?;
        let attempt = attempt.parse().ok().filter(|attempt| *attempt > 0);
        Some(Self {
            state: if state == Running && now_ms.saturating_sub(written_ms) >= STALLED_MS { Stalled } else { state },
            attempt,
            progress: attempt.and(progress.parse().ok()),
            text: Some(value.slice(text_at..)).filter(|text| !text.is_empty()),
            run: run.and_then(|(head, _)| Run::parse(head[2])).unwrap_or(Run::FIRST),
            written_ms,
            left_ms: expires.parse::<u64>().ok()?.checked_sub(now_ms).filter(|ms| *ms > 0)?,
            brokers: run.and_then(|(head, _)| head[1].parse().ok()).unwrap_or(0),
            ending_age_ms: None,
        })
    }

    /// Parses the value of an ending, which states its own run.
    pub(crate) fn parse_ending(value: &Bytes, now_ms: u64) -> Option<Self> {
        Self::parse(value, value, now_ms)
            .map(|it| Self { ending_age_ms: Some(now_ms.saturating_sub(it.written_ms)), ..it })
    }

    /// The record that counts among those of one job and group. `now_ms` is on the fleet's fastest clock.
    pub(crate) fn best(records: &[Self], is_reusable: bool, now_ms: u64) -> Option<&Self> {
        let best = |has_run| {
            let kind = records.iter().filter(|record| (record.run > Run::FIRST) == has_run);
            kind.max_by_key(|record| (record.run.order(now_ms), record.rank()))
        };
        let (plain, other) = (best(false), best(true));
        // An older release's record states no run, so only its time compares with the others.
        let is_later = |plain: &Self| other.is_some_and(|other| plain.written_ms > other.written_ms);
        plain.filter(|plain| is_later(plain) && (is_reusable || plain.state == Done)).or(other).or(plain)
    }

    /// Of two records of one run, the one with the higher rank counts. A consumer that has lost a message can write late.
    ///
    /// `Running` has its rank only until it becomes `Stalled`. Scripts rank it as stalled, because they delete the other record.
    fn rank(&self) -> (bool, bool, u64) {
        (self.state == Done, self.state.is_final() || self.state == Running, self.written_ms)
    }
}

/// The words of a record's first line, and where its text begins.
fn split(value: &[u8]) -> Option<([&str; 5], usize)> {
    let end = value.iter().position(|byte| *byte == b'\n')?;
    let words: Vec<&str> = core::str::from_utf8(&value[..end]).ok()?.split(' ').collect();
    Some((*words.first_chunk()?, end + 1))
}

#[cfg(all(test, not(loom)))]
mod tests;

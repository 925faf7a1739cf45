//! Decides a job's state in one group from what the brokers hold. [`TrackedState`] has the table of states and events.
//!
//! Consumers record the runs that they have seen. Any other run is known by its unsettled message.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::JobStatus;
use super::TrackedState::{self, *};
use super::tracking::Tracking;
use crate::topic::record::Record;
use crate::topic::run::Run;

/// What the brokers hold of one job in one group.
#[derive(Default)]
pub(super) struct Evidence {
    /// Whether each send of the id begins a run.
    pub(super) is_reusable: bool,
    /// The time on the fastest clock.
    pub(super) now_ms: u64,
    pub(super) records: Vec<Record>,
    /// The records as they are [stored](super::watch::stored), even if they have expired or do not count.
    pub(super) stored: Vec<Record>,
    pub(super) messages: Vec<Unsettled>,
    pub(super) dedupe: Dedupe,
    /// The job is a task whose success counts for every send of its name.
    pub(super) has_lasting_success: bool,
    /// Whether some run may be cancelled.
    pub(super) has_mark: bool,
    /// Those of [`runs`](Self::runs) that a mark covers.
    pub(super) cancelled: BTreeSet<Run>,
    pub(super) is_draining: bool,
    pub(super) tracking: Tracking,
    /// When the newest entry that the group has read was stored.
    pub(super) read_ms: u64,
    /// How many brokers have answered.
    pub(super) brokers: usize,
}

/// A copy of the job's message that the group has not settled.
pub(super) struct Unsettled {
    pub(super) place: Place,
    pub(super) run: Run,
    pub(super) due_in_ms: u64,
    pub(super) is_replay: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Scheduled,
    Unread,
    /// A consumer has fetched it.
    Pending,
}

/// The group's deduplication state for the id.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dedupe {
    #[default]
    None,
    Locked,
    Handled {
        for_ms: u64,
    },
}

/// The latest run.
pub(super) struct Latest {
    pub(super) status: JobStatus,
    pub(super) run: Run,
    /// When the record was written that the status is from.
    pub(super) written_ms: Option<u64>,
    /// The run is cancelled only by its mark, which no consumer has obeyed yet.
    pub(super) is_presumed: bool,
}

impl Evidence {
    /// Adds what another broker, or a later call, has found.
    pub(super) fn merge(&mut self, other: Self) {
        self.records.extend(other.records);
        self.stored.extend(other.stored);
        self.messages.extend(other.messages);
        (self.now_ms, self.dedupe) = (self.now_ms.max(other.now_ms), self.dedupe.max(other.dedupe));
        self.has_mark |= other.has_mark;
        self.is_draining |= other.is_draining;
        (self.tracking, self.read_ms) = (self.tracking.max(other.tracking), self.read_ms.max(other.read_ms));
    }

    /// Whether the state depends on a message that was not found.
    pub(super) fn lacks_message(&self) -> bool {
        self.latest("").status.state == Unknown || self.lacks_cancelled_message()
    }

    /// Whether a mark covers the latest run, but the message that a consumer would skip was not found.
    pub(super) fn lacks_cancelled_message(&self) -> bool {
        let latest = self.latest("");
        latest.is_presumed && self.messages.iter().all(|message| message.run < latest.run)
    }

    /// Makes the job unknown.
    pub(super) fn discard(&mut self) {
        self.records.clear();
        self.messages.clear();
        self.cancelled.clear();
    }

    /// Whether a broker has gone since the latest record, so that it can have taken a later send of the name.
    pub(super) fn has_lost_broker(&self) -> bool {
        let has_lost = self.record().is_some_and(|(record, _)| record.brokers > self.brokers);
        self.is_reusable && has_lost && !self.has_lasting_success
    }

    /// Lets the success of a task outrank the later sends of its name that are scheduled or were deleted, while it is kept.
    pub(super) fn keep_success(&mut self) {
        let endings: Vec<Record> = self.records.extract_if(.., |record| record.ending_age_ms.is_some()).collect();
        let is_done = self.record().is_some_and(|(record, _)| record.state == Done);
        self.has_lasting_success = is_done && matches!(self.dedupe, Dedupe::Handled { .. });
        if !self.has_lasting_success {
            self.records.extend(endings);
        }
    }

    /// Whether an ending may have outlived the record of a later run.
    pub(super) fn has_only_endings(&self) -> bool {
        self.is_reusable && !self.records.is_empty() && self.records.iter().all(|record| record.ending_age_ms.is_some())
    }

    /// Drops the endings that would have expired if the group had recorded them.
    pub(super) fn expire_endings(&mut self, keep_ms: u64) {
        self.records.retain(|record| record.ending_age_ms < Some(keep_ms));
    }

    /// The runs whose marks can matter for [`latest`](Self::latest).
    pub(super) fn runs(&self) -> BTreeSet<Run> {
        let recorded = self.record().map_or(self.unseen_run(), |(_, run)| run);
        self.messages.iter().map(|message| message.run).chain([recorded]).collect()
    }

    pub(super) fn latest(&self, group: &str) -> Latest {
        let record = self.record();
        let is_newer = |message: &&Unsettled| {
            record.is_none_or(|(record, run)| {
                let runs_again = message.run == run && record.state.is_final();
                (message.run.order(self.now_ms) > run.order(self.now_ms) || runs_again)
                    && !self.is_duplicate(message, record, run)
            })
        };
        let message = self.open_messages().filter(is_newer).max_by_key(|message| message.run.order(self.now_ms));
        let (mut status, run, written_ms) = match (message, record) {
            (Some(Unsettled { place: Place::Scheduled, run, .. }), _) => (JobStatus::new(group, Scheduled), *run, None),
            (Some(message), _) => (JobStatus::new(group, Waiting), message.run, None),
            (None, Some((of, run))) => (JobStatus::of(group, of), run, Some(of.written_ms)),
            (None, None) => (JobStatus::new(group, Unknown), self.unseen_run(), None),
        };
        let was_open = !status.state.is_final();
        if self.is_skipped(status.state, run) {
            (status.state, status.error) = (Cancelled, None);
        }
        Latest { is_presumed: was_open && status.state == Cancelled, status, run, written_ms }
    }

    /// The runs that a cancellation covers, each with how long it may wait until it is due.
    pub(super) fn open_runs(&self) -> BTreeMap<Run, u64> {
        let recorded = match self.record() {
            Some((record, _)) if record.state.is_final() => None,
            Some((record, run)) => Some((run, record.left_ms)),
            None => (!self.is_reusable).then_some((Run::FIRST, 0)),
        };
        let mut runs: BTreeMap<Run, u64> = recorded.into_iter().collect();
        for message in self.open_messages() {
            let wait_ms = runs.entry(message.run).or_default();
            *wait_ms = message.due_in_ms.max(*wait_ms);
        }
        runs
    }

    /// The messages that can still change the outcome. A duplicate can, if it is fetched after its window.
    fn open_messages(&self) -> impl Iterator<Item = &Unsettled> {
        let ended = self.record().filter(|(record, _)| record.state.is_final());
        self.messages.iter().filter(move |message| {
            ended.is_none_or(|(record, run)| {
                // A record precedes its settlement.
                message.run != run || (message.place != Place::Pending && record.state != Done)
            })
        })
    }

    /// The record that counts, and its run.
    fn record(&self) -> Option<(&Record, Run)> {
        let record = Record::best(&self.records, self.is_reusable, self.now_ms)?;
        if record.run > Run::FIRST || record.state.is_final() {
            return Some((record, record.run));
        }
        let fetched = self.messages.iter().filter(|message| message.place == Place::Pending);
        Some((record, fetched.map(|message| message.run).max().unwrap_or(Run::FIRST)))
    }

    /// Whether the group will skip `message` because of the run of `record`.
    fn is_duplicate(&self, message: &Unsettled, record: &Record, run: Run) -> bool {
        let state = record.state;
        match self.dedupe {
            _ if message.is_replay => false,
            Dedupe::None => false,
            Dedupe::Locked => !state.is_final() && !self.cancelled.contains(&run) && message.place != Place::Scheduled,
            Dedupe::Handled { for_ms } => state == Done && (self.has_lasting_success || message.due_in_ms < for_ms),
        }
    }

    /// A running handler may still succeed. Consumers drop an expired message without looking for its mark.
    fn is_skipped(&self, state: TrackedState, run: Run) -> bool {
        (state == Expired || !state.is_final()) && state != Running && self.cancelled.contains(&run)
    }

    /// The run of a job of which there is no trace. That of a name exists nowhere, so only an older release's mark covers it.
    fn unseen_run(&self) -> Run {
        Run(self.is_reusable.into())
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    const NOW_MS: u64 = 1_000;

    /// Each record is a state, a run and the time of its write.
    fn evidence(records: &[(&str, u64, u64)], messages: &[(Place, u64)]) -> Evidence {
        let record = |(state, run, at): &(&str, u64, u64)| {
            let (value, run) = (format!("{state} 1 - {at} 9999\n"), format!("run 0 {run} {at} 9999\n"));
            Record::parse(&value.into(), run.as_bytes(), NOW_MS).unwrap()
        };
        let message = |&(place, run)| Unsettled { place, run: Run(run), due_in_ms: 0, is_replay: false };
        let (records, messages) = (records.iter().map(record).collect(), messages.iter().map(message).collect());
        Evidence { is_reusable: true, now_ms: NOW_MS, records, messages, ..Evidence::default() }
    }

    fn state(records: &[(&str, u64, u64)], messages: &[(Place, u64)]) -> TrackedState {
        evidence(records, messages).latest("g").status.state
    }

    #[test]
    fn the_latest_run_counts_and_within_it_a_success() {
        assert_eq!(state(&[("done", 5, 9), ("dead", 6, 8)], &[]), Dead);
        assert_eq!(state(&[("done", 5, 8), ("dead", 5, 9)], &[(Place::Unread, 5)]), Done);
        assert_eq!(state(&[("dead", 5, 8), ("retrying", 5, 9)], &[(Place::Pending, 5)]), Dead);
        assert_eq!(state(&[("done", 5, 8)], &[(Place::Scheduled, 6), (Place::Unread, 7)]), Waiting);
        assert_eq!(state(&[("done", 1 << 50, 8), ("dead", 6, 9)], &[]), Dead, "the clock was set back");
    }

    #[test]
    fn a_record_without_a_run_counts_by_its_time() {
        assert_eq!(state(&[("done", 0, 8), ("dead", 0, 9)], &[]), Done);
        let unnamed = Evidence { is_reusable: false, ..evidence(&[("done", 0, 8), ("retrying", 0, 9)], &[]) };
        assert_eq!(unnamed.latest("g").status.state, Done);
        assert_eq!(state(&[("done", 0, 8), ("dead", 5, 9)], &[]), Dead);
        assert_eq!(state(&[("retrying", 5, 8), ("done", 0, 9)], &[]), Done);
        assert_eq!(state(&[("running", 0, 9)], &[(Place::Pending, 5)]), Running);
        assert_eq!(state(&[("done", 0, 9)], &[(Place::Unread, 5)]), Waiting);
    }

    #[test]
    fn a_duplicate_is_no_run_unless_its_original_was_cancelled() {
        let with = |state, dedupe| Evidence { dedupe, ..evidence(&[(state, 5, 9)], &[(Place::Unread, 6)]) };
        let handled = with("done", Dedupe::Handled { for_ms: 1 });
        assert!(handled.latest("g").status.state == Done && handled.open_runs().len() == 1);
        let mut locked = with("retrying", Dedupe::Locked);
        assert!(locked.latest("g").status.state == Retrying && locked.open_runs().len() == 2);
        locked.cancelled.insert(Run(5));
        assert_eq!(locked.latest("g").status.state, Waiting);
    }
}

//! Decides whether a wait needs another lookup. It does no I/O and reads no clock.
//!
//! A job ends through a record, an ending or a cancel mark, in every release. So between lookups, a wait reads only those
//! three keys on each broker, in [shared polls](crate::driver::Client::shared_poll). Most of them do not exist.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::life_cycle::{Dedupe, Evidence, Latest, Place};
use super::search::Subject;
use super::{JobStatus, TrackedState};
use crate::driver::controls::word;
use crate::driver::message::{Query, QueryKind};
use crate::id::BrokerId;
use crate::key::{self, Key};
use crate::time::Mono;
use crate::topic::record::Record;
use crate::topic::run::Run;

/// The longest time between two lookups, so that the index of a backlog does not expire, and a cancel mark is still new.
const REFRESH: Duration = Duration::from_secs(300);

/// The parts of a record that a consumer does not change while its job runs.
type Trace = (&'static str, Option<u32>, Option<u64>);

pub(super) struct Watch {
    /// Each key, how it is read if it exists, and the job's fields or members in it.
    keys: Vec<(Key, QueryKind, Vec<Bytes>)>,
    /// The keys that have been found to exist.
    existing: BTreeSet<(BrokerId, Bytes)>,
    /// What the last lookup has read, and where.
    traces: BTreeSet<Trace>,
    brokers: Vec<BrokerId>,
    /// Until when the job cannot end while those stay the same.
    valid_until: Mono,
}

impl Watch {
    pub(super) fn new(Subject { topic, group, id }: Subject<'_>, reads_marks: bool) -> Self {
        let members = || alloc::vec![word(id), word(format!("{id}:{group}"))];
        let (records, endings, marks) = (key::job(topic, id), key::endings(topic), key::cancel_marks(topic));
        let mut keys = alloc::vec![
            (records.clone(), QueryKind::Field(records), alloc::vec![word(group)]),
            (endings.clone(), QueryKind::Field(endings), members()),
        ];
        keys.extend(reads_marks.then(|| (marks.clone(), QueryKind::NewMark(marks), members())));
        Self { keys, existing: BTreeSet::new(), traces: BTreeSet::new(), brokers: Vec::new(), valid_until: Mono(0) }
    }

    /// Notes a lookup on `brokers`, which `began` at that time.
    pub(super) fn on_lookup(&mut self, latest: &Latest, evidence: &Evidence, brokers: Vec<BrokerId>, began: Mono) {
        (self.traces, self.brokers) = (evidence.stored.iter().map(trace).collect(), brokers);
        self.valid_until = began + quiet_ms(latest, evidence).map_or(REFRESH, Duration::from_millis).min(REFRESH);
    }

    pub(super) fn on_outage(&mut self) {
        self.valid_until = Mono(0);
    }

    /// The queries that can take the place of a lookup at the time `at`, if these brokers are `ready`.
    pub(super) fn queries(&self, ready: impl Iterator<Item = BrokerId>, at: Mono) -> Option<Vec<Query>> {
        if at >= self.valid_until || !ready.eq(self.brokers.iter().copied()) {
            return None;
        }
        let mut queries = Vec::new();
        for (key, kind, subjects) in &self.keys {
            let name = word(key.as_str());
            for broker in self.brokers.iter().copied() {
                if self.existing.contains(&(broker, name.clone())) {
                    queries.extend(subjects.iter().cloned().map(|subject| Query {
                        broker,
                        kind: kind.clone(),
                        subject,
                    }));
                } else {
                    queries.push(Query { broker, kind: QueryKind::Exists, subject: name.clone() });
                }
            }
        }
        Some(queries)
    }

    /// Returns whether the job may have changed since the last lookup. Updates the progress in `status`.
    pub(super) fn on_answers(
        &mut self,
        queries: Vec<Query>,
        answers: Vec<Option<Bytes>>,
        status: &mut JobStatus,
    ) -> bool {
        let (mut records, mut has_news) = (Vec::new(), false);
        for (query, value) in queries.into_iter().zip(answers).filter_map(|(query, answer)| Some((query, answer?))) {
            match query.kind {
                QueryKind::Field(_) => records.extend(stored(&value, &[])),
                QueryKind::Exists => has_news |= self.existing.insert((query.broker, query.subject)),
                _ => has_news = true,
            }
        }
        let is_shown = |record: &&Record| record.state == status.state && record.attempt == status.attempt;
        let shown = records.iter().filter(is_shown).max_by_key(|record| record.written_ms);
        status.progress = shown.map_or(status.progress, |record| record.progress);
        has_news || records.iter().map(trace).collect::<BTreeSet<_>>() != self.traces
    }
}

/// Parses a record without regard to the time, so that it is neither stalled nor expired.
pub(super) fn stored(value: &Bytes, run: &[u8]) -> Option<Record> {
    Record::parse(value, run, 0)
}

fn trace(record: &Record) -> Trace {
    (record.state.name(), record.attempt, record.state.is_final().then_some(record.written_ms))
}

/// How long the job cannot end without a write to one of the three keys. `None` if it never can.
fn quiet_ms(latest: &Latest, evidence: &Evidence) -> Option<u64> {
    // A mark takes effect when a handler stalls, or when a tracking consumer starts.
    if evidence.has_mark {
        return Some(0);
    }
    // A final record shows as soon as nothing later hides it.
    let mut ended = evidence.stored.iter().filter(|record| record.state.is_final()).peekable();
    ended.peek()?;
    let is_earlier = |run: Run| run > Run::FIRST && run.order(evidence.now_ms) < latest.run.order(evidence.now_ms);
    let hidden_ms = if !ended.all(|record| is_earlier(record.run)) {
        None
    } else if latest.written_ms.is_some() {
        evidence.records.iter().filter(|record| record.run == latest.run).map(|record| record.left_ms).min()
    } else if latest.status.state == TrackedState::Scheduled && evidence.dedupe != Dedupe::Locked {
        evidence.messages.iter().filter(|of| of.place == Place::Scheduled).map(|of| of.due_in_ms).min()
    } else {
        // Deduplication, retention and a consumer that does not track remove a message without a record.
        None
    };
    Some(hidden_ms.unwrap_or(0))
}

//! Reports how each attempt of a job has ended, once its broker has confirmed that.
//!
//! An outcome is created with its delivery, waits in the reader's outbox with the settlement, and then goes to the driver.
//! A release and a duplicate have none. Outcomes affect no decision, and are not created unless the driver asks for them.

#![cfg_attr(not(feature = "std"), allow(dead_code, unreachable_pub, reason = "only the driver reads outcomes"))]

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::op::Verdict;
use crate::reply::{Entries, StreamId};
use crate::topic::TASK_HEADER;

/// A sender's longer id or task name is cut off.
const MOST_BYTES: usize = 200;

/// How one attempt of a job has ended. Only for the Node and Python packages and the simulator.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobOutcome {
    source: Arc<Source>,
    /// `None` unless the subscription runs tasks, and the message names one.
    pub task: Option<String>,
    /// Empty if the message has no id.
    pub id: String,
    /// The number of the attempt. For a dead letter that did not run again, the number of the last one.
    pub attempt: u32,
    /// One of [`STATES`](Self::STATES).
    pub state: &'static str,
    /// Why the job is retrying or dead, unless it has only postponed itself.
    pub error: Option<Arc<str>>,
    /// What the application has [reported](crate::driver::Job::set_duration).
    pub duration: Option<Duration>,
}

#[derive(Debug)]
struct Source {
    topic: Arc<str>,
    group: Arc<str>,
    has_tasks: bool,
}

impl JobOutcome {
    /// The states, as in a job's status.
    pub const STATES: [&'static str; 5] = [DONE, RETRYING, DEAD, CANCELLED, EXPIRED];

    /// The topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.source.topic
    }

    /// The consumer group's name.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.source.group
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn is_of_tasks(&self) -> bool {
        self.source.has_tasks
    }
}

const DONE: &str = "done";
const RETRYING: &str = "retrying";
const DEAD: &str = "dead";
pub(super) const CANCELLED: &str = "cancelled";
pub(super) const EXPIRED: &str = "expired";

/// The outcome of a message in flight, as far as it is known. It is empty if none will be reported.
#[derive(Clone, Debug, Default)]
pub(super) struct Draft(Option<Box<JobOutcome>>);

impl Draft {
    /// Sets the state of a message that will be acknowledged without having been handled.
    pub(super) fn skip(&mut self, state: &'static str) {
        self.0.iter_mut().for_each(|outcome| outcome.state = state);
    }

    pub(super) fn set_duration(&mut self, duration: Duration) {
        self.0.iter_mut().for_each(|outcome| outcome.duration = Some(duration));
    }

    /// Takes the outcome of `verdict`, which is on the job's last attempt if `is_last`.
    #[inline]
    pub(super) fn conclude(&mut self, attempt: u32, verdict: &Verdict, is_last: bool) -> Option<Box<JobOutcome>> {
        let mut outcome = self.0.take()?;
        let (state, reason) = match verdict {
            Verdict::Done | Verdict::Answer(_) => (outcome.state, None),
            Verdict::Retry { reason, .. } if !is_last => (RETRYING, Some(reason)),
            Verdict::Retry { reason, .. } | Verdict::Reject { reason } => (DEAD, Some(reason)),
            Verdict::Release { .. } => return None,
        };
        (outcome.attempt, outcome.state) = (attempt, state);
        outcome.error = reason.filter(|reason| !reason.is_empty()).cloned();
        Some(outcome)
    }

    /// Like [`conclude`](Self::conclude), for a message that stays in flight for its next attempt.
    pub(super) fn conclude_attempt(&mut self, attempt: u32, verdict: &Verdict) -> Option<Box<JobOutcome>> {
        let outcome = self.clone().conclude(attempt, verdict, false);
        self.0.iter_mut().for_each(|next| next.duration = None);
        outcome
    }
}

/// The outcomes of one reader whose settlements the broker has not confirmed, by stream and entry.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed(BTreeMap<(u16, StreamId), Box<JobOutcome>>);

impl Unconfirmed {
    #[inline]
    pub(super) fn insert(&mut self, stream: u16, entry: StreamId, outcome: Option<Box<JobOutcome>>) {
        if let Some(outcome) = outcome {
            self.0.insert((stream, entry), outcome);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn remove(&mut self, stream: u16, entry: StreamId) -> Option<Box<JobOutcome>> {
        self.0.remove(&(stream, entry))
    }

    pub(super) fn append(&mut self, other: &mut Self) {
        self.0.append(&mut other.0);
    }

    /// Drops the outcomes whose settlements were dropped, as with a lost partition. `pending` lists the others of a stream.
    pub(super) fn prune(&mut self, pending: impl Fn(u16) -> Vec<StreamId>) {
        let mut streams: BTreeMap<u16, Vec<StreamId>> = BTreeMap::new();
        self.0.retain(|(stream, entry), _| {
            let sorted = streams.entry(*stream).or_insert_with(|| {
                let mut entries = pending(*stream);
                entries.sort_unstable();
                entries
            });
            sorted.binary_search(entry).is_ok()
        });
    }
}

/// The confirmed outcomes of one subscription. The default creates none.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    source: Option<Arc<Source>>,
    confirmed: Vec<JobOutcome>,
}

impl Outcomes {
    pub(super) fn enabled(topic: &str, group: &Arc<str>, has_tasks: bool) -> Self {
        let source = Source { topic: topic.into(), group: Arc::clone(group), has_tasks };
        Self { source: Some(Arc::new(source)), confirmed: Vec::new() }
    }

    #[inline]
    pub(super) fn draft(&self, batch: &Entries, index: usize) -> Draft {
        let Some(source) = &self.source else { return Draft(None) };
        let task = source.has_tasks.then(|| batch.headers(index).find(|(name, _)| *name == TASK_HEADER)).flatten();
        self.draft_of(batch.field(index, b"id"), task.map(|(_, name)| name))
    }

    pub(super) fn draft_of(&self, id: Option<&[u8]>, task: Option<&[u8]>) -> Draft {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes.get(..MOST_BYTES).unwrap_or(bytes)).into_owned();
        Draft(self.source.as_ref().map(|source| {
            Box::new(JobOutcome {
                source: Arc::clone(source),
                task: task.filter(|_| source.has_tasks).map(text),
                id: id.map(text).unwrap_or_default(),
                attempt: 0,
                state: DONE,
                error: None,
                duration: None,
            })
        }))
    }

    pub(super) fn confirm(&mut self, outcome: Option<Box<JobOutcome>>) {
        self.confirmed.extend(outcome.map(|outcome| *outcome));
    }

    #[inline]
    pub(super) fn move_to(&mut self, all: &mut Vec<JobOutcome>) {
        if !self.confirmed.is_empty() {
            all.append(&mut self.confirmed);
        }
    }
}

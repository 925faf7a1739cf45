//! Listing the waiting, running and retrying jobs of a topic.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Access, Admin, Broker, PAGE, check};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::reply::StreamId;

/// A listing examines this many bytes of messages on each broker, plus [`BYTES_PER_JOB`] for each job of its limit.
const BYTES: u64 = 64 << 20;
const BYTES_PER_JOB: u64 = 64 << 10;
/// A listing reads this many pages on each broker, plus one for each job of its limit. A group has up to 4,000 sources.
const PAGES: usize = 4_000;
/// A search for a task examines this many jobs on each broker, plus [`SEARCHED_PER_JOB`] for each job of its limit.
const SEARCHED: usize = 20_000;
const SEARCHED_PER_JOB: usize = 100;

/// The state of a message for one consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// Ready for delivery: not yet delivered, released by a consumer, or queued again by a retry or a replay.
    Waiting,
    /// Delivered and not yet settled. This includes the messages that a consumer has prefetched or left behind in a
    /// crash, and [blocking retries](crate::op::Retry::Block), which wait in their consumer.
    Running,
    /// Stored on the broker until its retry is due and a consumer queues it again.
    Retrying,
}

/// The result of [`Admin::jobs`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobList {
    /// The jobs, in the order of their entry ids. Retries are in the order of their due times.
    pub jobs: Vec<ListedJob>,
    /// Whether a limit ended the listing, so that there may be more jobs.
    pub has_more: bool,
}

/// A message that a consumer group has not finished. Times are in Unix milliseconds by the broker's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedJob {
    /// The message id. If the message has none, this is its first entry id.
    pub id: String,
    /// The group, or `None` if the partition has no group yet.
    pub group: Option<String>,
    /// The broker that stores the message.
    pub broker: Endpoint,
    /// The partition of the message.
    pub partition: u32,
    /// The number of the running attempt, or else of the next one. The first is 1.
    pub attempt: u32,
    /// The consumer that holds a running job. For other jobs, the consumer that reported `last_error`.
    pub worker: Option<String>,
    /// The first 256 bytes of the error that caused the last retry. Blocking retries and earlier releases store none.
    pub last_error: Option<String>,
    /// When the message was first stored.
    pub stored_ms: u64,
    /// When a running job was last delivered or renewed.
    pub active_ms: Option<u64>,
    /// When a retrying job is due.
    pub due_ms: Option<u64>,
    /// The first 4 KiB of the body.
    pub body: Bytes,
    /// The size of the whole body in bytes. It is an estimate for a long entry that another program wrote.
    pub body_size: u64,
    /// The first 4 KiB of the message key, if any.
    pub key: Option<Bytes>,
    /// The name of the task, or empty.
    pub(super) task: String,
    /// The member of the retry bucket, or empty.
    pub(super) item: String,
}

impl Admin {
    /// Returns the first `limit` jobs in one state over all brokers, of one group or of all groups. A message is one job
    /// for each group. An unknown topic or group has no jobs.
    ///
    /// The cost does not depend on the backlog. Each broker examines at most 64 MiB plus 64 KiB times `limit`, so a
    /// list of large messages can be shorter than `limit`. The brokers shorten the bodies, which needs `EVAL`.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn jobs(
        &self,
        topic: &str,
        group: Option<&str>,
        state: JobState,
        limit: usize,
    ) -> Result<JobList, Error> {
        self.jobs_of_task(topic, group, None, state, limit).await
    }

    /// Like [`jobs`](Self::jobs), but if `task` is given, only its jobs count. No index has the names, so each broker searches
    /// its first 20,000 jobs plus 100 times `limit`. For the `flota` command.
    ///
    /// # Errors
    ///
    /// As [`jobs`](Self::jobs).
    #[doc(hidden)]
    pub async fn jobs_of_task(
        &self,
        topic: &str,
        group: Option<&str>,
        task: Option<&str>,
        state: JobState,
        limit: usize,
    ) -> Result<JobList, Error> {
        check(topic)?;
        let mut scope = self.scope(Access::Read).await?;
        let (mut ranked, mut has_more) = (Vec::new(), false);
        for (jobs, is_cut) in scope.each(|broker| broker.first_jobs(topic, group, task, state, limit)).await? {
            ranked.extend(jobs);
            has_more |= is_cut;
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        has_more |= ranked.len() > limit;
        Ok(JobList { jobs: ranked.into_iter().take(limit).map(|(_, job)| job).collect(), has_more })
    }
}

impl Broker {
    /// Merges the sources into their first `limit` jobs and one more, which proves that the list continues. Also returns
    /// whether the budget ran out.
    pub(super) async fn first_jobs(
        self,
        topic: &str,
        group: Option<&str>,
        task: Option<&str>,
        state: JobState,
        limit: usize,
    ) -> Result<(Vec<(StreamId, ListedJob)>, bool), Error> {
        let wanted = limit.saturating_add(1);
        let sources = self.job_sources(topic, group, state).await?.into_iter().enumerate();
        // Keyed by the last rank read, so the first source is the one that can have the earliest missing job.
        let mut sources: BTreeMap<_, _> = sources.map(|(nth, source)| ((StreamId::MIN, nth), source)).collect();
        let mut found = BTreeMap::<(StreamId, usize, usize), ListedJob>::new();
        let (mut bytes, mut serial) = (BYTES.saturating_add(BYTES_PER_JOB.saturating_mul(limit as u64)), 0..);
        let mut to_search = task.map(|_| SEARCHED.saturating_add(SEARCHED_PER_JOB.saturating_mul(limit)));
        for _ in 0..PAGES.saturating_add(limit) {
            let Some(next) = sources.first_entry().filter(|_| bytes > 0 && to_search != Some(0)) else { break };
            if found.len() >= wanted && found.last_key_value().is_some_and(|((last, ..), _)| *last <= next.key().0) {
                break;
            }
            let ((_, nth), mut source) = next.remove_entry();
            let count = (to_search.unwrap_or(wanted) / (sources.len() + 1)).clamp(2, PAGE);
            let page = source.read(&self, count, task, &[]).await?;
            bytes = bytes.saturating_sub(page.bytes);
            found.extend(page.jobs.into_iter().zip(&mut serial).map(|((rank, job), n)| ((rank, nth, n), job)));
            while found.len() > wanted {
                found.pop_last();
            }
            if !source.is_exhausted() {
                to_search = to_search.map(|left| left.saturating_sub(count));
                sources.insert((page.last, nth), source);
            }
        }
        Ok((found.into_iter().map(|((rank, ..), job)| (rank, job)).collect(), !sources.is_empty()))
    }
}

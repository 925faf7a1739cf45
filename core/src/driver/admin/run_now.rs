//! Finding retries by id, and ending the delay of retries and scheduled messages.

use alloc::string::String;
use alloc::vec::Vec;

use super::drain::container::MARGIN_MS;
use super::{Access, Admin, Broker, JobState, ListedJob, check, parse, word};
use crate::driver::client::Error;
use crate::key;
use crate::script::Lua;

/// The retries that one command examines in a search.
const SEARCHED: usize = 500;

impl Admin {
    /// Returns the [retrying](JobState::Retrying) jobs that have one of these ids, of one group or of all groups. Retries
    /// are not stored by id, so the brokers examine all of them, a page at a time.
    ///
    /// # Errors
    ///
    /// As [`jobs`](Self::jobs).
    pub async fn find_retries(
        &self,
        topic: &str,
        group: Option<&str>,
        ids: &[String],
    ) -> Result<Vec<ListedJob>, Error> {
        check(topic)?;
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let find = |broker: Broker| async move {
            let mut found = Vec::new();
            for mut source in broker.job_sources(topic, group, JobState::Retrying).await? {
                while !source.is_exhausted() {
                    found.extend(source.read(&broker, SEARCHED, None, ids).await?.jobs.into_iter().map(|(_, job)| job));
                }
            }
            Ok(found)
        };
        Ok(self.scope(Access::Read).await?.each(find).await?.into_iter().flatten().collect())
    }

    /// Ends the delay of these retrying jobs of the topic, and returns how many were still waiting. Other jobs are skipped.
    ///
    /// Each job is queued atomically, so a consumer that moves it at the same time neither loses nor duplicates it. Idle
    /// consumers receive it at once. If its stream does not exist yet, as for a group's first retry in a partition, the
    /// job only becomes due, and their next poll finds it: by default within 1.5 s. On a draining broker it becomes due
    /// in 5 s, and keeps its old due time if the drain is copying it at that moment.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a job may remain on an unavailable broker, and as [`jobs`](Self::jobs).
    pub async fn retry_now(&self, topic: &str, jobs: &[ListedJob]) -> Result<u64, Error> {
        check(topic)?;
        let run = |broker: Broker| async move {
            let mut done = 0;
            for job in jobs.iter().filter(|job| job.broker == broker.info.address && !job.item.is_empty()) {
                done += broker.run_now(topic, job.partition, job.group.as_deref(), &job.item).await?;
            }
            Ok(done)
        };
        let mut scope = self.scope(Access::Change).await?;
        let done = scope.each(run).await?.into_iter().sum();
        if done < jobs.len() as u64 {
            scope.require_all()?;
        }
        Ok(done)
    }
}

impl Broker {
    /// Ends the delay of a group's retry, or without a group of a scheduled message. Returns 0 if it is gone, else 1.
    pub(super) async fn run_now(
        &self,
        topic: &str,
        partition: u32,
        group: Option<&str>,
        item: &str,
    ) -> Result<u64, Error> {
        let (bucket, stream) = match group {
            Some(group) => (key::retry_bucket(topic, partition, group), key::retry_stream(topic, partition, group)),
            None => (key::delay_bucket(topic, partition), key::partition(topic, partition)),
        };
        let keys = [bucket.items, bucket.bodies, bucket.index, stream, key::DRAINING.into()];
        let args = [word(partition), word(item), word(u8::from(group.is_some())), word(MARGIN_MS)];
        self.read(Lua::RunNow.call(&keys, args), |reply| parse::number(reply).filter(|done| *done <= 1)).await
    }
}

//! Counting scheduled messages and retries, and cancelling scheduled messages.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::paging::Lag;
use super::{Access, Admin, Broker, check, parse, words};
use crate::command::Arg;
use crate::driver::client::Error;
use crate::key;
use crate::name::{MessageId, is_name};
use crate::reply::{StreamId, View};
use crate::script::Script;

/// A group's retries of one partition.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// Not due yet.
    pub(super) waiting: u64,
    /// In the retry stream, delivered but not settled.
    pub(super) pending: u64,
    /// In the retry stream, not yet delivered.
    pub(super) lag: Lag,
    /// The oldest pending or undelivered entry of the retry stream.
    pub(super) oldest: Option<StreamId>,
}

impl Admin {
    /// Cancels scheduled messages on any broker, and returns how many were cancelled. A message that is already due may
    /// have been delivered, and is then not counted.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a message was not found and may be on an unavailable broker, and as
    /// [`topics`](Self::topics). Messages found on the other brokers are still cancelled.
    pub async fn cancel(&self, topic: &str, messages: &[MessageId]) -> Result<u64, Error> {
        check(topic)?;
        let mut scope = self.scope(Access::Change).await?;
        let cancelled =
            scope.each(|broker| broker.cancel(topic, messages)).await?.into_iter().fold(0, u64::saturating_add);
        if cancelled < messages.len() as u64 {
            scope.require_all()?;
        }
        Ok(cancelled)
    }
}

impl Broker {
    async fn cancel(self, topic: &str, messages: &[MessageId]) -> Result<u64, Error> {
        let mut cancelled = 0u64;
        for partition in self.partitions_with_scheduled(topic).await? {
            let bucket = key::delay_bucket(topic, partition);
            let keys = [bucket.items, bucket.bodies, bucket.index];
            for chunk in messages.chunks(super::PAGE) {
                let mut args = alloc::vec![Arg::from(partition)];
                args.extend(chunk.iter().map(|id| Arg::Text(format!("{id}").into())));
                cancelled = cancelled.saturating_add(self.eval(Script::Cancel, &keys, args, parse::number).await?);
            }
        }
        Ok(cancelled)
    }

    /// The number of the topic's scheduled messages on this broker.
    pub(super) async fn scheduled(&self, topic: &str) -> Result<u64, Error> {
        let mut count = 0u64;
        for partition in self.partitions_with_scheduled(topic).await? {
            let bucket = key::delay_bucket(topic, partition);
            count = count.saturating_add(self.read(words(["ZCARD", bucket.items.as_str()]), parse::number).await?);
        }
        Ok(count)
    }

    pub(super) async fn partitions_with_scheduled(&self, topic: &str) -> Result<Vec<u32>, Error> {
        let index = key::delay_index(topic);
        let partitions = |reply: &crate::reply::Reply| {
            let items = reply.view().items()?;
            Some(items.filter_map(View::as_str).filter_map(|partition| partition.parse().ok()).collect())
        };
        self.read(words(["ZRANGE", index.as_str(), "0", "-1"]), partitions).await
    }

    /// The topics with scheduled messages on this broker, including those that have no stream here.
    pub(super) async fn topics_with_scheduled(&self, topic: Option<&str>) -> Result<BTreeSet<String>, Error> {
        let keys = self.named(topic, key::delay_index, "zset").await?;
        let prefix = key::delay_index("");
        let names = keys.iter().filter_map(|key| key.strip_prefix(prefix.as_str()));
        // Bucket keys share the prefix, but their remainder contains a colon and so is not a valid name.
        Ok(names.filter(|name| is_name(name)).map(String::from).collect())
    }

    pub(super) async fn retries(&self, topic: &str, partition: u32, group: &str) -> Result<Retries, Error> {
        if !is_name(group) {
            return Ok(Retries::default());
        }
        let bucket = key::retry_bucket(topic, partition, group);
        let waiting = self.read(words(["ZCARD", bucket.items.as_str()]), parse::number).await?;
        let stream = key::retry_stream(topic, partition, group);
        let length = self.length(&stream).await?;
        if length == 0 {
            return Ok(Retries { waiting, ..Retries::default() });
        }
        let groups = self.read(words(["XINFO", "GROUPS", stream.as_str()]), parse::groups).await?;
        let Some(its) = groups.into_iter().find(|its| its.name == group) else {
            return Ok(Retries { waiting, lag: Lag { entries: length, ..Lag::default() }, ..Retries::default() });
        };
        let lag = self.lag(&stream, length, &its).await?;
        let pending = if its.pending > 0 { self.oldest_pending(&stream, group).await? } else { None };
        let oldest = pending.into_iter().chain(lag.first).min();
        Ok(Retries { waiting, pending: its.pending, lag, oldest })
    }
}

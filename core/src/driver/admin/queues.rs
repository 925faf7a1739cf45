//! Reports on broadcast channels and list queues, each presented as a topic with one partition per broker.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::namespaces::Namespaces;
use super::{Access, Admin, Broker, GroupReport, PartitionReport, TopicOnBroker, TopicReport, check, parse, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::list::{Holds, ListSpec, PAGES_PER_TURN, PREFIX, parse_list};
use crate::op::OpError;
use crate::reply::Reply;

/// The message counts on one broker, by channel or queue name.
pub(super) type Here = BTreeMap<String, Lies>;

/// The message counts of one channel or queue on one broker.
#[derive(Default)]
pub(super) struct Lies {
    pub(super) length: u64,
    pub(super) in_hand: u64,
    pub(super) scheduled: u64,
    pub(super) rejected: u64,
}

impl Admin {
    /// Returns the number of retained messages of one broadcast channel, or of all channels for `None`, sorted by name.
    /// The reports have no groups, because subscribers keep no state on the brokers.
    ///
    /// # Errors
    ///
    /// As [`topics`](Self::topics).
    pub async fn channels(&self, channel: Option<&str>) -> Result<Vec<TopicReport>, Error> {
        channel.map_or(Ok(()), check)?;
        let read = |broker: Broker| async move {
            let mut here = Here::new();
            for stream in broker.named(channel, key::broadcast, "stream").await? {
                if let Some(name) = key::parse_broadcast(&stream) {
                    let length = broker.length(&Key::from(&*stream)).await?;
                    here.insert(name.into(), Lies { length, ..Lies::default() });
                }
            }
            report(&broker, here, false).await
        };
        Ok(TopicReport::merge(self.scope(Access::Read).await?.each(read).await?))
    }

    /// Returns the message counts of one list queue, or for `None` of all queues under `prefix`, sorted by name. Each
    /// report has one unnamed group, which stands for the queue's consumers. Rejected messages count as dead letters.
    ///
    /// For one queue, at most 20,000 keys of each broker are searched for messages in flight. On a larger broker, their
    /// number is an [estimate](super::Coverage::pending_is_estimate).
    ///
    /// # Errors
    ///
    /// [`Error::ListName`] if the prefix or the name is invalid, and as [`topics`](Self::topics).
    pub async fn queues(&self, prefix: &str, queue: Option<&str>) -> Result<Vec<TopicReport>, Error> {
        let list = &*ListSpec::new(prefix, queue.unwrap_or("any")).map_err(Error::ListName)?;
        let read = |broker: Broker| async move {
            let here = if queue.is_some() { broker.queue(prefix, list).await? } else { broker.queues(prefix).await? };
            report(&broker, here, true).await
        };
        Ok(TopicReport::merge(self.scope(Access::Read).await?.each(read).await?))
    }
}

#[cfg(feature = "lists")]
impl Admin {
    /// The number of messages waiting in a list queue on the available brokers.
    pub(in crate::driver) async fn queue_length(&self, list: &ListSpec) -> Result<u64, Error> {
        let length =
            |broker: Broker| async move { broker.read(words(["LLEN", list.queue().as_str()]), parse::number).await };
        Ok(self.scope(Access::Read).await?.each(length).await?.into_iter().fold(0, u64::saturating_add))
    }

    /// Deletes the waiting and delayed messages of a list queue.
    pub(in crate::driver) async fn clear_queue(&self, list: &ListSpec) -> Result<(), Error> {
        let command = ["DEL", list.queue().as_str(), list.delayed().as_str()];
        let mut scope = self.scope(Access::Change).await?;
        scope.each(|broker| async move { broker.read(words(command), parse::any).await }).await?;
        scope.require_all()
    }
}

impl Broker {
    /// The message counts of one list queue, at a cost that does not grow with the keyspace.
    async fn queue(&self, prefix: &str, list: &ListSpec) -> Result<Here, Error> {
        let mut counts = Lies { in_hand: self.in_flight(prefix, list).await?, ..Lies::default() };
        for key in self.existing(&[list.queue().clone(), list.rejected()], "list").await? {
            let count = if key == list.queue().as_str() { &mut counts.length } else { &mut counts.rejected };
            *count = self.read(words(["LLEN", &key]), parse::number).await?;
        }
        for key in self.existing(&[list.delayed().clone()], "zset").await? {
            counts.scheduled = self.read(words(["ZCARD", &key]), parse::number).await?;
        }
        let exists = [counts.length, counts.in_hand, counts.scheduled, counts.rejected] != [0; 4];
        Ok(exists.then(|| (list.name().into(), counts)).into_iter().collect())
    }

    /// Counts the queue's lease keys. If the keyspace is too large for that, adds up the counts that Flota's consumers
    /// sent with their last heartbeats.
    async fn in_flight(&self, prefix: &str, list: &ListSpec) -> Result<u64, Error> {
        let (pattern, mut cursor, mut leases) = (list.lease_pattern(), String::from("0"), BTreeSet::new());
        for _ in 0..PAGES_PER_TURN {
            let scan = ["SCAN", &cursor, "MATCH", &pattern, "COUNT", "1000", "TYPE", "list"];
            let (next, keys) = self.read(words(scan), parse::scan).await?;
            leases.extend(keys.into_iter().filter(|key| parse_list(key, prefix) == Some((list.name(), Holds::InHand))));
            if next == "0" {
                return Ok(leases.len() as u64);
            }
            cursor = next;
        }
        self.admin.coverage.lock().add_estimated(list.name());
        let held = |(_, entry): (&str, &str)| entry.split(' ').nth(1)?.parse().ok();
        let sum = |reply: &Reply| Some(parse::pairs(reply)?.into_iter().filter_map(held).fold(0, u64::saturating_add));
        let reported = match self.read(words(["HGETALL", list.registry().as_str()]), sum).await {
            // An ACL that forbids the registry must not hide the other counts.
            Err(Error::Op(OpError::Refused(_))) => 0,
            other => other?,
        };
        Ok(reported.max(leases.len() as u64))
    }

    /// The message counts of all list queues under `prefix`.
    async fn queues(&self, prefix: &str) -> Result<Here, Error> {
        let mut here = Here::new();
        // No namespace starts with the default prefix.
        let others = if prefix != PREFIX { Namespaces::find(self).await? } else { Namespaces::default() };
        let is_own = |key: &String| !others.contain(key, &[prefix]);
        let delayed = format!("{prefix}:*:delayed");
        for name in self.keys(&delayed, "zset").await?.into_iter().filter(is_own) {
            let scheduled = self.read(words(["ZCARD", &name]), parse::number).await?;
            let name = name.strip_prefix(prefix).and_then(|name| name.strip_prefix(':'));
            if let Some(name) = name.and_then(|name| name.strip_suffix(":delayed")) {
                here.entry(name.into()).or_default().scheduled = scheduled;
            }
        }
        for list in self.keys(&format!("*{prefix}:*"), "list").await?.into_iter().filter(is_own) {
            let Some((name, holds)) = parse_list(&list, prefix) else { continue };
            let length = self.read(words(["LLEN", &list]), parse::number).await?;
            let lies = here.entry(name.into()).or_default();
            let count = match holds {
                Holds::Waiting => &mut lies.length,
                Holds::InHand => &mut lies.in_hand,
                Holds::Rejected => &mut lies.rejected,
            };
            *count = count.saturating_add(length);
        }
        Ok(here)
    }
}

/// Describes one broker's channels or queues as topics.
async fn report(broker: &Broker, here: Here, has_takers: bool) -> Result<Vec<(String, TopicOnBroker)>, Error> {
    let mut reports = Vec::new();
    let draining = broker.is_draining().await?;
    for (name, Lies { length, in_hand, scheduled, rejected }) in here {
        let takers = GroupReport {
            group: String::new(),
            pending: in_hand,
            retrying: 0,
            lag: length,
            owner: None,
            oldest_ms: None,
        };
        let groups = has_takers.then_some(takers).into_iter().collect();
        // In-flight messages count towards the length, as in a topic.
        let partition = PartitionReport { partition: 0, length: length.saturating_add(in_hand), groups };
        let (address, partitions) = (broker.info.address.clone(), [partition].into());
        reports.push((name, TopicOnBroker { address, dead: rejected, scheduled, draining, partitions }));
    }
    Ok(reports)
}

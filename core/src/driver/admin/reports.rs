//! The released report types, converted from snapshots.

use alloc::string::String;
use alloc::vec::Vec;

use super::snapshot::{GroupSnapshot, PartitionGroupSnapshot, PartitionSnapshot, ShardSnapshot, TopicSnapshot};
use super::{Admin, GroupStatus};
use crate::config::Endpoint;
use crate::driver::client::Error;

/// The state of a topic, from [`Admin::topics`]. Prefer [`Snapshot`](super::Snapshot), which has more figures.
///
/// The counts are sums over the available brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicReport {
    /// The topic's name.
    pub topic: String,
    /// The number of stored messages, processed or not.
    pub length: u64,
    /// The number of messages delivered but not yet settled, summed over the groups.
    pub pending: u64,
    /// The number of messages not yet delivered, summed over the groups. See [`Coverage::lag_is_lower_bound`](super::Coverage::lag_is_lower_bound).
    pub lag: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of scheduled messages, including those that are due but that no consumer has moved yet.
    pub scheduled: u64,
    /// The topic's state on each broker, in fleet order.
    pub brokers: Vec<TopicOnBroker>,
}

/// The state of a topic on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOnBroker {
    /// The broker's address.
    pub address: Endpoint,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of scheduled messages, including those that are due but that no consumer has moved yet.
    pub scheduled: u64,
    /// Whether the broker is [draining](Admin::drain).
    pub draining: bool,
    /// The topic's partitions on this broker, sorted by number.
    pub partitions: Vec<PartitionReport>,
}

/// The state of a partition on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    /// The partition number.
    pub partition: u32,
    /// The number of stored messages, processed or not.
    pub length: u64,
    /// The partition's consumer groups, in the order of `XINFO GROUPS`.
    pub groups: Vec<GroupReport>,
}

/// The state of a consumer group in one partition on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// The group's name.
    pub group: String,
    /// The number of messages delivered but not yet settled, including retries.
    pub pending: u64,
    /// The number of retries that are not yet due.
    pub retrying: u64,
    /// The number of messages not yet delivered, including due retries. A lower bound if [`Coverage::lag_is_capped`](super::Coverage::lag_is_capped).
    pub lag: u64,
    /// The consumer that holds the partition's lease, if the group uses leases.
    pub owner: Option<String>,
    /// The age of the group's oldest pending or undelivered message, in milliseconds by the broker's clock. `None` if
    /// there is no such message.
    pub oldest_ms: Option<u64>,
}

impl Admin {
    /// Returns the length, groups, pending count and lag of one topic, or of all topics for `None`, sorted by name. A
    /// topic that exists on no broker is omitted.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn topics(&self, topic: Option<&str>) -> Result<Vec<TopicReport>, Error> {
        Ok(reports(self.topic_snapshots(topic).await?))
    }

    /// Returns the number of retained messages of one broadcast channel, or of all channels for `None`, sorted by name.
    /// The reports have no groups, because subscribers keep no state on the brokers.
    ///
    /// # Errors
    ///
    /// As [`topics`](Self::topics).
    pub async fn channels(&self, channel: Option<&str>) -> Result<Vec<TopicReport>, Error> {
        Ok(reports(self.channel_snapshots(channel).await?))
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
        Ok(reports(self.queue_snapshots(prefix, queue).await?))
    }

    /// Returns the topic's consumer groups, sorted by name. Deleted groups are omitted.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn groups(&self, topic: &str) -> Result<Vec<GroupStatus>, Error> {
        let found = self.topic_snapshots(Some(topic)).await?;
        Ok(found.into_iter().flat_map(|topic| topic.groups).map(group_status).collect())
    }
}

fn reports(topics: Vec<TopicSnapshot>) -> Vec<TopicReport> {
    let report = |TopicSnapshot { name, counts, shards, .. }| TopicReport {
        topic: name,
        length: counts.length,
        pending: counts.pending,
        lag: counts.lag,
        dead: counts.dead,
        scheduled: counts.scheduled,
        brokers: shards.into_iter().map(topic_on_broker).collect(),
    };
    topics.into_iter().filter(|topic| !topic.shards.is_empty()).map(report).collect()
}

fn topic_on_broker(ShardSnapshot { broker, draining, counts, partitions }: ShardSnapshot) -> TopicOnBroker {
    let partitions = partitions.into_iter().map(partition_report).collect();
    TopicOnBroker { address: broker, dead: counts.dead, scheduled: counts.scheduled, draining, partitions }
}

pub(super) fn partition_report(PartitionSnapshot { partition, length, groups }: PartitionSnapshot) -> PartitionReport {
    let report = |PartitionGroupSnapshot { group, pending, retrying, lag, owner, oldest_ms, .. }| GroupReport {
        group,
        pending,
        retrying,
        lag,
        owner,
        oldest_ms,
    };
    PartitionReport { partition, length, groups: groups.into_iter().map(report).collect() }
}

fn group_status(group: GroupSnapshot) -> GroupStatus {
    let GroupSnapshot { name, state, start, pending, lag, retrying, oldest_ms, consumers, .. } = group;
    GroupStatus { group: name, state, start, pending, lag, retrying, oldest_ms, consumers }
}

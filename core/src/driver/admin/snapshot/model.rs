//! The types of a [`Snapshot`].

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::Requests;
use crate::config::Endpoint;
use crate::driver::admin::{ConsumerStatus, GroupState, RosterEntry};
use crate::id::BrokerId;
use crate::op::Retention;

/// The state of a fleet: its brokers, topics, channels and list queues. Returned by
/// [`Admin::snapshot`](crate::driver::Admin::snapshot) and [`Monitor::refresh`](super::Monitor::refresh).
///
/// A snapshot takes many commands, so figures of a busy fleet are not from exactly one instant.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Snapshot {
    /// When the snapshot was started, in Unix milliseconds by this host's clock.
    pub taken_ms: u64,
    /// How long reading the brokers took.
    pub took: Duration,
    /// The members of the fleet in fleet order, followed by the vanished brokers.
    pub brokers: Vec<BrokerSnapshot>,
    /// Topics, then channels, then list queues, each sorted by name.
    pub topics: Vec<TopicSnapshot>,
    /// The services that have waiting requests.
    pub(in crate::driver::admin) services: BTreeMap<String, Requests>,
    pub(in crate::driver::admin) queue_prefix: String,
    /// The members of the roster that may hold messages, but are not in the client's fixed list.
    pub(in crate::driver::admin) unlisted: Vec<RosterEntry>,
}

impl Snapshot {
    /// Whether a broker could not be read, so that the totals omit it.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.brokers.iter().any(|broker| !broker.state.was_read())
    }

    /// The topic with this name. Channels and list queues are not searched.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&TopicSnapshot> {
        self.topics.iter().find(|topic| topic.kind == TopicKind::Topic && topic.name == name)
    }
}

/// One broker in a [`Snapshot`]. If the broker [was not read](BrokerState::was_read), a [`Monitor`](super::Monitor)
/// repeats the figures of its last reading.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct BrokerSnapshot {
    /// The id for [`Client::command`](crate::driver::Client::command). That of a vanished broker is not valid.
    pub id: BrokerId,
    /// The broker's address.
    pub address: Endpoint,
    /// Whether the broker accepts messages, and whether it could be read.
    pub state: BrokerState,
    /// Why the broker is unavailable, has vanished, or is draining without a drain. The wording may change between releases.
    pub cause: Option<String>,
    /// When the figures were read, in Unix milliseconds by this host's clock. `None` if the broker was never read.
    pub read_ms: Option<u64>,
    /// The id of the broker's data.
    pub store_id: Option<String>,
    /// The shortest of three round trips.
    pub latency: Option<Duration>,
    /// The broker's clock minus this host's clock, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// The bytes that count towards `maxmemory`. `None` if `INFO` is denied.
    pub used_memory: Option<u64>,
    /// `maxmemory` in bytes. `None` if there is no limit or `INFO` is denied.
    pub max_memory: Option<u64>,
    /// The fields of `INFO`, such as `redis_version`. Empty if `INFO` is denied.
    pub info: BTreeMap<String, String>,
    /// The commands that the broker refused. Figures that depend on them are missing.
    pub denied: BTreeSet<String>,
    /// The messages on this broker, over all topics, channels and list queues.
    pub counts: Counts,
    /// Messages stored per second since the previous snapshot of a [`Monitor`](super::Monitor).
    pub send_rate: Option<f64>,
    /// Whether the broker is unavailable because it was stopped after a drain.
    pub(in crate::driver::admin) is_retired: bool,
    pub(in crate::driver::admin) is_in_roster: bool,
}

/// The state of a [`BrokerSnapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BrokerState {
    /// The broker accepts messages.
    Ready,
    /// The broker is being retired, or its announcer has withdrawn it. It receives no new messages, and consumers still read it.
    Draining,
    /// The broker's memory is full. It refuses new messages, and consumers still read it.
    Full,
    /// The broker is a member of the fleet, but could not be read.
    Unavailable,
    /// The broker left the fleet, or returned without its data, while it held [unprocessed](Counts::unprocessed)
    /// messages. Or it is in the [roster](crate::driver::Admin::roster) of a discovered fleet, and is not announced.
    Vanished,
}

impl BrokerState {
    /// Whether the broker's figures are current and part of the snapshot's totals.
    #[must_use]
    pub fn was_read(self) -> bool {
        matches!(self, Self::Ready | Self::Draining | Self::Full)
    }

    /// The state's name in lower case, as in metrics and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Draining => "draining",
            Self::Full => "full",
            Self::Unavailable => "unavailable",
            Self::Vanished => "vanished",
        }
    }
}

/// The message counts of a broker, a topic, or a topic on one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Stored messages, processed or not.
    pub length: u64,
    /// Messages not yet delivered, including due retries, summed over the groups.
    pub lag: u64,
    /// Messages delivered but not yet settled, summed over the groups.
    pub pending: u64,
    /// Retries that wait for their delay, summed over the groups. Includes [`GroupSnapshot::overdue_retries`].
    pub retrying: u64,
    /// Scheduled messages that have not been moved to their stream. Includes `overdue`.
    pub scheduled: u64,
    /// Scheduled messages that are due. Consumers move them to their stream, so they accumulate while none runs.
    pub overdue: u64,
    /// Dead letters, or the rejected messages of a list queue.
    pub dead: u64,
    /// Messages that would be lost with their broker: those that the slowest group has not settled, all messages of a
    /// topic without groups, scheduled messages and dead letters. Channels have none.
    pub unprocessed: u64,
}

/// The kind of a [`TopicSnapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum TopicKind {
    /// A work queue on streams.
    Topic,
    /// A broadcast channel. It has one partition per broker and no groups.
    Channel,
    /// A list queue. It has one partition per broker and one group with an empty name.
    Queue,
}

impl TopicKind {
    /// The kind's name in lower case, as in metrics and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Channel => "channel",
            Self::Queue => "queue",
        }
    }
}

/// A topic, channel or list queue in a [`Snapshot`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TopicSnapshot {
    /// The name. Other programs can create keys with any name, so treat it as untrusted text.
    pub name: String,
    /// Whether this is a topic, a channel or a list queue.
    pub kind: TopicKind,
    /// The totals over the brokers that were read.
    pub counts: Counts,
    /// The [unprocessed](Counts::unprocessed) messages that a [`Monitor`](super::Monitor) last saw on brokers that are
    /// now unavailable or have vanished.
    pub stranded: u64,
    /// The retention policy in effect. `None` for channels and list queues.
    pub retention: Option<Retention>,
    /// Messages stored per second since the previous snapshot of a [`Monitor`](super::Monitor). `None` for list queues,
    /// and on Redis 6.2, which does not count them.
    pub send_rate: Option<f64>,
    /// The consumer groups, sorted by name.
    pub groups: Vec<GroupSnapshot>,
    /// The topic on each broker that has it, in fleet order.
    pub shards: Vec<ShardSnapshot>,
    /// The age of the oldest message in a partition without groups.
    pub(in crate::driver::admin) ungrouped_ms: u64,
    /// How long the earliest scheduled message has been due.
    pub(in crate::driver::admin) overdue_ms: u64,
}

impl TopicSnapshot {
    /// The age of the oldest message that a group has not settled, in milliseconds.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<u64> {
        self.groups.iter().filter_map(|group| group.oldest_ms).max()
    }
}

/// A consumer group of a [`TopicSnapshot`], summed over the brokers that were read.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct GroupSnapshot {
    /// The name. Other programs can create groups with any name, so treat it as untrusted text.
    pub name: String,
    /// Whether the group is live, paused or unregistered.
    pub state: GroupState,
    /// The position at which the group was created or last reset, as in
    /// [`GroupStatus::start`](crate::driver::GroupStatus::start).
    pub start: String,
    /// Messages not yet delivered, including the due retries that consumers have moved to the retry stream.
    ///
    /// Messages on a broker that no consumer of the group has reached yet count too. If the group's start position may
    /// lie among or after them, they are left out and the lag is a lower bound.
    pub lag: u64,
    /// Whether the lag may be higher, because counting was capped or a broker was not read.
    pub lag_is_lower_bound: bool,
    /// Messages delivered but not yet settled.
    pub pending: u64,
    /// Retries that wait for their delay. Includes `overdue_retries`.
    pub retrying: u64,
    /// Retries that are due. The group's consumers move them to the retry stream, so they accumulate while none runs.
    pub overdue_retries: u64,
    /// The work that a consumer could do now: lag, pending messages, overdue retries and the topic's overdue scheduled
    /// messages. To scale consumers, use this figure less `throttled`.
    pub backlog: u64,
    /// The part of the lag that waits for a [`Limit`](crate::driver::Limit), so that more consumers would not help. It is
    /// an estimate if a broker has over 100 waiting tenants.
    pub throttled: u64,
    /// The ten tenants with the most waiting messages, largest first. Empty without
    /// [fairness](crate::driver::Group::fair_by_key) or a limit per tenant.
    pub tenants: Vec<TenantSnapshot>,
    /// The age of the oldest pending or undelivered message, in milliseconds by its broker's clock.
    pub oldest_ms: Option<u64>,
    /// Messages settled per second since the previous snapshot of a [`Monitor`](super::Monitor). `None` when
    /// [`TopicSnapshot::send_rate`] is.
    pub consume_rate: Option<f64>,
    /// The consumers that are connected, have pending messages or were recently active, sorted by name.
    pub consumers: Vec<ConsumerStatus>,
    /// The longest that an undelivered message or a due retry has waited for a consumer.
    pub(in crate::driver::admin) undelivered_ms: u64,
    /// The time since a consumer last showed that it runs, if the brokers have a record of it.
    pub(in crate::driver::admin) attended_ms: Option<u64>,
    /// Whether a connected consumer has finished starting.
    pub(in crate::driver::admin) is_established: bool,
}

/// The waiting messages of one tenant of a [`GroupSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantSnapshot {
    /// The key or header value, shortened if it has over 80 bytes, and empty for messages without one. Treat it as
    /// untrusted text.
    pub name: String,
    /// Its part of the lag, on the brokers where it is among the 100 largest tenants.
    pub waiting: u64,
    /// Whether it waits for its own limit.
    pub is_throttled: bool,
    /// The age of its next message in milliseconds, if that was read.
    pub oldest_ms: Option<u64>,
}

/// The part of a topic that one broker holds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardSnapshot {
    /// The broker's address.
    pub broker: Endpoint,
    /// Whether the broker is [draining](crate::driver::Admin::drain).
    pub draining: bool,
    /// The topic's messages on this broker.
    pub counts: Counts,
    /// The partitions, sorted by number.
    pub partitions: Vec<PartitionSnapshot>,
}

/// One partition of a [`ShardSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionSnapshot {
    /// The partition number.
    pub partition: u32,
    /// Stored messages, processed or not.
    pub length: u64,
    /// The partition's consumer groups, in the order of `XINFO GROUPS`.
    pub groups: Vec<PartitionGroupSnapshot>,
}

/// One group in a [`PartitionSnapshot`]. The counts are defined as in [`GroupSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionGroupSnapshot {
    /// The group's name.
    pub group: String,
    /// Messages not yet delivered.
    pub lag: u64,
    /// Whether counting was capped, so that the lag may be higher.
    pub lag_is_lower_bound: bool,
    /// Messages delivered but not yet settled.
    pub pending: u64,
    /// Retries that wait for their delay. Includes `overdue_retries`.
    pub retrying: u64,
    /// Retries that are due.
    pub overdue_retries: u64,
    /// The age of the oldest pending or undelivered message, in milliseconds.
    pub oldest_ms: Option<u64>,
    /// The consumer that holds the partition's lease, if the group uses leases.
    pub owner: Option<String>,
    pub(super) undelivered_ms: u64,
    /// The part of the lag that is in tenant queues.
    pub(super) waiting: u64,
    pub(in crate::driver::admin) throttled: u64,
    pub(super) tenants: Vec<TenantSnapshot>,
}

//! [`Shard`]: everything that was read about one topic on one broker.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::model::{Counts, PartitionGroupSnapshot, PartitionSnapshot, ShardSnapshot, TopicKind};
use crate::config::Endpoint;
use crate::driver::admin::ConsumerStatus;
use crate::reply::{Reply, StreamId};
use crate::topic::retention::VersionedRetention;

#[derive(Debug)]
pub(super) struct Shard {
    pub(super) kind: TopicKind,
    pub(super) name: String,
    /// `None` if the broker has no data of the topic.
    pub(super) data: Option<ShardSnapshot>,
    /// The reply to `HGETALL` of the group registry.
    pub(super) registry: Option<Reply>,
    pub(super) retention: Option<VersionedRetention>,
    /// Consumers by group: one item per connection and per stream.
    pub(super) consumers: Vec<(String, ConsumerStatus)>,
    /// The number of entries ever added to the partitions, if known.
    pub(super) added: Option<u64>,
    /// A checksum of each group's read positions, which changes when the group reads.
    pub(super) positions: BTreeMap<String, u64>,
    /// The first entry and its age in milliseconds, for each partition that has messages but no group.
    pub(super) first_entries: BTreeMap<u32, (StreamId, u64)>,
    /// How long the earliest scheduled message has been due.
    pub(super) overdue_ms: u64,
    /// By group, the milliseconds since a connection or a stopping consumer showed that the group runs.
    pub(super) attended: BTreeMap<String, u64>,
    /// The groups with a connected consumer that has finished starting.
    pub(super) established: BTreeSet<String>,
    /// The groups that have reached a limit for all tenants.
    pub(super) throttled: BTreeSet<String>,
}

/// The members of a sorted set whose scores are due times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Waiting {
    pub(super) all: u64,
    pub(super) overdue: u64,
    /// How long the earliest member has been due.
    pub(super) overdue_ms: u64,
}

impl Shard {
    pub(super) fn new(kind: TopicKind, name: &str, data: Option<ShardSnapshot>) -> Self {
        Self {
            kind,
            name: name.into(),
            data,
            registry: None,
            retention: None,
            consumers: Vec::new(),
            added: None,
            positions: BTreeMap::new(),
            first_entries: BTreeMap::new(),
            overdue_ms: 0,
            attended: BTreeMap::new(),
            established: BTreeSet::new(),
            throttled: BTreeSet::new(),
        }
    }

    pub(super) fn attend(&mut self, group: &str, ago_ms: u64) {
        self.attended.entry(group.into()).and_modify(|ms| *ms = ago_ms.min(*ms)).or_insert(ago_ms);
    }

    pub(super) fn set_draining(&mut self, draining: bool) {
        self.data.iter_mut().for_each(|data| data.draining = draining);
    }

    pub(super) fn counts(&self) -> Counts {
        self.data.as_ref().map(|data| data.counts).unwrap_or_default()
    }

    /// Each group of each partition.
    pub(super) fn groups(&self) -> impl Iterator<Item = &PartitionGroupSnapshot> {
        self.data.iter().flat_map(|data| &data.partitions).flat_map(|partition| &partition.groups)
    }
}

impl ShardSnapshot {
    pub(super) fn new(broker: &Endpoint, partitions: Vec<PartitionSnapshot>, scheduled: Waiting, dead: u64) -> Self {
        let unprocessed = scheduled.all.saturating_add(dead);
        let mut counts =
            Counts { scheduled: scheduled.all, overdue: scheduled.overdue, dead, unprocessed, ..Counts::default() };
        for PartitionSnapshot { length, groups, .. } in &partitions {
            let unprocessed = groups.iter().map(PartitionGroupSnapshot::unsettled).max().unwrap_or(*length);
            counts.add(&Counts { length: *length, unprocessed, ..Counts::default() });
            for &PartitionGroupSnapshot { lag, pending, retrying, .. } in groups {
                counts.add(&Counts { lag, pending, retrying, ..Counts::default() });
            }
        }
        Self { broker: broker.clone(), draining: false, counts, partitions }
    }
}

impl PartitionGroupSnapshot {
    pub(super) fn new(group: &str) -> Self {
        Self {
            group: group.into(),
            lag: 0,
            lag_is_lower_bound: false,
            pending: 0,
            retrying: 0,
            overdue_retries: 0,
            oldest_ms: None,
            owner: None,
            undelivered_ms: 0,
            waiting: 0,
            throttled: 0,
            tenants: Vec::new(),
        }
    }

    pub(super) fn unsettled(&self) -> u64 {
        self.lag.saturating_add(self.pending).saturating_add(self.retrying)
    }
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
        for (sum, part) in [
            (&mut self.length, other.length),
            (&mut self.lag, other.lag),
            (&mut self.pending, other.pending),
            (&mut self.retrying, other.retrying),
            (&mut self.scheduled, other.scheduled),
            (&mut self.overdue, other.overdue),
            (&mut self.dead, other.dead),
            (&mut self.unprocessed, other.unprocessed),
        ] {
            *sum = sum.saturating_add(part);
        }
    }
}

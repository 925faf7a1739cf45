//! Sums the brokers' shards into one [`TopicSnapshot`] per name.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::model::{Counts, GroupSnapshot, PartitionGroupSnapshot, TopicKind, TopicSnapshot};
use super::shard::Shard;
use crate::driver::admin::{ConsumerStatus, GroupState};
use crate::reply::StreamId;
use crate::topic::registry::Registry;

/// Returns the topics sorted by kind and name. `is_partial` tells that a broker was not read.
pub(super) fn topics(shards: impl Iterator<Item = Shard>, is_partial: bool) -> Vec<TopicSnapshot> {
    let mut by_name: BTreeMap<(TopicKind, String), Vec<Shard>> = BTreeMap::new();
    for shard in shards {
        by_name.entry((shard.kind, shard.name.clone())).or_default().push(shard);
    }
    let merged = by_name.into_iter().map(|((kind, name), shards)| topic(kind, name, shards, is_partial));
    merged.filter(|topic| !topic.shards.is_empty() || !topic.groups.is_empty()).collect()
}

fn topic(kind: TopicKind, name: String, mut shards: Vec<Shard>, is_partial: bool) -> TopicSnapshot {
    let mut topic = TopicSnapshot::new(kind, name);
    let retentions = shards.iter().filter_map(|shard| shard.retention);
    topic.retention = retentions.max_by_key(|versioned| versioned.version).map(|versioned| versioned.retention);
    topic.groups = groups(&topic.name, &shards);
    for group in topic.groups.iter_mut().filter(|group| group.state != GroupState::Unregistered) {
        shards.iter_mut().for_each(|shard| group.add_missing(shard));
    }
    shards.iter().for_each(|shard| topic.counts.add(&shard.counts()));
    topic.overdue_ms = shards.iter().map(|shard| shard.overdue_ms).max().unwrap_or(0);
    topic.ungrouped_ms = shards.iter().flat_map(|shard| shard.first_entries.values()).map(|it| it.1).max().unwrap_or(0);
    for group in &mut topic.groups {
        group.is_established = shards.iter().any(|shard| shard.established.contains(&group.name));
        let reads = group.consumers.iter().filter(|it| it.name != "@drain").filter_map(|consumer| consumer.idle_ms);
        group.attended_ms =
            shards.iter().filter_map(|shard| shard.attended.get(&group.name).copied()).chain(reads).min();
        let parts = [group.lag, group.pending, group.overdue_retries, topic.counts.overdue];
        group.backlog = parts.into_iter().fold(0, u64::saturating_add);
        group.lag_is_lower_bound |= is_partial;
        group.tenants = super::tenants::largest(core::mem::take(&mut group.tenants));
        if shards.iter().any(|shard| shard.throttled.contains(&group.name)) {
            group.throttled = group.lag;
        }
        if kind == TopicKind::Queue {
            group.state = GroupState::Live;
        }
    }
    topic.shards = shards.into_iter().filter_map(|shard| shard.data).collect();
    topic
}

fn groups(topic: &str, shards: &[Shard]) -> Vec<GroupSnapshot> {
    let mut groups: BTreeMap<&str, GroupSnapshot> = BTreeMap::new();
    for part in shards.iter().flat_map(Shard::groups) {
        groups.entry(&part.group).or_insert_with(|| GroupSnapshot::new(&part.group)).add(part);
    }
    let mut registry = Registry::default();
    for reply in shards.iter().filter_map(|shard| shard.registry.as_ref()) {
        registry.learn(topic, Some(reply.view()));
    }
    for (name, _, paused, start) in registry.groups(topic).filter(|(_, live, ..)| *live) {
        let group = groups.entry(name).or_insert_with(|| GroupSnapshot::new(name));
        group.state = if paused { GroupState::Paused } else { GroupState::Live };
        group.start = start.into();
    }
    let mut consumers: BTreeMap<(&str, &str), ConsumerStatus> = BTreeMap::new();
    for (group, part) in shards.iter().flat_map(|shard| &shard.consumers) {
        let new = || ConsumerStatus { name: part.name.clone(), ..ConsumerStatus::default() };
        let consumer = consumers.entry((group, &part.name)).or_insert_with(new);
        consumer.connected += part.connected;
        consumer.pending = consumer.pending.saturating_add(part.pending);
        consumer.idle_ms = consumer.idle_ms.into_iter().chain(part.idle_ms).min();
    }
    for ((group, _), consumer) in consumers {
        if let Some(group) = groups.get_mut(group) {
            group.consumers.push(consumer);
        }
    }
    groups.into_values().collect()
}

impl TopicSnapshot {
    pub(in crate::driver::admin) fn new(kind: TopicKind, name: String) -> Self {
        Self {
            name,
            kind,
            counts: Counts::default(),
            stranded: 0,
            retention: None,
            send_rate: None,
            groups: Vec::new(),
            shards: Vec::new(),
            ungrouped_ms: 0,
            overdue_ms: 0,
        }
    }
}

impl GroupSnapshot {
    pub(in crate::driver::admin) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            state: GroupState::Unregistered,
            start: String::new(),
            lag: 0,
            lag_is_lower_bound: false,
            pending: 0,
            retrying: 0,
            overdue_retries: 0,
            backlog: 0,
            oldest_ms: None,
            consume_rate: None,
            consumers: Vec::new(),
            undelivered_ms: 0,
            throttled: 0,
            tenants: Vec::new(),
            attended_ms: None,
            is_established: false,
        }
    }

    /// Counts the lag in partitions that lack this registered group, as on a broker that was added while no consumer
    /// ran. The next consumer creates the group there, at its registered start.
    fn add_missing(&mut self, shard: &mut Shard) {
        let Some(data) = &mut shard.data else { return };
        let start = StreamId::parse(self.start.as_bytes()).unwrap_or(StreamId::MIN);
        for partition in data.partitions.iter().filter(|partition| partition.length > 0) {
            let first = shard.first_entries.get(&partition.partition);
            if partition.groups.iter().any(|part| part.group == self.name) {
                continue;
            }
            if start == StreamId::MIN || first.is_some_and(|(id, _)| *id > start) {
                self.lag = self.lag.saturating_add(partition.length);
                self.oldest_ms = self.oldest_ms.max(first.map(|(_, age_ms)| *age_ms));
                self.undelivered_ms = self.undelivered_ms.max(first.map_or(0, |(_, age_ms)| *age_ms));
                data.counts.lag = data.counts.lag.saturating_add(partition.length);
            } else {
                self.lag_is_lower_bound = true;
            }
        }
    }

    fn add(&mut self, part: &PartitionGroupSnapshot) {
        self.lag = self.lag.saturating_add(part.lag);
        self.lag_is_lower_bound |= part.lag_is_lower_bound;
        self.pending = self.pending.saturating_add(part.pending);
        self.retrying = self.retrying.saturating_add(part.retrying);
        self.overdue_retries = self.overdue_retries.saturating_add(part.overdue_retries);
        self.oldest_ms = self.oldest_ms.max(part.oldest_ms);
        self.undelivered_ms = self.undelivered_ms.max(part.undelivered_ms);
        self.throttled = self.throttled.saturating_add(part.throttled);
        self.tenants.extend_from_slice(&part.tenants);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::driver::admin::snapshot::shard::Waiting;
    use crate::driver::admin::snapshot::{PartitionSnapshot, ShardSnapshot};

    #[test]
    fn sums_of_huge_counts_saturate() {
        let most = u64::MAX / 2;
        let group =
            PartitionGroupSnapshot { pending: most, retrying: most, lag: most, ..PartitionGroupSnapshot::new("g") };
        let partition = PartitionSnapshot { partition: 0, length: most, groups: vec![group; 3] };
        let address = "10.0.0.1:6379".parse().unwrap();
        let data =
            ShardSnapshot::new(&address, vec![partition; 3], Waiting { all: most, overdue: most, overdue_ms: 0 }, most);
        let topic = topics((0..3).map(|_| Shard::new(TopicKind::Topic, "t", Some(data.clone()))), false).remove(0);
        let Counts { length, lag, pending, retrying, scheduled, overdue, dead, unprocessed } = topic.counts;
        assert_eq!([length, lag, pending, retrying, scheduled, overdue, dead, unprocessed], [u64::MAX; 8]);
        assert_eq!(topic.groups[0].backlog, u64::MAX);
    }
}

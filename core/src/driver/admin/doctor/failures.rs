//! Samples how often the unfinished messages of a group have failed.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::finding::PER_CODE;
use super::probes::within;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Admin, Broker, GroupSnapshot, PAGE_BYTES, Snapshot, TopicKind, TopicSnapshot, parse, word};
use crate::key;
use crate::name::is_name;
use crate::reply::Reply;
use crate::script::Lua;

/// How long the samples are reused.
const FRESH_MS: u64 = 2_000;
/// The most groups, the most partitions of each on one broker, and the most messages of each kind in a partition.
const GROUPS: usize = 2 * PER_CODE;
const PARTITIONS: usize = 2;
const MESSAGES: usize = 5;
/// A younger pending message cannot have failed often.
const PENDING_MS: u64 = 5_000;

/// The failed messages among those that were sampled.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) failed: u64,
    pub(super) most_failures: u64,
    pub(super) oldest_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    taken_ms: u64,
    groups: BTreeMap<(String, String), Sample>,
}

impl Failures {
    pub(super) fn of(&self, topic: &TopicSnapshot, group: &GroupSnapshot) -> Option<Sample> {
        let sample = self.groups.get(&(topic.name.clone(), group.name.clone()));
        sample.copied().filter(|_| group.retrying > 0 || group.pending > 0)
    }

    /// Samples the groups with the most retries. A user who may not run scripts gets no samples.
    pub(super) async fn refresh(&mut self, admin: &Admin, snapshot: &Snapshot) {
        if snapshot.taken_ms.abs_diff(self.taken_ms) < FRESH_MS {
            return;
        }
        let topics = snapshot.topics.iter().filter(|topic| topic.kind == TopicKind::Topic);
        let mut groups: Vec<_> =
            topics.flat_map(|topic| topic.groups.iter().map(move |group| (topic, group))).collect();
        groups.retain(|(_, it)| {
            is_name(&it.name) && (it.retrying > 0 || (it.pending > 0 && it.oldest_ms >= Some(PENDING_MS)))
        });
        groups.sort_by_key(|(_, group)| Reverse((group.retrying, group.oldest_ms)));
        let (brokers, mut reads) = (admin.ready_in(&admin.client.fleet()), Vec::new());
        for (topic, group) in groups.into_iter().take(GROUPS) {
            for shard in &topic.shards {
                let Some(broker) = brokers.iter().find(|broker| broker.info.address == shard.broker) else { continue };
                let mut busy: Vec<_> = (shard.partitions.iter())
                    .filter_map(|it| Some((it.partition, it.groups.iter().find(|part| part.group == group.name)?)))
                    .filter(|(_, part)| part.retrying > 0 || part.pending > 0)
                    .collect();
                busy.sort_by_key(|(_, part)| Reverse((part.retrying, part.oldest_ms)));
                reads.extend(busy.iter().take(PARTITIONS).map(|(n, _)| sample(broker, &topic.name, &group.name, *n)));
            }
        }
        (self.taken_ms, self.groups) = (snapshot.taken_ms, BTreeMap::new());
        for (name, part) in join_all(reads).await.into_iter().flatten() {
            let sum = self.groups.entry(name).or_default();
            sum.failed = sum.failed.saturating_add(part.failed);
            (sum.most_failures, sum.oldest_ms) =
                (sum.most_failures.max(part.most_failures), sum.oldest_ms.max(part.oldest_ms));
        }
    }
}

async fn sample(broker: &Broker, topic: &str, group: &str, partition: u32) -> Option<((String, String), Sample)> {
    let bucket = key::retry_bucket(topic, partition, group);
    let keys =
        [key::partition(topic, partition), key::retry_stream(topic, partition, group), bucket.items, bucket.bodies];
    let parse = |reply: &Reply| {
        let mut numbers = reply.view().items()?.map(parse::unsigned);
        Some(Sample { failed: numbers.next()??, most_failures: numbers.next()??, oldest_ms: numbers.next()?? })
    };
    let read = broker.read(Lua::Failures.call(&keys, [word(group), word(MESSAGES), word(PAGE_BYTES / 16)]), parse);
    Some(((topic.into(), group.into()), within(&broker.admin, read).await?.ok()?))
}

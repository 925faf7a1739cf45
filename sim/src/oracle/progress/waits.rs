//! Tracks when the owner of an ordered partition may leave it alone, to keep the order.
//!
//! - Until a partition is recorded as open, it waits for the messages of its keys on the other brokers.
//! - A takeover stops at a suspect, which waits while the service has another.
//!
//! The simulation `apps::order` checks that the first wait is bounded.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::key::{self, Key, STORE};

use super::suspects::Suspects;
use crate::broker::Change;
use crate::oracle::hands::{Spot, Who};
use crate::oracle::ledger::{GroupState, StreamState};
use crate::oracle::owners::partition_of;
use crate::oracle::quiet::Quiet;
use crate::oracle::{Scene, Verdict};
use crate::plan::{Order, Plan};
use crate::seen::{Host, Seen, What};

/// How long after a store's birth the messages that were sent before its switch may still be stored elsewhere.
const CUTOFF_US: u64 = 12_000_000;

#[derive(Default)]
pub(super) struct Waits {
    /// When each broker last got a store id.
    born_at: BTreeMap<u32, u64>,
    /// The partitions that are recorded as open, by broker and the key of the lease state.
    open: BTreeMap<(u32, Bytes), BTreeSet<u32>>,
    /// The last time at which each partition had a reason to wait.
    waited_at: BTreeMap<Partition, u64>,
}

/// One group's partition on one broker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Partition {
    broker: u32,
    topic: u8,
    group: u8,
    number: u32,
}

impl Waits {
    pub(super) fn see(&mut self, seen: &Seen) {
        let Host::Broker(broker) = seen.host else { return };
        match &seen.what {
            What::Keeps(key) if key == STORE.as_bytes() => drop(self.born_at.insert(broker, seen.at)),
            What::Changed(change) => match &**change {
                Change::Field { key, field, value } => {
                    let Some(number) = opened_partition(field) else { return };
                    let open = self.open.entry((broker, key.clone())).or_default();
                    let _ = if value.is_some() { open.insert(number) } else { open.remove(&number) };
                }
                Change::HashGone { key } => drop(self.open.remove(&(broker, key.clone()))),
                _ => {}
            },
            _ => {}
        }
    }

    pub(super) fn look(&mut self, suspects: &Suspects, quiet: &Quiet, scene: &Scene<'_>, verdict: &mut Verdict) {
        let owners = &scene.ledger.owners;
        for (who, consumer) in scene.ledger.hands.open() {
            let (topic, group) = (consumer.topic, consumer.group);
            if owners.mode(topic, group).is_none_or(|mode| mode.order == Order::None) {
                continue;
            }
            for broker in (0..).take(scene.plan.brokers.len()) {
                for (number, _) in owners.owned_by(broker, topic, group, who) {
                    let partition = Partition { broker, topic, group, number };
                    let is_closed = self.is_closed(partition, who.service, quiet, scene);
                    let is_halted = suspects.last_at(who.service, scene.at) == scene.at && partition.has_suspect(scene);
                    if verdict.exempts(is_closed, "exempt from 29, 45 and 48: a partition waits for an older store")
                        || verdict.exempts(is_halted, "exempt from 29, 45 and 48: a partition waits behind a suspect")
                    {
                        self.waited_at.insert(partition, scene.at);
                    }
                }
            }
        }
    }

    /// Returns the last time at which an entry's partition had a reason to wait.
    pub(super) fn last_at(&self, spot: &Spot, group: u8) -> u64 {
        let partition = |(topic, number)| Partition { broker: spot.broker, topic, group, number };
        partition_of(&spot.key).and_then(|of| self.waited_at.get(&partition(of))).copied().unwrap_or(0)
    }

    /// Returns the time since which a consumer has been free to read one of its partitions on a broker, or `None` if it
    /// owns none there.
    pub(super) fn readable_since(&self, broker: u32, topic: u8, group: u8, who: Who, scene: &Scene<'_>) -> Option<u64> {
        let waited_at = |number| self.waited_at.get(&Partition { broker, topic, group, number }).copied().unwrap_or(0);
        let owned = scene.ledger.owners.owned_by(broker, topic, group, who);
        owned.map(|(number, owner)| owner.since.max(waited_at(number))).min()
    }

    /// Whether another broker may still have older messages of the partition's keys, as far as the service can know.
    fn is_closed(&self, partition: Partition, service: u32, quiet: &Quiet, scene: &Scene<'_>) -> bool {
        let lease = bytes(&key::lease(&Plan::topic(partition.topic), &Plan::group(partition.group)));
        if self.open.get(&(partition.broker, lease)).is_some_and(|open| open.contains(&partition.number)) {
            return false;
        }
        let is_new = self.born_at.get(&partition.broker).is_some_and(|at| scene.at < at + CUTOFF_US);
        self.born_at.keys().copied().filter(|broker| *broker != partition.broker).any(|broker| {
            is_new
                || !quiet.is_linked(service, broker)
                || quiet.since(service, broker, scene.at, scene.plan, |_| false) == scene.at
                || Partition { broker, ..partition }.has_unhandled(scene)
        })
    }
}

impl Partition {
    fn has_suspect(self, scene: &Scene<'_>) -> bool {
        self.streams(scene).flat_map(|(_, group)| group).flat_map(|of| of.pending.values()).any(|of| of.deliveries > 1)
    }

    fn has_unhandled(self, scene: &Scene<'_>) -> bool {
        self.streams(scene).any(|(stream, group)| {
            let newest = stream.entries.last_key_value().map(|(id, _)| *id);
            group.map_or(newest.is_some(), |group| !group.pending.is_empty() || newest > Some(group.last))
        })
    }

    /// The partition's stream and its retry stream, each with the group's state there.
    fn streams<'a>(self, scene: &Scene<'a>) -> impl Iterator<Item = (&'a StreamState, Option<&'a GroupState>)> {
        let (topic, group, streams) = (Plan::topic(self.topic), Plan::group(self.group), &scene.ledger.streams);
        let keys = [key::partition(&topic, self.number), key::retry_stream(&topic, self.number, &group)];
        let found = keys.into_iter().filter_map(move |key| streams.get(&(self.broker, bytes(&key))));
        found.map(move |stream| (stream, stream.groups.get(group.as_bytes())))
    }
}

/// Parses a field of the lease state of the form `open 3`.
fn opened_partition(field: &[u8]) -> Option<u32> {
    std::str::from_utf8(field.strip_prefix(b"open ")?).ok()?.parse().ok()
}

fn bytes(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_str().as_bytes())
}

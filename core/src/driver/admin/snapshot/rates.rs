//! Send and consume rates, from the counters of two consecutive readings of each broker.

use alloc::collections::BTreeMap;
use alloc::string::String;

use super::model::{TopicKind, TopicSnapshot};
use super::shard::Shard;
use crate::time::Mono;

type Name = (TopicKind, String);

/// The counters of one broker at one time.
#[derive(Debug)]
pub(super) struct Counters {
    at: Mono,
    topics: BTreeMap<Name, TopicCounters>,
}

#[derive(Debug, Default)]
struct TopicCounters {
    added: u64,
    groups: BTreeMap<String, GroupCounters>,
}

#[derive(Clone, Copy, Debug, Default)]
struct GroupCounters {
    position: u64,
    pending: u64,
    unsettled: u64,
    is_capped: bool,
}

/// Messages per second, summed over the brokers.
#[derive(Debug, Default)]
pub(super) struct Rates {
    topics: BTreeMap<Name, TopicRates>,
}

#[derive(Debug, Default)]
struct TopicRates {
    send: f64,
    /// `None` if a broker's lag was capped, which hides the group's progress.
    consume: BTreeMap<String, Option<f64>>,
}

impl Counters {
    pub(super) fn new(at: Mono, shards: &[Shard]) -> Self {
        let of_shard = |shard: &Shard| {
            let mut counters = TopicCounters { added: shard.added?, groups: BTreeMap::new() };
            for part in shard.groups() {
                let group = counters.groups.entry(part.group.clone()).or_default();
                group.position = shard.positions.get(&part.group).copied().unwrap_or(0);
                group.pending = group.pending.saturating_add(part.pending);
                group.unsettled = group.unsettled.saturating_add(part.unsettled());
                group.is_capped |= part.lag_is_lower_bound;
            }
            Some(((shard.kind, shard.name.clone()), counters))
        };
        Self { at, topics: shards.iter().filter_map(of_shard).collect() }
    }
}

impl Rates {
    /// Adds one broker's rates, and returns its send rate. A topic has a rate from its second reading on.
    pub(super) fn add(&mut self, before: &Counters, now: &Counters) -> Option<f64> {
        let seconds = now.at.since(before.at).as_secs_f64();
        let mut total = None;
        for (name, topic) in now.topics.iter().filter(|_| seconds > 0.0) {
            let Some(earlier) = before.topics.get(name) else { continue };
            // The counter restarts if the topic is deleted.
            let added = topic.added.checked_sub(earlier.added).unwrap_or(topic.added);
            let rates = self.topics.entry(name.clone()).or_default();
            rates.send += added as f64 / seconds;
            *total.get_or_insert(0.0) += added as f64 / seconds;
            for (group, counters) in &topic.groups {
                let Some(earlier) = earlier.groups.get(group) else { continue };
                let sum = rates.consume.entry(group.clone()).or_insert(Some(0.0));
                *sum = sum.zip(settled(earlier, counters, added)).map(|(sum, settled)| sum + settled as f64 / seconds);
            }
        }
        total
    }

    pub(super) fn apply(&self, topic: &mut TopicSnapshot) {
        let Some(rates) = self.topics.get(&(topic.kind, topic.name.clone())) else { return };
        topic.send_rate = Some(rates.send);
        for group in &mut topic.groups {
            group.consume_rate = rates.consume.get(&group.name).copied().flatten();
        }
    }
}

/// The messages that a group settled between two readings, during which `added` messages were stored.
fn settled(before: &GroupCounters, now: &GroupCounters, added: u64) -> Option<u64> {
    let by_balance = before.unsettled.saturating_add(added).saturating_sub(now.unsettled);
    // `added` and the lag are read milliseconds apart, so the balance alone would give a stalled group a small rate.
    if now.position == before.position {
        return Some(by_balance.min(before.pending.saturating_sub(now.pending)));
    }
    (!before.is_capped && !now.is_capped).then_some(by_balance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_has_not_read_settles_only_messages_that_it_finished() {
        let group = |pending, unsettled| GroupCounters { position: 7, pending, unsettled, is_capped: false };
        assert_eq!(settled(&group(4, 100), &group(1, 97), 0), Some(3), "acknowledged");
        assert_eq!(settled(&group(4, 100), &group(1, 100), 0), Some(0), "waiting for a retry");
        assert_eq!(settled(&group(4, 100), &group(4, 148), 50), Some(0), "two sends are not yet in the lag");
    }
}

//! Finding the topics and list queues that still hold messages, with one round trip per hundred keys.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::queues::Queues;
use super::walk::{Keys, Records};
use super::{Broker, Drain, SILENT_MS};
use crate::driver::admin::namespaces::Namespaces;
use crate::driver::admin::{PAGE, PAGE_BYTES, parse, word, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::{is_name, parse_reader_name};
use crate::reply::{Reply, View};
use crate::script::Lua;
use crate::topic::retention::VersionedRetention;

/// The contents of a draining broker.
pub(super) struct Inventory {
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) queues: Queues,
    /// The sets of cancelled jobs, and those that say whether a group tracks its jobs.
    pub(super) marks: Vec<Key>,
    /// Other namespaces, whose keys are left out.
    pub(super) namespaces: Namespaces,
    pub(super) records: Records,
    /// The number of keys examined plus the number of `SCAN` calls: a measure of the cost of taking the inventory.
    pub(super) cost: u64,
}

#[derive(Default)]
pub(super) struct Topic {
    pub(super) partitions: BTreeSet<u32>,
    /// Whether a partition has entries, but not every registered group.
    pub(super) lacks_group: bool,
    /// Partitions with unfinished entries or retries.
    pub(super) unfinished: BTreeSet<u32>,
    /// The length of each partition, if the topic's retention keeps handled messages.
    pub(super) retained: BTreeMap<u32, u64>,
    pub(super) has_scheduled: bool,
    pub(super) dead: u64,
    /// Only the Java library can deliver these, so they are not moved.
    pub(super) java_retries: u64,
    /// Groups with an active read connection. Before Redis 7.2 an empty read does not reset a consumer's idle time.
    pub(super) connected: BTreeSet<String>,
}

/// One key's result from a probe script.
pub(super) struct Probe {
    pub(super) length: u64,
    /// Whether the key has the property that the script tests for.
    pub(super) matches: bool,
    versioned: Option<VersionedRetention>,
    lacks_group: bool,
}

impl Inventory {
    pub(super) async fn take(drain: &Drain, broker: &Broker, now_ms: u64) -> Result<Self, Error> {
        let Keys { streams, mut sets, mut lists, namespaces, records, pages } = drain.walks.keys(broker).await?;
        let prefixes = &drain.prefixes;
        // This names the key that would make the next step fail.
        broker.forbidden_streams(&streams).await?;
        let mut topics = topics(broker, &streams, &sets).await?;
        // The server lists the connection of a consumer whose machine has vanished until its keepalive fails.
        let mut connections = broker.connections().await?;
        connections.iter_mut().for_each(|all| all.retain(|(_, idle_s, _)| *idle_s <= SILENT_MS / 1_000));
        for (name, ..) in connections.iter().flatten() {
            if let Some((_, topic, group)) = parse_reader_name(name)
                && let Some(topic) = topics.get_mut(topic)
            {
                topic.connected.insert(group.into());
            }
        }
        for (topic, group) in sets.iter().filter_map(|set| key::parse_lease_members(set)) {
            drain.holds.lock().add(topic, group);
        }
        for keys in [&mut lists, &mut sets] {
            keys.retain(|key| !namespaces.contain(key, prefixes));
        }
        let mut queues = Queues::find(broker, &lists, &sets, prefixes).await?;
        queues.find_consumers(connections.as_deref(), now_ms);
        if connections.is_none() && !queues.found.is_empty() {
            // Only the current lease keys then show that a queue has a consumer.
            drain.forget_keys();
        }
        let marks = sets
            .iter()
            .filter(|set| key::is_cancel_marks(set) || key::is_tracking(set))
            .map(|set| set.as_str().into())
            .collect();
        let cost = u64::from(pages) + (streams.len() + sets.len() + lists.len()) as u64;
        Ok(Self { topics, queues, marks, namespaces, records, cost })
    }

    /// Whether the broker has anything to move or to copy besides settings.
    pub(super) fn has_data(&self) -> bool {
        let has_messages = |topic: &Topic| !topic.unfinished.is_empty() || topic.has_scheduled || topic.dead > 0;
        self.topics.values().any(has_messages) || !self.queues.found.is_empty() || self.records.jobs
    }
}

async fn topics(
    broker: &Broker,
    streams: &BTreeSet<String>,
    sets: &BTreeSet<String>,
) -> Result<BTreeMap<String, Topic>, Error> {
    let mut topics: BTreeMap<String, Topic> = BTreeMap::new();
    let ours: Vec<_> = streams.iter().filter_map(|stream| Some((stream.as_str(), parse_stream(stream)?))).collect();
    let keys: Vec<[Key; 3]> =
        ours.iter().map(|(stream, (topic, _))| [Key::from(*stream), key::meta(topic), key::groups(topic)]).collect();
    let probes = broker.probe(Lua::ProbeStreams, &keys).await?;
    for ((stream, (name, partition)), probe) in ours.into_iter().zip(probes) {
        let topic = topics.entry(name.into()).or_default();
        let Some(partition) = partition else {
            topic.dead = probe.length;
            continue;
        };
        topic.unfinished.extend(probe.matches.then_some(partition));
        if key::parse_partition(stream).is_some() {
            topic.partitions.insert(partition);
            topic.lacks_group |= probe.lacks_group;
            if !probe.versioned.unwrap_or(VersionedRetention::unset(name)).retention.is_acked() {
                topic.retained.insert(partition, probe.length);
            }
        }
    }
    let delay_index = key::delay_index("");
    for set in sets {
        if let Some(name) = set.strip_prefix(delay_index.as_str()).filter(|name| is_name(name)) {
            topics.entry(name.into()).or_default().has_scheduled = true;
        } else if let Some((name, partition)) = parse_retry_bucket(set) {
            topics.entry(name.into()).or_default().unfinished.insert(partition);
        } else if let Some(name) = set.strip_prefix(key::JAVA_RETRIES).filter(|name| is_name(name)) {
            let waiting = broker.read(words(["ZCARD", set]), parse::number).await?;
            topics.entry(name.into()).or_default().java_retries = waiting;
        }
    }
    // Retries without their partition belong to no group.
    for (name, topic) in &mut topics {
        topic.unfinished.retain(|partition| streams.contains(key::partition(name, *partition).as_str()));
    }
    Ok(topics)
}

/// The topic and partition of a stream. A dead-letter stream has no partition.
fn parse_stream(stream: &str) -> Option<(&str, Option<u32>)> {
    let retries = || key::parse_retry_stream(stream).map(|(topic, partition, _)| (topic, partition));
    match key::parse_partition(stream).or_else(retries) {
        Some((topic, partition)) => Some((topic, Some(partition))),
        None => Some((key::parse_dead_letters(stream)?, None)),
    }
}

fn parse_retry_bucket(set: &str) -> Option<(&str, u32)> {
    let mut parts = set.rsplit(':');
    let (partition, group, topic) = (parts.next()?.parse().ok()?, parts.next()?, parts.next()?);
    (key::retry_bucket(topic, partition, group).items.as_str() == set).then_some((topic, partition))
}

impl Broker {
    /// Runs a probe script over `items`, page by page, and returns one result per item.
    pub(super) async fn probe<const KEYS: usize>(
        &self,
        script: Lua,
        items: &[[Key; KEYS]],
    ) -> Result<Vec<Probe>, Error> {
        let mut probes = Vec::new();
        while let Some(page) = items.get(probes.len()..).and_then(|rest| rest.chunks(PAGE).next()) {
            probes.extend(self.read(script.call(page.as_flattened(), [word(PAGE_BYTES)]), parse_probes).await?);
        }
        Ok(probes)
    }
}

fn parse_probes(reply: &Reply) -> Option<Vec<Probe>> {
    let probe = |view: View<'_>| {
        let mut parts = view.items()?;
        let (length, matches) = (parse::unsigned(parts.next()?)?, parts.next()?.as_int()? == 1);
        let versioned = parts.next().and_then(View::as_str).and_then(VersionedRetention::parse);
        Some(Probe { length, matches, versioned, lacks_group: parts.next().and_then(View::as_int) == Some(1) })
    };
    reply.view().items()?.map(probe).collect::<Option<Vec<_>>>().filter(|probes| !probes.is_empty())
}

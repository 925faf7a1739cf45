//! The settings of topics, merged over the fleet: groups with their resets and pauses, partition counts and retention.
//!
//! Running services spread a topic's settings to every broker. Those of an idle topic may exist on one broker only, so
//! neither the source's view nor a target's can be trusted alone.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::inventory::Inventory;
use super::records::{self, Copied};
use super::targets::Targets;
use super::{Broker, Drain, tracked};
use crate::diagnostic::Diagnostic;
use crate::driver::admin::scope::{is_outage, join_all};
use crate::driver::admin::{PAGE, parse};
use crate::driver::client::Error;
use crate::id::BrokerId;
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::reply::{Reply, View};
use crate::script::{Lua, Script};
use crate::topic::partitions::{Count, registrations};
use crate::topic::registry::Registry;
use crate::topic::retention::{VersionedRetention, YOUNG_MS};

/// The settings of the source's topics.
#[derive(Default)]
pub(super) struct Settings {
    registry: Registry,
    topics: BTreeMap<String, Topic>,
}

#[derive(Default)]
struct Topic {
    /// The partition count of each broker. Counts that services declared can conflict, and then each broker keeps its own.
    counts: BTreeMap<BrokerId, Count>,
    /// The count for a broker that has none, or has missed a growth.
    newest: Count,
    retention: VersionedRetention,
    /// Whether any broker limits the length of the topic's partitions.
    has_length_limit: bool,
    /// Whether another broker has a group, a reset or a pause that the source has missed.
    has_news: bool,
}

impl Drain {
    /// Copies the settings and, unless `copied` is `None`, the records that the earlier copy `copied` lacks.
    pub(super) async fn copy_settings(&self, copied: Option<&Copied>) -> Result<Copied, Error> {
        let source = &self.source().await?;
        // A drain for shutdown answers only for its own server.
        if !self.is_for_shutdown {
            self.await_source_replicas(source).await?;
        }
        Targets::check_source_is_alone(self, source).await?;
        let targets = &Targets::find_writable(self, source, true).await?.ok_or_else(|| source.unexpected())?;
        self.restore_order(source, targets, None).await?;
        let now_ms = source.now_ms().await?;
        let (inventory, settings) = &self.merged_inventory(source, now_ms).await?;
        let results = join_all(targets.iter().map(|target| settings.copy_to(&target.broker)).collect()).await;
        // Services spread the settings from any one broker.
        if !results.iter().any(Result::is_ok) {
            results.into_iter().collect::<Result<(), Error>>()?;
        }
        tracked::copy_marks(source, targets, &inventory.marks).await?;
        // Without the source, consumers may no longer know when the targets got their keys.
        join_all(targets.iter().map(|target| targets.mark_moved(target)).collect()).await;
        if let Some(copied) = copied {
            if inventory.records.handled && !self.is_mutant(Mutant::DrainForgetsHandled) {
                records::copy_handled(self, source, targets).await?;
            }
            if inventory.records.jobs {
                tracked::copy_records(source, targets, copied.complete_until_ms(now_ms, targets)).await?;
            }
        }
        join_all(targets.iter().map(|target| target.confirm(self)).collect())
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        Ok(Copied::new(now_ms, targets))
    }

    /// Gives the source the groups, resets and pauses that it has missed, and then takes its inventory.
    pub(super) async fn merged_inventory(&self, source: &Broker, now_ms: u64) -> Result<(Inventory, Settings), Error> {
        let inventory = Inventory::take(self, source, now_ms).await?;
        let unmarked = self.unmarked_streams(source, &inventory).await?;
        let names = inventory.topics.keys().chain(&unmarked).map(String::as_str).collect();
        let settings = self.read_settings(source, names).await?;
        for name in &unmarked {
            settings.register(source, name, Count::default(), 0..1).await?;
        }
        let mut has_changed = !unmarked.is_empty();
        for (name, topic) in &inventory.topics {
            if topic.lacks_group || settings.topics.get(name).is_some_and(|merged| merged.has_news) {
                let partitions = topic.partitions.iter().copied();
                settings.register(source, name, Count::default(), partitions).await?;
                has_changed = true;
            }
        }
        if !unmarked.is_empty() {
            self.forget_keys();
        }
        let inventory = if has_changed { Inventory::take(self, source, now_ms).await? } else { inventory };
        Ok((inventory, settings))
    }

    pub(super) async fn read_settings(&self, source: &Broker, topics: Vec<&str>) -> Result<Settings, Error> {
        let mut settings = Settings::default();
        if topics.is_empty() {
            return Ok(settings);
        }
        settings.learn(source, &topics, &source.topic_settings(&topics).await?, true);
        if self.is_mutant(Mutant::DrainTrustsSource) {
            return Ok(settings);
        }
        let fleet = self.admin.client.fleet();
        let mut peers = self.admin.ready_in(&fleet);
        peers.retain(|peer| peer.info.id != source.info.id);
        let replies = join_all(peers.iter().map(|peer| peer.topic_settings(&topics)).collect()).await;
        let mut missed: Vec<_> = fleet.iter().filter(|info| !info.ready && !info.leaving).collect();
        for (peer, reply) in peers.iter().zip(replies) {
            match reply {
                Ok(pages) => settings.learn(peer, &topics, &pages, false),
                Err(error) if is_outage(&error) => missed.push(&peer.info),
                Err(error) => return Err(error),
            }
        }
        for info in missed {
            let message = format!("cannot compare the groups of {} with those of {}", self.address, info.address);
            let remedy = "if a group was created or reset only on that broker, restore it and repeat the drain";
            self.warn(
                Diagnostic::warning("drain_peer_missed", message).with_broker(info.address.clone()).with_remedy(remedy),
            );
        }
        Ok(settings)
    }
}

impl Settings {
    /// The names of a topic's groups, each with whether it is paused.
    pub(super) fn groups(&self, topic: &str) -> BTreeMap<&str, bool> {
        self.registry
            .groups(topic)
            .filter(|(_, is_live, ..)| *is_live)
            .map(|(name, _, is_paused, _)| (name, is_paused))
            .collect()
    }

    /// Whether appending a backlog to a partition could make retention delete unread messages.
    pub(super) fn has_length_limit(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.has_length_limit)
    }

    /// The number of partitions that producers and consumers use on the source.
    pub(super) fn partitions_before(&self, topic: &str, source: &Broker) -> u32 {
        self.topics.get(topic).and_then(|topic| topic.counts.get(&source.info.id)).map_or(1, |count| count.used())
    }

    /// Registers a topic and its groups on a target, as a producer does. Returns the target's number of partitions.
    pub(super) async fn introduce(&self, topic: &str, target: &Broker) -> Result<u32, Error> {
        let Some(merged) = self.topics.get(topic) else { return Ok(1) };
        let mut count = match merged.counts.get(&target.info.id) {
            Some(count) => *count,
            None => target.count(topic).await?,
        };
        if count.partitions == 0 || merged.newest.version > 1 {
            count.learn(merged.newest);
        }
        Ok(self.register(target, topic, count, 0..count.used()).await?.used())
    }

    /// Gives a target the settings of every topic.
    pub(super) async fn copy_to(&self, target: &Broker) -> Result<(), Error> {
        for (name, topic) in &self.topics {
            self.introduce(name, target).await?;
            if topic.retention.version > 0 {
                // Without a stream, the script only stores the retention.
                let store = topic.retention.trim_partition(name, key::nothing(), YOUNG_MS);
                target.eval(store.script, &store.keys, store.args, parse::any).await?;
            }
        }
        Ok(())
    }

    async fn register(
        &self,
        broker: &Broker,
        topic: &str,
        count: Count,
        partitions: impl Iterator<Item = u32>,
    ) -> Result<Count, Error> {
        let streams: Vec<Key> = partitions.map(|number| key::partition(topic, number)).collect();
        let mut stored = count;
        for (keys, args) in registrations(topic, &streams, &[count.args(), self.registry.args(topic, None)].concat()) {
            stored = broker.eval(Script::Ensure, &keys, args, Count::answered).await?;
        }
        Ok(stored)
    }

    /// Merges one broker's settings. The source must come first.
    fn learn(&mut self, broker: &Broker, topics: &[&str], pages: &[Reply], is_source: bool) {
        let replies = pages.iter().flat_map(|page| page.view().items()).flatten();
        for (name, mut parts) in topics.iter().zip(replies.filter_map(View::items)) {
            let (meta, topic) = (parts.next(), self.topics.entry((*name).into()).or_default());
            topic.has_news |= self.registry.learn(name, parts.next()) && !is_source;
            let count = meta.and_then(Count::of_fields).unwrap_or_default();
            topic.counts.insert(broker.info.id, count);
            // In a conflict, the count of the brokers that stay wins.
            if count.version == 1 && topic.newest.version == 1 {
                topic.newest = count;
            }
            topic.newest.learn(count);
            let retention = meta.and_then(|meta| VersionedRetention::parse(meta.items()?.nth(3)?.as_str()?));
            let retention = retention.unwrap_or_default();
            topic.has_length_limit |= retention.retention.cap().is_some();
            if is_source {
                topic.retention = retention;
            }
        }
    }
}

impl Broker {
    /// The replies of `topic_settings.lua`, one for each page of topics.
    async fn topic_settings(&self, topics: &[&str]) -> Result<Vec<Reply>, Error> {
        let mut pages = Vec::new();
        for page in topics.chunks(PAGE) {
            let keys: Vec<Key> = page.iter().flat_map(|topic| [key::meta(topic), key::groups(topic)]).collect();
            let script = Lua::TopicSettings.call(&keys, []);
            pages.push(self.read(script, |reply| Some(reply.clone())).await?);
        }
        Ok(pages)
    }
}

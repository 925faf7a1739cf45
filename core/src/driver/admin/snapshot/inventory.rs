//! Finds the keys of a broker that cannot be derived from a name.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use crate::driver::admin::Broker;
use crate::driver::admin::queues::QueueKeys;
use crate::driver::admin::scope::unless_refused;
use crate::driver::client::Error;
use crate::key;
use crate::name::is_name;

/// The result of scanning a broker.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) topics: BTreeMap<String, TopicKeys>,
    /// The channels' stream keys.
    pub(super) channels: BTreeSet<String>,
    pub(super) queues: QueueKeys,
    /// The lists that start with `req:`.
    pub(super) requests: BTreeSet<String>,
}

/// The streams of one topic.
#[derive(Debug, Default)]
pub(super) struct TopicKeys {
    partitions: BTreeSet<u32>,
    /// The partitions with a retry stream, by group. `None` if the broker was not scanned.
    retry_streams: Option<BTreeMap<String, BTreeSet<u32>>>,
}

impl Inventory {
    /// Visits every key of the broker five times.
    pub(super) async fn scan(broker: &Broker, queue_prefix: &str) -> Result<Self, Error> {
        let mut streams = broker.keys("stream:*", "stream").await?;
        let topics = TopicKeys::among(broker, &streams).await?;
        streams.retain(|stream| key::parse_broadcast(stream).is_some());
        // An ACL user with access to topics only still gets those.
        let queues = unless_refused(broker.queue_keys(queue_prefix).await)?.unwrap_or_default();
        let requests = unless_refused(broker.keys("req:*", "list").await)?.unwrap_or_default();
        Ok(Self { topics, channels: streams, queues, requests })
    }
}

impl TopicKeys {
    pub(super) fn with(partitions: BTreeSet<u32>) -> Self {
        Self { partitions, retry_streams: None }
    }

    /// Finds all topics.
    pub(super) async fn scan(broker: &Broker) -> Result<BTreeMap<String, Self>, Error> {
        Self::among(broker, &broker.keys(key::TOPIC_STREAMS, "stream").await?).await
    }

    /// The topics of `streams`, and those that have only scheduled messages.
    async fn among(broker: &Broker, streams: &BTreeSet<String>) -> Result<BTreeMap<String, Self>, Error> {
        let mut topics: BTreeMap<String, Self> = BTreeMap::new();
        let scanned = || Self { partitions: BTreeSet::new(), retry_streams: Some(BTreeMap::new()) };
        for stream in streams {
            if let Some((topic, partition)) = key::parse_partition(stream) {
                topics.entry(topic.into()).or_insert_with(scanned).partitions.insert(partition);
            } else if let Some((topic, partition, group)) = key::parse_retry_stream(stream) {
                let groups = topics.entry(topic.into()).or_insert_with(scanned).retry_streams.get_or_insert_default();
                groups.entry(group.into()).or_default().insert(partition);
            } else if let Some(topic) = key::parse_dead_letters(stream) {
                topics.entry(topic.into()).or_insert_with(scanned);
            }
        }
        let forbidden = broker.forbidden_streams(streams).await?;
        topics.retain(|name, _| !forbidden.contains(name));
        let prefix = key::delay_index("");
        for index in broker.keys(key::delay_index("*").as_str(), "zset").await? {
            // Bucket keys share the prefix, but their remainder contains a colon and so is not a valid name.
            if let Some(topic) = index.strip_prefix(prefix.as_str()).filter(|name| is_name(name)) {
                topics.entry(topic.into()).or_insert_with(scanned);
            }
        }
        Ok(topics)
    }

    pub(super) fn partitions(&self) -> &BTreeSet<u32> {
        &self.partitions
    }

    pub(super) fn may_have_retry_stream(&self, group: &str, partition: u32) -> bool {
        self.retry_streams.as_ref().is_none_or(|groups| groups.get(group).is_some_and(|all| all.contains(&partition)))
    }
}

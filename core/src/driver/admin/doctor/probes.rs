//! Asks the brokers for the facts that a snapshot lacks, and caches the answers.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::brokers::answers;
use super::dead_letters::{self, Sample};
use super::entry_ids::{self, Ahead};
use super::finding::PER_CODE;
use super::permissions::{self, Access};
use super::settings::{self, Settings};
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Admin, Broker, BrokerSnapshot, Snapshot, TopicKind, TopicSnapshot, words};
use crate::id::BrokerId;
use crate::reply::Reply;

/// How long an answer is reused.
const FRESH_MS: u64 = 30_000;
/// How long a topic's answer is reused after its number of dead letters has changed.
const CHANGED_FRESH_MS: u64 = 2_000;
/// A broker can freeze after the snapshot. Its probes and those of its topics run concurrently under this limit.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most topics that are probed for dead letters. It covers all that are listed.
const TOPICS: usize = 2 * PER_CODE;

#[derive(Debug, Default)]
pub(super) struct Probes {
    brokers: BTreeMap<BrokerId, BrokerProbe>,
    topics: BTreeMap<String, TopicProbe>,
}

#[derive(Debug)]
pub(super) struct BrokerProbe {
    taken_ms: u64,
    pub(super) settings: Settings,
    pub(super) access: Option<Access>,
    pub(super) ahead: Option<Ahead>,
}

#[derive(Debug)]
pub(super) struct TopicProbe {
    taken_ms: u64,
    dead_count: u64,
    pub(super) dead: Vec<Sample>,
}

impl Probes {
    pub(super) fn broker(&self, broker: BrokerId) -> Option<&BrokerProbe> {
        self.brokers.get(&broker)
    }

    pub(super) fn topic(&self, topic: &TopicSnapshot) -> Option<&TopicProbe> {
        self.topics.get(&topic.name).filter(|_| topic.kind == TopicKind::Topic)
    }

    /// Probes the brokers and topics that have no fresh answer.
    pub(super) async fn refresh(&mut self, admin: &Admin, snapshot: &Snapshot) {
        let now_ms = snapshot.taken_ms;
        let read = |broker: Broker| {
            let state = snapshot.brokers.iter().find(|state| state.id == broker.info.id && answers(state))?;
            Some((broker, state))
        };
        let brokers: Vec<_> = admin.ready_in(&admin.client.fleet()).into_iter().filter_map(read).collect();
        self.brokers.retain(|_, probe| probe.access.is_some() && now_ms.abs_diff(probe.taken_ms) < FRESH_MS);
        self.topics.retain(|_, probe| now_ms.abs_diff(probe.taken_ms) < FRESH_MS);
        let is_due = |topic: &&TopicSnapshot| {
            self.topic(topic).is_none_or(|probe| {
                probe.dead_count != topic.counts.dead && now_ms.abs_diff(probe.taken_ms) >= CHANGED_FRESH_MS
            })
        };
        let topics: Vec<&TopicSnapshot> = suspects(snapshot).into_iter().filter(is_due).collect();
        let probe = async |(broker, state): &(Broker, &BrokerSnapshot)| {
            let is_due = !self.brokers.contains_key(&state.id) && !settings::is_embedded(state);
            let work = async {
                let own = if is_due { Some(probe_broker(broker, state, snapshot).await) } else { None };
                (own, join_all(topics.iter().map(|topic| probe_topic(broker, state, topic, now_ms)).collect()).await)
            };
            within(admin, work).await.unwrap_or_default()
        };
        let results = join_all(brokers.iter().map(probe).collect()).await;
        for topic in &topics {
            let empty = TopicProbe { taken_ms: now_ms, dead_count: topic.counts.dead, dead: Vec::new() };
            self.topics.insert(topic.name.clone(), empty);
        }
        for ((_, state), (own, shards)) in brokers.iter().zip(results) {
            self.brokers.extend(own.map(|own| (state.id, own)));
            for (topic, dead) in topics.iter().zip(shards) {
                if let Some(probe) = self.topics.get_mut(&topic.name) {
                    probe.dead.extend(dead);
                }
            }
        }
    }
}

/// The topics with the most dead letters.
fn suspects(snapshot: &Snapshot) -> Vec<&TopicSnapshot> {
    let mut topics: Vec<_> =
        snapshot.topics.iter().filter(|topic| topic.kind == TopicKind::Topic && topic.counts.dead > 0).collect();
    topics.sort_by_key(|topic| Reverse(topic.counts.dead));
    topics.truncate(TOPICS);
    topics
}

async fn probe_broker(broker: &Broker, state: &BrokerSnapshot, snapshot: &Snapshot) -> BrokerProbe {
    // Redis 6.2 takes one parameter per call.
    let get = async |name: &&'static str| {
        let value = |reply: &Reply| Some(reply.view().value_of(name.as_bytes())?.as_str()?.to_string());
        Some((*name, broker.read(words(["CONFIG", "GET", name]), value).await.ok()?))
    };
    let settings = join_all(settings::needed(state).iter().map(get).collect()).await.into_iter().flatten().collect();
    let (access, ahead) = (permissions::probe(broker).await, entry_ids::probe(broker, snapshot).await);
    BrokerProbe { taken_ms: snapshot.taken_ms, settings, access, ahead }
}

/// The newest dead letters of a topic on one broker.
async fn probe_topic(broker: &Broker, state: &BrokerSnapshot, topic: &TopicSnapshot, now_ms: u64) -> Vec<Sample> {
    let has_dead = topic.shards.iter().any(|shard| shard.broker == state.address && shard.counts.dead > 0);
    let now_ms = now_ms.saturating_add_signed(state.clock_offset_ms.unwrap_or(0));
    if has_dead { dead_letters::probe(broker, &topic.name, now_ms).await } else { Vec::new() }
}

/// `None` if `work` takes longer than [`TIMEOUT`].
pub(super) async fn within<T>(admin: &Admin, work: impl Future<Output = T>) -> Option<T> {
    admin.within(TIMEOUT, work).await
}

//! The producer's table of topics and channels.
//!
//! A process that creates a channel per user would grow the table without limit, so a timer evicts idle entries. An
//! evicted topic is registered again at its next send, as it would be by a new process.
//!
//! An evicted entry leaves 20 to 40 bytes, which the next new name reuses. The most recently used idle topics stay if
//! their groups, partition count or retention are known, so that new brokers can be told. Pushes and calls keep no
//! state per name.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::{Pending, Producer, To, Topic};
use crate::effect::{Cx, Timer};
use crate::id::TopicId;
use crate::key::{self, Key};
use crate::topic::TopicSpec;
use crate::topic::partitions::Count;
use crate::topic::retention::VersionedRetention;

/// A topic is idle if it has not been registered with any broker for this long. Sends renew registrations every 10 s.
const IDLE: Duration = Duration::from_secs(300);
/// The interval between two scans for idle topics.
const SCAN_EVERY: Duration = Duration::from_secs(60);
/// The most idle topics that stay because of the settings that they have learned.
const KEPT: usize = 1_024;

impl Producer {
    pub(super) fn topic_id(&mut self, spec: Arc<TopicSpec>, cx: &mut Cx<'_>) -> TopicId {
        if let Some((last, id)) = &self.last
            && Arc::ptr_eq(last, &spec)
        {
            return *id;
        }
        let key = spec.partitions().first().cloned().unwrap_or_else(key::nothing);
        let id = match self.by_key.get(&key) {
            Some(id) => {
                // Another handle for the same topic may configure a retention that the first did not.
                let known = self.topics.get_mut(*id).filter(|topic| topic.retention.version == 0);
                if let Some(topic) = known {
                    topic.retention = VersionedRetention::stated(spec.retention());
                }
                *id
            }
            None => self.add_topic(key, spec.clone(), cx),
        };
        self.last = Some((spec, id));
        id
    }

    #[cold]
    fn add_topic(&mut self, key: Key, spec: Arc<TopicSpec>, cx: &mut Cx<'_>) -> TopicId {
        let (count, retention) = stated(&spec);
        let topic = Topic { keys: spec.partitions().to_vec(), count, retention, spec, used: cx.now.mono };
        let id = self.topics.insert(Box::new(topic));
        self.by_key.insert(key, id);
        let timer = *self.eviction_timer.get_or_insert_with(|| cx.timers.register(Timer::IdleTopics));
        cx.timers.arm_no_later(timer, cx.now.mono + IDLE);
        id
    }

    /// Evicts the idle topics that no waiting, in-flight or journalled message refers to.
    ///
    /// A producer passes on the groups, partition count and retention of a topic to new brokers, however rarely it sends.
    /// So the most recently used topics that have learned any of these stay.
    pub(crate) fn evict_idle_topics(&mut self, cx: &mut Cx<'_>) {
        let idle = self.topics.iter().filter(|(_, topic)| topic.used + IDLE <= cx.now.mono);
        let (mut kept, mut evicted): (Vec<_>, Vec<_>) = idle.partition(|(_, topic)| self.has_learned(topic));
        kept.sort_by_key(|(_, topic)| Reverse(topic.used));
        evicted.extend(kept.drain(KEPT.min(kept.len())..));
        let (kept, evicted) = (kept.len(), evicted.into_iter().map(|(id, _)| id).collect::<Vec<_>>());
        if !evicted.is_empty() {
            self.evict(&evicted);
        }
        if let Some(timer) = self.eviction_timer.filter(|_| self.topics.len() > kept) {
            cx.timers.arm(timer, cx.now.mono + SCAN_EVERY);
        }
    }

    /// Whether the brokers have told this producer more about a topic than its handle states.
    fn has_learned(&self, topic: &Topic) -> bool {
        let (count, retention) = stated(&topic.spec);
        topic.spec.keeps().is_none()
            && (self.registry.has_groups(topic.spec.name())
                || topic.count.used() != count.used()
                || topic.retention != retention)
    }

    fn evict(&mut self, idle: &[TopicId]) {
        let open =
            self.ops.iter().filter_map(|(_, op)| if let Pending::Send(sending) = op { Some(sending) } else { None });
        let needed = open.chain(self.resends.kept());
        let needed: BTreeSet<TopicId> =
            needed.filter_map(|sending| if let To::Topic(id) = sending.to { Some(id) } else { None }).collect();
        for id in idle.iter().filter(|id| !needed.contains(id)) {
            // A channel has no groups and no trims, but may have the name of a topic that does.
            if let Some(topic) = self.topics.remove(*id).filter(|topic| topic.spec.keeps().is_none()) {
                self.registry.forget(topic.spec.name());
                self.has_evicted_topics = true;
            }
        }
        let topics = &self.topics;
        self.last.take_if(|(_, id)| !topics.contains(*id));
        self.by_key.retain(|_, id| topics.contains(*id));
        for (_, contact) in self.brokers.iter_mut() {
            contact.registered.retain(|id, _| topics.contains(*id));
        }
    }
}

/// The partition count and the retention that a handle states.
fn stated(spec: &TopicSpec) -> (Count, VersionedRetention) {
    (spec.stated().map(Count::stated).unwrap_or_default(), VersionedRetention::stated(spec.retention()))
}

#[cfg(test)]
mod tests {
    use alloc::collections::VecDeque;
    use alloc::format;

    use super::*;
    use crate::config::{Config, Limits};
    use crate::effect::Lineage;
    use crate::id::{BrokerId, Id};
    use crate::op::Send;
    use crate::reply::Reply;
    use crate::rng::Seed;
    use crate::send::Policy;
    use crate::session::Identity;
    use crate::stats::Stats;
    use crate::time::{Mono, Now};
    use crate::timers::Timers;
    use crate::topic::Message;

    fn broker(n: u32) -> BrokerId {
        BrokerId::from_parts(n, 0)
    }

    /// A producer with two brokers, of which the second never answers.
    struct World {
        producer: Producer,
        timers: Timers<Timer>,
        at: Mono,
    }

    impl World {
        fn new() -> Self {
            let mut timers = Timers::new();
            let producer = Producer::new(Seed::from_u64(1), "test", false, &mut timers);
            let mut world = Self { producer, timers, at: Mono(0) };
            for n in 0..2 {
                world.with(|producer, cx| producer.on_ready(broker(n), "10.0.0.1:6379".parse().unwrap(), 0, cx));
            }
            world
        }

        fn with<T>(&mut self, act: impl FnOnce(&mut Producer, &mut Cx<'_>) -> T) -> T {
            let (mut out, mut effects, mut stats) = (VecDeque::new(), VecDeque::new(), Stats::default());
            let config = Config::default();
            let mut cx = Cx {
                now: Now { mono: self.at, ..Now::default() },
                config: &config,
                timers: &mut self.timers,
                out: &mut out,
                effects: &mut effects,
                stats: &mut stats,
            };
            let result = act(&mut self.producer, &mut cx);
            assert_eq!(self.producer.audit(&Limits::default()), Ok(()));
            result
        }

        /// Sends a message by a broker.
        fn send(&mut self, topic: Arc<TopicSpec>, by: BrokerId) -> TopicId {
            let send =
                Send { topic: topic.clone(), message: Message::new("x"), policy: Policy::AtLeastOnce, wait: None };
            self.with(|producer, cx| {
                let id = producer.topic_id(topic, cx);
                let op = producer.submit_send(send, cx).unwrap();
                producer.next_waiting();
                let parked = producer.place(op, by, cx).is_none();
                if by == broker(0) {
                    if parked {
                        producer.on_registered(id, by, &Reply::Int(0), usize::MAX, cx);
                    }
                    assert!(producer.on_reply(op, by, Reply::Int(1), cx));
                }
                id
            })
        }

        /// Advances the clock, and scans for idle topics.
        fn pass(&mut self, time: Duration) {
            self.at = self.at + time;
            self.with(Producer::evict_idle_topics);
        }

        /// The entries in the table, in its index and in the first broker's registrations.
        fn entries(&self) -> [usize; 3] {
            let Producer { topics, by_key, brokers, .. } = &self.producer;
            [topics.len(), by_key.len(), brokers.get(broker(0)).unwrap().registered.len()]
        }
    }

    fn channel(name: &str) -> Arc<TopicSpec> {
        TopicSpec::channel(name, 100).unwrap()
    }

    fn topic(name: &str) -> Arc<TopicSpec> {
        TopicSpec::new(name, 1).unwrap()
    }

    #[test]
    fn idle_names_are_evicted_unless_a_message_waits() {
        let mut world = World::new();
        let waiting = world.send(channel("waits"), broker(1));
        let always = world.send(channel("always"), broker(0));
        for n in 0..100 {
            world.send(channel(&format!("user-{n}")), broker(0));
            world.send(topic(&format!("user-{n}")), broker(0));
        }
        world.pass(IDLE / 2);
        assert_eq!(world.entries(), [202, 202, 201]);
        world.send(channel("always"), broker(0));
        world.pass(IDLE / 2);
        assert_eq!(world.entries(), [2, 2, 1]);
        assert!(world.producer.topics.contains(waiting) && world.producer.topics.contains(always));
    }

    #[test]
    fn the_handle_of_the_last_send_works_after_an_eviction() {
        let (mut world, news) = (World::new(), channel("news"));
        let before = world.send(news.clone(), broker(0));
        world.pass(IDLE);
        assert_eq!(world.entries(), [0; 3]);
        assert_ne!(world.send(news, broker(0)), before);
    }

    #[test]
    fn the_most_recent_topics_with_groups_stay() {
        let mut world = World::new();
        for n in 0..KEPT + 10 {
            world.at = world.at + Duration::from_secs(1);
            world.send(topic(&format!("t{n}")), broker(0));
            world.send(channel(&format!("t{n}")), broker(0));
            world.producer.registry.claim(&format!("t{n}"), "g", "0");
        }
        world.pass(IDLE);
        assert_eq!(world.entries(), [KEPT; 3]);
        assert!((0..KEPT + 10).all(|n| world.producer.registry.has_groups(&format!("t{n}")) == (n >= 10)));
    }

    #[test]
    fn a_topic_stays_while_a_failover_may_need_its_messages() {
        let mut world = World::new();
        let identity = Identity::new("store".into(), "run".into(), "10.0.0.1:6379".parse().unwrap());
        let lineage = Lineage::parse("role:master\r\nmaster_replid:a\r\nrepl_backlog_active:1\r\n");
        world.with(|producer, cx| producer.on_primary(broker(0), &identity, &lineage, cx));
        world.send(topic("orders"), broker(0));
        world.pass(IDLE);
        assert_eq!(world.entries(), [1; 3]);
        world.with(|producer, cx| producer.remove_primary(broker(0), cx));
        world.pass(SCAN_EVERY);
        assert_eq!(world.entries(), [0; 3]);
    }
}

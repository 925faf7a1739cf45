//! The producer's table of topics and channels.
//!
//! A process that creates a channel per user would grow the table without limit, so idle entries are evicted. An
//! evicted topic is registered again at its next send.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Pending, Producer, Sending, To, Topic};
use crate::id::TopicId;
use crate::key;
use crate::time::Mono;
use crate::topic::TopicSpec;
use crate::topic::partitions::Count;
use crate::topic::retention::VersionedRetention;

/// No topic is evicted until the table has this many.
pub(super) const KEPT: usize = 1_024;
/// A topic is idle if it has not been registered with any broker for this long. Sends renew registrations every 10 s.
const IDLE: Duration = Duration::from_secs(300);

impl Producer {
    pub(super) fn topic_id(&mut self, spec: Arc<TopicSpec>, now: Mono) -> TopicId {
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
            None => {
                if self.topics.len() >= self.eviction_threshold {
                    self.forget_idle(now);
                }
                let count = spec.stated().map(Count::stated).unwrap_or_default();
                let retention = VersionedRetention::stated(spec.retention());
                let topic = Topic { keys: spec.partitions().to_vec(), count, retention, spec: spec.clone() };
                let id = self.topics.insert(topic);
                self.by_key.insert(key, id);
                id
            }
        };
        self.last = Some((spec, id));
        id
    }

    /// Evicts the topics that have no waiting or in-flight messages and no recent sends.
    fn forget_idle(&mut self, now: Mono) {
        let open = self.ops.iter().filter_map(|(_, pending)| match pending {
            Pending::Send(Sending { to: To::Topic(id), .. }) => Some(*id),
            _ => None,
        });
        let registrations = self.brokers.iter().flat_map(|(_, contact)| &contact.registered);
        let recent =
            registrations.filter(|(_, registration)| now < registration.last_registered + IDLE).map(|(id, _)| *id);
        let used: BTreeSet<TopicId> = open.chain(recent).collect();
        let idle: Vec<TopicId> = self.topics.keys().filter(|id| !used.contains(id)).collect();
        for id in idle {
            let topic = self.topics.remove(id);
            topic.iter().for_each(|topic| self.registry.forget(topic.spec.name()));
        }
        let topics = &self.topics;
        self.by_key.retain(|_, id| topics.contains(*id));
        for (_, contact) in self.brokers.iter_mut() {
            contact.registered.retain(|id, _| topics.contains(*id));
        }
        // Doubling the threshold keeps the amortised cost of the scan constant per topic.
        self.eviction_threshold = KEPT.max(2 * topics.len());
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::VecDeque;
    use alloc::format;

    use super::*;
    use crate::config::{Config, Limits};
    use crate::effect::Cx;
    use crate::id::{BrokerId, Id};
    use crate::op::Send;
    use crate::reply::Reply;
    use crate::rng::Seed;
    use crate::send::Policy;
    use crate::stats::Stats;
    use crate::time::Now;
    use crate::timers::Timers;
    use crate::topic::Message;

    fn broker(n: u32) -> BrokerId {
        BrokerId::from_parts(n, 0)
    }

    /// A producer with two brokers, of which the second never answers.
    struct World {
        producer: Producer,
        timers: Timers<crate::effect::Timer>,
        at: Mono,
    }

    impl World {
        fn new() -> Self {
            let mut timers = Timers::new();
            let producer = Producer::new(Seed::from_u64(1), "test", false, &mut timers);
            let mut world = Self { producer, timers, at: Mono(0) };
            for n in 0..2 {
                world.with(|producer, cx| producer.on_ready(broker(n), "10.0.0.1:6379".parse().unwrap(), cx));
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

        /// Sends a message to a channel by a broker.
        fn publish(&mut self, channel: &str, by: BrokerId) -> TopicId {
            let topic = TopicSpec::channel(channel, 100).unwrap();
            let send =
                Send { topic: topic.clone(), message: Message::new("x"), policy: Policy::AtLeastOnce, wait: None };
            self.with(|producer, cx| {
                let id = producer.topic_id(topic, cx.now.mono);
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
    }

    #[test]
    fn idle_channels_are_evicted_from_the_producer() {
        let mut world = World::new();
        let waiting = world.publish("waits", broker(1));
        let always = world.publish("always", broker(0));
        for n in 0..5 * KEPT {
            world.at = world.at + Duration::from_secs(1);
            world.publish(&format!("user-{n}"), broker(0));
            world.producer.registry.claim(&format!("user-{n}"), "g", "0");
            assert_eq!(world.publish("always", broker(0)), always, "it is in use");
        }
        let producer = &world.producer;
        assert!(producer.topics.len() <= KEPT && producer.by_key.len() == producer.topics.len());
        assert!(producer.brokers.get(broker(0)).unwrap().registered.len() <= KEPT);
        assert!(producer.topics.contains(waiting), "its message waits");
        assert_eq!(producer.registry.groups("user-0").count(), 0);
    }
}

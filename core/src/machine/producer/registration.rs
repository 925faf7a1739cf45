//! Registers topics with each broker, and parks messages until the broker replies.
//!
//! No message goes to a broker before it has reported the topic's partition count. Otherwise the first messages of a
//! key could be partitioned by a count that other producers do not use. This costs one round trip per topic and broker
//! at first contact. Parked messages return to the queue if the broker stops being eligible for sends.
//!
//! A registration is renewed by the first send after 10 s. That is how producers notice added partitions, a lost group
//! registry or a drain mark without subscribing to anything.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use super::{BrokerState, Producer, Reclaim, Topic};
use crate::command::Command;
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Route};
use crate::id::{BrokerId, OpId, TopicId};
use crate::key;
use crate::op::PartitionsDiffer;
use crate::output::{Event, Warning};
use crate::reply::{Reply, StreamId, View};
use crate::script::Script;
use crate::time::Mono;
use crate::topic::TopicSpec;
use crate::topic::partitions::{Count, REGISTER_AGAIN, registrations};

/// How long a registration permits sends (12 s). After that the producer may have missed a drain mark, so it waits for
/// a new reply before sending. `flota drain` relies on this limit to know that a broker gets no more messages 20 s
/// after it was marked, and can be stopped once it is empty.
const VALID_FOR: Duration = REGISTER_AGAIN.saturating_add(Duration::from_secs(2));

/// How many messages may wait for one registration reply before messages without a key go to other brokers.
pub(super) const PARKED: usize = 256;

/// The registration of one topic with one broker.
#[derive(Debug, Default)]
pub(super) struct Registration {
    /// When the registration was last sent. `None` forces a renewal at the next send.
    pub(super) sent: Option<Mono>,
    /// When the registration was last sent, even if an early renewal has been forced since.
    pub(super) last_registered: Mono,
    /// The broker's reply. Messages are parked while this is `None`.
    pub(super) status: Option<PartitionStatus>,
    pub(super) parked: Vec<OpId>,
    /// Messages sent to each partition since it was last trimmed.
    pub(super) placed: Vec<u32>,
    /// The end of the pause between the trims of a topic without a retention limit.
    pub(super) next_trim: Mono,
    /// The entry of the last send that the broker has confirmed.
    confirmed: StreamId,
}

/// A broker's partition count for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartitionStatus {
    /// The topic has this many partitions on the broker.
    Partitions(u32),
    /// The topic has this many partitions on the broker, which conflicts with the count configured in this process.
    Differs(u32),
}

impl Topic {
    /// Merges a broker's partition count into the known one.
    fn learn(&mut self, count: Count) {
        self.count.learn(count);
        let known = u32::try_from(self.keys.len()).unwrap_or(u32::MAX);
        // A broker may have more partitions than the agreed count, and messages sent to it use all of them.
        for i in known..count.used() {
            self.keys.push(key::partition(self.spec.name(), i));
        }
    }
}

impl BrokerState {
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn registrations(&self) -> impl Iterator<Item = &Registration> {
        self.registered.values().chain([&self.queues])
    }

    fn registration(&mut self, id: TopicId) -> Option<&mut Registration> {
        if id == TopicId::QUEUES { Some(&mut self.queues) } else { self.registered.get_mut(&id) }
    }

    fn registrations_mut(&mut self) -> impl Iterator<Item = &mut Registration> {
        self.registered.values_mut().chain([&mut self.queues])
    }
}

impl Producer {
    /// Resets the state for a broker that has become ready, because it may have lost its registrations.
    pub(crate) fn on_ready(&mut self, broker: BrokerId, at: Endpoint, clock_offset_ms: i64, cx: &mut Cx<'_>) {
        self.unpark(broker, cx);
        let queues = Registration::default();
        let (registered, reclaim) = (BTreeMap::new(), Reclaim::default());
        let contact =
            BrokerState { at, clock_offset_ms, registered, queues, reclaim, crowded: false, next_partition: 0 };
        self.brokers.insert(broker, contact);
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.unpark(broker, cx);
        self.forget_replicated(broker);
        self.forget_primary(broker, cx);
        self.brokers.remove(broker);
    }

    pub(super) fn note_confirmed(&mut self, broker: BrokerId, topic: TopicId, entry: StreamId) {
        if let Some(registration) = self.brokers.get_mut(broker).and_then(|of| of.registered.get_mut(&topic)) {
            registration.confirmed = entry;
        }
    }

    /// The entry of the last confirmed send to a topic, on each broker where it has one partition. The ids of several
    /// partitions have no common order.
    pub(crate) fn confirmed(&self, spec: &TopicSpec) -> BTreeMap<BrokerId, StreamId> {
        let id = spec.partitions().first().and_then(|key| self.by_key.get(key));
        let on_broker = |(broker, state): (BrokerId, &BrokerState)| {
            let registration = state.registered.get(id?)?;
            (registration.status == Some(PartitionStatus::Partitions(1))).then_some((broker, registration.confirmed))
        };
        self.brokers.iter().filter_map(on_broker).collect()
    }

    /// Requeues the messages that are parked for a broker that is no longer eligible for sends.
    pub(crate) fn unpark(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let all = self.brokers.get_mut(broker).into_iter().flat_map(BrokerState::registrations_mut);
        let parked: Vec<OpId> = all.flat_map(|of| core::mem::take(&mut of.parked)).collect();
        parked.into_iter().for_each(|op| self.place_again(op, cx));
        self.unpark_replicated(broker, cx);
        self.set_crowded(broker, false, cx);
    }

    /// Records whether so many messages are parked for a broker that it must leave the send rotation.
    pub(super) fn set_crowded(&mut self, broker: BrokerId, crowded: bool, cx: &mut Cx<'_>) {
        if let Some(contact) = self.brokers.get_mut(broker)
            && contact.crowded != crowded
        {
            contact.crowded = crowded;
            cx.effect(Effect::Crowded(broker, crowded));
        }
    }

    /// Handles a registration that failed or lost its reply. The parked messages are requeued, and the next send to
    /// this broker registers again.
    pub(crate) fn on_unregistered(&mut self, id: TopicId, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(registration) = self.registration(id, broker) {
            registration.sent = None;
            let parked = core::mem::take(&mut registration.parked);
            parked.into_iter().for_each(|op| self.place_again(op, cx));
            self.set_crowded(broker, false, cx);
        }
    }

    /// Handles a registration reply. Sends up to `most` parked messages and requeues the rest. Returns whether any were
    /// released to this broker.
    pub(crate) fn on_registered(
        &mut self,
        id: TopicId,
        broker: BrokerId,
        reply: &Reply,
        most: usize,
        cx: &mut Cx<'_>,
    ) -> bool {
        if let Reply::Error(error) = reply
            && error.class().is_transient()
        {
            self.on_unregistered(id, broker, cx);
            return false;
        }
        let status = if id == TopicId::QUEUES {
            Some(PartitionStatus::Partitions(1))
        } else {
            self.apply_registration_reply(id, broker, reply, cx)
        };
        let Some(status) = status else { return false };
        if let Some(registration) = self.registration(id, broker) {
            registration.status = Some(status);
        }
        // For channels and list queues, the reply is just the drain mark.
        let marked = match reply {
            Reply::Int(marked) => Some(*marked),
            reply => reply.view().items().and_then(|mut parts| parts.nth(4)).and_then(View::as_int),
        };
        if let Some(marked) = marked {
            cx.effect(Effect::Draining(broker, marked != 0));
        }
        // Messages parked for a draining broker go to another one.
        let most = if marked.is_some_and(|marked| marked != 0) { 0 } else { most };
        let parked = self.registration(id, broker).map(|registration| core::mem::take(&mut registration.parked));
        let mut parked = parked.unwrap_or_default();
        self.set_crowded(broker, false, cx);
        let rest = parked.split_off(most.min(parked.len()));
        let sends = !parked.is_empty();
        for op in parked {
            if self.fail_if_expired(op, cx) {
                continue;
            }
            if let Some(command) = self.send_or_refuse(op, broker, status, cx) {
                cx.effect(Effect::Command { broker, command, route: Route::Op(op) });
                self.on_sent(op, broker, cx);
            }
        }
        rest.into_iter().for_each(|op| self.place_again(op, cx));
        sends
    }

    /// Records the partition count and groups from a registration reply, and warns about changes and conflicts.
    fn apply_registration_reply(
        &mut self,
        id: TopicId,
        broker: BrokerId,
        reply: &Reply,
        cx: &mut Cx<'_>,
    ) -> Option<PartitionStatus> {
        let at = self.at(broker)?;
        self.note_clock(broker, reply, cx.now.mono);
        let topic = self.topics.get_mut(id)?;
        let (count, before) = (Count::answered(reply), topic.count);
        let status = match count {
            Some(count) => {
                topic.learn(count);
                match topic.spec.stated() {
                    Some(ours) if count.contradicts(ours) => PartitionStatus::Differs(count.used()),
                    _ => PartitionStatus::Partitions(count.used()),
                }
            }
            // The broker gave no count, so use the configured one or the one from other brokers.
            None => PartitionStatus::Partitions(topic.count.used()),
        };
        let spec = topic.spec.clone();
        if let Reply::Error(error) = reply {
            let what = "registering a topic (EVAL)";
            let warning = Warning::Refused { broker: at.clone(), what, error: error.text().to_string() };
            cx.event(Event::Warning(warning.into()));
        }
        let groups = reply.view().items().and_then(|mut parts| parts.nth(2));
        if self.registry.learn(spec.name(), groups) || count.is_some_and(|count| count.version > before.version) {
            // Other brokers may not know the new groups or partitions, so register again at the next send to each.
            for (_, contact) in self.brokers.iter_mut().filter(|(other, _)| *other != broker) {
                if let Some(registration) = contact.registered.get_mut(&id) {
                    registration.sent = None;
                }
            }
        }
        let more = count.is_some_and(|count| count.partitions > before.partitions);
        let registration = self.registration(id, broker)?;
        if more {
            // Register again to include the additional partitions.
            registration.sent = None;
        }
        let was = registration.status;
        if was != Some(status) {
            let topic = spec.name().into();
            match (was, status) {
                (_, PartitionStatus::Differs(theirs)) => {
                    if let Some(differ) = self.differ(id, broker, theirs) {
                        cx.event(Event::Warning(Warning::Partitions(differ.into()).into()));
                    }
                }
                (Some(PartitionStatus::Partitions(from)), PartitionStatus::Partitions(to)) => {
                    cx.event(Event::Warning(Warning::Grown { topic, broker: at, from, to }.into()));
                }
                (Some(PartitionStatus::Differs(_)) | None, PartitionStatus::Partitions(_)) => {}
            }
        }
        Some(status)
    }

    /// Registers a topic with a broker before the first send, and periodically afterwards: a group must exist before
    /// messages are stored even if its consumers are offline, and the topic may have gained partitions. Returns the
    /// broker's last reply if it is still valid.
    pub(super) fn register(&mut self, id: TopicId, broker: BrokerId, cx: &mut Cx<'_>) -> Option<PartitionStatus> {
        let contact = self.brokers.get_mut(broker)?;
        let is_topic = id != TopicId::QUEUES;
        let registered = if is_topic { contact.registered.entry(id).or_default() } else { &mut contact.queues };
        if registered.sent.is_some_and(|sent| cx.now.mono < sent + REGISTER_AGAIN) {
            return registered.status;
        }
        // Wait for the new reply if the old registration may have missed a drain mark, or reported a conflict.
        let is_fresh = cx.now.mono < registered.last_registered + VALID_FOR;
        let may_send = |status: &PartitionStatus| is_fresh && matches!(status, PartitionStatus::Partitions(_));
        registered.status = registered.status.filter(may_send);
        registered.sent = Some(cx.now.mono);
        registered.last_registered = cx.now.mono;
        let status = registered.status;
        self.topics.get_mut(id).into_iter().for_each(|topic| topic.used = cx.now.mono);
        let Some(topic) = self.topics.get(id).filter(|topic| topic.spec.keeps().is_none()) else {
            // Channels and list queues need no registration, only the drain check.
            cx.effect(Effect::Command { broker, command: Command::is_draining(), route: Route::Register(id) });
            return status;
        };
        let name = topic.spec.name();
        let mut args = topic.count.args();
        args.extend(self.registry.args(name, None));
        for (keys, args) in registrations(name, &topic.keys, &args) {
            let command = Script::Ensure.call(keys, args);
            cx.effect(Effect::Command { broker, command, route: Route::Register(id) });
        }
        if let Some(eval) = topic.retention.store(name) {
            cx.effect(Effect::Command { broker, command: eval.into_command(), route: Route::Discard });
        }
        self.trim_aged(id, broker, cx);
        status
    }

    pub(super) fn differ(&self, id: TopicId, broker: BrokerId, theirs: u32) -> Option<PartitionsDiffer> {
        let topic = self.topics.get(id)?;
        let (name, ours) = (topic.spec.name().into(), topic.spec.stated()?);
        Some(PartitionsDiffer { topic: name, broker: self.at(broker)?, ours, theirs })
    }

    pub(super) fn registration(&mut self, id: TopicId, broker: BrokerId) -> Option<&mut Registration> {
        self.brokers.get_mut(broker)?.registration(id)
    }
}

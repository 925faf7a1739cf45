//! What each broker knows of a topic, and what waits for its word.
//!
//! A broker is told of a topic before anything is sent to it, and again from time to time. Until it has said how many
//! partitions the topic has there, messages are parked; a broker that is not to be sent to any more gives them back.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Contact, Producer, Reclaim, Topic};
use crate::command::{By, Command, Eval};
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Route};
use crate::id::{BrokerId, OpId, TopicId};
use crate::key;
use crate::op::PartitionsDiffer;
use crate::output::{Event, Warning};
use crate::reply::{Reply, View};
use crate::script::Script;
use crate::time::Mono;
use crate::topic::partitions::{Count, REGISTER_AGAIN, registrations};

/// For so long after a registration messages are sent without another word of the broker. `flota drain` counts on it: it
/// takes a broker for empty only when everybody must have heard of the mark.
const HEARD: Duration = REGISTER_AGAIN.saturating_add(Duration::from_secs(2));

/// How many messages wait for a broker's word on their topic before those without a key go past.
pub(super) const PARKED: usize = 256;

/// One topic on one broker.
#[derive(Debug, Default)]
pub(super) struct Registration {
    /// When it was last told of the topic.
    pub(super) sent: Option<Mono>,
    /// The same, also after something was heard that it must be told before that time is over.
    pub(super) told: Mono,
    /// What it answered; until it has, messages are parked here.
    pub(super) standing: Option<Standing>,
    pub(super) parked: Vec<OpId>,
    /// Messages sent to each partition since it was last trimmed.
    pub(super) placed: Vec<u32>,
}

/// What a broker says of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It has this many partitions.
    Partitions(u32),
    /// It has this many, and this process states another number.
    Differs(u32),
}

impl Topic {
    /// Learns what a broker knows.
    fn learn(&mut self, count: Count) {
        self.count.learn(count);
        let known = u32::try_from(self.keys.len()).unwrap_or(u32::MAX);
        // A broker may have more than the count that others agree on, and its messages go there.
        for i in known..count.used() {
            self.keys.push(key::partition(self.spec.name(), i));
        }
    }
}

impl Contact {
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
    /// A broker is in contact (again): it may have forgotten everything.
    pub(crate) fn on_ready(&mut self, broker: BrokerId, at: Endpoint, cx: &mut Cx<'_>) {
        self.forget(broker, cx);
        let queues = Registration::default();
        let (registered, reclaim) = (BTreeMap::new(), Reclaim::default());
        let contact = Contact { at, registered, queues, reclaim, crowded: false, next_partition: 0 };
        self.brokers.insert(broker, contact);
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.unpark(broker, cx);
        self.brokers.remove(broker);
    }

    /// A broker is not to be sent to any more: whatever waits for its word looks for another one.
    pub(crate) fn unpark(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let told = self.brokers.get_mut(broker).into_iter().flat_map(Contact::registrations_mut);
        let parked: Vec<OpId> = told.flat_map(|of| core::mem::take(&mut of.parked)).collect();
        parked.into_iter().for_each(|op| self.place_again(op, cx));
        self.set_crowded(broker, false, cx);
    }

    /// Whether so many wait for a broker's word that others look elsewhere.
    pub(super) fn set_crowded(&mut self, broker: BrokerId, crowded: bool, cx: &mut Cx<'_>) {
        if let Some(contact) = self.brokers.get_mut(broker)
            && contact.crowded != crowded
        {
            contact.crowded = crowded;
            cx.effect(Effect::Crowded(broker, crowded));
        }
    }

    /// A registration will have no answer: what was parked for it goes elsewhere, or here after the next contact.
    pub(crate) fn on_unregistered(&mut self, id: TopicId, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(registration) = self.registration(id, broker) {
            registration.sent = None;
            let parked = core::mem::take(&mut registration.parked);
            parked.into_iter().for_each(|op| self.place_again(op, cx));
            self.set_crowded(broker, false, cx);
        }
    }

    /// The answer to a topic's registration. Of what was parked for it, `most` messages go out; whether any did.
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
        let standing = if id == TopicId::QUEUES {
            Some(Standing::Partitions(1))
        } else {
            self.hear_of_topic(id, broker, reply, cx)
        };
        let Some(standing) = standing else { return false };
        if let Some(registration) = self.registration(id, broker) {
            registration.standing = Some(standing);
        }
        // Where nothing was to be registered nothing else was asked.
        let marked = match reply {
            Reply::Int(marked) => Some(*marked),
            reply => reply.view().items().and_then(|mut parts| parts.nth(4)).and_then(View::as_int),
        };
        if let Some(marked) = marked {
            cx.effect(Effect::Draining(broker, marked != 0));
        }
        // What is parked for a broker that is being emptied looks for another one.
        let most = if marked.is_some_and(|marked| marked != 0) { 0 } else { most };
        let parked = self.registration(id, broker).map(|registration| core::mem::take(&mut registration.parked));
        let mut parked = parked.unwrap_or_default();
        self.set_crowded(broker, false, cx);
        let rest = parked.split_off(most.min(parked.len()));
        let sends = !parked.is_empty();
        for op in parked {
            if self.give_up_expired(op, cx) {
                continue;
            }
            if let Some(command) = self.send_or_refuse(op, broker, standing, cx) {
                cx.effect(Effect::Command { broker, command, route: Route::Op(op) });
                self.on_gone_out(op, broker, cx);
            }
        }
        rest.into_iter().for_each(|op| self.place_again(op, cx));
        sends
    }

    /// Takes in what a broker has said of a topic, and tells what is news.
    fn hear_of_topic(&mut self, id: TopicId, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) -> Option<Standing> {
        let at = self.at(broker)?;
        let topic = self.topics.get_mut(id)?;
        let (count, before) = (Count::answered(reply), topic.count);
        let standing = match count {
            Some(count) => {
                topic.learn(count);
                match topic.spec.stated() {
                    Some(ours) if count.contradicts(ours) => Standing::Differs(count.used()),
                    _ => Standing::Partitions(count.used()),
                }
            }
            // It refuses to say: as the application states, or as others said.
            None => Standing::Partitions(topic.count.used()),
        };
        let spec = topic.spec.clone();
        if let Reply::Error(error) = reply {
            let what = "registering a topic (EVAL)";
            let warning = Warning::Refused { broker: at.clone(), what, error: error.text().to_string() };
            cx.event(Event::Warning(warning.into()));
        }
        let groups = reply.view().items().and_then(|mut parts| parts.nth(2));
        if self.registry.learn(spec.name(), groups) || count.is_some_and(|count| count.version > before.version) {
            // The others may not know of these groups, or of this growth: their next send registers again.
            for (_, contact) in self.brokers.iter_mut().filter(|(other, _)| *other != broker) {
                if let Some(registration) = contact.registered.get_mut(&id) {
                    registration.sent = None;
                }
            }
        }
        let more = count.is_some_and(|count| count.partitions > before.partitions);
        let registration = self.registration(id, broker)?;
        if more {
            // Its other partitions are yet to be named.
            registration.sent = None;
        }
        let was = registration.standing;
        if was != Some(standing) {
            let topic = spec.name().into();
            match (was, standing) {
                (_, Standing::Differs(theirs)) => {
                    if let Some(differ) = self.differ(id, broker, theirs) {
                        cx.event(Event::Warning(Warning::Partitions(differ.into()).into()));
                    }
                }
                (Some(Standing::Partitions(from)), Standing::Partitions(to)) => {
                    cx.event(Event::Warning(Warning::Grown { topic, broker: at, from, to }.into()));
                }
                (Some(Standing::Differs(_)) | None, Standing::Partitions(_)) => {}
            }
        }
        Some(standing)
    }

    /// Tells a broker about a topic before the first send there, and from time to time: a group whose consumers are away
    /// must exist before anything is stored, and a topic may have grown. What it has said, as far as that still counts.
    pub(super) fn register(&mut self, id: TopicId, broker: BrokerId, cx: &mut Cx<'_>) -> Option<Standing> {
        let contact = self.brokers.get_mut(broker)?;
        let is_topic = id != TopicId::QUEUES;
        let registered = if is_topic { contact.registered.entry(id).or_default() } else { &mut contact.queues };
        if registered.sent.is_some_and(|sent| cx.now.mono < sent + REGISTER_AGAIN) {
            return registered.standing;
        }
        // Who has sent nothing for a while may have missed that the broker is being emptied, and so does who must not send:
        // they wait for the answer.
        let heard = cx.now.mono < registered.told + HEARD;
        let may_send = |standing: &Standing| heard && matches!(standing, Standing::Partitions(_));
        registered.standing = registered.standing.filter(may_send);
        registered.sent = Some(cx.now.mono);
        registered.told = cx.now.mono;
        let standing = registered.standing;
        let Some(topic) = self.topics.get(id).filter(|topic| topic.spec.keeps().is_none()) else {
            // A channel, or the list queues: there is nothing to register.
            cx.effect(Effect::Command { broker, command: Command::is_draining(), route: Route::Register(id) });
            return standing;
        };
        let name = topic.spec.name();
        let mut args = topic.count.args();
        args.extend(self.registry.args(name, None));
        for (keys, args) in registrations(name, &topic.keys, &args) {
            let eval = Eval { script: Script::Ensure, keys, args };
            let command = Command::Eval(eval.into(), By::Sha1);
            cx.effect(Effect::Command { broker, command, route: Route::Register(id) });
        }
        if let Some(eval) = topic.retention.store(name) {
            cx.effect(Effect::Command { broker, command: Command::Eval(eval.into(), By::Sha1), route: Route::Discard });
        }
        self.trim_aged(id, broker, cx);
        standing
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

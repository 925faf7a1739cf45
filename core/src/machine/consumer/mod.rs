//! Consuming: one subscription reads every broker's streams, holds at most its credit, and settles what it held.
//!
//! This file is the face towards the engine. The parts:
//! [`reader`] is one subscription's work on one broker, from registration to reading; [`credit`] deals the free credit
//! to readers; [`exclusive`] is what leases of partitions mean for that; [`order`] hands messages out one after the
//! other; [`outbox`] carries verdicts to brokers;
//! [`bucket`] moves what waited for its time; [`claim`] takes
//! over what others left pending; [`trim`] removes what all have done with; [`group_state`] does what an operator says of
//! the group; [`stop`] ends a subscription without leaving anything behind.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

mod agenda;
#[cfg(any(test, feature = "mutants"))]
mod audit;
mod bucket;
mod claim;
mod credit;
mod dedupe;
mod deliver;
mod exclusive;
mod fetch;
mod flush;
mod group_state;
mod order;
mod outbox;
mod prefetch;
mod reader;
mod readers;
mod register;
mod replies;
mod scan;
mod stop;
mod streams;
mod trim;

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use core::time::Duration;

use agenda::Task;
use order::{Location, OrderingQueues, QueueId, Redelivery};
use prefetch::Prefetcher;
use readers::Readers;

use crate::command::Command;
use crate::effect::{Client, Cx, Effect, Route, Timer, TopicTag};
use crate::id::{BrokerId, DeliveryId, Slab, SubId};
use crate::mutant::Mutant;
use crate::op::{Mode, Order, Reject, Rejected, Stale, Sub, Verdict};
use crate::output::Event;
use crate::reply::{Reply, StreamId};
use crate::rng::{Purpose, Rng, Seed};
use crate::session::{Contact, Credit, InFlight, Running, Stop, Subscriptions};
use crate::time::Mono;
use crate::timers::TimerSlot;
use crate::topic::partitions::Count;
use crate::topic::registry::Registry;
use crate::topic::retention::Ruling;

/// All subscriptions, and every message in hand.
#[derive(Debug)]
pub(crate) struct Consumers {
    subs: Subscriptions<Consumer, Held>,
    jitter: Rng,
    /// `service.incarnation`: the part of a consumer's name that no other process has.
    name: Arc<str>,
    subscriptions: u64,
}

/// One subscription.
#[derive(Debug)]
struct Consumer {
    id: SubId,
    spec: Sub,
    registry: Registry,
    /// What is known of the topic's number of partitions.
    count: Count,
    /// What is known of what is kept of its messages.
    retention: Ruling,
    /// When it was made: where a group that starts now starts.
    since: Mono,
    /// Its name in the group: never reused, never shared.
    name: Arc<str>,
    readers: Readers,
    credit: Credit,
    prefetch: Prefetcher,
    /// Entries in hand that have been delivered twice before without being settled.
    suspects: u32,
    dirty: flush::Dirty,

    queues: OrderingQueues,
    running: Running,
    agenda: BTreeSet<(Mono, Task)>,
    stop: Option<Stop>,
    /// The group is paused: nothing is read or claimed.
    paused: bool,
    timers: Timers,
    /// What is known of messages with several copies, if that is asked for.
    dedupe: Option<dedupe::Dedupe>,
}

#[derive(Debug)]
struct Timers {
    renew: TimerSlot,
    claim: TimerSlot,
    handler: TimerSlot,
    agenda: TimerSlot,
    stop: TimerSlot,
}

/// A message in the application's hands.
#[derive(Debug)]
struct Held {
    sub: SubId,
    reader: u32,
    stream: u16,
    entry: StreamId,
    /// Of the entry.
    deliveries: u32,
    /// Of the message, to this group: those of earlier entries included.
    attempt: u32,
    /// What a copy of it takes.
    bytes: u32,
    suspect: bool,
    started: bool,
    /// Its partition is somebody else's by now.
    fenced: bool,
    /// What waits for it, and it for others.
    queue: Option<QueueId>,
    location: Location,
}

/// The messages in flight of all topic subscriptions.
type Deliveries = Slab<DeliveryId, Held>;

impl InFlight for Held {
    fn sub(&self) -> SubId {
        self.sub
    }
}

/// What an application may ask for at the shortest: a period of nothing would never let an input end.
const MIN_PERIOD: Duration = Duration::from_millis(10);

impl Consumers {
    /// The part of the ids of subscriptions and deliveries that are of topics.
    const PART: u8 = 0;

    pub(crate) fn new(seed: Seed, name: Arc<str>) -> Self {
        Self { subs: Subscriptions::part(Self::PART), jitter: Rng::new(seed, Purpose::Jitter), name, subscriptions: 0 }
    }

    pub(crate) fn subscribe(&mut self, spec: Sub, cx: &mut Cx<'_>) -> Result<SubId, Rejected<Sub>> {
        let why = if spec.topic.keeps().is_some() {
            Some(Reject::GroupOnChannel)
        } else if !crate::name::is_name(&spec.group) {
            Some(Reject::BadGroup)
        } else if spec.order != Order::None && spec.mode != Mode::Partitioned {
            Some(Reject::OrderNeedsPartitions)
        } else {
            self.subs.refuse(spec.in_flight, &cx.config.limits)
        };
        if let Some(why) = why {
            return Err(Rejected { why, given: spec });
        }
        let claim_idle = spec.claim_idle.max(MIN_PERIOD);
        let claim_period = spec.claim_period.max(MIN_PERIOD);
        // Without any, what was lost on its way here would be a dead letter that nobody has seen.
        let max_deliveries = spec.max_deliveries.max(1);
        let spec = Sub { claim_idle, claim_period, max_deliveries, ..spec };
        let spec = if cx.mutant(Mutant::GroupPerProcess) {
            Sub { group: alloc::format!("{}.{}", spec.group, self.name).into(), ..spec }
        } else {
            spec
        };
        self.subscriptions += 1;
        let name = alloc::format!("{}.{}", self.name, self.subscriptions).into();
        let id = self.subs.insert_with(|id| Consumer::new(id, spec, name, cx));
        let known = self.subs.contacts();
        let Some((consumer, deliveries)) = self.subs.split_mut(id) else { return Ok(id) };
        for (broker, contact) in known {
            consumer.on_broker_ready(broker, &contact, deliveries, cx);
        }
        let (renew, claim) = (consumer.spec.claim_idle / 3, consumer.spec.claim_period);
        cx.timers.arm(consumer.timers.renew, cx.now.mono + renew);
        let claim = self.jittered(claim);
        if let Some(consumer) = self.subs.get(id) {
            cx.timers.arm(consumer.timers.claim, cx.now.mono + claim);
        }
        Ok(id)
    }

    /// A handler has started: its time runs.
    pub(crate) fn started(&mut self, delivery: DeliveryId, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let sub = self.subs.sub_of(delivery).ok_or(Stale)?;
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = deliveries.get_mut(delivery).ok_or(Stale)?;
        if !core::mem::replace(&mut held.started, true) {
            let until = cx.now.mono + consumer.spec.handler_timeout;
            if consumer.running.next().is_none() {
                cx.timers.arm(consumer.timers.handler, until);
            }
            consumer.running.start(until, delivery, consumer.credit.held(), |delivery| deliveries.contains(delivery));
        }
        Ok(())
    }

    /// Whatever is in hand has reached a handler, as far as anybody knows.
    pub(crate) fn all_started(&mut self, sub: SubId) {
        for (_, held) in self
            .subs
            .deliveries_mut()
            .iter_mut()
            .filter(|(_, held)| held.sub == sub && held.location == Location::Delivered)
        {
            held.started = true;
        }
    }

    pub(crate) fn settle(
        &mut self,
        id: DeliveryId,
        verdict: Verdict,
        confirm: bool,
        cx: &mut Cx<'_>,
    ) -> Result<(), Stale> {
        let (sub, reader) = self.subs.deliveries().get(id).map(|held| (held.sub, held.reader)).ok_or(Stale)?;
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        consumer.expire_leases(reader, deliveries, cx);
        let held = deliveries.remove(id).ok_or(Stale)?;
        let queue = held.queue;
        let verdict = match verdict {
            Verdict::Retry { reason, after: None } => {
                let most = u64::try_from(consumer.retry_delay(held.attempt).as_millis()).unwrap_or(u64::MAX);
                // What failed together must not come again together.
                let after = Duration::from_millis(self.jitter.between(most - most / 2, most));
                Verdict::Retry { reason, after: Some(after) }
            }
            verdict => verdict,
        };
        let is_simple = matches!(verdict, Verdict::Done) && !held.suspect;
        let redelivery = consumer.redelivery(id, &held, &verdict, cx);
        if redelivery == Redelivery::InQueue {
            consumer.retry_in_queue(id, held, &verdict, confirm, deliveries, cx);
        } else {
            let verdict =
                if redelivery == Redelivery::ViaBroker { verdict } else { Verdict::Release { started: true } };
            consumer.note_verdict(id, &verdict);
            consumer.settle(id, &held, verdict, confirm, cx);
            consumer.advance_queue(queue, deliveries, cx);
        }
        self.mark_one(sub, reader, is_simple);
        Ok(())
    }

    /// The subscription and the broker of an unsettled delivery.
    #[cfg(feature = "std")]
    pub(crate) fn origin(&self, delivery: DeliveryId) -> Option<(SubId, Option<BrokerId>)> {
        let held = self.subs.deliveries().get(delivery)?;
        Some((held.sub, self.subs.get(held.sub)?.readers.get(held.reader)?.broker))
    }

    #[cfg(feature = "std")]
    pub(crate) fn in_flight(&self) -> usize {
        self.subs.deliveries().len()
    }

    pub(crate) fn unconfirmed(&self) -> u64 {
        self.subs.unconfirmed()
    }

    // ---- what brokers do ----

    pub(crate) fn on_broker_ready(&mut self, broker: BrokerId, contact: Contact, cx: &mut Cx<'_>) {
        let (consumers, deliveries) = self.subs.split_all_mut();
        for consumer in consumers {
            consumer.on_broker_ready(broker, &contact, deliveries, cx);
        }
        self.subs.add_contact(broker, contact);
        self.mark_all();
    }

    pub(crate) fn on_broker_unready(&mut self, broker: BrokerId, now: Mono) {
        self.subs.remove_contact(broker);
        for (_, consumer) in self.subs.iter_mut() {
            if let Some(reader) = consumer.readers.on_mut(broker) {
                reader.on_broker_unready(now);
            }
        }
        self.mark_all();
    }

    /// A broker has left the fleet, or is back.
    pub(crate) fn set_departed(&mut self, broker: BrokerId, departed: bool) {
        if let Some(contact) = self.subs.contact_mut(broker) {
            contact.set_departed(departed);
        }
        for (_, consumer) in self.subs.iter_mut() {
            if let Some(reader) = consumer.readers.on_mut(broker) {
                reader.session.set_departed(departed);
            }
        }
        self.mark_all();
    }

    /// Another live server has this broker's store id: its readers no longer follow the id to other brokers.
    pub(crate) fn mark_cloned(&mut self, broker: BrokerId) {
        self.subs.contact_mut(broker).into_iter().for_each(Contact::mark_cloned);
        let readers = self.subs.iter_mut().filter_map(|(_, consumer)| consumer.readers.on_mut(broker));
        readers.for_each(|reader| reader.session.mark_cloned());
        self.mark_all();
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.subs.remove_contact(broker);
        for (_, consumer) in self.subs.iter_mut() {
            consumer.detach(broker, cx);
        }
        self.mark_all();
    }

    /// Whether no subscription knows of anything left on a broker: the last read found nothing, nothing is in hand, no
    /// retry is to come.
    pub(crate) fn is_drained(&self, broker: BrokerId) -> bool {
        self.subs.iter().all(|(_, consumer)| consumer.is_drained(broker))
    }

    pub(crate) fn on_reader_ready(&mut self, sub: SubId, broker: BrokerId) {
        if let Some(reader) = self.subs.get_mut(sub).and_then(|consumer| consumer.readers.on_mut(broker)) {
            reader.session.on_read_ready();
            self.mark(sub);
        }
    }

    pub(crate) fn on_reader_lost(&mut self, sub: SubId, broker: BrokerId, client: Option<Client>) {
        if let Some(reader) = self.subs.get_mut(sub).and_then(|consumer| consumer.readers.on_mut(broker)) {
            reader.session.on_read_lost(client);
            self.mark(sub);
        }
    }

    pub(crate) fn on_answer(&mut self, sub: SubId, broker: BrokerId, tag: TopicTag, reply: Reply, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        if let TopicTag::Dedupe(number) = tag {
            consumer.on_lookup(number, Some(&reply), deliveries, cx);
            return self.mark(sub);
        }
        let Some(at) = consumer.readers.index_of(broker) else { return };

        consumer.expire_leases(at, deliveries, cx);
        let is_simple = matches!(tag, TopicTag::Read | TopicTag::Ack) && !matches!(reply, Reply::Error(_));
        consumer.on_reply(at, tag, &reply, deliveries, cx);
        // These say what the server's clock says, which whoever subscribes later has to know, too.
        if matches!(tag, TopicTag::Ensure | TopicTag::Due)
            && !matches!(reply, Reply::Error(_))
            && let Some(offset_ms) = consumer.readers.on(broker).map(|reader| reader.session.clock_offset_ms())
            && let Some(contact) = self.subs.contact_mut(broker)
        {
            contact.set_clock_offset(offset_ms);
        }
        self.mark_one(sub, at, is_simple);
    }

    pub(crate) fn on_orphan(&mut self, sub: SubId, broker: BrokerId, tag: TopicTag, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        if let TopicTag::Dedupe(number) = tag {
            consumer.on_lookup(number, None, deliveries, cx);
            return self.mark(sub);
        }
        let Some(at) = consumer.readers.index_of(broker) else { return };
        consumer.on_orphan(at, tag, cx);
        self.mark(sub);
    }

    // ---- timers ----

    pub(crate) fn on_renew_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        consumer.renew(deliveries, cx);
        consumer.renew_dedupe_locks();
        let period =
            if cx.mutant(Mutant::RenewSpins) { Duration::from_millis(1) } else { consumer.spec.claim_idle / 3 };
        cx.timers.arm(consumer.timers.renew, cx.now.mono + period);
    }

    pub(crate) fn on_claim_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some(consumer) = self.subs.get_mut(sub) else { return };
        consumer.scan_all(cx);
        let (slot, period) = (consumer.timers.claim, consumer.spec.claim_period);
        let next = self.jittered(period);
        cx.timers.arm(slot, cx.now.mono + next);
        self.mark(sub);
    }

    pub(crate) fn on_handler_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        while let Some(delivery) = consumer.running.next_overdue(cx.now.mono, |of| deliveries.contains(of)) {
            cx.event(Event::Overdue { sub, delivery });
        }
        if let Some(until) = consumer.running.next() {
            cx.timers.arm(consumer.timers.handler, until);
        }
    }

    pub(crate) fn on_agenda_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        if let Some((consumer, deliveries)) = self.subs.split_mut(sub) {
            consumer.on_agenda(deliveries, cx);
            self.mark(sub);
        }
    }

    /// Decides acknowledgements, claims and reads, once per burst.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        while let Some(sub) = self.subs.next_marked() {
            if let Some((consumer, deliveries)) = self.subs.split_mut(sub) {
                if consumer.dirty.all {
                    consumer.merge_moved_readers(deliveries, cx.now.mono);
                }
                consumer.drive_leases(deliveries, cx);
                consumer.flush_dedupe(deliveries, cx);
                consumer.flush(deliveries, cx);
            }
        }
    }

    pub(crate) fn has_dirty(&self) -> bool {
        self.subs.has_marked()
    }

    // ---- inside ----

    /// Something has happened to a subscription, which may concern any of its readers.
    fn mark(&mut self, sub: SubId) {
        self.mark_one(sub, 0, false);
    }

    /// The same, and if it is `simple`, it concerns this reader alone: so most of what happens costs the same however many
    /// brokers there are.
    fn mark_one(&mut self, sub: SubId, at: u32, simple: bool) {
        match self.subs.mark(sub) {
            Some(consumer) if simple => consumer.mark_dirty(at),
            Some(consumer) => consumer.dirty.all = true,
            None => {}
        }
    }

    fn mark_all(&mut self) {
        self.subs.iter_mut().for_each(|(_, consumer)| consumer.dirty.all = true);
        self.subs.mark_all();
    }

    /// A period ± 20 %, so that consumers started together do not ask together.
    fn jittered(&mut self, period: Duration) -> Duration {
        let us = u64::try_from(period.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(self.jitter.between(us - us / 5, us.saturating_add(us / 5)))
    }
}

impl Consumer {
    fn new(id: SubId, spec: Sub, name: Arc<str>, cx: &mut Cx<'_>) -> Self {
        let timers = Timers {
            renew: cx.timers.register(Timer::Renew(id)),
            claim: cx.timers.register(Timer::Claim(id)),
            handler: cx.timers.register(Timer::Handler(id)),
            agenda: cx.timers.register(Timer::Agenda(id)),
            stop: cx.timers.register(Timer::Stop(id)),
        };
        let dedupe = spec.dedupe.map(|_| dedupe::Dedupe::default());
        Self {
            id,
            registry: Registry::default(),
            count: spec.topic.stated().map(Count::stated).unwrap_or_default(),
            retention: Ruling::stated(spec.topic.retention()),
            spec,
            since: cx.now.mono,
            name,
            readers: Readers::default(),
            credit: Credit::default(),
            prefetch: Prefetcher::default(),
            suspects: 0,
            dirty: flush::Dirty::default(),

            queues: OrderingQueues::default(),
            running: Running::default(),
            agenda: BTreeSet::new(),
            stop: None,
            paused: false,
            timers,
            dedupe,
        }
    }

    fn is_drained(&self, broker: BrokerId) -> bool {
        let Some(at) = self.readers.index_of(broker) else { return true };
        // A paused group does not see what comes.
        self.readers.get(at).is_none_or(|reader| reader.is_drained() && !self.paused)
    }

    /// Sends on the broker's command lane.
    fn command(&self, at: u32, command: Command, tag: TopicTag, cx: &mut Cx<'_>) {
        if let Some(broker) = self.readers.get(at).and_then(|reader| reader.broker) {
            cx.effect(Effect::Command { broker, command, route: Route::Consumer(self.id, tag) });
        }
    }

    /// Sends on this subscription's own connection.
    fn read_command(&self, at: u32, command: Command, tag: TopicTag, cx: &mut Cx<'_>) {
        if let Some(broker) = self.readers.get(at).and_then(|reader| reader.broker) {
            let route = Route::Consumer(self.id, tag);
            cx.effect(Effect::ReaderCommand { sub: self.id, broker, command, route });
        }
    }
}

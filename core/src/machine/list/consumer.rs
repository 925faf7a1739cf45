//! Consuming list queues: each subscription takes from every broker, has a bounded number of messages in hand, and says
//! what became of them.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::bell::Bells;
use super::lease::{Leases, Names, PROLONG};
use super::reader::Reader;
use super::settle::What;
use crate::effect::{Client, Cx, Effect, ListTag, Route, Timer};
use crate::id::{BrokerId, DeliveryId, Slab, SubId};
use crate::list::ListSub;
use crate::op::{Prefetch, Rejected, Stale, Verdict};
use crate::output::Event;
use crate::reply::Reply;
use crate::rng::{Purpose, Rng, Seed};
use crate::session::{Agenda, Contact, Credit, FLUSH_TIMEOUT, InFlight, Stop, Subscriptions, Window, deliveries_of};
use crate::time::Mono;

/// All subscriptions to list queues, and every message of theirs in hand.
#[derive(Debug)]
pub(crate) struct Lists {
    pub(super) subs: Subscriptions<Consumer, Held>,
    tags: Rng,
    pub(super) bells: Bells,
}

/// One subscription.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) id: SubId,
    pub(super) spec: ListSub,
    pub(super) leases: Leases,
    pub(super) readers: Vec<Reader>,
    pub(super) credit: Credit,
    pub(super) window: Option<Window>,
    pub(super) agenda: Agenda<Task>,
    pub(super) stop: Option<Stop>,
}

/// What a subscription does at a time of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// What is due there is moved to the queue.
    Due(u32),
    /// A reader that was refused tries again.
    Resume(u32),
    /// What the dead held there is looked for.
    Sweep(u32),
    /// What is in hand is held for longer.
    Prolong,
    /// The stop is enforced.
    Stop,
}

/// A message in the application's hands.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) sub: SubId,
    pub(super) reader: u32,
    pub(super) place: Place,
    pub(super) bytes: u64,
    /// A handler has begun with it.
    started: bool,
}

/// Where a message lies while it is in hand.
#[derive(Clone, Debug)]
pub(super) enum Place {
    /// On its broker, under one of these names.
    There(Names),
    /// Only here.
    Here(Bytes),
    /// Somebody else has it by now.
    Gone,
}

impl Lists {
    /// The part of the ids of subscriptions and deliveries that are of lists.
    const PART: u8 = 1;

    /// `name` is this process's, for its connections.
    pub(crate) fn new(seed: Seed, name: &str) -> Self {
        Self { subs: Subscriptions::part(Self::PART), tags: Rng::new(seed, Purpose::ListTags), bells: Bells::new(name) }
    }

    pub(crate) fn subscribe(&mut self, spec: ListSub, cx: &mut Cx<'_>) -> Result<SubId, Rejected<ListSub>> {
        if let Some(why) = self.subs.refuse(spec.in_flight, &cx.config.limits) {
            return Err(Rejected { why, given: spec });
        }
        let leases = Leases::new(self.tags.next_u64());
        let id = self.subs.insert_with(|id| Consumer::new(id, spec, leases, cx));
        let contacts = self.subs.contacts();
        if let Some((consumer, hand)) = self.subs.split_mut(id) {
            consumer.agenda.plan(cx.now.mono + PROLONG, Task::Prolong, cx);
            for (broker, contact) in contacts {
                consumer.on_broker_ready(broker, &contact, hand, cx);
            }
        }
        self.subs.mark(id);
        Ok(id)
    }

    /// Ends a subscription. Handlers that run have the grace; then their messages are given back.
    pub(crate) fn unsubscribe(&mut self, sub: SubId, grace: Duration, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let (consumer, hand) = self.subs.split_mut(sub).ok_or(Stale)?;
        if consumer.stop.is_none() {
            consumer.stop = Some(Stop::Draining);
            if grace.is_zero() {
                consumer.close(hand, cx);
            } else {
                consumer.agenda.plan(cx.now.mono + grace, Task::Stop, cx);
            }
            for broker in consumer.readers.iter().filter(|reader| reader.read.is_some()).filter_map(|r| r.broker) {
                cx.effect(Effect::Unblock { sub, broker });
            }
        }
        self.subs.mark(sub);
        Ok(())
    }

    /// Whether it is a subscription of this machine.
    pub(crate) fn has(&self, sub: SubId) -> bool {
        self.subs.contains(sub)
    }

    /// Whether it is a delivery of this machine, and in hand.
    pub(crate) fn holds(&self, delivery: DeliveryId) -> bool {
        self.subs.deliveries().contains(delivery)
    }

    /// A handler has started: its time runs.
    pub(crate) fn started(&mut self, delivery: DeliveryId, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let sub = self.subs.sub_of(delivery).ok_or(Stale)?;
        let (consumer, hand) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = hand.get_mut(delivery).ok_or(Stale)?;
        if !core::mem::replace(&mut held.started, true) {
            let until = cx.now.mono + consumer.spec.handler_timeout;
            consumer.agenda.start(until, delivery, consumer.credit.held(), |delivery| hand.contains(delivery), cx);
        }
        Ok(())
    }

    pub(crate) fn settle(
        &mut self,
        id: DeliveryId,
        verdict: Verdict,
        tell: bool,
        cx: &mut Cx<'_>,
    ) -> Result<(), Stale> {
        let sub = self.subs.sub_of(id).ok_or(Stale)?;
        let (consumer, hand) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = hand.remove(id).ok_or(Stale)?;
        let what = match verdict {
            Verdict::Done | Verdict::Answer(_) => What::Done,
            Verdict::Retry { after, .. } => What::Later(after.unwrap_or(consumer.spec.retry_after)),
            Verdict::Reject { .. } => What::Rejected,
            Verdict::Release { .. } => What::Back,
        };
        consumer.let_go(id, held, what, tell, cx);
        self.subs.mark(sub);
        Ok(())
    }

    pub(crate) fn set_prefetch(&mut self, sub: SubId, prefetch: Prefetch, now: Mono) -> Result<(), Stale> {
        let consumer = self.subs.mark(sub).ok_or(Stale)?;
        Window::configure(&mut consumer.window, prefetch, consumer.credit.held(), now);
        Ok(())
    }

    /// The subscription and the broker of an unsettled delivery.
    #[cfg(feature = "std")]
    pub(crate) fn origin(&self, delivery: DeliveryId) -> Option<(SubId, Option<BrokerId>)> {
        let held = self.subs.deliveries().get(delivery)?;
        Some((held.sub, self.subs.get(held.sub)?.readers.get(held.reader as usize)?.broker))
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
        let (consumers, hand) = self.subs.split_all_mut();
        for consumer in consumers {
            consumer.on_broker_ready(broker, &contact, hand, cx);
        }
        self.subs.add_contact(broker, contact);
        self.subs.mark_all();
    }

    pub(crate) fn on_broker_unready(&mut self, broker: BrokerId, now: Mono) {
        self.subs.remove_contact(broker);
        self.readers_of(broker).for_each(|reader| reader.session.on_unready(now));
        self.subs.mark_all();
    }

    /// A broker has left the fleet, or is back.
    pub(crate) fn set_departed(&mut self, broker: BrokerId, departed: bool) {
        if let Some(contact) = self.subs.contact_mut(broker) {
            contact.set_departed(departed);
        }
        self.readers_of(broker).for_each(|reader| reader.session.set_departed(departed));
        self.subs.mark_all();
    }

    /// Another live server has this broker's store id: its readers no longer follow the id to other brokers.
    pub(crate) fn mark_cloned(&mut self, broker: BrokerId) {
        self.subs.contact_mut(broker).into_iter().for_each(Contact::mark_cloned);
        self.readers_of(broker).for_each(|reader| reader.session.mark_cloned());
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.on_broker_unready(broker, cx.now.mono);
        self.bells.forget(broker);
        for (_, consumer) in self.subs.iter_mut() {
            if let Some(at) = consumer.readers.iter().position(|reader| reader.broker == Some(broker)) {
                consumer.detach(at, cx);
            }
        }
    }

    /// Whether no subscription knows of anything left on a broker.
    pub(crate) fn is_drained(&self, broker: BrokerId) -> bool {
        let mut readers = self.subs.iter().flat_map(|(_, consumer)| &consumer.readers);
        readers.all(|reader| reader.broker != Some(broker) || reader.is_drained())
    }

    pub(crate) fn on_reader_ready(&mut self, sub: SubId, broker: BrokerId) {
        if let Some(reader) = self.reader_mut(sub, broker) {
            reader.session.on_read_ready();
            self.subs.mark(sub);
        }
    }

    pub(crate) fn on_reader_lost(&mut self, sub: SubId, broker: BrokerId, client: Option<Client>) {
        if let Some(reader) = self.reader_mut(sub, broker) {
            reader.session.on_read_lost(client);
            self.subs.mark(sub);
        }
    }

    pub(crate) fn on_answer(&mut self, sub: SubId, broker: BrokerId, answer: ListTag, reply: &Reply, cx: &mut Cx<'_>) {
        let Some((consumer, hand)) = self.subs.split_mut(sub) else { return };
        let Some(at) = consumer.reader_index(broker) else { return };
        match answer {
            ListTag::Read => consumer.on_read(at, reply, hand, cx),
            ListTag::Said(number) => consumer.on_said(at, number, reply, cx),
            ListTag::Prolonged(number) => consumer.on_prolonged(at, number, reply, hand, cx),
            ListTag::Due => consumer.on_due(at, reply, cx),
            ListTag::Tells => {
                let has_said = self.bells.on_tells(broker, reply, cx);
                consumer.readers.get_mut(at as usize).into_iter().for_each(|reader| reader.sweep.has_said = has_said);
            }
            ListTag::Turn => consumer.on_turn(at, reply, cx),
            ListTag::Scan => consumer.on_scanned(at, reply, cx),
            ListTag::Recovered => consumer.on_recovered(at, reply, cx),
            ListTag::Older => consumer.on_older(at, reply, hand, cx),
        }
        self.subs.mark(sub);
    }

    /// No answer will come; whether the command had been written.
    pub(crate) fn on_orphan(&mut self, sub: SubId, broker: BrokerId, answer: ListTag, sent: bool, cx: &mut Cx<'_>) {
        let Some(consumer) = self.subs.get_mut(sub) else { return };
        let Some(at) = consumer.reader_index(broker) else { return };
        consumer.on_orphan(at, answer, sent, cx);
        self.subs.mark(sub);
    }

    pub(crate) fn on_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((consumer, hand)) = self.subs.split_mut(sub) else { return };
        while let Some(delivery) = consumer.agenda.next_overdue(cx.now.mono, |of| hand.contains(of)) {
            cx.event(Event::Overdue { sub, delivery });
        }
        while let Some(task) = consumer.agenda.next_due(cx.now.mono) {
            match task {
                Task::Due(reader) => consumer.move_due(reader, cx),
                Task::Resume(reader) => consumer.resume(reader),
                Task::Sweep(reader) => consumer.sweep(reader, cx),
                Task::Prolong => {
                    // What is held elsewhere by now has not been prolonged for a while.
                    consumer.unite(hand, cx);
                    consumer.prolong(hand, cx);
                    consumer.agenda.plan(cx.now.mono + PROLONG, Task::Prolong, cx);
                }
                Task::Stop if consumer.stop == Some(Stop::Draining) => consumer.close(hand, cx),
                // What was not said by now stays unsaid: what is held is found when its time is over.
                Task::Stop => return self.remove(sub, cx),
            }
        }
        consumer.agenda.arm(cx);
        self.subs.mark(sub);
    }

    // ---- once per burst ----

    pub(crate) fn has_dirty(&self) -> bool {
        self.subs.has_marked()
    }

    /// Tells brokers what became of messages, and asks for more.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        while let Some(sub) = self.subs.next_marked() {
            let Some((consumer, hand)) = self.subs.split_mut(sub) else { continue };
            consumer.unite(hand, cx);
            consumer.move_told(cx);
            consumer.speak(cx);
            consumer.window.iter_mut().for_each(|window| window.update(cx.now.mono));
            consumer.ask(cx);
            if consumer.has_stopped() {
                self.remove(sub, cx);
            }
        }
    }

    // ---- the end ----

    /// Ends them all; no new ones.
    pub(crate) fn stop(&mut self, grace: Duration, cx: &mut Cx<'_>) {
        for sub in self.subs.close() {
            // It exists: it was just listed.
            let _ = self.unsubscribe(sub, grace, cx);
        }
    }

    /// The time for last words is over, everywhere.
    pub(crate) fn abandon(&mut self, cx: &mut Cx<'_>) {
        self.subs.ids().into_iter().for_each(|sub| self.remove(sub, cx));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.subs.is_empty()
    }

    fn remove(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some(mut consumer) = self.subs.remove_with_deliveries(sub) else { return };
        (0..consumer.readers.len()).for_each(|at| consumer.stop_telling(at, cx));
        for reader in &consumer.readers {
            self.subs.note_unconfirmed(reader.unconfirmed(), consumer.spec.list.name(), reader.session.endpoint(), cx);
        }
        cx.timers.remove(consumer.agenda.timer());
        for broker in consumer.readers.iter().filter_map(|reader| reader.broker) {
            cx.effect(Effect::CloseReader { sub, broker });
        }
        if self.subs.is_empty() {
            self.bells.close(cx);
        }
        cx.event(Event::Unsubscribed { sub });
    }

    // ---- inside ----

    pub(super) fn reader_mut(&mut self, sub: SubId, broker: BrokerId) -> Option<&mut Reader> {
        self.subs.get_mut(sub)?.readers.iter_mut().find(|reader| reader.broker == Some(broker))
    }

    fn readers_of(&mut self, broker: BrokerId) -> impl Iterator<Item = &mut Reader> {
        let readers = self.subs.iter_mut().flat_map(|(_, consumer)| &mut consumer.readers);
        readers.filter(move |reader| reader.broker == Some(broker))
    }
}

impl Consumer {
    fn new(id: SubId, spec: ListSub, leases: Leases, cx: &mut Cx<'_>) -> Self {
        Self {
            id,
            spec,
            leases,
            readers: Vec::new(),
            credit: Credit::default(),
            window: None,
            agenda: Agenda::new(cx.timers.register(Timer::List(id))),
            stop: None,
        }
    }

    fn reader_index(&self, broker: BrokerId) -> Option<u32> {
        self.readers.iter().position(|reader| reader.broker == Some(broker)).and_then(|at| u32::try_from(at).ok())
    }

    /// The grace is over: what is in hand is given back.
    fn close(&mut self, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        self.stop = Some(Stop::Closing);
        self.agenda.plan(cx.now.mono + FLUSH_TIMEOUT, Task::Stop, cx);
        for id in deliveries_of(hand, self.id) {
            if let Some(held) = hand.remove(id) {
                self.let_go(id, held, What::Back, false, cx);
            }
        }
    }

    /// Whether it has ended, and every broker that can be reached has heard it.
    fn has_stopped(&self) -> bool {
        self.stop.is_some() && self.credit.held() == 0 && self.readers.iter().all(Reader::is_done)
    }

    pub(super) fn command(&self, at: u32, command: crate::command::Command, answer: ListTag, cx: &mut Cx<'_>) {
        if let Some(broker) = self.readers.get(at as usize).and_then(|reader| reader.broker) {
            cx.effect(Effect::Command { broker, command, route: Route::List(self.id, answer) });
        }
    }
}

impl InFlight for Held {
    fn sub(&self) -> SubId {
        self.sub
    }
}

impl Held {
    pub(super) fn new(sub: SubId, reader: u32, place: Place, bytes: u64) -> Self {
        Self { sub, reader, place, bytes, started: false }
    }
}

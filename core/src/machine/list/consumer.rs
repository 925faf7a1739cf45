//! The subscriptions to list queues. Each reads from every broker, with a bounded number of messages in flight.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::lease::{Leases, Names, RENEW_INTERVAL};
use super::notifications::Notifications;
use super::reader::Reader;
use super::settle::Action;
use crate::effect::{Client, Cx, Effect, ListTag, Route, Timer};
use crate::id::{BrokerId, DeliveryId, Slab, SubId};
use crate::list::ListSub;
use crate::op::{Prefetch, Rejected, Stale, Verdict};
use crate::output::Event;
use crate::reply::Reply;
use crate::rng::{Purpose, Rng, Seed};
use crate::session::{
    Agenda, Contact, Credit, FLUSH_TIMEOUT, InFlight, Stop, Subscriptions, Tally, Throttle, Window, deliveries_of,
};
use crate::time::Mono;

/// All subscriptions to list queues, with their in-flight messages.
#[derive(Debug)]
pub(crate) struct Lists {
    pub(super) subs: Subscriptions<Consumer, Held>,
    tags: Rng,
    phases: Rng,
    pub(super) notifications: Notifications,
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
    pub(super) tally: Tally,
    /// Spreads the periodic commands of the queue's consumers over time.
    pub(super) phases: Rng,
}

/// A scheduled task of a subscription. The number is the index of a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// Look for due messages, and move them to the queue.
    Due(u32),
    /// End the backoff after an error reply.
    Resume(u32),
    /// Send a heartbeat, and look for the messages of dead consumers.
    Sweep(u32),
    /// Requeue the messages of leases that have expired.
    Requeue(u32),
    /// Renew the leases of in-flight messages.
    Renew,
    /// Advance the shutdown to its next phase.
    Stop,
}

/// An in-flight message.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) sub: SubId,
    pub(super) reader: u32,
    pub(super) location: Location,
    pub(super) bytes: u64,
    /// A handler has started on the message.
    started: bool,
}

/// Where an in-flight message is stored.
#[derive(Clone, Debug)]
pub(super) enum Location {
    /// On its broker, under one of these lease keys. This is the default, so that a consumer crash loses nothing.
    Leased(Names),
    /// Only in this process (`at_most_once`).
    Local(Bytes),
    /// The lease was lost, and another consumer may have the message.
    Lost,
}

impl Lists {
    /// This machine's part of the subscription and delivery id space.
    const PART: u8 = 1;

    /// `name` identifies this process in connection names.
    pub(crate) fn new(seed: Seed, name: &str) -> Self {
        Self {
            subs: Subscriptions::part(Self::PART),
            tags: Rng::new(seed, Purpose::ListTags),
            phases: Rng::new(seed, Purpose::ListPhases),
            notifications: Notifications::new(name),
        }
    }

    pub(crate) fn subscribe(&mut self, spec: ListSub, cx: &mut Cx<'_>) -> Result<SubId, Rejected<ListSub>> {
        if let Some(why) = self.subs.refuse(spec.in_flight, &cx.config.limits) {
            return Err(Rejected { why, given: spec });
        }
        let leases = Leases::new(self.tags.next_u64());
        let id = self.subs.insert_with(|id| Consumer::new(id, spec, leases, self.phases.fork(), cx));
        let contacts = self.subs.contacts();
        if let Some((consumer, deliveries)) = self.subs.split_mut(id) {
            consumer.agenda.plan(cx.now.mono + RENEW_INTERVAL, Task::Renew, cx);
            for (broker, contact) in contacts {
                consumer.on_broker_ready(broker, &contact, deliveries, cx);
            }
        }
        self.subs.mark(id);
        Ok(id)
    }

    /// Ends a subscription. Running handlers may finish within `grace`; then their messages are released.
    pub(crate) fn unsubscribe(&mut self, sub: SubId, grace: Duration, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        if consumer.stop.is_none() {
            consumer.stop = Some(Stop::Draining);
            if grace.is_zero() {
                consumer.close(deliveries, cx);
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

    pub(crate) fn cut_grace(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        if let Some(consumer) = self.subs.get_mut(sub).filter(|consumer| consumer.stop == Some(Stop::Draining)) {
            consumer.agenda.plan_only(cx.now.mono, Task::Stop, cx);
        }
    }

    /// Whether the subscription belongs to this machine.
    pub(crate) fn has(&self, sub: SubId) -> bool {
        self.subs.contains(sub)
    }

    /// Whether the delivery belongs to this machine and is in flight.
    pub(crate) fn holds(&self, delivery: DeliveryId) -> bool {
        self.subs.deliveries().contains(delivery)
    }

    /// Starts the handler timeout of a delivery.
    pub(crate) fn started(&mut self, delivery: DeliveryId, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let sub = self.subs.sub_of(delivery).ok_or(Stale)?;
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = deliveries.get_mut(delivery).ok_or(Stale)?;
        if !core::mem::replace(&mut held.started, true) {
            let until = cx.now.mono + consumer.spec.handler_timeout;
            consumer.agenda.start(
                until,
                delivery,
                consumer.credit.held(),
                |delivery| deliveries.contains(delivery),
                cx,
            );
        }
        Ok(())
    }

    pub(crate) fn settle(
        &mut self,
        id: DeliveryId,
        verdict: Verdict,
        confirm: bool,
        cx: &mut Cx<'_>,
    ) -> Result<(), Stale> {
        let sub = self.subs.sub_of(id).ok_or(Stale)?;
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = deliveries.remove(id).ok_or(Stale)?;
        let what = match verdict {
            Verdict::Done | Verdict::Answer(_) => Action::Done,
            Verdict::Retry { after, .. } => Action::Retry(after.unwrap_or(consumer.spec.retry_after)),
            Verdict::Reject { .. } => Action::Rejected,
            Verdict::Release { .. } => Action::Release,
        };
        consumer.queue_settlement(id, held, what, confirm, cx);
        self.subs.mark(sub);
        Ok(())
    }

    pub(crate) fn set_prefetch(&mut self, sub: SubId, prefetch: Prefetch, now: Mono) -> Result<(), Stale> {
        let consumer = self.subs.mark(sub).ok_or(Stale)?;
        Window::configure(&mut consumer.window, prefetch, consumer.credit.held(), now);
        Ok(())
    }

    pub(crate) fn throttle(&mut self, sub: SubId, throttle: Throttle) {
        if let Some(window) = self.subs.mark(sub).and_then(|consumer| consumer.window.as_mut()) {
            window.throttle(throttle);
        }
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

    #[cfg(feature = "metrics")]
    pub(crate) fn tally_mut(&mut self, sub: SubId) -> Option<&mut Tally> {
        Some(&mut self.subs.get_mut(sub)?.tally)
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn in_flight_of(&self, sub: SubId) -> Option<u32> {
        Some(self.subs.get(sub)?.credit.held())
    }

    pub(crate) fn unconfirmed(&self) -> u64 {
        self.subs.unconfirmed()
    }

    // ---- broker events ----

    pub(crate) fn on_broker_ready(&mut self, broker: BrokerId, contact: Contact, cx: &mut Cx<'_>) {
        let (consumers, deliveries) = self.subs.split_all_mut();
        for consumer in consumers {
            consumer.on_broker_ready(broker, &contact, deliveries, cx);
        }
        self.subs.add_contact(broker, contact);
        self.subs.mark_all();
    }

    pub(crate) fn on_broker_unready(&mut self, broker: BrokerId, now: Mono) {
        self.subs.remove_contact(broker);
        self.readers_of(broker).for_each(|reader| reader.session.on_unready(now));
        self.subs.mark_all();
    }

    /// Records that a broker has left the fleet or rejoined it.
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
        self.notifications.forget(broker);
        for (_, consumer) in self.subs.iter_mut() {
            if let Some(at) = consumer.readers.iter().position(|reader| reader.broker == Some(broker)) {
                consumer.detach(at, cx);
            }
        }
    }

    /// Whether no subscription knows of messages that are left on the broker.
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

    pub(crate) fn on_answer(&mut self, sub: SubId, broker: BrokerId, tag: ListTag, reply: &Reply, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        let Some(at) = consumer.reader_index(broker) else { return };
        match tag {
            ListTag::Read => consumer.on_read(at, reply, deliveries, cx),
            ListTag::Settle(number) => consumer.on_settled(at, number, reply, cx),
            ListTag::Renew(number) => consumer.on_renewed(at, number, reply, deliveries, cx),
            ListTag::Due => consumer.on_due(at, reply, cx),
            ListTag::Delayed | ListTag::Overdue => consumer.on_checked(at, tag, reply, cx),
            ListTag::Notifications => {
                let is_setting_known = self.notifications.on_setting(broker, reply, cx);
                consumer
                    .readers
                    .get_mut(at as usize)
                    .into_iter()
                    .for_each(|reader| reader.sweep.is_setting_known = is_setting_known);
            }
            ListTag::Heartbeat => consumer.on_heartbeat(at, reply, cx),
            ListTag::Leave => consumer.readers.get_mut(at as usize).into_iter().for_each(|of| of.recovery.on_left()),
            ListTag::Scan => consumer.on_scanned(at, reply, cx),
            ListTag::Recovered => consumer.on_recovered(at, reply, cx),
            ListTag::OldClient => consumer.on_old_client(at, reply, deliveries, cx),
        }
        self.subs.mark(sub);
    }

    /// Handles a command that will get no reply. `sent` says whether it was written to the socket.
    pub(crate) fn on_orphan(&mut self, sub: SubId, broker: BrokerId, tag: ListTag, sent: bool, cx: &mut Cx<'_>) {
        let Some(consumer) = self.subs.get_mut(sub) else { return };
        let Some(at) = consumer.reader_index(broker) else { return };
        consumer.on_orphan(at, tag, sent, cx);
        self.subs.mark(sub);
    }

    pub(crate) fn on_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        while let Some(delivery) = consumer.agenda.next_overdue(cx.now.mono, |of| deliveries.contains(of)) {
            cx.event(Event::Overdue { sub, delivery });
        }
        while let Some(task) = consumer.agenda.next_due(cx.now.mono) {
            match task {
                Task::Due(reader) => consumer.check_due(reader, cx),
                Task::Resume(reader) => consumer.resume(reader),
                Task::Sweep(reader) => consumer.sweep(reader, cx),
                Task::Requeue(reader) => consumer.requeue_expired(reader, cx),
                Task::Renew => {
                    // Move leases to their store's new address first: they could not be renewed at the old one.
                    consumer.follow_moved_stores(deliveries, cx);
                    consumer.renew(deliveries, cx);
                    consumer.agenda.plan(cx.now.mono + RENEW_INTERVAL, Task::Renew, cx);
                }
                Task::Stop if consumer.stop == Some(Stop::Draining) => consumer.close(deliveries, cx),
                // Unsent settlements are dropped. Other consumers requeue these messages when their leases expire.
                Task::Stop => return self.remove(sub, cx),
            }
        }
        consumer.agenda.arm(cx);
        self.subs.mark(sub);
    }

    // ---- flush ----

    pub(crate) fn has_dirty(&self) -> bool {
        self.subs.has_marked()
    }

    /// Sends queued settlements and new reads.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        while let Some(sub) = self.subs.next_marked() {
            let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { continue };
            consumer.follow_moved_stores(deliveries, cx);
            consumer.move_notified(cx);
            consumer.send_settlements(cx);
            consumer.window.iter_mut().for_each(|window| window.update(cx.now.mono));
            consumer.send_reads(cx);
            consumer.leave_registries(cx);
            if consumer.has_stopped() {
                self.remove(sub, cx);
            }
        }
    }

    // ---- shutdown ----

    /// Ends all subscriptions and refuses new ones.
    pub(crate) fn stop(&mut self, grace: Duration, cx: &mut Cx<'_>) {
        for sub in self.subs.close() {
            // Cannot fail: the id was just listed.
            let _ = self.unsubscribe(sub, grace, cx);
        }
    }

    /// Removes all subscriptions without waiting for their settlements.
    pub(crate) fn abandon(&mut self, cx: &mut Cx<'_>) {
        self.subs.ids().into_iter().for_each(|sub| self.remove(sub, cx));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.subs.is_empty()
    }

    fn remove(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some(mut consumer) = self.subs.remove_with_deliveries(sub) else { return };
        (0..consumer.readers.len()).for_each(|at| consumer.fail_confirmations(at, cx));
        for reader in &consumer.readers {
            self.subs.note_unconfirmed(reader.unconfirmed(), consumer.spec.list.name(), reader.session.endpoint(), cx);
        }
        cx.timers.remove(consumer.agenda.timer());
        for broker in consumer.readers.iter().filter_map(|reader| reader.broker) {
            cx.effect(Effect::CloseReader { sub, broker });
        }
        if self.subs.is_empty() {
            self.notifications.close(cx);
        }
        cx.event(Event::Unsubscribed { sub });
    }

    // ---- lookups ----

    pub(super) fn reader_mut(&mut self, sub: SubId, broker: BrokerId) -> Option<&mut Reader> {
        self.subs.get_mut(sub)?.readers.iter_mut().find(|reader| reader.broker == Some(broker))
    }

    fn readers_of(&mut self, broker: BrokerId) -> impl Iterator<Item = &mut Reader> {
        let readers = self.subs.iter_mut().flat_map(|(_, consumer)| &mut consumer.readers);
        readers.filter(move |reader| reader.broker == Some(broker))
    }
}

impl Consumer {
    fn new(id: SubId, spec: ListSub, leases: Leases, phases: Rng, cx: &mut Cx<'_>) -> Self {
        Self {
            id,
            spec,
            leases,
            readers: Vec::new(),
            credit: Credit::default(),
            window: None,
            agenda: Agenda::new(cx.timers.register(Timer::List(id))),
            stop: None,
            tally: Tally::default(),
            phases,
        }
    }

    fn reader_index(&self, broker: BrokerId) -> Option<u32> {
        self.readers.iter().position(|reader| reader.broker == Some(broker)).and_then(|at| u32::try_from(at).ok())
    }

    /// Ends the grace period and releases the in-flight messages.
    fn close(&mut self, deliveries: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        self.stop = Some(Stop::Closing);
        self.agenda.plan(cx.now.mono + FLUSH_TIMEOUT, Task::Stop, cx);
        for id in deliveries_of(deliveries, self.id) {
            if let Some(held) = deliveries.remove(id) {
                self.queue_settlement(id, held, Action::Release, false, cx);
            }
        }
    }

    /// Whether the subscription is stopping and every reachable broker has confirmed its settlements.
    fn has_stopped(&self) -> bool {
        self.stop.is_some() && self.credit.held() == 0 && self.readers.iter().all(Reader::is_done)
    }

    pub(super) fn command(&self, at: u32, command: crate::command::Command, tag: ListTag, cx: &mut Cx<'_>) {
        if let Some(broker) = self.readers.get(at as usize).and_then(|reader| reader.broker) {
            cx.effect(Effect::Command { broker, command, route: Route::List(self.id, tag) });
        }
    }
}

impl InFlight for Held {
    fn sub(&self) -> SubId {
        self.sub
    }
}

impl Held {
    pub(super) fn new(sub: SubId, reader: u32, location: Location, value: &[u8]) -> Self {
        Self { sub, reader, location, bytes: value.len() as u64, started: false }
    }
}

//! The serving side of request-reply. Each service reads from every broker, with a bounded number of requests in
//! flight.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::census::FIRST_CENSUS;
use super::server_session::{Action, ServerSession, Settlement};
use crate::call::{Serve, envelope};
use crate::effect::{Client, Cx, Effect, ServeTag, Timer};
use crate::id::{BrokerId, DeliveryId, Slab, SubId};
use crate::key::Key;
use crate::op::{Prefetch, Rejected, Settled, Stale, Verdict};
use crate::output::{Event, Warning};
use crate::reply::Reply;
use crate::rng::{Purpose, Rng, Seed};
use crate::session::{
    Agenda, Contact, Counted, Credit, FLUSH_TIMEOUT, InFlight, Stop, Subscriptions, Tally, Throttle, WarningLimit,
    Window, deliveries_of,
};
use crate::time::Mono;

/// All services that this process serves, with their in-flight requests.
#[derive(Debug)]
pub(crate) struct Servers {
    pub(super) subs: Subscriptions<Server, Held>,
    /// The name of this process.
    me: Arc<str>,
    /// Numbers the held lists of this process.
    holders: u64,
    phases: Rng,
}

/// One service.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) id: SubId,
    pub(super) spec: Serve,
    pub(super) sessions: Vec<ServerSession>,
    pub(super) credit: Credit,
    /// The total size of the in-flight requests.
    pub(super) held_bytes: usize,
    pub(super) window: Option<Window>,
    pub(super) agenda: Agenda<Task>,
    pub(super) stop: Option<Stop>,
    /// Spreads the periodic commands of the service's servers over time.
    pub(super) phases: Rng,
    invalid_request_warnings: WarningLimit<10>,
    tally: Tally,
}

/// A scheduled task of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// Poll this broker again, after a backoff or while there is no credit.
    Poll(BrokerId),
    /// Count the servers on this broker, and look for dead ones.
    Census(BrokerId),
    /// Advance the shutdown to its next phase.
    Stop,
}

/// An in-flight request.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) sub: SubId,
    pub(super) broker: BrokerId,
    /// The request as it was read, which identifies it in the held list.
    pub(super) request: Bytes,
    pub(super) reply_to: Key,
    /// The caller's id for the call.
    pub(super) id: Option<String>,
    pub(super) since: Mono,
    /// A handler has started on the request.
    started: bool,
}

impl Servers {
    /// This machine's part of the subscription and delivery id space.
    const PART: u8 = 2;

    /// `me` is the server name in replies.
    pub(crate) fn new(seed: Seed, me: Arc<str>) -> Self {
        Self { subs: Subscriptions::part(Self::PART), me, holders: 0, phases: Rng::new(seed, Purpose::ServePhases) }
    }

    pub(crate) fn subscribe(&mut self, spec: Serve, cx: &mut Cx<'_>) -> Result<SubId, Rejected<Serve>> {
        if let Some(why) = self.subs.refuse(spec.in_flight, &cx.config.limits) {
            return Err(Rejected { why, given: spec });
        }
        let id = self.subs.insert_with(|id| Server::new(id, spec, self.phases.fork(), cx));
        for (broker, contact) in self.subs.contacts() {
            self.contact(id, broker, &contact, cx);
        }
        self.subs.mark(id);
        Ok(id)
    }

    /// Ends a service. Running handlers may finish within `grace`; then their requests are released.
    pub(crate) fn unsubscribe(&mut self, sub: SubId, grace: Duration, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let server = self.subs.get_mut(sub).ok_or(Stale)?;
        if server.stop.is_none() {
            server.stop = Some(Stop::Draining);
            server.agenda.plan(cx.now.mono + grace, Task::Stop, cx);
            for state in server.sessions.iter().filter(|state| state.is_reading()) {
                cx.effect(Effect::Unblock { sub, broker: state.broker });
            }
        }
        self.subs.mark(sub);
        Ok(())
    }

    pub(crate) fn cut_grace(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        if let Some(server) = self.subs.get_mut(sub).filter(|server| server.stop == Some(Stop::Draining)) {
            server.agenda.plan_only(cx.now.mono, Task::Stop, cx);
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
        let (server, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = deliveries.get_mut(delivery).ok_or(Stale)?;
        if !core::mem::replace(&mut held.started, true) {
            let until = cx.now.mono + server.spec.handler_timeout;
            server.agenda.start(until, delivery, server.credit.held(), |delivery| deliveries.contains(delivery), cx);
        }
        Ok(())
    }

    pub(crate) fn settle(
        &mut self,
        id: DeliveryId,
        verdict: &Verdict,
        confirm: bool,
        cx: &mut Cx<'_>,
    ) -> Result<(), Stale> {
        let sub = self.subs.sub_of(id).ok_or(Stale)?;
        let (server, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = deliveries.remove(id).ok_or(Stale)?;
        let empty = "".into();
        let most = cx.config.limits.body_bytes;
        let too_large = match verdict {
            // The broker would never accept the reply, so send the caller an error.
            Verdict::Answer(content) if envelope::size(content) > most as usize => {
                Some(format!("the reply is larger than {most} bytes (the server's limits.body_bytes)"))
            }
            _ => None,
        };
        let result = match verdict {
            Verdict::Answer(content) => Some(too_large.as_deref().map_or(Ok(content), Err)),
            Verdict::Done => Some(Ok(&empty)),
            Verdict::Retry { reason, .. } | Verdict::Reject { reason } => Some(Err(&**reason)),
            Verdict::Release { .. } => None,
        };
        let what = result.map_or(Action::Release, |result| {
            let took = cx.now.mono.since(held.since);
            let reply = envelope::reply(cx.now.wall, &self.me, took, held.id.as_deref(), result);
            Action::Answer(held.reply_to.clone(), reply)
        });
        server.queue_settlement(held, what, confirm.then_some(id), cx);
        self.subs.mark(sub);
        Ok(())
    }

    pub(crate) fn set_prefetch(&mut self, sub: SubId, prefetch: Prefetch, now: Mono) -> Result<(), Stale> {
        let server = self.subs.mark(sub).ok_or(Stale)?;
        Window::configure(&mut server.window, prefetch, server.credit.held(), now);
        Ok(())
    }

    pub(crate) fn throttle(&mut self, sub: SubId, throttle: Throttle) {
        if let Some(server) = self.subs.mark(sub)
            && server.window.as_mut().is_some_and(|window| window.throttle(throttle))
        {
            // A poll finds the requests that have arrived during the pause.
            server.sessions.iter_mut().for_each(|state| state.found = true);
        }
    }

    /// The subscription and the broker of an unsettled delivery.
    #[cfg(feature = "std")]
    pub(crate) fn origin(&self, delivery: DeliveryId) -> Option<(SubId, Option<BrokerId>)> {
        let held = self.subs.deliveries().get(delivery)?;
        Some((held.sub, Some(held.broker)))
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
        for sub in self.subs.ids() {
            self.contact(sub, broker, &contact, cx);
            self.subs.mark(sub);
        }
        self.subs.add_contact(broker, contact);
    }

    /// Starts or resumes reading a service's requests from a broker.
    fn contact(&mut self, sub: SubId, broker: BrokerId, contact: &Contact, cx: &mut Cx<'_>) {
        let Some(server) = self.subs.get_mut(sub) else { return };
        server.agenda.plan_only(cx.now.mono + FIRST_CENSUS, Task::Census(broker), cx);
        if let Some(state) = server.sessions.iter_mut().find(|state| state.broker == broker) {
            return state.on_ready(contact);
        }
        self.holders += 1;
        let name: Arc<str> = format!("{}.{}", self.me, self.holders).into();
        cx.effect(Effect::OpenReader {
            sub,
            broker,
            name: format!("flota.{name}:{}", server.spec.service.name()).into(),
        });
        server.sessions.push(ServerSession::new(broker, contact, &name, &server.spec.service));
    }

    pub(crate) fn on_broker_unready(&mut self, broker: BrokerId, now: Mono) {
        self.subs.remove_contact(broker);
        self.sessions_of(broker).for_each(|state| state.session.on_unready(now));
        self.subs.mark_all();
    }

    /// Forgets a broker. Handlers of its requests may finish, but their replies are lost.
    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.subs.remove_contact(broker);
        for (_, server) in self.subs.iter_mut() {
            if let Some(at) = server.sessions.iter().position(|state| state.broker == broker) {
                let state = server.sessions.remove(at);
                server.credit.unreserve(state.reserved());
                state.fail_confirmations(cx);
            }
        }
        self.subs.mark_all();
    }

    /// Whether no service knows of requests that are left on the broker.
    pub(crate) fn is_drained(&self, broker: BrokerId) -> bool {
        let mut sessions =
            self.subs.iter().flat_map(|(_, server)| &server.sessions).filter(|state| state.broker == broker);
        sessions.all(ServerSession::is_drained) && self.subs.deliveries().iter().all(|(_, held)| held.broker != broker)
    }

    pub(crate) fn on_reader_ready(&mut self, sub: SubId, broker: BrokerId) {
        if let Some(state) = self.state(sub, broker) {
            state.session.on_read_ready();
            self.subs.mark(sub);
        }
    }

    pub(crate) fn on_reader_lost(&mut self, sub: SubId, broker: BrokerId, client: Option<Client>) {
        if let Some(state) = self.state(sub, broker) {
            state.session.on_read_lost(client);
            self.subs.mark(sub);
        }
    }

    pub(crate) fn on_answer(&mut self, sub: SubId, broker: BrokerId, tag: ServeTag, reply: &Reply, cx: &mut Cx<'_>) {
        let Some((server, deliveries)) = self.subs.split_mut(sub) else { return };
        let Some(at) = server.sessions.iter().position(|state| state.broker == broker) else { return };
        match tag {
            ServeTag::Requests => server.on_requests(at, reply, deliveries, cx),
            ServeTag::Settle(number) => server.on_settled(at, number, reply, cx),
            ServeTag::Check => server.on_checked(at, reply, cx),
            ServeTag::Heartbeat => server.on_heartbeat(at, reply),
            ServeTag::Census => server.on_census(at, reply, cx),
            ServeTag::Recovered => server.on_recovered(at, reply, cx),
            ServeTag::Requeued => server.on_requeued(at, reply, cx),
        }
        self.subs.mark(sub);
    }

    /// Handles a command that will get no reply. `sent` says whether it was written to the socket.
    pub(crate) fn on_orphan(&mut self, sub: SubId, broker: BrokerId, tag: ServeTag, sent: bool) {
        let Some(server) = self.subs.get_mut(sub) else { return };
        if let Some(state) = server.sessions.iter_mut().find(|state| state.broker == broker) {
            server.credit.unreserve(state.on_orphan(tag, sent));
        }
        self.subs.mark(sub);
    }

    pub(crate) fn on_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((server, deliveries)) = self.subs.split_mut(sub) else { return };
        while let Some(delivery) = server.agenda.next_overdue(cx.now.mono, |of| deliveries.contains(of)) {
            cx.event(Event::Overdue { sub, delivery });
        }
        while let Some(task) = server.agenda.next_due(cx.now.mono) {
            match task {
                Task::Poll(broker) => {
                    server
                        .sessions
                        .iter_mut()
                        .filter(|state| state.broker == broker)
                        .for_each(|state| state.backing_off = false);
                }
                Task::Census(broker) => {
                    if let Some(at) = server.sessions.iter().position(|state| state.broker == broker) {
                        server.take_census(at, cx);
                    }
                }
                Task::Stop if server.stop == Some(Stop::Draining) => {
                    server.stop = Some(Stop::Closing);
                    server.agenda.plan(cx.now.mono + FLUSH_TIMEOUT, Task::Stop, cx);
                    server.release_all(deliveries, cx);
                }
                // Unsent settlements are dropped. Other servers requeue the held list.
                Task::Stop => return self.remove(sub, cx),
            }
        }
        server.agenda.arm(cx);
        self.subs.mark(sub);
    }

    // ---- flush ----

    pub(crate) fn has_dirty(&self) -> bool {
        self.subs.has_marked()
    }

    /// Sends queued settlements and new reads.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        while let Some(sub) = self.subs.next_marked() {
            let Some((server, deliveries)) = self.subs.split_mut(sub) else { continue };
            server.send_settlements(deliveries, cx);
            server.window.iter_mut().for_each(|window| window.update(cx.now.mono));
            server.send_reads(cx);
            if server.has_stopped() {
                self.remove(sub, cx);
            }
        }
    }

    // ---- shutdown ----

    /// Ends all services and refuses new ones.
    pub(crate) fn stop(&mut self, grace: Duration, cx: &mut Cx<'_>) {
        for sub in self.subs.close() {
            // Cannot fail: the id was just listed.
            let _ = self.unsubscribe(sub, grace, cx);
        }
    }

    /// Removes all services without waiting for their settlements.
    pub(crate) fn abandon(&mut self, cx: &mut Cx<'_>) {
        self.subs.ids().into_iter().for_each(|sub| self.remove(sub, cx));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.subs.is_empty()
    }

    fn remove(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some(server) = self.subs.remove_with_deliveries(sub) else { return };
        cx.timers.remove(server.agenda.timer());
        for state in server.sessions {
            self.subs.note_unconfirmed(state.unconfirmed(), server.spec.service.name(), state.session.endpoint(), cx);
            cx.effect(Effect::CloseReader { sub, broker: state.broker });
            state.fail_confirmations(cx);
        }
        cx.event(Event::Unsubscribed { sub });
    }

    // ---- lookups ----

    fn state(&mut self, sub: SubId, broker: BrokerId) -> Option<&mut ServerSession> {
        self.subs.get_mut(sub)?.sessions.iter_mut().find(|state| state.broker == broker)
    }

    fn sessions_of(&mut self, broker: BrokerId) -> impl Iterator<Item = &mut ServerSession> {
        self.subs.iter_mut().flat_map(|(_, server)| &mut server.sessions).filter(move |state| state.broker == broker)
    }
}

impl Server {
    fn new(id: SubId, spec: Serve, phases: Rng, cx: &mut Cx<'_>) -> Self {
        Self {
            id,
            spec,
            sessions: Vec::new(),
            credit: Credit::default(),
            held_bytes: 0,
            window: None,
            agenda: Agenda::new(cx.timers.register(Timer::Serve(id))),
            stop: None,
            phases,
            invalid_request_warnings: WarningLimit::default(),
            tally: Tally::default(),
        }
    }

    /// Queues the settlement of a request and returns its credit.
    fn queue_settlement(&mut self, held: Held, what: Action, confirm: Option<DeliveryId>, cx: &mut Cx<'_>) {
        self.credit.on_settled();
        self.held_bytes -= held.request.len();
        if let Some(window) = &mut self.window {
            window.on_settled(held.request.len() as u64, cx.now.mono);
        }
        *(if what == Action::Release { &mut cx.stats.released } else { &mut cx.stats.answered }) += 1;
        self.tally.add(Counted::Acknowledged, u64::from(what != Action::Release));
        match self.sessions.iter_mut().find(|state| state.broker == held.broker) {
            Some(state) => state.settlements.push(Settlement { action: what, request: held.request, confirm }),
            None => confirm_settlement(confirm, Settled::Lost("the broker left the fleet".into()), cx),
        }
    }

    /// Releases the in-flight requests at the end of the grace period.
    fn release_all(&mut self, deliveries: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        for held in deliveries_of(deliveries, self.id).into_iter().filter_map(|id| deliveries.remove(id)) {
            self.queue_settlement(held, Action::Release, None, cx);
        }
    }

    /// Whether the service is stopping and every reachable broker has confirmed its settlements.
    fn has_stopped(&self) -> bool {
        self.stop.is_some() && self.credit.held() == 0 && self.sessions.iter().all(ServerSession::has_left)
    }

    /// Warns about an invalid request, at a limited rate.
    pub(super) fn warn(&mut self, what: String, cx: &mut Cx<'_>) {
        if self.invalid_request_warnings.admit(cx.now.mono) {
            let service = self.spec.service.name().into();
            cx.event(Event::Warning(Warning::Request { service, what }.into()));
        }
    }
}

impl InFlight for Held {
    fn sub(&self) -> SubId {
        self.sub
    }
}

impl Held {
    pub(super) fn new(sub: SubId, broker: BrokerId, request: Bytes, to: (Key, Option<String>), since: Mono) -> Self {
        Self { sub, broker, request, reply_to: to.0, id: to.1, since, started: false }
    }
}

/// Reports the result of a settlement, if the application asked for it.
pub(super) fn confirm_settlement(delivery: Option<DeliveryId>, result: Settled, cx: &mut Cx<'_>) {
    if let Some(delivery) = delivery {
        cx.event(Event::Settled { delivery, result });
    }
}

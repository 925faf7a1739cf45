//! Routes effects and replies between the state machines.
//!
//! The machines do not call each other. Each emits values of the closed `Effect` enum, which the engine routes until
//! the queue is empty. This keeps every machine readable and testable by itself.

use alloc::string::ToString;

use super::{Engine, Life};
use crate::effect::{Answered, Effect, Route};
use crate::id::{BrokerId, SubId};
use crate::machine::producer::SessionId;
use crate::mutant::Mutant;
use crate::output::Unready;
use crate::reply::{ErrorClass, Reply};
use crate::session::{Contact, Identity, Outage};

/// The maximum number of effects that one input may cause. Every effect makes progress, so reaching this limit means
/// that a bug has created a cycle.
const STEPS: usize = 1 << 24;

impl Engine {
    /// Routes effects until none is left. The queue is usually empty, and the inlined check is cheaper than a call.
    #[inline]
    pub(super) fn route(&mut self) {
        if !self.effects.is_empty() {
            self.route_all();
        }
    }

    fn route_all(&mut self) {
        let mut steps = 0;
        while let Some(effect) = self.effects.pop_front() {
            steps += 1;
            assert!(steps < STEPS, "effects go round in circles: {effect:?}");
            if self.life != Life::Stopped {
                self.carry(effect);
            }
        }
    }

    fn carry(&mut self, effect: Effect) {
        self.monitor_effect(&effect);
        match effect {
            Effect::Report(diagnostic) => self.diagnostics.push(*diagnostic),
            Effect::ConnectionFailed { broker, sub, why, since } => self.connection_failed(broker, sub, &why, since),
            Effect::Joined(broker) => self.on_joined(broker),
            Effect::Rejoined(broker) => {
                let (placement, mut cx) = self.lend_placement();
                placement.set_present(broker, true, &mut cx);
                self.consumers.set_departed(broker, false);
                self.lists.set_departed(broker, false);
                self.update_retiring(broker);
                let (departures, mut cx) = self.lend_departures();
                departures.remove_broker(broker, &mut cx);
                self.tell_why_no_sends(broker);
            }
            Effect::RedialEarly(broker) => {
                let (links, mut cx) = self.lend_links();
                links.redial_early(broker, &mut cx);
            }
            Effect::Left(broker) => {
                let (placement, mut cx) = self.lend_placement();
                placement.set_present(broker, cx.mutant(Mutant::DownKeepsRotation), &mut cx);
                let (producer, mut cx) = self.lend_producer();
                producer.unpark(broker, &mut cx);
                let (departures, mut cx) = self.lend_departures();
                departures.leave(broker, &mut cx);
                self.consumers.set_departed(broker, true);
                self.lists.set_departed(broker, true);
                self.update_retiring(broker);
            }
            Effect::AskIdentity(broker) => {
                let (links, mut cx) = self.lend_links();
                links.ask_identity(broker, &mut cx);
            }
            Effect::Identity(broker, same) => {
                let (fleet, mut cx) = self.lend_fleet();
                fleet.on_identity(broker, same, &mut cx);
            }
            Effect::Moved(broker) => {
                let Some(to) = self.brokers.fleet.address(broker).cloned() else { return };
                let access = self.access_of(&to);
                let (links, mut cx) = self.lend_links();
                links.move_to(broker, to, access, &mut cx);
            }
            Effect::Restarted(broker) => {
                let (links, mut cx) = self.lend_links();
                links.restart(broker, &mut cx);
            }
            Effect::Review(broker) => {
                let (links, mut cx) = self.lend_links();
                links.review(broker, &mut cx);
            }
            Effect::Forget(broker) => self.on_forget(broker),
            Effect::LoggedIn(broker) => self.on_logged_in(broker),
            Effect::CheckStore(broker) => {
                let (links, mut cx) = self.lend_links();
                links.check_store(broker, &mut cx);
            }
            Effect::Ready(broker) => self.on_ready(broker),
            Effect::Unready(broker, why) => self.on_unready(broker, why),
            Effect::Replica(broker, replica) => self.on_replica(broker, *replica),
            Effect::Room(broker, room) => {
                let (placement, mut cx) = self.lend_placement();
                placement.on_room(broker, room, &mut cx);
            }
            Effect::Crowded(broker, crowded) => {
                let (placement, mut cx) = self.lend_placement();
                placement.on_crowded(broker, crowded, &mut cx);
            }
            Effect::Memory(broker, full) => {
                let news = self.brokers.placement.is_memory_full(broker) != full;
                let (placement, mut cx) = self.lend_placement();
                placement.on_memory(broker, full, &mut cx);
                if full && self.config.is_mutant(Mutant::OomStopsReads) {
                    self.consumers.on_broker_unready(broker, self.now.mono);
                }
                if full {
                    let (producer, mut cx) = self.lend_producer();
                    producer.unpark(broker, &mut cx);
                    producer.reclaim(broker, &mut cx);
                }
                // A draining broker gets no sends in either case, so the change is not reported.
                if news && !self.brokers.draining.is_marked(broker) {
                    let (fleet, mut cx) = self.lend_fleet();
                    fleet.on_memory(broker, full, &mut cx);
                }
            }
            Effect::ReaderReady { sub: SubId::NOTIFICATIONS, broker, pushes } => {
                let database = self.brokers.links.database(broker);
                let (lists, mut cx) = self.lend_lists();
                lists.on_bell_ready(broker, pushes, database, &mut cx);
            }
            Effect::ReaderReady { sub, broker, .. } if sub.replicas().is_some() => {
                self.on_session_ready(SessionId { broker, replicas: sub.replicas().unwrap_or(0) });
            }
            // `ConnectionFailed` has already reported this, as it does a failed dial.
            Effect::ReaderLost { sub, .. } if sub.replicas().is_some() => {}
            // The notification connection is reopened. Until then, list consumers poll for due messages.
            Effect::ReaderLost { sub: SubId::NOTIFICATIONS, .. } => {}
            Effect::ReaderReady { sub, broker, .. } if self.lists.has(sub) => self.lists.on_reader_ready(sub, broker),
            Effect::ReaderReady { sub: SubId::CALLER, broker, .. } => self.caller.on_reader_ready(broker),
            Effect::ReaderReady { sub, broker, .. } if self.servers.has(sub) => {
                self.servers.on_reader_ready(sub, broker);
            }
            Effect::ReaderReady { sub: SubId::BROADCAST, broker, .. } => self.broadcasts.on_reader_ready(broker),
            Effect::ReaderLost { sub: SubId::BROADCAST, broker, .. } => self.broadcasts.on_reader_lost(broker),
            Effect::ReaderReady { sub, broker, .. } => self.consumers.on_reader_ready(sub, broker),
            Effect::Pushed { broker, what } => {
                let (lists, mut cx) = self.lend_lists();
                lists.on_pushed(broker, &what, &mut cx);
            }
            Effect::ReaderLost { sub, broker, client } if self.lists.has(sub) => {
                self.lists.on_reader_lost(sub, broker, client);
            }
            Effect::ReaderLost { sub: SubId::CALLER, broker, .. } => {
                let (caller, mut cx) = self.lend_caller();
                caller.on_reader_lost(broker, &mut cx);
            }
            Effect::ReaderLost { sub, broker, client } if self.servers.has(sub) => {
                self.servers.on_reader_lost(sub, broker, client);
            }
            Effect::ReaderLost { sub, broker, client } => self.consumers.on_reader_lost(sub, broker, client),
            Effect::OpenReader { sub, broker, name } => {
                let (links, mut cx) = self.lend_links();
                links.open_reader(sub, broker, name, &mut cx);
            }
            Effect::CloseReader { sub, broker } => {
                let (links, mut cx) = self.lend_links();
                links.close_reader(sub, broker, &mut cx);
            }
            Effect::Command { broker, command, route } => {
                let (links, mut cx) = self.lend_links();
                links.send(broker, command, route, &mut cx);
            }
            Effect::ReaderCommand { sub, broker, command, route } => {
                let (links, mut cx) = self.lend_links();
                links.send_reader(sub, broker, command, route, &mut cx);
            }
            Effect::Unblock { sub, broker } => {
                let (links, mut cx) = self.lend_links();
                links.unblock(sub, broker, &mut cx);
            }
            Effect::Orphan { broker, route, sent } => self.on_orphan(broker, route, sent),
            Effect::Repeated(op) => self.lend_producer().0.on_repeated(op),
            Effect::Draining(broker, marked) => self.on_draining(broker, marked),
            Effect::Duplicate(broker, finding) => self.on_duplicate(broker, finding),
            Effect::Listed(listed) => self.on_listed(&listed.0, listed.1),
            Effect::Visit(visit) => self.visit(visit.0, visit.1),
            Effect::Visited(visit) => self.follow_roster(|bootstrap, cx| bootstrap.on_visited(visit.0, visit.1, cx)),
            Effect::Ended(sub) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.remove(sub, &mut cx);
            }
        }
    }

    fn on_joined(&mut self, broker: BrokerId) {
        let Some(endpoint) = self.brokers.fleet.address(broker).cloned() else { return };
        let (placement, cx) = self.lend_placement();
        placement.join(broker, &endpoint.to_string(), &cx);
        self.consumers.on_broker_joined(broker);
        let access = self.access_of(&endpoint);
        let replicas = self.bootstrap.as_ref().map_or(0, |bootstrap| bootstrap.replicas_of(&endpoint));
        let (links, mut cx) = self.lend_links();
        links.open(broker, endpoint, access, &mut cx);
        links.expect_replicas(broker, if cx.mutant(Mutant::MissingReplicaIgnored) { 0 } else { replicas });
    }

    fn on_forget(&mut self, broker: BrokerId) {
        self.report_successor(broker);
        // Closing the connections of a live broker is no sign of a failover.
        if self.brokers.links.is_connected(broker) {
            let (producer, mut cx) = self.lend_producer();
            producer.remove_primary(broker, &mut cx);
        }
        let (links, mut cx) = self.lend_links();
        links.close(broker, &mut cx);
        let (departures, mut cx) = self.lend_departures();
        departures.remove_broker(broker, &mut cx);
        let (draining, mut cx) = self.lend_draining();
        draining.forget(broker, &mut cx);
        // Closing orphaned the broker's pending commands. Route those effects before the machines forget the broker.
        self.route();
        let (placement, mut cx) = self.lend_placement();
        placement.forget(broker, &mut cx);
        let (duplicates, mut cx) = self.lend_duplicates();
        duplicates.forget(broker, &mut cx);
        let (producer, mut cx) = self.lend_producer();
        producer.forget(broker, &mut cx);
        let (consumers, mut cx) = self.lend_consumers();
        consumers.forget(broker, &mut cx);
        let (lists, mut cx) = self.lend_lists();
        lists.forget(broker, &mut cx);
        let (caller, mut cx) = self.lend_caller();
        caller.forget(broker, &mut cx);
        let (servers, mut cx) = self.lend_servers();
        servers.forget(broker, &mut cx);
        let (broadcasts, mut cx) = self.lend_broadcasts();
        broadcasts.forget(broker, &mut cx);
        let (stalls, mut cx) = self.lend_stalls();
        stalls.forget(broker, &mut cx);
        self.brokers.retirements.remove(broker);
        let (fleet, mut cx) = self.lend_fleet();
        fleet.forget(broker, &mut cx);
    }

    fn on_ready(&mut self, broker: BrokerId) {
        let Some(facts) = self.brokers.links.facts(broker).cloned() else { return };
        let Some(at) = self.brokers.links.endpoint(broker).cloned() else { return };
        self.follow_roster(|bootstrap, _| bootstrap.on_ready(broker, at.clone(), &facts.store));
        let uptime = facts.uptime(self.now.mono);
        let mut identity = Identity::new(facts.store, facts.run_id.clone(), at.clone());
        let (fleet, mut cx) = self.lend_fleet();
        if !fleet.on_ready(broker, &facts.run_id, &mut cx) {
            return;
        }
        // Remove another address of the same server process before using this one, so that its readers move instead of
        // being duplicated.
        self.route();
        if !self.brokers.links.is_ready(broker) {
            return;
        }
        let retiring = self.is_retiring(broker);
        let (duplicates, mut cx) = self.lend_duplicates();
        duplicates.on_ready(broker, &mut identity, facts.started_ms, retiring, &mut cx);
        // A standby must not enter the rotation even for a moment.
        self.route();
        let (placement, mut cx) = self.lend_placement();
        placement.on_address(broker, &at.to_string(), identity.store_id(), &mut cx);
        placement.on_ready(broker, identity.store_id(), facts.clock_offset_ms, &mut cx);
        self.tell_why_no_sends(broker);
        let (producer, mut cx) = self.lend_producer();
        producer.on_ready(broker, at.clone(), facts.clock_offset_ms, &mut cx);
        producer.on_primary(broker, &identity, &facts.lineage, &mut cx);
        self.caller.on_broker_ready(broker, at);
        let (broadcasts, mut cx) = self.lend_broadcasts();
        broadcasts.on_broker_ready(broker, identity.clone(), &mut cx);
        let outage = Outage::new(self.now.mono, self.brokers.down_since.remove(broker), uptime);
        let mut contact = Contact::new(identity, facts.clock_offset_ms, facts.started_ms, facts.aof_enabled)
            .after(outage)
            .with_version(&facts.version)
            .with_key_prefix(self.key_prefix.clone());
        contact.set_departed(self.brokers.fleet.is_leaving(broker));
        let (consumers, mut cx) = self.lend_consumers();
        consumers.on_broker_ready(broker, contact.clone(), &mut cx);
        let (lists, mut cx) = self.lend_lists();
        lists.on_broker_ready(broker, contact.clone(), &mut cx);
        let (servers, mut cx) = self.lend_servers();
        servers.on_broker_ready(broker, contact, &mut cx);
        if let Some((announcer, mut cx)) = self.lend_announcer() {
            announcer.on_ready(broker, &facts.run_id, &mut cx);
        }
    }

    /// Reports that a broker is still draining or out of memory, if that was its last known state. It has become ready
    /// but gets no sends except probes, so a plain `Ready` event would mislead.
    fn tell_why_no_sends(&mut self, broker: BrokerId) {
        let (marked, full) = (self.brokers.draining.is_marked(broker), self.brokers.placement.is_memory_full(broker));
        let (fleet, mut cx) = self.lend_fleet();
        if marked {
            fleet.on_draining(broker, true, &mut cx);
        } else if full {
            fleet.on_memory(broker, true, &mut cx);
        }
    }

    /// Handles a broker's report of whether it is marked as draining.
    fn on_draining(&mut self, broker: BrokerId, marked: bool) {
        let (draining, mut cx) = self.lend_draining();
        if !draining.note(broker, marked, &mut cx) {
            return;
        }
        let (placement, mut cx) = self.lend_placement();
        let draining = marked && !cx.mutant(Mutant::DrainKeepsRotation);
        placement.on_draining(broker, draining, &mut cx);
        self.update_retiring(broker);
        if marked {
            let (producer, mut cx) = self.lend_producer();
            producer.unpark(broker, &mut cx);
        } else {
            let (fleet, mut cx) = self.lend_fleet();
            fleet.on_draining(broker, false, &mut cx);
        }
        self.tell_why_no_sends(broker);
    }

    fn on_unready(&mut self, broker: BrokerId, why: Unready) {
        if self.brokers.down_since.get(broker).is_none() {
            self.brokers.down_since.insert(broker, self.now.mono);
        }
        if !(self.brokers.links.is_connected(broker) && self.config.is_mutant(Mutant::RefusingKept)) {
            let (placement, mut cx) = self.lend_placement();
            placement.on_unready(broker, &mut cx);
        }
        let is_connected = self.brokers.links.is_connected(broker);
        let (producer, mut cx) = self.lend_producer();
        producer.unpark(broker, &mut cx);
        if !is_connected {
            producer.on_disconnected(broker, &mut cx);
        }
        self.consumers.on_broker_unready(broker, self.now.mono);
        self.lists.on_broker_unready(broker, self.now.mono);
        self.servers.on_broker_unready(broker, self.now.mono);
        let (caller, mut cx) = self.lend_caller();
        caller.on_broker_unready(broker, &mut cx);
        let (broadcasts, mut cx) = self.lend_broadcasts();
        broadcasts.on_broker_unready(broker, &mut cx);
        let is_restart = !is_connected && self.brokers.links.was_restarted(broker);
        match self.lend_announcer() {
            Some((announcer, _)) if is_restart => announcer.on_reconnecting(),
            Some((announcer, mut cx)) => announcer.on_unready(&why, &mut cx),
            None => {}
        }
        let address = self.brokers.links.endpoint(broker).cloned();
        self.follow_roster(|bootstrap, cx| bootstrap.on_unready(broker, address.as_ref(), &why, cx.now.mono));
        let (fleet, mut cx) = self.lend_fleet();
        fleet.on_unready(broker, why, &mut cx);
        self.update_listing();
        let (duplicates, mut cx) = self.lend_duplicates();
        duplicates.on_unready(broker, &mut cx);
    }

    pub(super) fn on_answer(&mut self, Answered { broker, route, reply }: Answered) {
        self.monitor_reply(broker, route, &reply);
        match route {
            Route::Op(op) => {
                let (producer, mut cx) = self.lend_producer();
                let stored = producer.on_reply(op, broker, reply, &mut cx);
                if stored && self.brokers.placement.is_memory_full(broker) {
                    self.effects.push_back(Effect::Memory(broker, false));
                }
            }
            Route::Replicated(replicas, tag) => self.on_session_reply(SessionId { broker, replicas }, tag, reply),
            Route::Register(topic) => {
                // On a full broker, send one waiting message as a probe. The others go to other brokers.
                let full = self.brokers.placement.is_memory_full(broker);
                let (producer, mut cx) = self.lend_producer();
                let sent = producer.on_registered(topic, broker, &reply, if full { 1 } else { usize::MAX }, &mut cx);
                if full && sent {
                    let (placement, mut cx) = self.lend_placement();
                    placement.on_memory(broker, true, &mut cx);
                }
            }
            Route::Trim(topic, partition) => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_trimmed(topic, partition, broker, &reply, &mut cx);
            }
            Route::Reclaim => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_reclaim_reply(broker, Some(&reply), &mut cx);
            }
            Route::Journal => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_mark(broker, &reply, &mut cx);
            }
            Route::Memory if matches!(&reply, Reply::Error(error) if error.class() == ErrorClass::Oom) => {
                let (producer, mut cx) = self.lend_producer();
                producer.reclaim(broker, &mut cx);
            }
            Route::Duplicate(tag) => {
                let (duplicates, mut cx) = self.lend_duplicates();
                duplicates.on_answer(broker, tag, &reply, &mut cx);
            }
            Route::Draining => {
                let (draining, mut cx) = self.lend_draining();
                draining.on_answer(broker, &reply, &mut cx);
            }
            Route::Roster(tag) => self.follow_roster(|bootstrap, cx| bootstrap.on_poll_reply(broker, tag, &reply, cx)),
            Route::Admission(tag) => self.on_admission_reply(broker, tag, &reply),
            Route::Receipt(lost) => self.on_receipt(lost, &reply),
            Route::Consumer(sub, answer) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.on_answer(sub, broker, answer, reply, &mut cx);
            }
            Route::List(sub, answer) => {
                let (lists, mut cx) = self.lend_lists();
                lists.on_answer(sub, broker, answer, &reply, &mut cx);
            }
            Route::Ask(call) => {
                if !matches!(reply, Reply::Error(_)) && self.brokers.placement.is_memory_full(broker) {
                    self.effects.push_back(Effect::Memory(broker, false));
                }
                let (caller, mut cx) = self.lend_caller();
                caller.on_stored(call, broker, &reply, &mut cx);
            }
            Route::Replies => {
                let (caller, mut cx) = self.lend_caller();
                caller.on_replies(broker, &reply, &mut cx);
            }
            Route::Serve(sub, asked) => {
                let (servers, mut cx) = self.lend_servers();
                servers.on_answer(sub, broker, asked, &reply, &mut cx);
            }
            Route::Broadcast(question) => {
                let (broadcasts, mut cx) = self.lend_broadcasts();
                broadcasts.on_answer(broker, question, &reply, &mut cx);
            }
            Route::Memory if !matches!(reply, Reply::Error(_)) => {
                if self.brokers.placement.is_memory_full(broker) {
                    self.effects.push_back(Effect::Memory(broker, false));
                }
            }
            Route::Listeners => {
                if let Some((announcer, mut cx)) = self.lend_announcer() {
                    announcer.on_listeners(&reply, &mut cx);
                }
                self.update_listing();
            }
            Route::Announcer => {
                if let Some((announcer, mut cx)) = self.lend_announcer() {
                    announcer.on_pong(&reply, &mut cx);
                }
                self.update_listing();
            }
            Route::Own(_) | Route::Memory | Route::Discard => {}
        }
    }

    pub(super) fn on_orphan(&mut self, broker: BrokerId, route: Route, sent: bool) {
        match route {
            Route::Op(op) => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_orphan(op, broker, sent, &mut cx);
            }
            Route::Replicated(replicas, tag) => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_session_orphan(SessionId { broker, replicas }, tag, sent, &mut cx);
            }
            Route::Consumer(sub, answer) => {
                let (consumers, mut cx) = self.lend_consumers();
                consumers.on_orphan(sub, broker, answer, &mut cx);
            }
            Route::List(sub, answer) => {
                let (lists, mut cx) = self.lend_lists();
                lists.on_orphan(sub, broker, answer, sent, &mut cx);
            }
            Route::Ask(call) => {
                let (caller, mut cx) = self.lend_caller();
                caller.on_orphan(call, broker, sent, &mut cx);
            }
            Route::Replies => self.caller.on_unread(broker),
            Route::Serve(sub, asked) => self.servers.on_orphan(sub, broker, asked, sent),
            Route::Broadcast(question) => {
                let (broadcasts, mut cx) = self.lend_broadcasts();
                broadcasts.on_orphan(broker, question, &mut cx);
            }
            Route::Register(topic) => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_unregistered(topic, broker, &mut cx);
            }
            Route::Reclaim => {
                let (producer, mut cx) = self.lend_producer();
                producer.on_reclaim_reply(broker, None, &mut cx);
            }
            // The next failed dial asks again.
            Route::Receipt(lost) => drop(self.brokers.retirements.remove(lost)),
            // These need no retry: the announcer notices the missing reply, the producer trims again after another
            // thousand messages, and timers repeat the queries.
            Route::Trim(..)
            | Route::Journal
            | Route::Draining
            | Route::Roster(_)
            | Route::Admission(_)
            | Route::Duplicate(_)
            | Route::Announcer
            | Route::Listeners
            | Route::Own(_)
            | Route::Memory
            | Route::Discard => {}
        }
    }
}

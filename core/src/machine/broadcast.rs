//! The listening side of broadcast. The producer stores a published message in the channel's stream on one broker, and
//! every listener reads that stream on every broker with `XREAD`.
//!
//! Streams are used in place of `PUBLISH` so that a message survives a lost connection or a broker that is not
//! discovered yet, and so that no server disconnects a slow listener.
//!
//! A listener has no state on any broker. [`listener`] keeps its [`cursor`] in each store and the message ids that it
//! has [`seen`]. [`reader`] reads all channels of the process with one command per broker.
//!
//! # Limits
//!
//! Before Redis 7.0 a server does not count added entries, so a gap is reported without a count. Messages that a broker
//! lost before they were read are reported as possibly missed. Messages can be missed without a report on a broker
//! whose clock jumped forward between the listener's start and their first contact, or that lost all data after that
//! start and then ran with a clock that was behind.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

#[cfg(any(test, feature = "mutants"))]
mod audit;
mod cursor;
mod listener;
mod reader;
mod seen;

use alloc::sync::Arc;
use alloc::vec::Vec;

use self::listener::Listener;
use self::reader::Reader;
use crate::effect::{BroadcastTag, Cx, Effect};
use crate::id::{BrokerId, ListenerId, Slab, SubId, Table};
use crate::op::{Listen, RejectReason, Rejected, Stale};
use crate::reply::Reply;
use crate::rng::Seed;
use crate::session::{Identity, StoreMatch};

/// All listeners and their read connections.
#[derive(Debug)]
pub(crate) struct Broadcasts {
    listeners: Slab<ListenerId, Listener>,
    /// One for each broker that has been ready and is not forgotten.
    readers: Table<BrokerId, Reader>,
    /// Brokers that may need a command in the next flush.
    dirty: Vec<BrokerId>,
    /// The client name of the read connections.
    name: Arc<str>,
    seed: Seed,
    stopping: bool,
}

impl Broadcasts {
    pub(crate) fn new(seed: Seed, process: &str) -> Self {
        let name = alloc::format!("flota.{process}:broadcast").into();
        Self { listeners: Slab::new(), readers: Table::default(), dirty: Vec::new(), name, seed, stopping: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    pub(crate) fn listen(&mut self, spec: Listen, cx: &mut Cx<'_>) -> Result<ListenerId, Rejected<Listen>> {
        let why = if self.stopping {
            Some(RejectReason::Stopping)
        } else if spec.channel.keeps().is_none() {
            Some(RejectReason::NotAChannel)
        } else if spec.most == Some(0) {
            Some(RejectReason::NoCredit)
        } else if self.listeners.len() >= cx.config.limits.subscriptions as usize {
            Some(RejectReason::TooManySubscriptions)
        } else {
            None
        };
        if let Some(why) = why {
            return Err(Rejected { why, given: spec });
        }
        let seed = self.seed;
        let id = self.listeners.insert_with(|id| Listener::new(id, spec, seed, cx.now.mono));
        let Some(listener) = self.listeners.get_mut(id) else { return Ok(id) };
        for (broker, reader) in self.readers.iter() {
            listener.attach(broker, &reader.server, |_| false, cx);
            if reader.ready {
                listener.await_answer(broker);
            }
            cx.effect(Effect::OpenReader { sub: SubId::BROADCAST, broker, name: self.name.clone() });
        }
        listener.report_if_listening(cx);
        self.mark_all();
        Ok(id)
    }

    /// Ends a listener immediately. It has no state on the brokers to clean up.
    pub(crate) fn unlisten(&mut self, id: ListenerId, cx: &mut Cx<'_>) -> Result<(), Stale> {
        self.listeners.remove(id).ok_or(Stale)?;
        if self.listeners.is_empty() {
            for (broker, reader) in self.readers.iter_mut() {
                reader.close();
                cx.effect(Effect::CloseReader { sub: SubId::BROADCAST, broker });
            }
        }
        Ok(())
    }

    /// Records that the application has taken this many delivered messages.
    pub(crate) fn taken(&mut self, id: ListenerId, messages: u32) {
        let resumes = self.listeners.get_mut(id).is_some_and(|listener| listener.taken(messages));
        if resumes {
            self.readers.iter_mut().for_each(|(_, reader)| reader.needs_new_read = true);
            self.mark_all();
        }
    }

    pub(crate) fn stop(&mut self, cx: &mut Cx<'_>) {
        self.stopping = true;
        let all: Vec<ListenerId> = self.listeners.keys().collect();
        for id in all {
            let _ = self.unlisten(id, cx);
        }
    }

    // ---- broker events ----

    pub(crate) fn on_broker_ready(&mut self, broker: BrokerId, server: Identity, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else {
            self.readers.insert(broker, Reader::new(broker, server.clone(), cx));
            return self.attach(broker, &server, cx);
        };
        reader.ready = true;
        let is_other = reader.server.compare(&server) != StoreMatch::Same;
        reader.server = server.clone();
        if is_other {
            // The connection leads to the old store.
            reader.close();
            cx.effect(Effect::CloseReader { sub: SubId::BROADCAST, broker });
        }
        self.attach(broker, &server, cx);
    }

    fn attach(&mut self, broker: BrokerId, server: &Identity, cx: &mut Cx<'_>) {
        let readers = &self.readers;
        let is_left = |other: BrokerId| other != broker && readers.get(other).is_none_or(|reader| !reader.ready);
        for (_, listener) in self.listeners.iter_mut() {
            listener.attach(broker, server, is_left, cx);
        }
        if !self.listeners.is_empty() {
            cx.effect(Effect::OpenReader { sub: SubId::BROADCAST, broker, name: self.name.clone() });
        }
        self.mark(broker);
    }

    /// Records that the command connection is down. The read connection may still work.
    pub(crate) fn on_broker_unready(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.ready = false;
        }
        self.listeners.iter_mut().for_each(|(_, listener)| listener.answered(broker, cx));
    }

    /// Another live server has this broker's store id: its readers no longer follow the id to other brokers.
    pub(crate) fn mark_cloned(&mut self, broker: BrokerId) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.server.mark_cloned();
        }
        self.listeners.iter_mut().for_each(|(_, listener)| listener.mark_cloned(broker));
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.remove(broker) {
            cx.timers.remove(reader.timer);
        }
        for (_, listener) in self.listeners.iter_mut() {
            listener.detach(broker);
            listener.answered(broker, cx);
        }
    }

    /// Whether no unread messages are known on the broker.
    pub(crate) fn is_drained(&self, broker: BrokerId) -> bool {
        self.listeners.is_empty() || self.readers.get(broker).is_none_or(|reader| reader.found_nothing)
    }

    pub(crate) fn on_reader_ready(&mut self, broker: BrokerId) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.connected = true;
            self.listeners.iter_mut().for_each(|(_, listener)| listener.require_verification(broker));
            self.mark(broker);
        }
    }

    pub(crate) fn on_reader_lost(&mut self, broker: BrokerId) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.close();
        }
    }

    pub(crate) fn on_answer(&mut self, broker: BrokerId, tag: BroadcastTag, reply: &Reply, cx: &mut Cx<'_>) {
        match tag {
            BroadcastTag::Begin(number) => self.on_inspected(broker, number, true, reply, cx),
            BroadcastTag::Inspect(number) => self.on_inspected(broker, number, false, reply, cx),
            BroadcastTag::Read => self.on_read(broker, reply, cx),
        }
        self.mark(broker);
    }

    /// Repeats a command that will get no reply. The read connection may still be up, because an inspection can use
    /// either connection.
    pub(crate) fn on_orphan(&mut self, broker: BrokerId, tag: BroadcastTag, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        match tag {
            BroadcastTag::Read => reader.lose_read(),
            BroadcastTag::Begin(number) | BroadcastTag::Inspect(number) => {
                let asked = reader.asked.remove(&number).unwrap_or_default();
                self.inspect_again(broker, number, asked, cx);
            }
        }
        self.mark(broker);
    }

    /// Ends a backoff, or starts the periodic verification of cursors.
    pub(crate) fn on_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.listeners.iter_mut().for_each(|(_, listener)| listener.inspect_refused(broker));
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.backing_off = false;
        }
        self.verify_periodically(broker, cx);
        self.mark(broker);
    }

    /// Sends the commands that are needed after a burst of inputs.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        while let Some(broker) = self.dirty.pop() {
            if let Some(reader) = self.readers.get_mut(broker) {
                reader.dirty = false;
            }
            self.drive(broker, cx);
        }
    }

    pub(crate) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    fn mark(&mut self, broker: BrokerId) {
        if let Some(reader) = self.readers.get_mut(broker)
            && !core::mem::replace(&mut reader.dirty, true)
        {
            self.dirty.push(broker);
        }
    }

    fn mark_all(&mut self) {
        for (broker, reader) in self.readers.iter_mut() {
            if !core::mem::replace(&mut reader.dirty, true) {
                self.dirty.push(broker);
            }
        }
    }
}

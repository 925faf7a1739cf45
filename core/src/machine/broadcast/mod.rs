//! Broadcast: what is published to a channel lies in one stream of one broker, and every listener reads that stream on
//! every broker.
//!
//! Nothing of a listener is on any broker. It remembers where it has come to in each data set ([`place`]) and which
//! messages it has had ([`seen`]); [`listener`] keeps both for one subscription. All channels of a process are read on one
//! connection per broker, by one command that waits for news of any of them ([`reader`]).
//!
//! This file is the face towards the engine. Publishing is the producer's business.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

#[cfg(any(test, feature = "mutants"))]
mod audit;
mod listener;
mod place;
mod reader;
mod seen;

use alloc::sync::Arc;
use alloc::vec::Vec;

use self::listener::Listener;
use self::reader::Reader;
use crate::effect::{BroadcastTag, Cx, Effect};
use crate::id::{BrokerId, ListenerId, Slab, SubId, Table};
use crate::op::{Listen, Reject, Rejected, Stale};
use crate::reply::Reply;
use crate::rng::Seed;
use crate::session::{Identity, StoreMatch};

/// All listeners, and the connections on which they listen.
#[derive(Debug)]
pub(crate) struct Broadcasts {
    listeners: Slab<ListenerId, Listener>,
    /// Every broker that was in contact and is not forgotten.
    readers: Table<BrokerId, Reader>,
    /// Brokers where there may be something to ask.
    dirty: Vec<BrokerId>,
    /// The name of the connections.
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
            Some(Reject::Stopping)
        } else if spec.channel.keeps().is_none() {
            Some(Reject::NotAChannel)
        } else if spec.most == Some(0) {
            Some(Reject::NoCredit)
        } else if self.listeners.len() >= cx.config.limits.subscriptions as usize {
            Some(Reject::TooManySubscriptions)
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
            listener.meet(broker, &reader.server, |_| false, cx);
            if reader.ready {
                listener.await_answer(broker);
            }
            cx.effect(Effect::OpenReader { sub: SubId::BROADCAST, broker, name: self.name.clone() });
        }
        listener.tell_if_listening(cx);
        self.mark_all();
        Ok(id)
    }

    /// Ends a listener at once: there is nothing of it anywhere else.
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

    /// The application has taken this many of the messages that were handed to it.
    pub(crate) fn taken(&mut self, id: ListenerId, messages: u32) {
        let resumes = self.listeners.get_mut(id).is_some_and(|listener| listener.taken(messages));
        if resumes {
            self.readers.iter_mut().for_each(|(_, reader)| reader.news = true);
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

    // ---- what brokers do ----

    pub(crate) fn on_broker_ready(&mut self, broker: BrokerId, server: Identity, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else {
            self.readers.insert(broker, Reader::new(broker, server.clone(), cx));
            return self.meet(broker, &server, cx);
        };
        reader.ready = true;
        let is_other = reader.server.compare(&server) != StoreMatch::Same;
        reader.server = server.clone();
        if is_other {
            // The connection leads to what is gone.
            reader.close();
            cx.effect(Effect::CloseReader { sub: SubId::BROADCAST, broker });
        }
        self.meet(broker, &server, cx);
    }

    fn meet(&mut self, broker: BrokerId, server: &Identity, cx: &mut Cx<'_>) {
        let readers = &self.readers;
        let is_left = |other: BrokerId| other != broker && readers.get(other).is_none_or(|reader| !reader.ready);
        for (_, listener) in self.listeners.iter_mut() {
            listener.meet(broker, server, is_left, cx);
        }
        if !self.listeners.is_empty() {
            cx.effect(Effect::OpenReader { sub: SubId::BROADCAST, broker, name: self.name.clone() });
        }
        self.mark(broker);
    }

    /// The command lane is down. The readers' connection may go on.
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
            listener.part(broker);
            listener.answered(broker, cx);
        }
    }

    /// Whether nothing is known to be left to read on a broker.
    pub(crate) fn is_drained(&self, broker: BrokerId) -> bool {
        self.listeners.is_empty() || self.readers.get(broker).is_none_or(|reader| reader.found_nothing)
    }

    pub(crate) fn on_reader_ready(&mut self, broker: BrokerId) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.connected = true;
            self.listeners.iter_mut().for_each(|(_, listener)| listener.doubt(broker));
            self.mark(broker);
        }
    }

    pub(crate) fn on_reader_lost(&mut self, broker: BrokerId) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.close();
        }
    }

    pub(crate) fn on_answer(&mut self, broker: BrokerId, question: BroadcastTag, reply: &Reply, cx: &mut Cx<'_>) {
        match question {
            BroadcastTag::Begin(number) => self.on_look(broker, number, true, reply, cx),
            BroadcastTag::Look(number) => self.on_look(broker, number, false, reply, cx),
            BroadcastTag::Read => self.on_read(broker, reply, cx),
            BroadcastTag::Wake => self.on_woken(broker, reply),
        }
        self.mark(broker);
    }

    /// No answer will come, and it is asked again. That says nothing of the readers' connection: a look may have been on its
    /// way on the other one.
    pub(crate) fn on_orphan(&mut self, broker: BrokerId, question: BroadcastTag, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        match question {
            BroadcastTag::Read => reader.lose_read(),
            BroadcastTag::Wake => {}
            BroadcastTag::Begin(number) | BroadcastTag::Look(number) => {
                let asked = reader.asked.remove(&number).unwrap_or_default();
                self.look_anew(broker, number, asked, cx);
            }
        }
        self.mark(broker);
    }

    /// The rest after a refusal is over, or it is time for a look.
    pub(crate) fn on_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.listeners.iter_mut().for_each(|(_, listener)| listener.look_at_refused(broker));
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.resting = false;
        }
        self.survey(broker, cx);
        self.mark(broker);
    }

    /// Decides what to ask, once per burst.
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

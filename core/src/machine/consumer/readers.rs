//! A subscription's readers, and how they follow stores as brokers appear, disappear and change address.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use super::crowd::Crowd;
use super::reader::Reader;
use super::{Consumer, Deliveries};
use crate::effect::{Cx, Effect};
use crate::id::{BrokerId, Table};
use crate::name::reader_name;
use crate::session::{Contact, Identity, StoreMatch};
use crate::time::Mono;

/// The most detached readers that are kept only for their settlements, in case their stores return.
const REMEMBERED: usize = 16;
/// The most stores whose unfinished recovery is remembered after their reader was replaced.
const UNRECOVERED: usize = 256;

/// A subscription's readers. Deliveries and tasks refer to a reader by its index, which is named `at` in this module
/// tree.
#[derive(Debug, Default)]
pub(super) struct Readers {
    all: Vec<Reader>,
    by_broker: Table<BrokerId, u32>,
    /// The stores that may hold entries under this consumer's name and have no reader. No other consumer would claim them.
    unrecovered: VecDeque<Identity>,
}

impl Readers {
    pub(super) fn get(&self, at: u32) -> Option<&Reader> {
        self.all.get(at as usize)
    }

    pub(super) fn get_mut(&mut self, at: u32) -> Option<&mut Reader> {
        self.all.get_mut(at as usize)
    }

    pub(super) fn index_of(&self, broker: BrokerId) -> Option<u32> {
        self.by_broker.get(broker).copied()
    }

    /// The reader that is attached to `broker`.
    pub(super) fn on(&self, broker: BrokerId) -> Option<&Reader> {
        self.get(self.index_of(broker)?)
    }

    pub(super) fn on_mut(&mut self, broker: BrokerId) -> Option<&mut Reader> {
        self.get_mut(self.index_of(broker)?)
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// All indices, for loops that need the whole consumer mutably.
    pub(super) fn indices(&self) -> Range<u32> {
        0..u32::try_from(self.all.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Reader> {
        self.all.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Reader> {
        self.all.iter_mut()
    }

    pub(super) fn indexed(&self) -> impl Iterator<Item = (&Reader, u32)> {
        self.all.iter().zip(0u32..)
    }

    /// The brokers that have a reader, with its index.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn attached(&self) -> impl Iterator<Item = (BrokerId, u32)> {
        self.by_broker.iter().map(|(broker, at)| (broker, *at))
    }

    fn position(&self, matches: impl Fn(&Reader) -> bool) -> Option<u32> {
        self.indexed().find(|(reader, _)| matches(reader)).map(|(_, at)| at)
    }

    /// A reader of this store whose broker is unavailable.
    fn stranded(&self, identity: &Identity) -> Option<u32> {
        self.position(|reader| !reader.session.is_ready() && reader.session.identity().shares_store(identity))
    }

    /// Adds a reader, reusing the index of a vacant or evicted one if possible.
    fn insert(&mut self, mut reader: Reader) -> u32 {
        if let Some(at) = self.unrecovered.iter().position(|store| store.shares_store(reader.session.identity())) {
            self.unrecovered.remove(at);
            reader.claims.start_recovery();
        }
        let at = self.position(Reader::is_vacant).or_else(|| self.evictable()).unwrap_or(self.indices().end);
        if let Some(old) = self.get(at).filter(|old| old.claims.is_recovering() || !old.outbox.is_empty()) {
            self.unrecovered.push_front(old.session.identity().clone());
            self.unrecovered.truncate(UNRECOVERED);
        }
        match self.get_mut(at) {
            Some(old) => *old = reader,
            None => self.all.push(reader),
        }
        at
    }

    /// The reader that has been down longest, if [`REMEMBERED`] detached readers hold nothing but settlements.
    fn evictable(&self) -> Option<u32> {
        let detached = || self.indexed().filter(|(reader, _)| reader.is_detached() && reader.held == 0);
        let (_, oldest) = detached().min_by_key(|(reader, _)| reader.session.down_since())?;
        (detached().count() >= REMEMBERED).then_some(oldest)
    }
}

impl Consumer {
    /// Attaches a reader to a broker that has become ready. If the store was known at another address, its reader is
    /// reused.
    pub(super) fn on_broker_ready(
        &mut self,
        broker: BrokerId,
        contact: &Contact,
        deliveries: &Deliveries,
        cx: &mut Cx<'_>,
    ) {
        if self
            .readers
            .on(broker)
            .is_some_and(|reader| reader.session.identity().compare(contact.identity()) == StoreMatch::Different)
        {
            self.detach(broker, cx);
            // The outstanding read belongs to the old store.
            cx.effect(Effect::CloseReader { sub: self.id, broker });
        }
        let known = self.readers.index_of(broker).or_else(|| self.readers.stranded(contact.identity()));
        let at = known.unwrap_or_else(|| self.readers.insert(Reader::new(contact, self.is_exclusive())));
        if let Some(before) = self.readers.get(at).and_then(|reader| reader.broker)
            && before != broker
        {
            // The store has moved, and its reader moves with it.
            self.detach_reader(before, cx);
            cx.effect(Effect::CloseReader { sub: self.id, broker: before });
        }
        self.readers.by_broker.insert(broker, at);
        self.gates.on_broker_ready(at);
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.broker = Some(broker);
        let has_missed_renewal = cx.now.mono.since(reader.session.down_since()) >= self.spec.claim_idle / 3;
        reader.session.on_ready(contact);
        reader.membership.on_broker_ready();
        reader.fetch.restart();
        reader.crowd = Crowd::default();
        reader.streams.on_broker_ready();
        reader.registration.on_broker_ready();
        if self.stop.is_none() {
            let name = reader_name(&self.name, self.spec.topic.name(), &self.spec.group).into();
            cx.effect(Effect::OpenReader { sub: self.id, broker, name });
        }
        self.register(at, deliveries, cx);
        if has_missed_renewal {
            self.renew_at(at, deliveries, cx);
        }
    }

    /// Detaches the reader of a broker that was removed or has a different store now. Outstanding commands count as
    /// lost, and settlements stay queued in case the store returns.
    pub(super) fn detach(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(at) = self.detach_reader(broker, cx) {
            self.abandon_confirmations(at, cx);
        }
    }

    /// Detaches a reader without failing the confirmations that the application waits for, and returns its index.
    fn detach_reader(&mut self, broker: BrokerId, cx: &mut Cx<'_>) -> Option<u32> {
        let at = self.readers.by_broker.remove(broker)?;
        self.lose_read(at, cx);
        self.on_take_orphan(at);
        self.on_claim_orphan(at, cx.now.mono);
        self.readers.get_mut(at)?.detach(cx.now.mono);
        Some(at)
    }

    /// Moves the messages and settlements of each reader whose store has moved to the reader at the new address.
    ///
    /// A store counts as moved once its old broker has left the fleet or has been unavailable for 30 s. Two brokers
    /// that were seen alive together are clones and are never merged, because they give equal entry ids to different
    /// messages.
    pub(super) fn merge_moved_readers(&mut self, deliveries: &mut Deliveries, now: Mono) {
        for from in self.readers.indices() {
            let is_left = |reader: &&Reader| reader.has_moved(now) && (reader.held > 0 || !reader.outbox.is_empty());
            let Some(left) = self.readers.get(from).filter(is_left) else { continue };
            let has_room = |reader: &Reader| reader.is_live() && reader.streams.len() >= left.streams.len();
            let Some(to) = self.readers.position(|reader| has_room(reader) && reader.shares_store(left)) else {
                continue;
            };
            for (_, held) in deliveries.iter_mut().filter(|(_, held)| held.sub == self.id && held.reader == from) {
                held.reader = to;
                held.queue = held.queue.map(|queue| queue.moved_to(to));
            }
            self.queues.move_all(from, to);
            let Ok([left, reader]) = self.readers.all.get_disjoint_mut([from as usize, to as usize]) else { continue };
            reader.held += core::mem::take(&mut left.held);
            reader.trim.absorb(&mut left.trim);
            reader.claims.absorb(&left.claims);
            reader.outbox.absorb(&mut left.outbox);
        }
    }
}

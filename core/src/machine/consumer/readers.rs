//! A subscription and its readers: brokers that come, go and are found again, reads that end, and reads that are lost.

use alloc::vec::Vec;
use core::ops::Range;

use super::reader::Reader;
use super::{Consumer, Held, Task};
use crate::command::Command;
use crate::effect::{Cx, Effect, TopicTag};
use crate::id::{BrokerId, DeliveryId, Slab, Table};
use crate::name::reader_name;
use crate::session::{Contact, Identity, StoreMatch};
use crate::time::Mono;

/// So many data sets are remembered that cannot be reached and have nothing in hand.
const REMEMBERED: usize = 16;

/// A subscription's readers. Deliveries and tasks refer to a reader by its index, which is named `at` in this module tree.
#[derive(Debug, Default)]
pub(super) struct Readers {
    all: Vec<Reader>,
    by_broker: Table<BrokerId, u32>,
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
    fn insert(&mut self, reader: Reader) -> u32 {
        let at = self.position(Reader::is_vacant).or_else(|| self.evictable()).unwrap_or(self.indices().end);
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
    /// A broker can be used (again). A data set that was known under another address is taken up where it was.
    pub(super) fn on_broker_ready(
        &mut self,
        broker: BrokerId,
        contact: &Contact,
        hand: &Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        if self
            .readers
            .on(broker)
            .is_some_and(|reader| reader.session.identity().compare(contact.identity()) == StoreMatch::Different)
        {
            self.detach(broker, cx);
            // Its read belongs to the data set that is gone.
            cx.effect(Effect::CloseReader { sub: self.id, broker });
        }
        let known = self.readers.index_of(broker).or_else(|| self.readers.stranded(contact.identity()));
        let at = known.unwrap_or_else(|| self.readers.insert(Reader::new(contact, self.is_exclusive())));
        if let Some(before) = self.readers.get(at).and_then(|reader| reader.broker)
            && before != broker
        {
            // The data set has moved: its reader moves along and leaves nothing at the old address.
            self.detach(before, cx);
            cx.effect(Effect::CloseReader { sub: self.id, broker: before });
        }
        self.readers.by_broker.insert(broker, at);
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.broker = Some(broker);
        reader.session.on_ready(contact);
        reader.membership.on_broker_ready();
        reader.fetch.restart();
        reader.streams.on_broker_ready();
        reader.registration.on_broker_ready();
        if self.stop.is_none() {
            let name = reader_name(&self.name, self.spec.topic.name(), &self.spec.group).into();
            cx.effect(Effect::OpenReader { sub: self.id, broker, name });
        }
        self.register(at, hand, cx);
    }

    /// The broker is gone, or another data set is behind its address. What was said to it is not answered any more; what
    /// was settled waits for the data set to come back.
    pub(super) fn detach(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(at) = self.readers.by_broker.remove(broker) else { return };
        self.lose_read(at, cx);
        self.on_claim_orphan(at, cx.now.mono);
        if let Some(reader) = self.readers.get_mut(at) {
            reader.detach(cx.now.mono);
        }
        self.stop_telling(at, cx);
    }

    /// What is left with readers whose data set has moved goes to those that read it elsewhere.
    pub(super) fn unite(&mut self, hand: &mut Slab<DeliveryId, Held>, now: Mono) {
        for from in self.readers.indices() {
            let is_left = |reader: &&Reader| reader.has_moved(now) && (reader.held > 0 || !reader.outbox.is_empty());
            let Some(left) = self.readers.get(from).filter(is_left) else { continue };
            let has_room = |reader: &Reader| reader.is_live() && reader.streams.len() >= left.streams.len();
            let Some(to) = self.readers.position(|reader| has_room(reader) && reader.shares_data(left)) else {
                continue;
            };

            for (_, held) in hand.iter_mut().filter(|(_, held)| held.sub == self.id && held.reader == from) {
                held.reader = to;
                held.line = held.line.map(|line| line.moved_to(to));
            }
            self.lines.move_all(from, to);
            let Ok([left, reader]) = self.readers.all.get_disjoint_mut([from as usize, to as usize]) else { continue };
            reader.held += core::mem::take(&mut left.held);
            reader.trim.absorb(&mut left.trim);
            reader.claims.absorb(&left.claims);
            reader.outbox.absorb(&mut left.outbox);
        }
    }

    /// While entries may be pending under this name that nobody holds: makes sure that the old connection takes no more,
    /// and claims them back before anything new is read. However often that is refused or lost, it comes round again.
    pub(super) fn recover(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.claims.is_recovering() || !reader.is_live() || self.stop.is_some() {
            return;
        }
        // A process that has ended took its connections with it, and the next one gives their numbers to others.
        if let Some(client) = reader.session.take_stale_client() {
            if client.is_of(reader.session.identity().run_id()) {
                self.command(at, Command::Kill(client.id), TopicTag::Kill, cx);
            } else {
                self.on_killed(at, false, cx);
            }
        }
        if self.claim_own(at) {
            // A read under way comes to its end first: a claim would take what its answer brings.
            self.wake(at, cx);
        }
    }

    /// Nobody is there any more under the old connection's name; or that is not known, and its read may go on blocking
    /// on the server, so there is more to look for when it must be over.
    pub(super) fn on_killed(&mut self, at: u32, certain: bool, cx: &mut Cx<'_>) {
        if !certain {
            let over = cx.now.mono + cx.config.timing.block + cx.config.timing.block_margin;
            self.plan(over, Task::Recover(at), cx);
        }
    }

    /// A command of this reader has no answer.
    pub(super) fn on_orphan(&mut self, at: u32, answer: TopicTag, cx: &mut Cx<'_>) {
        match answer {
            TopicTag::Read | TopicTag::Tail | TopicTag::Watch => self.lose_read(at, cx),
            TopicTag::Ensure => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.registration.on_ensure_orphan();
                }
            }
            TopicTag::Ack => self.on_ack_orphan(at, 1, cx),
            TopicTag::Acks(batches) => self.on_ack_orphan(at, batches, cx),
            TopicTag::Claim => self.on_claim_orphan(at, cx.now.mono),
            TopicTag::Survey(_) => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.scan.on_command_ended();
                }
            }
            TopicTag::Retry => self.on_retry_orphan(at, cx),
            TopicTag::Due => self.on_due_orphan(at),
            TopicTag::Tick => self.on_tick_orphan(at, cx.now.mono),
            TopicTag::Move(stream) => self.on_move_orphan(at, stream),
            TopicTag::Dead => self.on_dead_orphan(at),
            TopicTag::Release => self.on_release_orphan(at),
            TopicTag::Renew => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.outbox.on_renewal_ended();
                }
            }
            TopicTag::Leave => self.on_left(at, cx),
            TopicTag::Trim(_) => self.on_trim_orphan(at),
            TopicTag::Type(_) => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.registration.on_type_orphan();
                }
            }
            TopicTag::Kill => self.on_killed(at, false, cx),
            TopicTag::Reap
            | TopicTag::Rejoin
            | TopicTag::Name
            | TopicTag::Note
            | TopicTag::Once(_)
            | TopicTag::Meta => {}
        }
    }

    pub(super) fn plan(&mut self, at: Mono, task: Task, cx: &mut Cx<'_>) {
        self.agenda.insert((at, task));
        cx.timers.arm_no_later(self.timers.agenda, at);
    }

    pub(super) fn on_agenda(&mut self, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        while let Some((at, task)) = self.agenda.first().copied() {
            if at > cx.now.mono {
                cx.timers.arm(self.timers.agenda, at);
                return;
            }
            self.agenda.remove(&(at, task));
            match task {
                Task::Move(reader, stream) => self.on_move_time(reader, stream, cx),
                Task::Repeat(delivery) => {
                    if let Some(at) = hand.get(delivery).map(|held| held.reader) {
                        self.lapse(at, hand, cx);
                    }
                    self.repeat(delivery, hand, cx);
                }
                // Done with the next flush.
                Task::Lease(reader) => self.readers.get_mut(reader).into_iter().for_each(Reader::stir),
                Task::Due(reader) => self.on_due_time(reader, cx),
                Task::ResumeRetries(reader) => {
                    if let Some(reader) = self.readers.get_mut(reader) {
                        reader.outbox.resume_retries();
                    }
                }
                Task::Recover(reader) => self.lose_track(reader),
                Task::Trim(at) => self.on_trim_time(at, cx),
                Task::Recheck(reader) => self.on_recheck_time(reader, cx),
                Task::ResumeDeadLetters(reader) => {
                    if let Some(reader) = self.readers.get_mut(reader) {
                        reader.outbox.resume_dead_letters();
                    }
                }
                Task::Resume(reader) => self.on_resume_time(reader, cx),
            }
        }
    }
}

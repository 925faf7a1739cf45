//! Dealing credit: how much each broker may be asked for, so that what is in hand and what is asked for never exceed
//! `in_flight` together.
//!
//! `COUNT` counts per stream, so a read over s streams reserves s times its count until its answer is in.
//!
//! *Ample* credit, at least one for every stream of every broker: each reader has one read outstanding. A reader that
//! just found entries asks for all the credit it may have, which is self-clocking: while that read is in the air,
//! credit accumulates. One that has found all there was blocks with a share, then with the least, so that idle brokers tie
//! up nothing.
//!
//! What happens most concerns one reader. So a flush looks at those that something has happened to, and at all of them
//! only when it may concern any ([`News`]): with many brokers that would be most of what a message costs.
//!
//! *Scarce* credit: a blocked read would tie up what another broker could use. Readers wait with a plain `XREAD`, which
//! takes nothing, and fetch with what credit there is. In the order that loses no wake-up: note the end of the
//! streams, find that nothing is new for the group, wait for entries after that end. A wait in vain ends with a look at
//! the ends: a stream that was made anew under a clock that was set back goes on below the one that is waited for.

use alloc::vec::Vec;

use super::Consumer;
use super::reader::{Outstanding, Reader};
use crate::command::{By, Command, Eval, Read, ReadGroup};
use crate::effect::{Cx, TopicTag};
use crate::id::{DeliveryId, Slab};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::reply::{Reply, StreamId};
use crate::script::Script;

/// The most entries of one read: a reply of this many small ones is some megabytes.
pub(super) const MOST: u32 = 16_384;

/// What the last reads of a broker say about the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Appetite {
    /// Entries were found: there are probably more.
    Hungry,
    /// A look without waiting has found all there was.
    Curious,
    /// A whole blocking read found nothing.
    Idle,
}

/// How a reader waits while credit is scarce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Watch {
    /// Some streams may have entries: `clean` were asked in vain since `tails` was noted.
    Asking { tails: Option<Vec<StreamId>>, next: u16, clean: u16 },
    /// Nothing was new up to these ids.
    Watching(Vec<StreamId>),
    /// Nothing came after them: do the streams still end there?
    Checking(Vec<StreamId>),
}

impl Default for Watch {
    fn default() -> Self {
        Self::Asking { tails: None, next: 0, clean: 0 }
    }
}

impl Watch {
    /// Whether nothing was found when it was last asked.
    pub(super) fn found_nothing(&self) -> bool {
        matches!(self, Self::Watching(_) | Self::Checking(_))
    }
}

/// Which readers a flush has to look at, and what the last look at all of them has found.
#[derive(Debug)]
pub(super) struct News {
    /// Something has happened that may concern any of them.
    pub(super) all: bool,
    /// Something has happened to these alone.
    pub(super) some: Vec<u32>,
    /// Those that have no read under way and could have one.
    pub(super) idle: Vec<u32>,
    /// How many readers take part in reading, and how many streams they name.
    pub(super) active: u32,
    pub(super) streams: u32,
}

impl Default for News {
    fn default() -> Self {
        Self { all: true, some: Vec::new(), idle: Vec::new(), active: 0, streams: 0 }
    }
}

impl Consumer {
    /// Sends what a burst has made possible: verdicts, claims, reads.
    pub(super) fn flush(&mut self, hand: &Slab<DeliveryId, super::Held>, cx: &mut Cx<'_>) {
        self.update_window(cx.now.mono);
        if core::mem::take(&mut self.news.all) || self.stop.is_some() {
            self.look_at_all(hand, cx);
        } else {
            self.look_at_some(hand, cx);
        }
        if self.stop.is_some() {
            self.advance_stop(cx);
        } else {
            self.deal(cx);
        }
    }

    fn look_at_some(&mut self, hand: &Slab<DeliveryId, super::Held>, cx: &mut Cx<'_>) {
        let mut some = core::mem::take(&mut self.news.some);
        for at in some.drain(..) {
            self.readers.get_mut(at as usize).into_iter().for_each(|reader| reader.noted = false);
            self.flush_one(at, hand, cx);
            if self.readers.get(at as usize).is_some_and(Reader::could_read) && !self.news.idle.contains(&at) {
                self.news.idle.push(at);
            }
        }
        // Some have to be looked at again.
        some.append(&mut self.news.some);
        self.news.some = some;
    }

    fn look_at_all(&mut self, hand: &Slab<DeliveryId, super::Held>, cx: &mut Cx<'_>) {
        self.news.some.clear();
        self.readers.iter_mut().for_each(|reader| reader.noted = false);
        self.readers.iter_mut().for_each(|reader| reader.note_stalled(self.spec.in_flight));
        for at in 0..self.readers.len() {
            self.flush_one(u32::try_from(at).unwrap_or(u32::MAX), hand, cx);
        }
        let (mut active, mut streams) = (0, 0);
        self.news.idle.clear();
        for (reader, at) in self.readers.iter().zip(0u32..).filter(|(reader, _)| reader.reads_there()) {
            active += 1;
            streams += reader.read_width();
            if reader.read.is_none() {
                self.news.idle.push(at);
            }
        }
        (self.news.active, self.news.streams) = (active, streams);
    }

    fn flush_one(&mut self, at: u32, hand: &Slab<DeliveryId, super::Held>, cx: &mut Cx<'_>) {
        self.flush_verdicts(at, cx);
        self.recover(at, cx);
        self.flush_claims(at, hand, cx);
        // A claim may wait for credit, which comes from anywhere.
        if self.readers.get(at as usize).is_some_and(|reader| reader.is_recovering() || reader.wants_claims()) {
            self.note(at);
        }
    }

    /// Something has happened to one reader that concerns no other. In doubt it concerns all of them.
    pub(super) fn note(&mut self, at: u32) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        if !core::mem::replace(&mut reader.noted, true) {
            self.news.some.push(at);
        }
        // A lease may want something at any time, and copies of a message are asked for elsewhere.
        self.news.all |= self.is_exclusive() || self.once.is_some();
    }

    fn deal(&mut self, cx: &mut Cx<'_>) {
        let active = self.news.active;
        if active == 0 || (self.paused && !cx.mutant(Mutant::PausedReads)) {
            return;
        }
        let scarce = self.is_scarce();
        let count = self.readers.len();
        let first = self.deal_from % count;
        let mut idle = core::mem::take(&mut self.news.idle);
        idle.sort_unstable_by_key(|at| (*at as usize + count - first) % count);
        let streams = |at: &u32| self.readers.get(*at as usize).map_or(0, Reader::read_width);
        let mut waiting: u32 = idle.iter().map(streams).sum();
        let mut starving = false;
        for at in &idle {
            let Some(reader) = self.readers.get_mut(*at as usize).filter(|reader| !reader.is_recovering()) else {
                continue;
            };
            if reader.exclusive
                && let Some(retries) = reader.next_catch_up()
            {
                starving |= !self.ask_catch_up(*at, retries, cx);
            } else if scarce {
                self.ask_scarce(*at, cx);
            } else {
                let own = reader.read_width();
                waiting = waiting.saturating_sub(own);
                starving |= !self.ask_ample(*at, own, active, waiting, cx);
            }
        }
        idle.retain(|at| self.readers.get(*at as usize).is_some_and(|reader| reader.read.is_none()));
        self.news.idle = idle;
        if scarce || starving {
            self.wake_rich(scarce, cx);
        }
    }

    /// Ends reads that wait with more credit than they need while others have none, so that it is dealt anew.
    pub(super) fn wake_rich(&mut self, scarce: bool, cx: &mut Cx<'_>) {
        for at in 0..self.readers.len() {
            let Some(reader) = self.readers.get(at) else { continue };
            let least = if scarce { 0 } else { reader.read_width() };
            if reader.read.is_some_and(|read| read.reserved > least) {
                self.wake(u32::try_from(at).unwrap_or(u32::MAX), cx);
            }
        }
    }

    /// One read over all streams, if there is credit for it. `others` is the least that the other readers without a read
    /// need.
    fn ask_ample(&mut self, at: u32, own: u32, active: u32, others: u32, cx: &mut Cx<'_>) -> bool {
        let free = self.free();
        if free < own {
            return false;
        }
        // Half of the credit is for those who have found something: what waits gets the first entry that comes, and no more.
        let share = self.credit() / active / 2;
        let Some(appetite) = self.readers.get(at as usize).map(|reader| reader.appetite) else { return true };
        let (most, blocks) = match appetite {
            Appetite::Hungry | Appetite::Curious if active == 1 => (free, true),
            Appetite::Hungry => (free.saturating_sub(others), false),
            Appetite::Curious => (free.saturating_sub(others).min(share), true),
            Appetite::Idle => (own, true),
        };
        let Some(reader) = self.readers.get_mut(at as usize) else { return true };
        let count = (most.min(reader.most).min(reader.room) / own).max(1);
        let keys = reader.readable().map(|(key, _)| key.clone()).collect();
        self.deal_from = at as usize + 1;
        let reserved = if cx.mutant(Mutant::CreditNotReserved) { 0 } else { count * own };
        self.reserve(at, TopicTag::Read, reserved, blocks);
        self.read_group(at, keys, count, blocks, cx);
        true
    }

    /// A non-blocking read of one retry stream that holds back its partition. Returns false if there is no credit for it.
    fn ask_catch_up(&mut self, at: u32, retries: Key, cx: &mut Cx<'_>) -> bool {
        let share = self.free().div_ceil(self.news.active);
        let Some(reader) = self.readers.get(at as usize).filter(|_| share > 0) else { return false };
        let count = share.min(reader.most).min(reader.room).max(1);
        self.deal_from = at as usize + 1;
        self.reserve(at, TopicTag::Read, count, false);
        self.read_group(at, [retries].into(), count, false, cx);
        true
    }

    /// One step of asking, noting or waiting.
    fn ask_scarce(&mut self, at: u32, cx: &mut Cx<'_>) {
        let free = self.free();
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let keys: Vec<Key> = reader.readable().map(|(key, _)| key.clone()).collect();
        let streams = u16::try_from(keys.len()).unwrap_or(u16::MAX);
        match &mut reader.watch {
            Watch::Watching(tails) | Watch::Checking(tails) | Watch::Asking { tails: Some(tails), .. }
                if tails.len() != keys.len() =>
            {
                // Streams have come or gone since.
                reader.watch = Watch::default();
                self.ask_scarce(at, cx);
            }
            Watch::Watching(tails) => {
                let from = keys.into_iter().zip(tails.iter().copied()).collect();
                let block_ms = reader.block_ms(cx);
                self.reserve(at, TopicTag::Watch, 0, true);
                self.read_command(at, Command::Read(Read { count: 1, block_ms, from }.into()), TopicTag::Watch, cx);
            }
            Watch::Asking { tails: None, .. } | Watch::Checking(_) => {
                let eval = Eval { script: Script::Tail, keys, args: Vec::new() };
                self.reserve(at, TopicTag::Tail, 0, false);
                self.read_command(at, Command::Eval(eval.into(), By::Sha1), TopicTag::Tail, cx);
            }
            Watch::Asking { tails: tails @ Some(_), clean, .. } if *clean >= streams => {
                let tails = tails.take().unwrap_or_default();
                reader.watch = Watch::Watching(tails);
                self.ask_scarce(at, cx);
            }
            Watch::Asking { next, .. } if free > 0 => {
                // Streams may have gone since `next` was set.
                if *next >= streams {
                    *next = 0;
                }
                // One entry of each, of as many as there is credit for.
                let many = u16::try_from(free).unwrap_or(u16::MAX).min(streams.saturating_sub(*next)).max(1);
                let asked = keys.into_iter().skip(*next as usize).take(many as usize).collect();
                *next = if *next + many >= streams { 0 } else { *next + many };
                self.deal_from = at as usize + 1;
                let reserved = if cx.mutant(Mutant::CreditNotReserved) { 0 } else { u32::from(many) };
                self.reserve(at, TopicTag::Read, reserved, false);
                self.read_group(at, asked, 1, false, cx);
            }
            Watch::Asking { .. } => {}
        }
    }

    /// What an answered read says about the next one.
    pub(super) fn after_read(&mut self, at: u32, found: u32, read: Outstanding) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        // There may be more of one stream.
        let all = found >= read.reserved / reader.read_width();
        let (found, blocked) = (found > 0, read.blocks);
        if found {
            reader.most = reader.most.saturating_mul(2).min(MOST);
        }
        reader.appetite = match (found, blocked) {
            // A read that waited ends with the first entry.
            (true, true) => Appetite::Hungry,
            (true, false) if all => Appetite::Hungry,
            (_, false) => Appetite::Curious,
            (false, true) => Appetite::Idle,
        };
        if let Watch::Asking { tails, clean, .. } = &mut reader.watch {
            if found {
                *clean = 0;
                *tails = None;
            } else {
                *clean = clean.saturating_add(u16::try_from(read.reserved).unwrap_or(u16::MAX).max(1));
            }
        } else if found {
            // Left from a time of scarce credit.
            reader.watch = Watch::default();
        }
        if !found {
            reader.end_catch_up();
        }
    }

    pub(super) fn on_tail(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        self.take_read(at);
        if let Reply::Error(error) = reply {
            return self.rest(at, "looking for the end of the streams (EVAL)", error, cx);
        }
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let ids: Option<Vec<StreamId>> =
            reply.view().items().map(|items| items.filter_map(|id| id.as_bytes().and_then(StreamId::parse)).collect());
        let Some(ids) = ids else { return };
        reader.watch = match &reader.watch {
            Watch::Checking(tails) if *tails == ids => Watch::Watching(ids),
            Watch::Asking { next, .. } => Watch::Asking { tails: Some(ids), next: *next, clean: 0 },
            Watch::Watching(_) | Watch::Checking(_) => Watch::Asking { tails: Some(ids), next: 0, clean: 0 },
        };
    }

    /// Something is new, or the wait is over.
    pub(super) fn on_watched(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        self.take_read(at);
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        match reply {
            Reply::Nil => {
                if let Watch::Watching(tails) = &mut reader.watch {
                    reader.watch = Watch::Checking(core::mem::take(tails));
                }
            }
            Reply::Error(error) => {
                let error = error.clone();
                self.rest(at, "waiting for entries (XREAD)", &error, cx);
            }
            _ => {
                // Begins with the stream that has the new entry: each one before it could cost a round trip.
                let woken = reply.entries().ok().and_then(|batch| *reader.streams.numbers_in(&batch).first()?);
                let next = reader.readable().position(|(_, stream)| Some(stream) == woken);
                let next = next.and_then(|next| u16::try_from(next).ok()).unwrap_or(0);
                reader.watch = Watch::Asking { tails: None, next, clean: 0 };
            }
        }
    }

    fn reserve(&mut self, at: u32, what: TopicTag, reserved: u32, blocks: bool) {
        if let Some(reader) = self.readers.get_mut(at as usize) {
            reader.reads += 1;
            let number = reader.reads;
            reader.read = Some(Outstanding { what, number, reserved, blocks, woken: false });
            self.reserved += reserved;
        }
    }

    fn read_group(&self, at: u32, keys: Vec<Key>, count: u32, blocks: bool, cx: &mut Cx<'_>) {
        let read = ReadGroup {
            group: self.spec.group.clone(),
            consumer: self.name.clone(),
            count,
            block_ms: self.readers.get(at as usize).filter(|_| blocks).map(|reader| reader.block_ms(cx)),
            keys,
        };
        self.read_command(at, Command::ReadGroup(read.into()), TopicTag::Read, cx);
    }
}

impl Reader {
    /// How many streams a read names.
    fn read_width(&self) -> u32 {
        u32::try_from(self.readable().count()).unwrap_or(u32::MAX).max(1)
    }

    /// Whether there is anything to read, and a connection for it.
    pub(super) fn reads_there(&self) -> bool {
        self.is_live()
            && self.session.is_read_ready()
            && self.room > 0
            && (!self.exclusive || self.readable().next().is_some())
    }

    /// Whether a read can be sent.
    pub(super) fn could_read(&self) -> bool {
        self.read.is_none() && self.reads_there()
    }

    /// How long a read waits. Never for longer than its partitions are believed to be this member's.
    fn block_ms(&self, cx: &Cx<'_>) -> u32 {
        let block = cx.config.timing.block;
        let block = self.belief_left(cx.now.mono).map_or(block, |left| block.min(left));
        u32::try_from(block.as_millis()).unwrap_or(u32::MAX).max(1)
    }
}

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
use super::reader::Reader;
use crate::effect::Cx;
use crate::id::{DeliveryId, Slab};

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
            self.readers.get_mut(at).into_iter().for_each(|reader| reader.noted = false);
            self.flush_one(at, hand, cx);
            if self.readers.get(at).is_some_and(Reader::could_read) && !self.news.idle.contains(&at) {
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
        self.readers.iter_mut().for_each(|reader| reader.throttle(self.spec.in_flight));
        for at in self.readers.indices() {
            self.flush_one(at, hand, cx);
        }
        let (mut active, mut streams) = (0, 0);
        self.news.idle.clear();
        for (reader, at) in self.readers.indexed().filter(|(reader, _)| reader.reads_there()) {
            active += 1;
            streams += reader.read_width();
            if reader.fetch.is_idle() {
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
        if self.readers.get(at).is_some_and(|reader| reader.claims.is_recovering() || reader.claims.has_queued()) {
            self.note(at);
        }
    }

    /// Something has happened to one reader that concerns no other. In doubt it concerns all of them.
    pub(super) fn note(&mut self, at: u32) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !core::mem::replace(&mut reader.noted, true) {
            self.news.some.push(at);
        }
        // A lease may want something at any time, and copies of a message are asked for elsewhere.
        self.news.all |= self.is_exclusive() || self.once.is_some();
    }
}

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

use super::reader::Reader;
use super::{Consumer, Deliveries};
use crate::effect::Cx;

/// Which readers a flush has to look at, and what the last look at all of them has found.
#[derive(Debug)]
pub(super) struct Dirty {
    /// Something has happened that may concern any of them.
    pub(super) all: bool,
    /// Something has happened to these alone.
    pub(super) readers: Vec<u32>,
    /// Those that have no read under way and could have one.
    pub(super) idle: Vec<u32>,
    /// How many readers take part in reading, and how many streams they name.
    pub(super) active: u32,
    pub(super) streams: u32,
}

impl Default for Dirty {
    fn default() -> Self {
        Self { all: true, readers: Vec::new(), idle: Vec::new(), active: 0, streams: 0 }
    }
}

impl Consumer {
    /// Sends what a burst has made possible: verdicts, claims, reads.
    pub(super) fn flush(&mut self, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        self.update_window(cx.now.mono);
        if core::mem::take(&mut self.dirty.all) || self.stop.is_some() {
            self.flush_all(deliveries, cx);
        } else {
            self.flush_dirty(deliveries, cx);
        }
        if self.stop.is_some() {
            self.advance_stop(cx);
        } else {
            self.allocate_credit(cx);
        }
    }

    fn flush_dirty(&mut self, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        let mut readers = core::mem::take(&mut self.dirty.readers);
        for at in readers.drain(..) {
            self.readers.get_mut(at).into_iter().for_each(|reader| reader.dirty = false);
            self.flush_one(at, deliveries, cx);
            if self.readers.get(at).is_some_and(Reader::could_read) && !self.dirty.idle.contains(&at) {
                self.dirty.idle.push(at);
            }
        }
        // Some have to be looked at again.
        readers.append(&mut self.dirty.readers);
        self.dirty.readers = readers;
    }

    fn flush_all(&mut self, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        self.dirty.readers.clear();
        self.readers.iter_mut().for_each(|reader| reader.dirty = false);
        self.readers.iter_mut().for_each(|reader| reader.throttle(self.spec.in_flight));
        for at in self.readers.indices() {
            self.flush_one(at, deliveries, cx);
        }
        let (mut active, mut streams) = (0, 0);
        self.dirty.idle.clear();
        for (reader, at) in self.readers.indexed().filter(|(reader, _)| reader.is_active()) {
            active += 1;
            streams += reader.read_width();
            if reader.fetch.is_idle() {
                self.dirty.idle.push(at);
            }
        }
        (self.dirty.active, self.dirty.streams) = (active, streams);
    }

    fn flush_one(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        self.flush_outbox(at, cx);
        self.recover(at, cx);
        self.flush_claims(at, deliveries, cx);
        // A claim may wait for credit, which comes from anywhere.
        if self.readers.get(at).is_some_and(|reader| reader.claims.is_recovering() || reader.claims.has_queued()) {
            self.mark_dirty(at);
        }
    }

    /// Something has happened to one reader that concerns no other. In doubt it concerns all of them.
    pub(super) fn mark_dirty(&mut self, at: u32) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !core::mem::replace(&mut reader.dirty, true) {
            self.dirty.readers.push(at);
        }
        // A lease may want something at any time, and copies of a message are asked for elsewhere.
        self.dirty.all |= self.is_exclusive() || self.dedupe.is_some();
    }
}

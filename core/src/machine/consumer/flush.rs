//! The flush, which sends the settlements, claims and reads that a burst of inputs has made possible.
//!
//! The most frequent events, reads and acknowledgements, concern one reader. A flush therefore visits only the readers
//! marked in [`Dirty`]; with many brokers, visiting all of them would be most of the cost of a message. Any event that
//! might concern other readers marks them all.

use alloc::vec::Vec;

use super::reader::Reader;
use super::{Consumer, Deliveries};
use crate::effect::Cx;

/// The readers that the next flush must visit, and totals from the last flush that visited all of them.
#[derive(Debug)]
pub(super) struct Dirty {
    /// The flush must visit every reader.
    pub(super) all: bool,
    /// The readers to visit unless `all` is set.
    pub(super) readers: Vec<u32>,
    /// The active readers that have no read outstanding.
    pub(super) idle: Vec<u32>,
    /// The number of active readers. `streams` is the number of streams that they read together.
    pub(super) active: u32,
    pub(super) streams: u32,
    /// The number of outstanding reads that do not block.
    pub(super) batch_reads: u32,
}

impl Default for Dirty {
    fn default() -> Self {
        Self { all: true, readers: Vec::new(), idle: Vec::new(), active: 0, streams: 0, batch_reads: 0 }
    }
}

impl Consumer {
    /// Sends settlements, then claims, then reads.
    pub(super) fn flush(&mut self, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        self.update_window(cx.now.mono);
        if core::mem::take(&mut self.dirty.all) || self.stop.is_some() {
            self.flush_all(deliveries, cx);
        } else {
            self.flush_dirty(deliveries, cx);
        }
        if self.tenancy.is_some() {
            self.flush_takes(cx);
        }
        if self.stop.is_some() {
            self.advance_stop(cx);
        } else if self.tenancy.is_none() {
            self.flush_reads(deliveries, cx);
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
        // Keep the readers that were marked again during this flush.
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
        // A queued claim may be waiting for credit, which any reader can free.
        if self.readers.get(at).is_some_and(|reader| reader.claims.is_recovering() || reader.claims.has_queued()) {
            self.mark_dirty(at);
        }
    }

    /// Marks one reader for the next flush, after an event that concerns no other reader.
    pub(super) fn mark_dirty(&mut self, at: u32) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !core::mem::replace(&mut reader.dirty, true) {
            self.dirty.readers.push(at);
        }
        // A lease may need attention at any time, and deduplication sends commands to other brokers.
        self.dirty.all |= self.is_exclusive() || self.dedupe.is_some();
    }
}

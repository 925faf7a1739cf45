//! An ordered consumer that takes over a partition reads its retry stream to the end first.
//!
//! `flota drain --move` puts a group's backlog into the retry stream, while newer messages of the same keys arrive in
//! the partition. Reading both at once would interleave them.

use alloc::collections::BTreeSet;

use super::{Reader, is_retry_stream};
use crate::key::Key;

/// The retry streams that hold back their partitions.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    streams: BTreeSet<u16>,
    /// The stream that the outstanding read is for.
    reading: Option<u16>,
}

impl Reader {
    /// Holds back a partition that was just taken over, if it has a retry stream.
    pub(super) fn begin_catch_up(&mut self, stream: u16) {
        if !is_retry_stream(stream)
            && self.streams.exists(stream + 1)
            && let Some(leases) = &mut self.leases
        {
            leases.catch_up.streams.insert(stream + 1);
        }
    }

    pub(super) fn is_held_back(&self, stream: u16) -> bool {
        let retries = stream.saturating_add(1);
        self.leases.as_ref().is_some_and(|leases| leases.catch_up.streams.contains(&retries))
            && self.streams.exists(retries)
    }

    /// The retry stream that the next read must be for, if any. Must be called before every read.
    pub(in crate::machine::consumer) fn next_catch_up(&mut self) -> Option<Key> {
        let mut streams = core::mem::take(&mut self.leases.as_mut()?.catch_up.streams);
        // A deleted stream that reappears must not hold back a partition that is being read by then.
        streams.retain(|stream| self.streams.exists(*stream));
        let reading = streams.iter().copied().find(|stream| self.may_read(*stream));
        self.leases.as_mut()?.catch_up = CatchUp { streams, reading };
        self.streams.key(reading?).cloned()
    }

    /// Releases the partition if the read that found nothing was for its retry stream.
    pub(in crate::machine::consumer) fn end_catch_up(&mut self) {
        if let Some(leases) = &mut self.leases
            && let Some(stream) = leases.catch_up.reading.take()
        {
            leases.catch_up.streams.remove(&stream);
            self.fetch.restart();
        }
    }
}

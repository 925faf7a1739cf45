//! An ordered consumer that takes over a partition, or is resumed, reads its retry stream to the end first.
//!
//! `flota drain --move` can put a group's backlog into the retry stream, while newer messages of the same keys arrive in
//! the partition. Reading both at once would interleave them.
//!
//! Only a read of the retry stream alone shows that it is empty. Such reads take turns with each other and with the usual reads,
//! so that one partition's backlog does not take all credit.

use alloc::collections::BTreeSet;

use super::{Reader, is_retry_stream};
use crate::effect::Cx;
use crate::key::Key;
use crate::machine::consumer::Consumer;
use crate::mutant::Mutant;
use crate::op::Order;

/// The retry streams that hold back their partitions.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    streams: BTreeSet<u16>,
    /// The stream that the outstanding read is for.
    reading: Option<u16>,
    /// The stream and the number of the last such read that found entries.
    last: (u16, u64),
}

impl Consumer {
    /// Repeats the takeover of a reader's partitions, because a drain may have moved a backlog there during the pause.
    pub(in crate::machine::consumer) fn catch_up_after_pause(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at).filter(|_| self.spec.order != Order::None) else { return };
        let reads = reader.fetch.last_read();
        for partition in reader.leases.iter_mut().flat_map(|leases| leases.partitions.values_mut()) {
            (partition.reads, partition.taken) = (reads, [false; 2]);
        }
        reader.wake_lease();
        // The reply to this poll precedes the end of the takeover, so new retry streams are known by then.
        self.poll_due(at, cx);
    }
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

    pub(in crate::machine::consumer) fn is_catching_up(&self) -> bool {
        let streams = self.leases.iter().flat_map(|leases| &leases.catch_up.streams);
        streams.copied().any(|stream| self.may_read(stream) && self.streams.exists(stream))
    }

    pub(in crate::machine::consumer) fn is_reading_catch_up(&self) -> bool {
        self.leases.as_ref().is_some_and(|leases| leases.catch_up.reading.is_some())
    }

    /// The retry stream that the next read must be for, if any. Must be called before every read.
    pub(in crate::machine::consumer) fn next_catch_up(&mut self, cx: &Cx<'_>) -> Option<Key> {
        let CatchUp { mut streams, last, .. } = core::mem::take(&mut self.leases.as_mut()?.catch_up);
        // A deleted stream that reappears must not hold back a partition that is being read by then.
        streams.retain(|stream| self.streams.exists(*stream));
        let last = if cx.mutant(Mutant::CatchUpHoardsCredit) { (0, 0) } else { last };
        let mut in_turn = streams.range(last.0..).filter(|stream| **stream != last.0).chain(&streams).copied();
        let reading =
            in_turn.find(|stream| self.may_read(*stream)).filter(|_| last.1 == 0 || self.fetch.last_read() != last.1);
        self.leases.as_mut()?.catch_up = CatchUp { streams, reading, last };
        self.streams.key(reading?).cloned()
    }

    /// Releases the partition if the last read was for its retry stream, and has not `found` entries.
    pub(in crate::machine::consumer) fn end_catch_up(&mut self, found: bool) {
        if let Some(leases) = &mut self.leases
            && let Some(stream) = leases.catch_up.reading.take()
        {
            if found {
                leases.catch_up.last = (stream, self.fetch.last_read());
            } else {
                leases.catch_up.streams.remove(&stream);
                self.fetch.restart();
            }
        }
    }
}

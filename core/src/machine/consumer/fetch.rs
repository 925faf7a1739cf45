//! The commands on a reader's read connection, of which one is outstanding at a time.
//!
//! [`credit`](super::credit) chooses between two ways to read:
//!
//! - With *ample* credit, one `XREADGROUP` names all streams. A reader that has just found entries asks for its
//!   [`Share`] of the credit. This is self-clocking, because credit accumulates while the read is outstanding. A reader that
//!   has caught up blocks with a share of the credit, and then with the minimum, so idle brokers reserve almost none.
//! - With *scarce* credit, a blocked `XREADGROUP` would reserve credit that another broker could use. The reader
//!   [watches](super::watch) the streams instead, and reads only those that have entries.

use alloc::vec::Vec;
use core::time::Duration;

use super::bodies::Undelivered;
use super::reader::Reader;
use super::watch::Watch;
use super::{Consumer, Deliveries};
use crate::command::{Command, ReadGroup};
use crate::effect::{Cx, Effect, TopicTag};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::reply::{Entries, ErrorClass, ErrorReply, Reply};
use crate::session::Share;

/// The most entries in one read. A reply with this many small entries takes a few megabytes.
const MAX_BATCH: u32 = 16_384;
/// The most entries from one stream in a read of all streams. Every queue on the way to the application grows to the size
/// of a read, and the client is idle while the broker builds a large reply.
const MAX_COUNT: u32 = 512;
/// The floor for the batch limit after lost replies. This many bodies of the largest size still fit into a reply.
const MIN_BATCH: u32 = 16;
/// How long a read blocks while a partition waits for its retry stream, which must then be empty.
const CATCH_UP_BLOCK: Duration = Duration::from_millis(10);

/// One reader's outstanding read, and the estimates that size the next one.
#[derive(Debug)]
pub(super) struct Fetch {
    read: Option<Outstanding>,
    /// The number of reads sent so far.
    reads: u64,
    backlog: Backlog,
    share: Share,
    pub(super) watch: Watch,
    pub(super) undelivered: Undelivered,
    /// The most entries in one read or claim.
    batch: u32,
    /// `in_flight`, less the retries and dead letters that the broker has not accepted.
    capacity: u32,
}

/// A command on the read connection, and the credit reserved for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outstanding {
    tag: TopicTag,
    /// The sequence number of the read, from 1.
    number: u64,
    reserved: u32,
    blocks: bool,
    /// `CLIENT UNBLOCK` has been requested.
    woken: bool,
}

/// The backlog on the broker, estimated from the last read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backlog {
    /// The read found entries, and there are probably more.
    Likely,
    /// A non-blocking read returned everything that was available.
    CaughtUp,
    /// A blocking read returned nothing.
    Idle,
}

impl Default for Fetch {
    fn default() -> Self {
        let (share, watch) = (Share::default(), Watch::default());
        Self {
            read: None,
            reads: 0,
            backlog: Backlog::Likely,
            share,
            watch,
            undelivered: Undelivered::default(),
            batch: MAX_BATCH,
            capacity: u32::MAX,
        }
    }
}

impl Fetch {
    /// Assumes that any stream may have a backlog.
    pub(super) fn restart(&mut self) {
        self.backlog = Backlog::Likely;
        self.watch.restart();
    }

    pub(super) fn backlog(&self) -> Backlog {
        self.backlog
    }

    pub(super) fn share(&self) -> &Share {
        &self.share
    }

    /// Whether the last reads found no entries in any stream.
    pub(super) fn found_nothing(&self) -> bool {
        (self.backlog == Backlog::Idle && !self.watch.has_work()) || self.watch.is_caught_up()
    }

    /// Whether no command is outstanding on the read connection.
    pub(super) fn is_idle(&self) -> bool {
        self.read.is_none()
    }

    /// Whether an `XREADGROUP` is outstanding.
    pub(super) fn is_taking_entries(&self) -> bool {
        self.read.is_some_and(|read| read.tag == TopicTag::Read)
    }

    /// The credit reserved for the outstanding read.
    pub(super) fn reserved(&self) -> u32 {
        self.read.map_or(0, |read| read.reserved)
    }

    /// The sequence number of the latest read, for [`has_finished`](Self::has_finished).
    pub(super) fn last_read(&self) -> u64 {
        self.reads
    }

    /// Whether the read with this sequence number and all earlier reads have ended.
    pub(super) fn has_finished(&self, number: u64) -> bool {
        self.read.is_none_or(|read| read.number > number)
    }

    /// The most entries that the next read or claim may request.
    pub(super) fn limit(&self) -> u32 {
        self.batch.min(self.capacity)
    }

    /// Counts `stalled` retries and dead letters against `in_flight`, so that they cannot accumulate without bound.
    pub(super) fn throttle(&mut self, in_flight: u32, stalled: usize) {
        self.capacity = in_flight.saturating_sub(u32::try_from(stalled).unwrap_or(u32::MAX));
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.capacity > 0
    }

    /// Doubles the batch limit after a reply has arrived.
    pub(super) fn grow_batch(&mut self) {
        self.batch = self.batch.saturating_mul(2).min(MAX_BATCH);
    }

    /// Lowers the batch limit after the reply to a request for `asked` entries was lost: it may have been too large.
    pub(super) fn shrink_batch(&mut self, asked: u32) {
        self.batch = (asked / 4).max(MIN_BATCH).min(self.batch);
    }
}

impl Consumer {
    /// Reads all streams of a reader: at most `most` entries, but at least one from each stream.
    pub(super) fn read_all_streams(&mut self, at: u32, most: u32, blocks: bool, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        let width = reader.read_width();
        let count = (most.min(reader.fetch.limit()) / width).clamp(1, MAX_COUNT);
        let keys = reader.readable().map(|(key, _)| key.clone()).collect();
        let reserved = if cx.mutant(Mutant::CreditNotReserved) { 0 } else { count * width };
        self.reserve(at, TopicTag::Read, reserved, blocks);
        self.read_group(at, keys, count, blocks, cx);
    }

    /// A non-blocking read of one retry stream that holds back its partition. Returns false if there is no credit for
    /// it.
    pub(super) fn read_catch_up(&mut self, at: u32, retries: Key, cx: &mut Cx<'_>) -> bool {
        let share = self.free().div_ceil(self.dirty.active);
        let Some(reader) = self.readers.get(at).filter(|_| share > 0) else { return false };
        let count = share.min(reader.fetch.limit()).max(1);
        self.credit.rotate_past(at as usize);
        self.reserve(at, TopicTag::Read, count, false);
        self.read_group(at, [retries].into(), count, false, cx);
        true
    }

    /// Sends a command that takes no entries on the read connection.
    pub(super) fn send_unreserved(&mut self, at: u32, command: Command, tag: TopicTag, cx: &mut Cx<'_>) {
        self.reserve(at, tag, 0, command.block_ms().is_some());
        self.read_command(at, command, tag, cx);
    }

    pub(super) fn reserve(&mut self, at: u32, tag: TopicTag, reserved: u32, blocks: bool) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.fetch.reads += 1;
            let number = reader.fetch.reads;
            reader.fetch.read = Some(Outstanding { tag, number, reserved, blocks, woken: false });
            self.credit.reserve(reserved);
            reader.fetch.share.on_read_sent(&self.credit);
            self.dirty.batch_reads += u32::from(!blocks);
        }
    }

    /// Makes a read that has just ended outstanding again, with credit for the `entries` that it has yet to deliver.
    pub(super) fn prolong_read(&mut self, at: u32, read: Outstanding, entries: u32) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.fetch.read = Some(Outstanding { reserved: entries, blocks: false, ..read });
            self.credit.reserve(entries);
            self.dirty.batch_reads += 1;
        }
    }

    pub(super) fn read_group(&self, at: u32, keys: Vec<Key>, count: u32, blocks: bool, cx: &mut Cx<'_>) {
        let read = ReadGroup {
            group: self.spec.group.clone(),
            consumer: self.name.clone(),
            count,
            block_ms: self.readers.get(at).filter(|_| blocks).map(|reader| reader.block_ms(cx)),
            keys,
        };
        self.read_command(at, Command::ReadGroup(read.into()), TopicTag::Read, cx);
    }

    /// Ends a blocked read with `CLIENT UNBLOCK`. Unlike closing the connection, this cannot lose entries.
    pub(super) fn wake(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if let (Some(broker), Some(read)) = (reader.broker, &mut reader.fetch.read)
            && reader.session.is_ready()
            && read.blocks
            && !core::mem::replace(&mut read.woken, true)
        {
            cx.effect(Effect::Unblock { sub: self.id, broker });
        }
    }

    // ---- replies ----

    /// Handles the reply to `XREADGROUP`.
    pub(super) fn on_read(&mut self, at: u32, reply: &Reply, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(outstanding) = self.take_read(at) else { return };
        if cx.mutant(Mutant::CreditLeaked) {
            self.credit.reserve(outstanding.reserved);
        }
        match reply {
            Reply::Error(error) => return self.on_read_refused(at, error, deliveries, cx),
            Reply::Nil => {}
            other => match other.entries() {
                Ok(entries) => {
                    cx.stats.reads += u64::from(!entries.is_empty());
                    cx.stats.empty_reads += u64::from(entries.is_empty());
                    self.after_read(at, Some(&entries), outstanding);
                    return self.deliver_read(at, (outstanding, entries), deliveries, cx);
                }
                Err(_) => cx.stats.misshapen += 1,
            },
        }
        cx.stats.empty_reads += 1;
        self.after_read(at, None, outstanding);
    }

    pub(super) fn on_read_refused(&mut self, at: u32, error: &ErrorReply, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        self.readers.get_mut(at).into_iter().for_each(|reader| reader.fetch.watch.on_failure());
        match error.class() {
            ErrorClass::NoGroup => self.rejoin(at, deliveries, cx),
            // A stream was deleted during a blocked read. Registration recreates it.
            ErrorClass::Unblocked => {
                self.close_retry_streams(at);
                self.restore_store_id(at, cx);
                self.ensure(at, cx);
            }
            ErrorClass::WrongType => self.check_types(at, cx),
            _ => self.back_off(at, "reading (XREADGROUP)", error, cx),
        }
    }

    /// Updates the backlog estimate after a read that returned these `entries`.
    fn after_read(&mut self, at: u32, entries: Option<&Entries>, read: Outstanding) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let found = u32::try_from(entries.map_or(0, Entries::len)).unwrap_or(u32::MAX);
        if reader.fetch.watch.is_reading() {
            let entries = entries.map(|batch| reader.entries_in(batch));
            reader.fetch.watch.on_read(entries.into_iter().flatten());
        } else if !reader.is_reading_catch_up() {
            // After a read of one retry stream, the watch must continue its round, or it would never reach the other streams.
            reader.fetch.watch.on_other_read(found > 0);
        }
        // If the reply has `COUNT` entries, one stream may have more.
        let width = reader.read_width();
        let all = found >= read.reserved / width;
        if !read.blocks {
            reader.fetch.share.on_read(found as usize, read.reserved / width, width, &mut self.credit);
        }
        let (found, blocked) = (found > 0, read.blocks);
        if found {
            reader.fetch.grow_batch();
        }
        reader.fetch.backlog = match (found, blocked) {
            // A blocked read returns with the first entry, so its size says nothing about the backlog.
            (true, true) => Backlog::Likely,
            (true, false) if all => Backlog::Likely,
            (_, false) => Backlog::CaughtUp,
            (false, true) => Backlog::Idle,
        };
        reader.end_catch_up(found);
    }

    /// Handles a lost reply on the read connection. Any entries that the read took are orphaned.
    pub(super) fn lose_read(&mut self, at: u32, cx: &Cx<'_>) {
        let Some(read) = self.take_read(at) else { return };
        let forgets = cx.mutant(Mutant::OrphansForgotten) || cx.mutant(Mutant::ReadLossForgotten);
        if let Some(reader) = self.readers.get_mut(at) {
            if read.tag == TopicTag::Read {
                if !forgets {
                    reader.claims.start_recovery();
                }
                reader.fetch.shrink_batch(read.reserved);
            }
            reader.fetch.watch.on_failure();
        }
    }

    pub(super) fn take_read(&mut self, at: u32) -> Option<Outstanding> {
        let reader = self.readers.get_mut(at)?;
        let outstanding = reader.fetch.read.take()?;
        reader.wake_lease();
        self.credit.unreserve(outstanding.reserved);
        self.dirty.batch_reads -= u32::from(!outstanding.blocks);
        Some(outstanding)
    }
}

impl Reader {
    /// The number of streams in a read, at least one.
    pub(super) fn read_width(&self) -> u32 {
        u32::try_from(self.readable().count()).unwrap_or(u32::MAX).max(1)
    }

    /// Whether the reader has a read connection, capacity, and a stream to read.
    pub(super) fn is_active(&self) -> bool {
        self.is_live()
            && self.session.is_read_ready()
            && self.fetch.capacity > 0
            && (!self.exclusive || self.readable().next().is_some())
    }

    /// Whether the reader is active and has no read outstanding.
    pub(super) fn could_read(&self) -> bool {
        self.fetch.read.is_none() && self.is_active()
    }

    /// The `BLOCK` time of a read, which never outlasts the lease.
    pub(super) fn block_ms(&self, cx: &Cx<'_>) -> u32 {
        let block =
            if self.is_catching_up() { CATCH_UP_BLOCK.min(cx.config.timing.block) } else { cx.config.timing.block };
        let block = self.lease_left(cx.now.mono).map_or(block, |left| block.min(left));
        u32::try_from(block.as_millis()).unwrap_or(u32::MAX).max(1)
    }
}

//! A queue of settlements that copy the message on the broker: retries and dead letters.
//!
//! A copy needs memory, so the broker can refuse it. The entry then stays pending, because it must never be
//! acknowledged before its copy exists, and the queue backs off.

use alloc::vec::Vec;
use core::time::Duration;

use crate::id::DeliveryId;
use crate::machine::consumer::Held;
use crate::machine::consumer::streams::partition_of;
use crate::reply::StreamId;

/// How long a queue waits after the broker refused a batch.
pub(super) const BACKOFF: Duration = Duration::from_secs(1);
/// The most entries in one batch.
const BATCH_ENTRIES: usize = 100;
/// The most bytes in one batch, unless it has a single entry.
const BATCH_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct CopyQueue<T> {
    queued: Vec<Queued<T>>,
    /// The batch that awaits a reply. All its entries are from one stream.
    sent: Vec<Queued<T>>,
    memory: Memory,
}

/// An entry to copy and then acknowledge.
#[derive(Debug)]
pub(super) struct Queued<T> {
    pub(super) stream: u16,
    pub(super) id: StreamId,
    /// The delivery to report the outcome for, if the application waits for it.
    pub(super) confirm: Option<DeliveryId>,
    pub(super) detail: T,
    bytes: u32,
    /// The partition was lost after the entry was sent, so it is not sent again.
    void: bool,
    sends: u8,
}

/// Whether the broker accepted the last batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Memory {
    Enough,
    /// It refused the batch, and the queue is backing off.
    Full,
    /// The backoff is over. The next batch shows whether the broker accepts copies again.
    Probe,
}

impl<T> Queued<T> {
    pub(super) fn new(held: &Held, confirm: Option<DeliveryId>, detail: T) -> Self {
        Self { stream: held.stream, id: held.entry, confirm, detail, bytes: held.bytes, void: false, sends: 0 }
    }

    /// Whether the entry was sent more than once.
    pub(super) fn is_repeat(&self) -> bool {
        self.sends > 1
    }
}

impl<T> Default for CopyQueue<T> {
    fn default() -> Self {
        Self { queued: Vec::new(), sent: Vec::new(), memory: Memory::Enough }
    }
}

impl<T> CopyQueue<T> {
    pub(super) fn push(&mut self, entry: Queued<T>) {
        self.queued.push(entry);
    }

    /// The number of entries that are queued or sent.
    pub(super) fn len(&self) -> usize {
        self.queued.len() + self.sent.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.sent.is_empty()
    }

    /// The ids of a stream that are queued or sent.
    pub(super) fn ids(&self, stream: u16) -> impl Iterator<Item = StreamId> {
        self.queued.iter().chain(&self.sent).filter(move |entry| entry.stream == stream).map(|entry| entry.id)
    }

    /// The stream and id of each entry that has not been sent.
    pub(super) fn unsent(&self) -> impl Iterator<Item = (u16, StreamId)> {
        self.queued.iter().map(|entry| (entry.stream, entry.id))
    }

    /// Starts a batch with entries from the stream of the oldest entry, and returns that stream. Returns `None` if
    /// nothing is queued, a batch awaits its reply, or the queue is backing off.
    pub(super) fn next_batch(&mut self) -> Option<u16> {
        let stream = self.queued.first()?.stream;
        if !self.sent.is_empty() || self.is_backing_off() {
            return None;
        }
        let (mut count, mut bytes) = (0, 0);
        let batch = self.queued.extract_if(.., |entry| {
            let total = bytes + u64::from(entry.bytes);
            let fits = entry.stream == stream && (count == 0 || (count < BATCH_ENTRIES && total <= BATCH_BYTES));
            if fits {
                (count, bytes) = (count + 1, total);
                entry.sends = entry.sends.saturating_add(1);
            }
            fits
        });
        self.sent.extend(batch);
        Some(stream)
    }

    pub(super) fn sent(&self) -> &[Queued<T>] {
        &self.sent
    }

    /// Removes the sent batch, and leaves the backoff state as it is.
    pub(super) fn take_sent(&mut self) -> Vec<Queued<T>> {
        core::mem::take(&mut self.sent)
    }

    /// Removes the sent batch after a final reply, and ends the stall.
    pub(super) fn finish_batch(&mut self) -> Vec<Queued<T>> {
        self.memory = Memory::Enough;
        self.take_sent()
    }

    /// Moves the sent batch to the front of the queue. Entries of lost partitions are dropped and added to `fenced`.
    pub(super) fn requeue_sent(&mut self, fenced: &mut Vec<DeliveryId>) {
        let (void, sent): (Vec<_>, Vec<_>) = self.take_sent().into_iter().partition(|entry| entry.void);
        fenced.extend(void.into_iter().filter_map(|entry| entry.confirm));
        self.queued.splice(0..0, sent);
    }

    /// Requeues a refused batch, and sends no other until [`resume`](Self::resume).
    pub(super) fn back_off(&mut self, fenced: &mut Vec<DeliveryId>) {
        self.requeue_sent(fenced);
        self.memory = Memory::Full;
    }

    pub(super) fn is_backing_off(&self) -> bool {
        self.memory == Memory::Full
    }

    pub(super) fn resume(&mut self) {
        if self.is_backing_off() {
            self.memory = Memory::Probe;
        }
    }

    /// The number of entries, from a refusal until the broker accepts a batch again. Otherwise zero.
    pub(super) fn stalled(&self) -> usize {
        if self.memory == Memory::Enough { 0 } else { self.len() }
    }

    /// Removes the unsent entries that match.
    pub(super) fn extract_unsent(&mut self, matches: impl Fn(&T) -> bool) -> impl Iterator<Item = Queued<T>> {
        self.queued.extract_if(.., move |entry| matches(&entry.detail))
    }

    /// Takes the deliveries that the application waits for. Their entries stay.
    pub(super) fn take_confirmations(&mut self) -> impl Iterator<Item = DeliveryId> {
        self.sent.iter_mut().chain(&mut self.queued).filter_map(|entry| entry.confirm.take())
    }

    /// Like [`take_confirmations`](Self::take_confirmations), but skips the sent batch.
    pub(super) fn take_unsent_confirmations(&mut self) -> impl Iterator<Item = DeliveryId> {
        self.queued.iter_mut().filter_map(|entry| entry.confirm.take())
    }

    /// Drops the unsent entries of a lost partition, adding them to `fenced`, and marks the sent ones as void.
    pub(super) fn void_partition(&mut self, partition: u32, fenced: &mut Vec<DeliveryId>) {
        let is_lost = |entry: &Queued<T>| partition_of(entry.stream) == partition;
        self.sent.iter_mut().filter(|entry| is_lost(entry)).for_each(|entry| entry.void = true);
        fenced.extend(self.queued.extract_if(.., |entry| is_lost(entry)).filter_map(|entry| entry.confirm));
    }

    /// Moves the unsent entries of `other` to the end of this queue.
    pub(super) fn append(&mut self, other: &mut Self) {
        self.queued.append(&mut other.queued);
    }
}

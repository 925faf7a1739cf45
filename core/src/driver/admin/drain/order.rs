//! Restoring the order of keys in a stream that has received moved messages.
//!
//! Producers switch to a key's new broker while its older messages are still on the draining one, and a stream can only be
//! appended to. So once a topic has been moved, the newer messages of its keys are appended again, behind the moved ones,
//! and their first entries are deleted.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::slice::from_ref;
use core::time::Duration;

use bytes::Bytes;

use super::container::entries;
use super::item::Item;
use super::targets::{Target, Targets};
use super::{Broker, Drain};
use crate::driver::admin::{PAGE, parse, word};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::reply::StreamId;
use crate::script::Lua;

/// The most entries that one script requeues together with the latest arrivals, which ends the race with the producers.
const REQUEUE_LIMIT: usize = 500;
/// How long the lock outlasts a drain that has died, and the interval at which other drains try to take it.
const LOCK_MS: u64 = 10_000;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// The streams whose order has yet to be restored, by topic, the seed of the target, and key.
#[derive(Debug, Default)]
pub(super) struct Unordered(BTreeMap<(String, u64, Key), Appended>);

impl Unordered {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that `copies` were stored under the entry ids `ids`.
    pub(super) fn add(&mut self, topic: &str, target: &Target, stream: Key, copies: &[Item], ids: &[StreamId]) {
        let messages = copies.iter().filter_map(|copy| copy.key().zip(copy.origin()));
        self.0.entry((topic.into(), target.seed, stream)).or_default().add(messages, ids);
    }
}

/// Runs `moving` while no other drain restores the order of a stream of `source`. Without a group, nothing marks the entries
/// that are being copied, and one that the other drain appends again would be moved twice.
pub(super) async fn without_reordering(
    source: &Broker,
    store: &str,
    key: &Key,
    moving: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let stream = Stream { target: source, key, holder: store };
    stream.lock(LOCK_MS).await?;
    moving.await.and(stream.lock(0).await)
}

impl Drain {
    /// Restores the order of the keys that have been moved in one topic, or in all at the end of the drain.
    pub(super) async fn restore_order(&self, targets: &Targets, topic: Option<&str>) -> Result<(), Error> {
        let mut streams: Vec<_> = self.unordered.lock().0.keys().cloned().collect();
        streams
            .retain(|(name, ..)| topic.is_none_or(|topic| topic == name) && !self.is_mutant(Mutant::DrainSkipsReorder));
        for at in streams {
            let Some(target) = targets.iter().find(|target| target.seed == at.1) else {
                // An unavailable target keeps its entry, and the end of the drain waits for its failover.
                let awaited = targets.awaited(at.1, &mut self.history.lock()).filter(|_| topic.is_none());
                awaited.map_or(Ok(()), |address| Err(Error::NoSuchBroker(address)))?;
                continue;
            };
            let Some(appended) = self.unordered.lock().0.get(&at).cloned() else { continue };
            Stream { target: &target.broker, key: &at.2, holder: targets.source_store() }
                .restore_order(appended)
                .await?;
            // If a failover undoes the new order, the entry makes the drain repeat it on the successor.
            target.confirm(self).await?;
            self.unordered.lock().0.remove(&at);
        }
        Ok(())
    }
}

/// A stream of a target. Drains that move parts of one key would undo each other's order, so each holds a lock on it.
struct Stream<'a> {
    target: &'a Broker,
    key: &'a Key,
    /// The store id of the draining broker, so that a restarted drain need not wait for the lock. Its address would not tell
    /// drains apart: every announcer may know its own server as `127.0.0.1:6379`.
    holder: &'a str,
}

/// An entry with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// The origin, for comparisons with moved messages. The sequence numbers of two brokers are unrelated, and a drain
    /// moves keys to the target, so a message that was first stored there is the last of its millisecond.
    rank: StreamId,
    id: StreamId,
    /// When the message was first stored, by the target's clock.
    origin: StreamId,
    key: u64,
}

impl Stream<'_> {
    async fn restore_order(&self, appended: Appended) -> Result<(), Error> {
        self.lock(LOCK_MS).await?;
        let groups = self.target.groups(self.key).await?;
        let mut work = Vec::from([(appended, groups.iter().map(|group| group.last).min().unwrap_or(StreamId::MIN))]);
        while let Some((appended, after)) = work.pop() {
            let (newer, end) = self.find_newer(&appended, after).await?;
            let (misplaced, mixed) = appended.plan(newer);
            work.extend(mixed.map(|mixed| (mixed, after)));
            if misplaced.len() > REQUEUE_LIMIT {
                // The entries that arrive meanwhile are newer still, and land between these batches.
                let mut requeued = Appended::default();
                for batch in misplaced.chunks(PAGE) {
                    self.lock(LOCK_MS).await?;
                    let ids = self.requeue(batch, Bytes::new()).await?;
                    requeued.add(batch.iter().map(|entry| (entry.key, entry.origin)), &ids);
                }
                work.push((requeued, end));
            } else if !misplaced.is_empty() {
                self.requeue(&misplaced, word(end)).await?;
            }
        }
        self.lock(0).await
    }

    /// Takes the lock for `lifetime_ms`, or releases it for 0. Waits while another drain holds it.
    async fn lock(&self, lifetime_ms: u64) -> Result<(), Error> {
        let key = key::reordering(self.key);
        let lock = Lua::ReorderLock.call(&[key], [word(self.holder), word(lifetime_ms)]);
        while self.target.read(lock.clone(), parse::number).await? == 0 && lifetime_ms > 0 {
            self.target.admin.wait(LOCK_PAUSE, |_| false).await?;
        }
        Ok(())
    }

    /// Returns the entries outside the batches that are no older than the oldest appended message of their key, and the id
    /// at which the search ended.
    async fn find_newer(&self, appended: &Appended, after: StreamId) -> Result<(Vec<Entry>, StreamId), Error> {
        let Some(oldest) = appended.spans.values().map(|span| span.oldest).min() else {
            return Ok((Vec::new(), after));
        };
        let (mut newer, mut after) = (Vec::new(), after.max(StreamId { ms: oldest.ms.saturating_sub(1), seq: 0 }));
        // Each iteration passes a page or a batch.
        loop {
            if let Some((_, last)) = appended.batches.range(..=after).next_back() {
                after = after.max(*last);
            }
            let next = appended.batches.range(after..).map(|(first, _)| *first).find(|first| *first > after);
            self.lock(LOCK_MS).await?;
            let page = self.target.range(self.key, after, next.unwrap_or(StreamId::MAX), PAGE).await?;
            let entries: Vec<_> = entries(&page.entries).into_iter().filter(|(id, _)| Some(*id) != next).collect();
            let now_ms = if entries.is_empty() { 0 } else { self.target.now_ms().await? };
            newer.extend(entries.into_iter().filter_map(|(id, fields)| {
                let item = Item::of_partition(id, fields, now_ms);
                let (key, origin) = item.key().zip(item.origin())?;
                let rank = if origin == id { StreamId { seq: u64::MAX, ..id } } else { origin };
                (rank >= appended.spans.get(&key)?.oldest).then_some(Entry { rank, id, origin, key })
            }));
            after = if page.more { page.last() } else { next.or(page.last()) }.unwrap_or(after);
            if next.is_none() && !page.more {
                return Ok((newer, after));
            }
        }
    }

    /// Moves entries to the end of the stream. Entries of their keys follow them if they are after the id `end`.
    async fn requeue(&self, entries: &[Entry], end: Bytes) -> Result<Vec<StreamId>, Error> {
        let args = [end].into_iter().chain(entries.iter().map(|entry| word(entry.id)));
        self.target.read(Lua::Requeue.call(from_ref(self.key), args), parse::ids).await
    }
}

/// The messages with a key that have been appended to one stream of a target, in order.
#[derive(Clone, Debug, Default)]
struct Appended {
    spans: BTreeMap<u64, Span>,
    /// The first and the last entry id of each batch. A script appends a batch, so it has no other entries in it. Without
    /// batches, the positions of the messages are unknown and their keys must be sorted.
    batches: BTreeMap<StreamId, StreamId>,
}

/// The appended messages of one key.
#[derive(Clone, Copy, Debug)]
struct Span {
    /// The lowest and the highest [`Entry::origin`].
    oldest: StreamId,
    newest: StreamId,
    /// The end of the last batch with such a message.
    end: StreamId,
}

impl Appended {
    /// Adds a batch: the key and the origin of each message, and the ids of its entries.
    fn add(&mut self, messages: impl Iterator<Item = (u64, StreamId)>, ids: &[StreamId]) {
        let Some((&first, &end)) = ids.first().zip(ids.last()) else { return };
        for (key, origin) in messages {
            let span = self.spans.entry(key).or_insert(Span { oldest: origin, newest: origin, end });
            *span = Span { oldest: origin.min(span.oldest), newest: origin.max(span.newest), end };
        }
        self.batches.insert(first, end);
    }

    /// Returns the entries to move to the end of the stream, in order, and the keys that must be sorted instead. Those have
    /// an entry from between their appended messages, as when a key alternates between brokers or a page was copied twice.
    fn plan(mut self, mut newer: Vec<Entry>) -> (Vec<Entry>, Option<Self>) {
        if self.batches.is_empty() {
            newer.sort_unstable();
            // The oldest messages of a key stay for as long as their ids ascend.
            let mut ends = BTreeMap::new();
            newer.retain(|entry| {
                let end = ends.entry(entry.key).or_insert(StreamId::MIN);
                *end = if entry.id > *end { entry.id } else { StreamId::MAX };
                *end == StreamId::MAX
            });
            return (newer, None);
        }
        let keys_where = |is_selected: fn(&Entry, &Span) -> bool| -> BTreeSet<u64> {
            let is_selected = |entry: &&Entry| self.spans.get(&entry.key).is_some_and(|span| is_selected(entry, span));
            newer.iter().filter(is_selected).map(|entry| entry.key).collect()
        };
        let mixed = keys_where(|entry, span| entry.rank <= span.newest);
        let overtaken = keys_where(|entry, span| entry.id < span.end);
        newer.retain(|entry| overtaken.contains(&entry.key) && !mixed.contains(&entry.key));
        self.spans.retain(|key, _| mixed.contains(key));
        self.batches.clear();
        (newer, (!mixed.is_empty()).then_some(self))
    }
}

//! Restoring the order of keys in a stream that has received moved messages.
//!
//! Producers switch to a key's new broker while its older messages are still on the draining one, and a stream can only be
//! appended to. So once a topic has been moved, the newer messages of its keys are appended again, behind the moved ones,
//! and their first entries are deleted. A [note](super::notes) on the source makes a repeated drain sort the whole stream instead.
//!
//! For a held group, the two backlogs are then *merged* by age. A consumer fetches only so far ahead, so the moved keys would
//! otherwise wait for the target's whole backlog, and fewer keys would be handled at a time.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::slice::from_ref;
use core::time::Duration;

use bytes::Bytes;

use super::container::entries;
use super::item::Item;
use super::notes::Note;
use super::targets::{Target, Targets};
use super::{Broker, Drain};
use crate::diagnostic::Diagnostic;
use crate::driver::admin::{PAGE, parse, word};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::reply::StreamId;
use crate::script::Lua;

/// The most entries that one script requeues together with the latest arrivals, which ends the race with the producers.
const REQUEUE_LIMIT: usize = 500;
/// The most entries that one drain examines for merges, which keeps them to a few seconds of a hold.
const MERGE_LIMIT: usize = 200_000;
/// How long the lock outlasts a drain that has died, and the interval at which other drains try to take it.
const LOCK_MS: u64 = 10_000;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// The streams whose order has yet to be restored, by topic, the seed of the target, and key.
#[derive(Debug, Default)]
pub(super) struct Unordered {
    streams: BTreeMap<(String, u64, Key), Appended>,
    /// The entries that merges have examined.
    merged: usize,
}

impl Unordered {
    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Whether the held groups of `topic` must wait for a reordering.
    pub(super) fn delays(&self, topic: &str) -> bool {
        self.streams.iter().any(|((name, ..), appended)| name == topic && !appended.is_abandoned)
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.streams.extend(other.streams);
    }

    /// Adds a stream to which an earlier drain may have appended any key.
    pub(super) fn inherit(&mut self, topic: String, target: u64, stream: Key) {
        self.streams
            .entry((topic, target, stream))
            .or_insert_with(|| Appended { is_noted: true, ..Appended::unknown() });
    }

    /// Records that `copies` were stored under the entry ids `ids`.
    pub(super) fn add(&mut self, topic: &str, target: &Target, stream: Key, copies: &[Item], ids: &[StreamId]) {
        let messages = copies.iter().filter_map(|copy| copy.key().zip(copy.origin()));
        self.streams.entry((topic.into(), target.seed, stream)).or_default().add(messages, ids);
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
    /// Notes on the source that messages with keys are about to be appended to a partition of `target`.
    pub(super) async fn note_unordered(
        &self,
        source: &Broker,
        topic: &str,
        target: &Target,
        stream: Key,
    ) -> Result<(), Error> {
        let at = (String::from(topic), target.seed, stream.clone());
        if !self.unordered.lock().streams.get(&at).is_some_and(|appended| appended.is_noted) {
            source.note(&Note::Sort { topic: topic.into(), target: target.seed, stream }, true).await?;
            self.unordered.lock().streams.entry(at).or_default().is_noted = true;
        }
        Ok(())
    }

    /// Records that entries of any key may have been appended to `stream`, under unknown ids.
    pub(super) fn note_ambiguous(&self, topic: &str, target: &Target, stream: Key) {
        let mut unordered = self.unordered.lock();
        let appended = unordered.streams.entry((topic.into(), target.seed, stream)).or_default();
        *appended = Appended { is_noted: appended.is_noted, ..Appended::unknown() };
    }

    /// Restores the order of the keys that have been moved in one topic, or in all at the end of the drain.
    pub(super) async fn restore_order(
        &self,
        source: &Broker,
        targets: &Targets,
        topic: Option<&str>,
    ) -> Result<(), Error> {
        let mut streams: Vec<_> = self.unordered.lock().streams.keys().cloned().collect();
        streams
            .retain(|(name, ..)| topic.is_none_or(|topic| topic == name) && !self.is_mutant(Mutant::DrainSkipsReorder));
        for at in streams {
            let Some(target) = targets.iter().find(|target| target.seed == at.1) else {
                // An unavailable target keeps its entry, and the end of the drain waits for its failover.
                let awaited = targets.awaited(at.1, &mut self.history.lock());
                match awaited {
                    Some(address) if topic.is_none() => return Err(Error::NoSuchBroker(address)),
                    Some(_) => {}
                    None => self.abandon_order(&at),
                }
                continue;
            };
            let Some(appended) = self.unordered.lock().streams.get(&at).cloned() else { continue };
            let (is_noted, oldest) = (appended.is_noted, appended.oldest());
            let stream = Stream { target: &target.broker, key: &at.2, holder: targets.source_store() };
            stream.restore_order(appended).await?;
            // Only partitions are noted. A retry stream is read first in any case.
            let is_held =
                is_noted && self.holds.lock().has_held_group(&at.0) && !self.is_mutant(Mutant::BacklogsUnmerged);
            let most = MERGE_LIMIT.saturating_sub(self.unordered.lock().merged);
            if let Some(oldest) = oldest.filter(|_| is_held && most > 0) {
                // If the merge is interrupted, any key may be out of order.
                self.note_ambiguous(&at.0, target, at.2.clone());
                let examined = stream.merge(oldest, most).await?;
                self.unordered.lock().merged += examined;
            }
            targets.mark_moved(target).await?;
            // If a failover undoes the new order, the entry makes the drain repeat it on the successor.
            target.confirm(self).await?;
            if is_noted {
                source.note(&Note::Sort { topic: at.0.clone(), target: at.1, stream: at.2.clone() }, false).await?;
            }
            self.unordered.lock().streams.remove(&at);
        }
        Ok(())
    }

    fn abandon_order(&self, at: &(String, u64, Key)) {
        self.unordered.lock().streams.get_mut(at).into_iter().for_each(|appended| appended.is_abandoned = true);
        if self.holds.lock().has_ordered_group(&at.0) {
            let message =
                format!("moved messages of {} may follow newer ones on a broker that is unavailable or draining", at.0);
            self.warn(Diagnostic::order_at_risk(message).with_broker(self.address.clone()));
        }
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
        self.sort(Vec::from([(appended, groups.iter().map(|group| group.last).min().unwrap_or(StreamId::MIN))]))
            .await?;
        self.lock(0).await
    }

    /// Sorts the entries that no group has read by their age, from `oldest` on, unless there are more than `most`. Each key
    /// keeps its order. Returns how many it has examined.
    async fn merge(&self, oldest: StreamId, most: usize) -> Result<usize, Error> {
        self.lock(LOCK_MS).await?;
        let groups = self.target.groups(self.key).await?;
        let read = groups.iter().map(|group| group.last).max().unwrap_or(StreamId::MIN);
        let after = read.max(StreamId { ms: oldest.ms.saturating_sub(1), seq: 0 });
        let (entries, end) = self.find_newer(&Appended::unknown(), after, most).await?;
        let examined = entries.len();
        if examined < most {
            let rest = self.move_to_end(&out_of_age_order(entries), end).await?;
            self.sort(rest.into_iter().collect()).await?;
        }
        self.lock(0).await.map(|()| examined)
    }

    /// Puts the newer entries of the appended keys behind them. Each item also has the id after which to search.
    async fn sort(&self, mut work: Vec<(Appended, StreamId)>) -> Result<(), Error> {
        while let Some((appended, after)) = work.pop() {
            let (newer, end) = self.find_newer(&appended, after, usize::MAX).await?;
            let (misplaced, mixed) = appended.plan(newer);
            work.extend(mixed.map(|mixed| (mixed, after)));
            work.extend(self.move_to_end(&misplaced, end).await?);
        }
        Ok(())
    }

    /// Requeues entries that were found up to the id `end`. Returns the work that is left if they take several batches.
    async fn move_to_end(&self, entries: &[Entry], end: StreamId) -> Result<Option<(Appended, StreamId)>, Error> {
        if entries.len() <= REQUEUE_LIMIT {
            if !entries.is_empty() {
                self.requeue(entries, word(end)).await?;
            }
            return Ok(None);
        }
        // The entries that arrive meanwhile are newer still, and land between these batches.
        let mut requeued = Appended::default();
        for batch in entries.chunks(PAGE) {
            self.lock(LOCK_MS).await?;
            let ids = self.requeue(batch, Bytes::new()).await?;
            requeued.add(batch.iter().map(|entry| (entry.key, entry.origin)), &ids);
        }
        Ok(Some((requeued, end)))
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
    /// at which the search ended. It ends early once it has found `most`.
    async fn find_newer(
        &self,
        appended: &Appended,
        after: StreamId,
        most: usize,
    ) -> Result<(Vec<Entry>, StreamId), Error> {
        let any = appended.is_unknown.then_some(StreamId::MIN);
        let Some(oldest) = appended.oldest() else {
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
                (rank >= any.or_else(|| Some(appended.spans.get(&key)?.oldest))?).then_some(Entry {
                    rank,
                    id,
                    origin,
                    key,
                })
            }));
            after = if page.more { page.last() } else { next.or(page.last()) }.unwrap_or(after);
            if (next.is_none() && !page.more) || newer.len() >= most {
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

/// The entries to move to the end of a stream so that it is sorted by age, in their new order. `entries` are in stream order.
fn out_of_age_order(mut entries: Vec<Entry>) -> Vec<Entry> {
    let mut ranks = BTreeMap::new();
    for entry in &mut entries {
        let rank = ranks.entry(entry.key).or_insert(entry.rank);
        *rank = entry.rank.max(*rank);
        entry.rank = *rank;
    }
    entries.sort_unstable();
    let sorted = entries.windows(2).position(|pair| pair[1].id < pair[0].id).map_or(entries.len(), |last| last + 1);
    entries.split_off(sorted)
}

/// The messages with a key that have been appended to one stream of a target, in order.
#[derive(Clone, Debug, Default)]
struct Appended {
    spans: BTreeMap<u64, Span>,
    /// The first and the last entry id of each batch. A script appends a batch, so it has no other entries in it. Without
    /// batches, the positions of the messages are unknown and their keys must be sorted.
    batches: BTreeMap<StreamId, StreamId>,
    /// Any key may have been appended, so all are sorted.
    is_unknown: bool,
    /// The source has a note of the stream.
    is_noted: bool,
    /// The target has been unavailable for so long that held groups no longer wait for it.
    is_abandoned: bool,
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
    fn unknown() -> Self {
        Self { is_unknown: true, ..Self::default() }
    }

    /// The lowest origin of an appended message.
    fn oldest(&self) -> Option<StreamId> {
        if self.is_unknown { Some(StreamId::MIN) } else { self.spans.values().map(|span| span.oldest).min() }
    }

    /// Adds a batch: the key and the origin of each message, and the ids of its entries.
    fn add(&mut self, messages: impl Iterator<Item = (u64, StreamId)>, ids: &[StreamId]) {
        let Some((&first, &end)) = ids.first().zip(ids.last()).filter(|_| !self.is_unknown) else { return };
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

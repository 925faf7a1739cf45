//! Restoring the order of keys in a stream that has received moved messages.
//!
//! Producers switch to a key's new broker while its older messages are still on the draining one, and a stream can only be
//! appended to. So once a topic has been moved, the newer messages of its keys are appended again, behind the moved ones,
//! and their first entries are deleted.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::slice::from_ref;

use bytes::Bytes;

use super::container::entries;
use super::item::Item;
use super::targets::{Target, Targets};
use super::{Broker, Drain};
use crate::driver::admin::{PAGE, lua, parse, word, words};
use crate::driver::client::Error;
use crate::key::Key;
use crate::mutant::Mutant;
use crate::reply::StreamId;

const REQUEUE: &str = concat!(
    include_str!("../../../scripts/lib/clock.lua"),
    include_str!("../../../scripts/lib/fold.lua"),
    include_str!("../../../scripts/lib/padded.lua"),
    include_str!("../scripts/requeue.lua")
);

/// The most further passes over a stream. A pass is needed each time that a key's messages alternate between two brokers.
const PASSES: u32 = 8;

/// The streams whose order has yet to be restored, by topic, the seed of the target, and key.
#[derive(Debug, Default)]
pub(super) struct Unordered(BTreeMap<(String, u64, Key), Appended>);

impl Unordered {
    /// Records that `copies` were stored under the entry ids `ids`.
    pub(super) fn add(&mut self, topic: &str, target: &Target, stream: Key, copies: &[Item], ids: &[StreamId]) {
        self.0.entry((topic.into(), target.seed, stream)).or_default().add(copies, ids);
    }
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
            appended.restore_order(&target.broker, &at.2).await?;
            // If a failover undoes the new order, the entry makes the drain repeat it on the successor.
            target.confirm(self).await?;
            self.unordered.lock().0.remove(&at);
        }
        Ok(())
    }
}

/// The messages with a key that have been appended to one stream of a target.
#[derive(Clone, Debug, Default)]
struct Appended {
    /// When the oldest and the newest appended message of each key were first stored, by the target's clock.
    spans: BTreeMap<u64, (StreamId, StreamId)>,
    /// The first and the last entry id of each batch. A script appends a batch, so it has no other entries in it.
    batches: BTreeMap<StreamId, StreamId>,
}

impl Appended {
    fn add(&mut self, copies: &[Item], ids: &[StreamId]) {
        for (key, origin) in copies.iter().filter_map(|copy| copy.key().zip(copy.origin())) {
            let (oldest, newest) = self.spans.entry(key).or_insert((origin, origin));
            (*oldest, *newest) = (origin.min(*oldest), origin.max(*newest));
        }
        self.batches.extend(ids.first().copied().zip(ids.last().copied()));
    }

    async fn restore_order(self, target: &Broker, stream: &Key) -> Result<(), Error> {
        let moved = self.spans.clone();
        let mut requeued = self.requeue_newer(target, stream).await?;
        // An entry from between two moved messages of its key is now behind both, as when two drains move parts of one key.
        requeued.spans.retain(|key, (oldest, _)| moved.get(key).is_some_and(|(_, newest)| newest > oldest));
        for _ in 0..PASSES {
            requeued = requeued.requeue_newer(target, stream).await?;
        }
        Ok(())
    }

    /// Puts every unread entry that is newer than the oldest appended message of its key behind the appended ones, and returns
    /// those entries.
    async fn requeue_newer(mut self, target: &Broker, stream: &Key) -> Result<Self, Error> {
        let mut requeued = Self::default();
        let Some(oldest) = self.spans.values().map(|(oldest, _)| *oldest).min() else { return Ok(requeued) };
        let groups = target.read(words(["XINFO", "GROUPS", stream.as_str()]), parse::groups).await?;
        let mut after = groups.iter().map(|group| group.last).min().unwrap_or(StreamId::MIN).max(oldest);
        // Each iteration passes a page or a batch. A page at the end of the stream is the last one.
        loop {
            if let Some((_, last)) = self.batches.range(..=after).next_back() {
                after = after.max(*last);
            }
            let next = self.batches.range(after..).map(|(first, _)| *first).find(|first| *first > after);
            if next.is_none() && requeued.batches.is_empty() {
                return Ok(requeued);
            }
            let page = target.range(stream, after, next.unwrap_or(StreamId::MAX), PAGE).await?;
            let (now_ms, is_last) = (target.now_ms().await?, next.is_none() && !page.more);
            let entries = entries(&page.entries).into_iter().filter(|(id, _)| Some(*id) != next);
            let items = entries.map(|(id, fields)| Item::of_partition(id, fields, now_ms));
            let newer: Vec<Item> = items.filter(|item| self.is_newer(item)).collect();
            after = if page.more { page.last() } else { next.or(page.last()) }.unwrap_or(after);
            if !newer.is_empty() {
                // The entries that arrive while this script is on its way are newer still, so the last one requeues them too.
                let latest = if is_last { word(after) } else { Bytes::new() };
                let args = [latest].into_iter().chain(newer.iter().map(|item| item.id().clone()));
                let ids = target.read(lua(REQUEUE, from_ref(stream), args), parse::ids).await?;
                self.add(&[], &ids);
                requeued.add(&newer, &ids);
            }
            if is_last {
                return Ok(requeued);
            }
        }
    }

    fn is_newer(&self, item: &Item) -> bool {
        let span = item.key().and_then(|key| self.spans.get(&key));
        span.zip(item.origin()).is_some_and(|((oldest, _), origin)| origin > *oldest)
    }
}

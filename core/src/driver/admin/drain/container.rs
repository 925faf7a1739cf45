//! The Redis structures that hold messages, and how a page of each is read, copied and removed.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::slice::from_ref;

use bytes::Bytes;

use super::Broker;
use super::item::Item;
use crate::command::Arg;
use crate::driver::admin::{PAGE, PAGE_BYTES, on, parse, word};
use crate::driver::client::Error;
use crate::key::{self, Bucket, Key};
use crate::reply::{Entries, Reply, StreamId, View};
use crate::script::{Lua, Script};

/// Messages due sooner than this are left to running consumers, which may be moving them already.
pub(in crate::driver::admin) const MARGIN_MS: u32 = 5_000;

/// A partition of a topic.
#[derive(Clone, Copy)]
pub(super) struct Partition<'a> {
    pub(super) topic: &'a str,
    pub(super) number: u32,
}

impl Partition<'_> {
    pub(super) fn stream(self) -> Key {
        key::partition(self.topic, self.number)
    }

    pub(super) fn retry_stream(self, group: &str) -> Key {
        key::retry_stream(self.topic, self.number, group)
    }

    fn bucket(self, group: Option<&str>) -> Bucket {
        match group {
            Some(group) => key::retry_bucket(self.topic, self.number, group),
            None => key::delay_bucket(self.topic, self.number),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Container<'a> {
    /// Entries that go to the target's partition, where every group reads them. `groups` have yet to acknowledge the originals.
    /// The originals are kept unless `deletes`, because another group may have them in flight.
    Shared { partition: Partition<'a>, groups: &'a [String], deletes: bool },
    /// Entries of the stream `from` that go to one group's retry stream, hidden from other groups.
    Backlog { partition: Partition<'a>, from: &'a Key, group: &'a str },
    /// A group's retries, or scheduled messages. `store` is the store id of the draining broker.
    Bucket { partition: Partition<'a>, group: Option<&'a str>, has_consumer: bool, store: &'a str },
    /// The dead letters of a topic.
    Dead(&'a str),
    /// A list queue, or its rejected messages.
    List(&'a Key),
    /// The delayed messages of a list queue.
    Delayed { set: &'a Key, has_consumer: bool },
}

/// The messages at the front of a container that stay on the source.
#[derive(Default)]
pub(super) struct Skipped {
    count: usize,
    last: Option<StreamId>,
}

impl Skipped {
    pub(super) fn add(&mut self, item: &Item) {
        self.count += 1;
        self.last = self.last.max(StreamId::parse(item.id()));
    }
}

impl Container<'_> {
    pub(super) fn is_of_queue(self) -> bool {
        matches!(self, Self::List(_) | Self::Delayed { .. })
    }

    pub(super) fn is_shared(self) -> bool {
        matches!(self, Self::Shared { .. })
    }

    /// The partition of a message on the source. Messages of list queues count as partition 0.
    pub(super) fn partition_of(self, item: &Item) -> u32 {
        match self {
            Self::Shared { partition, .. } | Self::Backlog { partition, .. } | Self::Bucket { partition, .. } => {
                partition.number
            }
            Self::Dead(_) => item.number("dead-partition").and_then(|number| number.try_into().ok()).unwrap_or(0),
            Self::List(_) | Self::Delayed { .. } => 0,
        }
    }

    /// The stream from which consumers read the copies in the target's partition `number`, if the copies go to one.
    pub(super) fn destination(self, number: u32) -> Option<Key> {
        match self {
            Self::Shared { partition, .. } => Some(Partition { number, ..partition }.stream()),
            Self::Backlog { partition, group, .. } => Some(Partition { number, ..partition }.retry_stream(group)),
            _ => None,
        }
    }

    /// Reads the oldest messages after the skipped ones. The entries of groups are [taken](super::backlog) instead.
    pub(super) async fn read(self, source: &Broker, skipped: &Skipped) -> Result<Vec<Item>, Error> {
        let after = skipped.last.unwrap_or(StreamId::MIN);
        let page = |key, margin| {
            let args = [skipped.count, PAGE, PAGE_BYTES].map(word).into_iter().chain([margin]);
            source.read(Lua::QueuePage.call(from_ref(key), args), elements)
        };
        match self {
            Self::Backlog { .. } => Ok(Vec::new()),
            Self::Shared { partition, .. } => read_stream(source, &partition.stream(), after, Item::of_partition).await,
            Self::Dead(topic) => read_stream(source, &key::dead_letters(topic), after, Item::of_dead_letter).await,
            Self::Bucket { partition, group, has_consumer, store } => {
                let from = if has_consumer { word(MARGIN_MS) } else { word("-") };
                let args = [from, word(PAGE), word(PAGE_BYTES), word(skipped.count)].map(Arg::Bytes);
                let Bucket { items, bodies, .. } = partition.bucket(group);
                let parse = |reply: &Reply| waiting(reply, &format!("{store}/{}/", partition.number));
                source.eval(Script::Waits, &[items, bodies], args.into(), parse).await
            }
            Self::List(list) => page(list, Bytes::new()).await,
            Self::Delayed { set, has_consumer } => {
                page(set, if has_consumer { word(MARGIN_MS) } else { Bytes::new() }).await
            }
        }
    }

    /// Stores copies in the partition `number` of a target whose clock is `offset_ms` ahead of the source's, and returns their
    /// entry ids if they have any. A full target stores none of them.
    pub(super) async fn write(
        self,
        target: &Broker,
        (number, offset_ms): (u32, i64),
        items: &mut [Item],
    ) -> Result<Vec<StreamId>, Error> {
        let command = match self {
            Self::Shared { partition, .. } => {
                return append(target, &Partition { number, ..partition }.stream(), "", items).await;
            }
            Self::Backlog { partition, group, .. } => {
                return append(target, &Partition { number, ..partition }.retry_stream(group), group, items).await;
            }
            Self::Dead(topic) => {
                // A replay adds the message to the retry stream of this partition.
                for item in items.iter_mut().filter(|item| item.number("dead-partition").is_some()) {
                    if !item.is_foreign() && item.number("partitionId") == item.number("dead-partition") {
                        item.set("partitionId", word(number));
                    }
                    item.set("dead-partition", word(number));
                }
                return append(target, &key::dead_letters(topic), "", items).await;
            }
            Self::Bucket { partition, group, .. } => {
                let args = [word(offset_ms), word(number)].into_iter().chain(counted(items));
                let bucket = Partition { number, ..partition }.bucket(group);
                Lua::BucketPut.call(&keys_of(bucket), args)
            }
            Self::List(list) => on("LPUSH", list, items.iter().flat_map(Item::values)),
            Self::Delayed { set, .. } => {
                let args = [word(offset_ms)].into_iter().chain(items.iter().flat_map(Item::values));
                Lua::DelayedPut.call(from_ref(set), args)
            }
        };
        target.read(command, parse::any).await.map(|()| Vec::new())
    }

    /// Removes copied messages from the source.
    pub(super) async fn remove(self, source: &Broker, items: &[Item]) -> Result<(), Error> {
        let ids = items.iter().map(|item| item.id().clone());
        let command = match self {
            Self::Shared { partition, groups, deletes } => {
                let head = [word(u8::from(deletes)), word(groups.len())].into_iter().chain(groups.iter().map(word));
                Lua::RemoveBacklog.call(&[partition.stream()], head.chain(ids))
            }
            Self::Backlog { from, group, .. } => on("XACK", from, [word(group)].into_iter().chain(ids)),
            Self::Dead(topic) => Lua::DeleteEntries.call(&[key::dead_letters(topic)], ids),
            Self::Bucket { partition, group, .. } => {
                let args = [word(partition.number)].into_iter().chain(ids).map(Arg::Bytes).collect();
                return source.eval(Script::Cancel, &keys_of(partition.bucket(group)), args, parse::any).await;
            }
            Self::List(list) => Lua::QueueRemove.call(from_ref(list), ids),
            Self::Delayed { set, .. } => on("ZREM", set, ids),
        };
        source.read(command, parse::any).await
    }
}

async fn read_stream(
    source: &Broker,
    stream: &Key,
    after: StreamId,
    item: fn(StreamId, Vec<Bytes>, u64) -> Item,
) -> Result<Vec<Item>, Error> {
    let (page, now_ms) = (source.range(stream, after, StreamId::MAX, PAGE).await?, source.now_ms().await?);
    Ok(entries(&page.entries).into_iter().map(|(id, fields)| item(id, fields, now_ms)).collect())
}

async fn append(target: &Broker, stream: &Key, group: &str, items: &[Item]) -> Result<Vec<StreamId>, Error> {
    if let [item] = items
        && item.is_oversized()
    {
        return target.append_oversized(stream, group, item.values().collect()).await.map(|id| [id].into());
    }
    let args = [word(group)].into_iter().chain(counted(items)).map(Arg::Bytes).collect();
    target.eval(Script::Put, from_ref(stream), args, parse::ids).await
}

fn keys_of(bucket: Bucket) -> [Key; 3] {
    [bucket.items, bucket.bodies, bucket.index]
}

/// Each item's values, preceded by their number.
fn counted(items: &[Item]) -> impl Iterator<Item = Bytes> {
    items.iter().flat_map(|item| [word(item.value_count())].into_iter().chain(item.values()))
}

/// The id and the fields of each entry.
pub(super) fn entries(page: &Entries) -> Vec<(StreamId, Vec<Bytes>)> {
    let fields = |at| page.fields(at).flat_map(|(name, value)| [name, value]).map(Bytes::copy_from_slice).collect();
    (0..page.len()).map(|at| (page.id(at), fields(at))).collect()
}

/// Parses `{item, ms left, fields, due time}` for each message of a bucket.
fn waiting(reply: &Reply, prefix: &str) -> Option<Vec<Item>> {
    let item = |view: View<'_>| {
        let mut parts = view.items()?;
        let id = parts.next()?.slice()?;
        let fields = parts.nth(1)?.items()?.filter_map(View::slice).collect();
        // A retry is named after its entry id, which is unique only within one partition of one store.
        let name = if id.get(1) == Some(&b':') { [prefix.as_bytes(), &id].concat().into() } else { id.clone() };
        Some(Item::of_bucket(id, [name, parts.next()?.slice()?].into(), fields))
    };
    reply.view().items()?.map(item).collect()
}

fn elements(reply: &Reply) -> Option<Vec<Item>> {
    let item = |view: View<'_>| {
        let values: Vec<Bytes> = view.items()?.filter_map(View::slice).collect();
        Some(Item::new(values.first()?.clone(), values, Vec::new()))
    };
    reply.view().items()?.map(item).collect()
}

//! The Redis structures that hold messages, and how a page of each is read, copied and removed.

use alloc::vec::Vec;
use core::slice::from_ref;

use bytes::Bytes;

use super::Broker;
use crate::command::Arg;
use crate::driver::admin::{PAGE, PAGE_BYTES, SCRIPT_VALUES, lua, on, parse, word};
use crate::driver::client::Error;
use crate::key::{Bucket, Key};
use crate::name::fnv1a;
use crate::reply::{Entries, Reply, StreamId, View};
use crate::script::Script;

/// The consumer name under which a backlog is taken. Other consumers claim its entries if the drain dies.
pub(super) const MOVER: &str = "@drain";
/// Messages due sooner than this are left to running consumers, which may be moving them already.
const MARGIN_MS: u32 = 5_000;

#[derive(Clone, Copy)]
pub(super) enum Container<'a> {
    /// A group's unfinished entries, of which `pending` were delivered. They go to its retry stream, hidden from other groups.
    /// A delivered entry is taken once it has been idle for `min_idle_ms`.
    Backlog { from: &'a Key, to: &'a Key, group: &'a str, pending: u64, min_idle_ms: u32 },
    /// A stream without groups.
    Stream(&'a Key),
    /// Scheduled messages or retries. `store` is the store id of the draining broker.
    Bucket { bucket: &'a Bucket, partition: u32, has_consumer: bool, store: &'a str },
    /// A list queue, or its rejected messages.
    List(&'a Key),
    /// The delayed messages of a list queue.
    Delayed(&'a Key),
}

/// One message in transit.
pub(super) struct Item {
    /// Identifies the message on the source: an entry id, a bucket item or a list element.
    id: Bytes,
    /// The arguments that store it on a target.
    values: Vec<Bytes>,
    /// The hash of its ordering key.
    pub(super) key: Option<u64>,
}

impl Item {
    /// Whether the message is written by a command of its own, so that a refusal affects no other message.
    pub(super) fn is_oversized(&self) -> bool {
        self.values.len() > SCRIPT_VALUES || self.values.iter().map(Bytes::len).sum::<usize>() > PAGE_BYTES
    }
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
        self.last = self.last.max(StreamId::parse(&item.id));
    }
}

impl Container<'_> {
    pub(super) fn is_of_queue(self) -> bool {
        matches!(self, Self::List(_) | Self::Delayed(_))
    }

    /// Reads the oldest messages after the skipped ones.
    pub(super) async fn read(self, source: &Broker, skipped: &Skipped) -> Result<Vec<Item>, Error> {
        let after = skipped.last.unwrap_or(StreamId::MIN);
        match self {
            Self::Backlog { from, group, pending, min_idle_ms, .. } => {
                // Pending entries that were trimmed produce empty pages.
                for _ in 0..=pending.div_ceil(PAGE as u64) {
                    let args = [word(group), word(MOVER), word(PAGE), word(min_idle_ms), word(PAGE_BYTES), word(after)];
                    let page =
                        source.eval(Script::Take, from_ref(from), args.map(Arg::Bytes).into(), parse::range).await?;
                    if !page.is_empty() {
                        return Ok(entries(&page));
                    }
                }
                Ok(Vec::new())
            }
            Self::Stream(stream) => Ok(entries(&source.range(stream, after, StreamId::MAX, PAGE).await?.entries)),
            Self::Bucket { bucket, has_consumer, store, .. } => {
                let from = if has_consumer { word(MARGIN_MS) } else { word("-") };
                let args = [from, word(PAGE), word(PAGE_BYTES), word(skipped.count)].map(Arg::Bytes);
                let keys = [bucket.items.clone(), bucket.bodies.clone()];
                source.eval(Script::Waits, &keys, args.into(), |reply| waiting(reply, store)).await
            }
            Self::List(key) | Self::Delayed(key) => {
                let args = [skipped.count, PAGE, PAGE_BYTES].map(word);
                source.read(lua(include_str!("../scripts/queue_page.lua"), from_ref(key), args), elements).await
            }
        }
    }

    /// Stores copies on a target whose clock is `offset_ms` ahead of the source's. A full target stores none of them.
    pub(super) async fn write(self, target: &Broker, offset_ms: i64, items: &[Item]) -> Result<(), Error> {
        let command = match self {
            Self::Backlog { to, group, .. } => return append(target, to, group, items).await,
            Self::Stream(stream) => return append(target, stream, "", items).await,
            Self::Bucket { bucket, partition, .. } => {
                let args = [word(offset_ms), word(partition)].into_iter().chain(counted(items));
                lua(include_str!("../scripts/bucket_put.lua"), &keys_of(bucket), args)
            }
            Self::List(list) => on("LPUSH", list, values(items)),
            Self::Delayed(set) => {
                let args = [word(offset_ms)].into_iter().chain(values(items));
                lua(include_str!("../scripts/delayed_put.lua"), from_ref(set), args)
            }
        };
        target.read(command, parse::any).await
    }

    /// Removes copied messages from the source.
    pub(super) async fn remove(self, source: &Broker, items: &[Item]) -> Result<(), Error> {
        let ids: Vec<Bytes> = items.iter().map(|item| item.id.clone()).collect();
        let command = match self {
            Self::Backlog { from, group, .. } => on("XACK", from, [word(group)].into_iter().chain(ids)),
            Self::Stream(stream) => on("XDEL", stream, ids),
            Self::Bucket { bucket, partition, .. } => {
                let args = [word(partition)].into_iter().chain(ids).map(Arg::Bytes).collect();
                return source.eval(Script::Cancel, &keys_of(bucket), args, parse::any).await;
            }
            Self::List(list) => lua(include_str!("../scripts/queue_remove.lua"), from_ref(list), ids),
            Self::Delayed(set) => on("ZREM", set, ids),
        };
        source.read(command, parse::any).await
    }
}

async fn append(target: &Broker, stream: &Key, group: &str, items: &[Item]) -> Result<(), Error> {
    if let [item] = items
        && item.is_oversized()
    {
        return target.append_oversized(stream, group, item.values.clone()).await;
    }
    let args = [word(group)].into_iter().chain(counted(items)).map(Arg::Bytes).collect();
    target.eval(Script::Put, from_ref(stream), args, parse::any).await
}

fn keys_of(bucket: &Bucket) -> [Key; 3] {
    [&bucket.items, &bucket.bodies, &bucket.index].map(Key::clone)
}

fn values(items: &[Item]) -> impl Iterator<Item = Bytes> {
    items.iter().flat_map(|item| item.values.iter().cloned())
}

/// Each item's values, preceded by their number.
fn counted(items: &[Item]) -> impl Iterator<Item = Bytes> {
    items.iter().flat_map(|item| [word(item.values.len())].into_iter().chain(item.values.iter().cloned()))
}

fn entries(page: &Entries) -> Vec<Item> {
    let item = |at| {
        let values: Vec<Bytes> =
            page.fields(at).flat_map(|(name, value)| [name, value]).map(Bytes::copy_from_slice).collect();
        Item { id: word(page.id(at)), key: key_of(&values), values }
    };
    (0..page.len()).map(item).collect()
}

fn key_of(fields: &[Bytes]) -> Option<u64> {
    fields.chunks(2).find_map(|pair| match pair {
        [name, key] if name == "key" => Some(fnv1a(key)),
        _ => None,
    })
}

/// Parses `{item, ms left, fields, due time}` for each message of a bucket.
fn waiting(reply: &Reply, store: &str) -> Option<Vec<Item>> {
    let item = |view: View<'_>| {
        let mut parts = view.items()?;
        let id = parts.next()?.slice()?;
        let fields: Vec<Bytes> = parts.nth(1)?.items()?.filter_map(View::slice).collect();
        // A retry is named after its entry id, which is unique only within one store.
        let name = if id.get(1) == Some(&b':') { [store.as_bytes(), b"/", &id].concat().into() } else { id.clone() };
        Some(Item {
            id,
            key: key_of(&fields),
            values: [name, parts.next()?.slice()?].into_iter().chain(fields).collect(),
        })
    };
    reply.view().items()?.map(item).collect()
}

fn elements(reply: &Reply) -> Option<Vec<Item>> {
    let item = |view: View<'_>| {
        let values: Vec<Bytes> = view.items()?.filter_map(View::slice).collect();
        Some(Item { id: values.first()?.clone(), values, key: None })
    };
    reply.view().items()?.map(item).collect()
}

//! Parsers for the replies to admin commands, in RESP2 and RESP3 and from all supported server versions.

use alloc::string::String;
use alloc::vec::Vec;

use crate::reply::{Entries, EntriesBuilder, Reply, StreamId, View};

/// One group as `XINFO GROUPS` describes it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) consumers: u64,
    pub(super) pending: u64,
    /// The id of the last entry delivered to the group.
    pub(super) last: StreamId,
    /// `None` before Redis 7.0, and when the server cannot compute the lag.
    pub(super) lag: Option<u64>,
}

/// `XINFO GROUPS`.
pub(super) fn groups(reply: &Reply) -> Option<Vec<Group>> {
    reply.view().items()?.map(group).collect()
}

fn group(view: View<'_>) -> Option<Group> {
    Some(Group {
        name: text(view.value_of(b"name")?)?,
        consumers: unsigned(view.value_of(b"consumers")?)?,
        pending: unsigned(view.value_of(b"pending")?)?,
        last: id(view.value_of(b"last-delivered-id")?)?,
        // Some server versions report a negative lag after deletions.
        lag: view.value_of(b"lag").and_then(View::as_int).map(|lag| lag.try_into().unwrap_or(0)),
    })
}

/// `XINFO CONSUMERS`: name, pending, idle time in milliseconds.
pub(super) fn consumers(reply: &Reply) -> Option<Vec<(String, u64, u64)>> {
    let consumer = |view: View<'_>| {
        let number = |name| unsigned(view.value_of(name)?);
        Some((text(view.value_of(b"name")?)?, number(b"pending")?, number(b"idle")?))
    };
    reply.view().items()?.map(consumer).collect()
}

/// The fields and values of a hash, without those that are not UTF-8.
pub(super) fn pairs(reply: &Reply) -> Option<Vec<(&str, &str)>> {
    Some(reply.view().pairs()?.filter_map(|(name, value)| Some((name.as_str()?, value.as_str()?))).collect())
}

/// The integer part of the first score in a `WITHSCORES` reply, if it has one.
pub(super) fn first_score(reply: &Reply) -> Option<Option<u64>> {
    let score = reply.view().items()?.flat_map(flat).nth(1);
    let text = score.and_then(|score| score.as_str()?.split('.').next()?.parse().ok());
    Some(text.or_else(|| score.and_then(unsigned)))
}

/// Flattens a `WITHSCORES` item: RESP3 returns pairs, and RESP2 a flat list.
fn flat(view: View<'_>) -> Vec<View<'_>> {
    view.items().map_or_else(|| alloc::vec![view], Iterator::collect)
}

/// `XPENDING key group`: the oldest pending entry, if there is one.
pub(super) fn oldest_pending(reply: &Reply) -> Option<Option<StreamId>> {
    let oldest = reply.view().items()?.nth(1)?;
    if oldest.is_nil() { Some(None) } else { id(oldest).map(Some) }
}

/// The ids in the extended form of `XPENDING`.
pub(super) fn pending(reply: &Reply) -> Option<Vec<StreamId>> {
    reply.view().items()?.map(|row| id(row.items()?.next()?)).collect()
}

/// `SCAN`: the next cursor and the keys. Keys that are not UTF-8 cannot be Flota's, and are skipped.
pub(super) fn scan(reply: &Reply) -> Option<(String, Vec<String>)> {
    let mut items = reply.view().items()?;
    let (cursor, keys) = (items.next()?, items.next()?);
    Some((text(cursor)?, keys.items()?.filter_map(text).collect()))
}

/// `TIME`, in milliseconds.
pub(super) fn time(reply: &Reply) -> Option<u64> {
    let mut items = reply.view().items()?;
    let (seconds, micros) = (unsigned(items.next()?)?, unsigned(items.next()?)?);
    seconds.checked_mul(1_000)?.checked_add(micros / 1_000)
}

/// A non-negative integer.
pub(super) fn number(reply: &Reply) -> Option<u64> {
    unsigned(reply.view())
}

/// `ZRANGE` of an index of scheduled messages or retries.
pub(super) fn partitions(reply: &Reply) -> Option<Vec<u32>> {
    Some(reply.view().items()?.filter_map(View::as_str).filter_map(|partition| partition.parse().ok()).collect())
}

/// `XRANGE`.
pub(super) fn range(reply: &Reply) -> Option<Entries> {
    let mut entries = EntriesBuilder::new();
    entries.range(reply.view()).ok()?;
    Some(entries.finish())
}

/// Accepts every reply.
pub(super) fn any(_: &Reply) -> Option<()> {
    Some(())
}

/// A list of entry ids.
pub(super) fn ids(reply: &Reply) -> Option<Vec<StreamId>> {
    reply.view().items()?.map(id).collect()
}

/// The skip script: the number of retries discarded, and the next positions in the retry bucket and the retry stream.
pub(super) fn skipped(reply: &Reply) -> Option<(u64, i64, String)> {
    let mut items = reply.view().items()?;
    Some((unsigned(items.next()?)?, items.next()?.as_int()?, text(items.next()?)?))
}

/// The replay script: for each entry, its new id or the reason why it was not replayed.
pub(super) fn replayed(reply: &Reply) -> Option<Vec<String>> {
    reply.view().items()?.map(text).collect()
}

fn text(view: View<'_>) -> Option<String> {
    view.as_str().map(Into::into)
}

pub(super) fn id(view: View<'_>) -> Option<StreamId> {
    view.as_bytes().and_then(StreamId::parse)
}

pub(super) fn unsigned(view: View<'_>) -> Option<u64> {
    view.as_int().and_then(|n| n.try_into().ok())
}

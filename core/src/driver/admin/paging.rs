//! Stream reads that are bounded in bytes as well as in entries. `XRANGE` alone can only limit the number of entries.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::scope::is_denied;
use super::{Broker, PAGE_BYTES, parse, word, words};
use crate::driver::client::Error;
use crate::key::Key;
use crate::reply::{Entries, EntriesBuilder, Reply, StreamId, View};
use crate::script::Lua;

/// The most entries counted on each side of a group's position.
const COUNTED: u32 = 2_000;
/// Entries per read for an ACL user that may not run scripts. Bodies of the default maximum size still fit one reply.
const UNSCRIPTED: usize = 16;

/// Consecutive entries of one stream: at most [`PAGE_BYTES`] plus one entry.
pub(super) struct Range {
    pub(super) entries: Entries,
    /// Whether more entries may follow.
    pub(super) more: bool,
}

impl Range {
    pub(super) fn last(&self) -> Option<StreamId> {
        self.entries.len().checked_sub(1).map(|at| self.entries.id(at))
    }
}

/// The entries of a stream that have not been delivered to a group.
#[derive(Debug, Default)]
pub(super) struct Lag {
    pub(super) entries: u64,
    /// Whether `entries` is only a lower bound.
    pub(super) capped: bool,
    pub(super) first: Option<StreamId>,
}

impl Broker {
    /// Reads at most `count` entries after `after`, up to and including `until`.
    pub(super) async fn range(
        &self,
        stream: &Key,
        after: StreamId,
        until: StreamId,
        count: usize,
    ) -> Result<Range, Error> {
        self.ranges(&[(stream.clone(), after)], until, count).await?.pop().ok_or_else(|| self.unexpected())
    }

    /// Reads several streams under one byte limit. Streams that the limit leaves no room for are missing from the end.
    pub(super) async fn ranges(
        &self,
        streams: &[(Key, StreamId)],
        until: StreamId,
        count: usize,
    ) -> Result<Vec<Range>, Error> {
        let mut ranges = self.read_ranges(streams, until, count).await?;
        for (range, _) in ranges.iter_mut().zip(streams).filter(|(_, (stream, _))| stream.is_adopted()) {
            range.entries.set_adopted(0);
        }
        Ok(ranges)
    }

    async fn read_ranges(
        &self,
        streams: &[(Key, StreamId)],
        until: StreamId,
        count: usize,
    ) -> Result<Vec<Range>, Error> {
        let mut args = alloc::vec![word(count), word(PAGE_BYTES), word(until)];
        args.extend(streams.iter().map(|(_, after)| word(exclusive(*after))));
        let keys: Vec<Key> = streams.iter().map(|(key, _)| key.clone()).collect();
        match self.read(Lua::Page.call(&keys, args), parse_ranges).await {
            Err(error) if is_denied(&error) => {}
            other => return other,
        }
        let (mut ranges, count) = (Vec::new(), count.min(UNSCRIPTED));
        for (stream, after) in streams {
            let command =
                words(["XRANGE", stream.as_str(), &exclusive(*after), &until.to_string(), "COUNT", &count.to_string()]);
            let entries = self.read(command, parse::range).await?;
            ranges.push(Range { more: entries.len() == count, entries });
        }
        Ok(ranges)
    }

    /// Counts a group's lag on the server, in a stream of `length` entries.
    pub(super) async fn lag(&self, stream: &Key, length: u64, group: &parse::Group) -> Result<Lag, Error> {
        if length == 0 {
            return Ok(Lag::default());
        }
        let args = [word(group.last), word(COUNTED), word(PAGE_BYTES)];
        let count = Lua::Lag.call(core::slice::from_ref(stream), args);
        let (least, most, first) = match self.read(count, parse_bounds).await {
            Err(error) if is_denied(&error) => {
                let Range { entries, more } = self.range(stream, group.last, StreamId::MAX, UNSCRIPTED).await?;
                let least = entries.len() as u64;
                (least, if more { length } else { least }, (least > 0).then(|| entries.id(0)))
            }
            other => other?,
        };
        // XINFO GROUPS often has no lag, and overstates it after a trim of unread entries or a restart.
        let stated = group.lag.filter(|lag| (least..=most).contains(lag));
        Ok(Lag { entries: stated.unwrap_or(least), capped: stated.is_none() && least < most, first })
    }
}

fn exclusive(id: StreamId) -> String {
    format!("({id}")
}

fn parse_ranges(reply: &Reply) -> Option<Vec<Range>> {
    let range = |view: View<'_>| {
        let (mut parts, mut entries) = (view.items()?, EntriesBuilder::new());
        entries.range(parts.next()?).ok()?;
        let entries = entries.finish();
        Some(Range { more: parts.next()?.as_int()? == 1 && !entries.is_empty(), entries })
    };
    reply.view().items()?.map(range).collect()
}

fn parse_bounds(reply: &Reply) -> Option<(u64, u64, Option<StreamId>)> {
    let mut parts = reply.view().items()?;
    Some((parse::unsigned(parts.next()?)?, parse::unsigned(parts.next()?)?, parts.next().and_then(parse::id)))
}

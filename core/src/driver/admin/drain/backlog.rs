//! Taking the unfinished entries of groups from a stream.
//!
//! A page is taken the way a consumer takes it, so a consumer that returns meanwhile does not handle the same entries.
//! Unlike a consumer's read, this does not count as a delivery.

use alloc::string::String;
use alloc::vec::Vec;
use core::slice::from_ref;

use super::Broker;
use super::item::Item;
use crate::driver::admin::{PAGE, PAGE_BYTES, parse, word};
use crate::driver::client::Error;
use crate::key::Key;
use crate::reply::{Reply, StreamId, View};
use crate::script::Lua;

/// The consumer name under which a backlog is taken. Other consumers claim its entries if the drain dies.
const MOVER: &str = "@drain";

/// A pass over one stream, for some of its groups.
pub(super) struct Backlog<'a> {
    source: &'a Broker,
    stream: &'a Key,
    groups: &'a [String],
    /// A pending entry is taken from its consumer once it has been idle for this long.
    min_idle_ms: u32,
    /// The end of the previous page, or `None` after the last one.
    after: Option<StreamId>,
    has_taken: bool,
}

/// An entry that has been taken.
pub(super) struct Taken {
    pub(super) item: Item,
    /// The groups that have not handled the entry, each with its number of deliveries.
    pub(super) needs: Vec<(String, u64)>,
}

impl<'a> Backlog<'a> {
    pub(super) fn new(source: &'a Broker, stream: &'a Key, groups: &'a [String], min_idle_ms: u32) -> Self {
        Self { source, stream, groups, min_idle_ms, after: Some(StreamId::MIN), has_taken: false }
    }

    /// Takes the next page, or returns `None` at the end. A page is empty if running consumers hold all its entries.
    pub(super) async fn take(&mut self) -> Result<Option<Vec<Taken>>, Error> {
        let Some(after) = self.after else { return Ok(None) };
        let head = [word(MOVER), word(after), word(PAGE), word(PAGE_BYTES), word(self.min_idle_ms)];
        let take = Lua::TakeBacklog.call(from_ref(self.stream), head.into_iter().chain(self.groups.iter().map(word)));
        let page;
        (self.after, page) = self.source.read(take, parse_page).await?;
        self.has_taken |= !page.is_empty();
        Ok(self.after.map(|_| page))
    }

    /// Returns the entries that were taken but not moved to the consumers.
    pub(super) async fn release(self) -> Result<(), Error> {
        if !self.has_taken {
            return Ok(());
        }
        let args = [word(MOVER)].into_iter().chain(self.groups.iter().map(word));
        self.source.read(Lua::ReleaseBacklog.call(from_ref(self.stream), args), parse::any).await
    }
}

fn parse_page(reply: &Reply) -> Option<(Option<StreamId>, Vec<Taken>)> {
    let mut parts = reply.view().items()?;
    let (last, entries) = (parse::id(parts.next()?), parts.next()?.items()?);
    let now_ms = parts.next().and_then(parse::unsigned).unwrap_or(0);
    let taken = |view: View<'_>| {
        let mut parts = view.items()?;
        let (id, fields) = (parse::id(parts.next()?)?, parts.next()?.items()?.filter_map(View::slice).collect());
        let need =
            |(group, deliveries): (View<'_>, View<'_>)| Some((group.as_str()?.into(), parse::unsigned(deliveries)?));
        let needs = parts.next()?.pairs()?.map(need).collect::<Option<_>>()?;
        Some(Taken { item: Item::new(word(id), Vec::new(), fields).with_times_of(id, now_ms), needs })
    };
    Some((last, entries.map(taken).collect::<Option<_>>()?))
}

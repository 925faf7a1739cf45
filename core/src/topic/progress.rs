//! The call of `scripts/progress.lua`, with which consumers and drains learn how far an ordered group has come on a store.

use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::command::Command;
use crate::key;
use crate::reply::{Reply, StreamId, View};
use crate::script::Lua;

/// A group's progress in one partition and its retry stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) partition: u32,
    /// The oldest entry that is pending or has not been delivered.
    pub(crate) oldest: Option<Unhandled>,
    /// How long ago the last delivered entry was stored.
    pub(crate) delivered_age_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unhandled {
    pub(crate) id: StreamId,
    /// How long ago it was added to its stream.
    pub(crate) age_ms: i64,
    /// A drain has moved messages to the store since then, so older messages may follow this one.
    pub(crate) precedes_move: bool,
}

impl Progress {
    /// Without `partitions`, the reply covers all of them, or none unless the group may be ordered.
    pub(crate) fn ask(topic: &str, group: &str, partitions: impl Iterator<Item = u32>) -> Command {
        let args = [group.to_string()].into_iter().chain(partitions.map(|partition| partition.to_string()));
        Lua::Progress.call(&[key::partition(topic, 0), key::lease(topic, group)], args.map(Bytes::from))
    }

    pub(crate) fn parse(reply: &Reply) -> Option<Vec<Self>> {
        let parse = |view: View<'_>| {
            let mut parts = view.items()?;
            let (partition, id) =
                (parts.next()?.as_int()?.try_into().ok()?, StreamId::parse(parts.next()?.as_bytes()?));
            let mut number = || parts.next()?.as_int();
            let (age_ms, precedes_move) = (number()?, number()? == 1);
            let oldest = id.map(|id| Unhandled { id, age_ms, precedes_move });
            Some(Self { partition, oldest, delivered_age_ms: Some(number()?).filter(|ms| *ms >= 0) })
        };
        reply.view().items()?.map(parse).collect()
    }
}

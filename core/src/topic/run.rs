//! The *runs* of a job. `scripts/lib/run.lua` has the same rule for scripts.
//!
//! A message id names a job. Each send of a unique name begins a run of it, and so does each replay. Resends, retries and
//! the copies of a drain keep their run, because they keep the fields that state it.

use core::fmt;

use crate::name::{MessageId, fnv1a};

/// The field with the run that a send has begun.
pub(crate) const SENT: &str = "flota-run";
/// The field with the run that a replay has begun. Released consumers keep `dead-` fields out of a foreign entry's body.
#[cfg(feature = "std")]
pub(crate) const REPLAYED: &str = "dead-replay";

/// A run that began further in the future than this is from a clock that has since been set back.
const SLACK_US: u64 = 60_000_000;

/// Identifies a run by its start: Unix microseconds on the fleet's fastest clock. The clocks of services play no part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Run(pub(crate) u64);

/// Whether senders may use an id again. The ids that Flota chooses, UUIDs of version 7, belong to one send.
pub(crate) fn is_reusable(id: MessageId) -> bool {
    id.0[6] >> 4 != 7
}

/// The hash by which producers and drains place a scheduled message without a key, if its id can be sent again.
pub(crate) fn name_hash(id: MessageId) -> Option<u64> {
    is_reusable(id).then(|| fnv1a(&id.0))
}

impl Run {
    /// The run that a process begins at `now`, if `self` was its last.
    pub(crate) fn next(self, now: Self) -> Self {
        if self > now.ceiling() { now } else { now.max(Self(self.0.saturating_add(1))) }
    }

    /// The latest run that can be in its true order at this time.
    pub(crate) fn ceiling(self) -> Self {
        Self(self.0.saturating_add(SLACK_US))
    }
}

#[cfg(feature = "std")]
impl Run {
    /// The first run of a job without a name, and the run of a record that states none.
    pub(crate) const FIRST: Self = Self(0);

    /// The id and the run of an entry that a consumer has read. Another program's entry may have no id.
    pub(crate) fn of_job(batch: &crate::reply::Entries, at: usize, is_retry: bool) -> Option<(MessageId, Self)> {
        let field = |name: &str| batch.field(at, name.as_bytes());
        let id = MessageId::parse(core::str::from_utf8(field("id")?).ok()?)?;
        let is_first = !is_retry && (!is_reusable(id) || batch.is_foreign(at));
        Some((id, if is_first { Self::FIRST } else { Self::of(field, batch.id(at)) }))
    }

    /// The run of an entry. `field` looks up the fields that Flota has written.
    pub(crate) fn of<'a>(field: impl Fn(&str) -> Option<&'a [u8]>, entry: crate::reply::StreamId) -> Self {
        let text = |name| core::str::from_utf8(field(name)?).ok();
        let stated = |name| text(name).and_then(Self::parse);
        stated(REPLAYED).unwrap_or_else(|| {
            if field("payload").is_none() || !text("id").and_then(MessageId::parse).is_some_and(is_reusable) {
                return Self::FIRST;
            }
            // An older release states no run, so each stored copy counts as one.
            let first = field("origin").and_then(crate::reply::StreamId::parse).unwrap_or(entry);
            stated(SENT).unwrap_or(Self(first.ms.min(1 << 43) * 1_000 + first.seq % 1_000))
        })
    }

    /// The sort key of a run. Runs from a clock that has since been set back precede the others.
    pub(crate) fn order(self, now_ms: u64) -> (bool, Self) {
        (self > Self::FIRST && self <= Self(now_ms.saturating_mul(1_000)).ceiling(), self)
    }

    /// Parses digits that Lua represents exactly.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        text.parse().ok().filter(|run| *run < 1 << 53 && !text.starts_with('+')).map(Self)
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(all(test, feature = "std", not(loom)))]
mod tests;

//! Converts between times and positions in a stream whose ids may be ahead of the clock. See [`stored`].

use super::letters::predecessor;
use super::scope::is_denied;
use super::{Broker, parse, word};
use crate::driver::client::Error;
use crate::key::Key;
use crate::reply::{Reply, StreamId, Writer};
use crate::script::Lua;
use crate::topic::stored;

/// The most entries and bytes that an age examines. A drain appends old messages behind younger ones.
const EXAMINED: usize = 100;
const EXAMINED_BYTES: usize = 64 << 10;

/// The purpose of a position that is derived from a time. It decides about entries whose time is unknown.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cut {
    /// The start of a group or a tail, as in `ensure.lua`. They are earlier only if the time is now.
    Position,
    /// The minimum age of acknowledged entries, as in `trim.lua`. They are earlier.
    Acked,
    /// Retention by age, as in `trim.lua`. They are later, and moved messages count from their origin.
    Age,
    /// A filter of dead letters. They are later.
    Filter,
}

impl Broker {
    /// The greatest id that the entries added before `ms` can have. For a user that may not run scripts, ids are times.
    pub(super) async fn last_before(&self, stream: &Key, ms: u64, cut: Cut) -> Result<StreamId, Error> {
        let purpose = match cut {
            Cut::Position => "position",
            Cut::Acked => "acked",
            Cut::Age => "age",
            Cut::Filter => "filter",
        };
        let script = Lua::LastBefore.call(core::slice::from_ref(stream), [word(ms), word(purpose)]);
        let found = match self.read(script, |reply| Some(parse::id(reply.view()))).await {
            Err(error) if is_denied(&error) => None,
            other => other?,
        };
        Ok(found.unwrap_or_else(|| predecessor(StreamId { ms, seq: 0 })))
    }

    /// The age of the oldest message in the first entries from `first` to `last`. `None` if there is no such entry.
    pub(super) async fn age_ms(
        &self,
        stream: &Key,
        first: StreamId,
        last: StreamId,
        writer: Writer,
    ) -> Result<Option<u64>, Error> {
        let args = [word(first), word(last), word(EXAMINED), word(EXAMINED_BYTES)];
        let age = |reply: &Reply| Some(parse::number(reply));
        match self.read(Lua::Oldest.call(core::slice::from_ref(stream), args), age).await {
            Err(error) if is_denied(&error) => {}
            other => return other,
        }
        let entries = self.range(stream, predecessor(first), last, 1).await?.entries;
        let now_ms = self.now_ms().await?;
        Ok((!entries.is_empty()).then(|| now_ms.saturating_sub(stored::stored_ms(&entries, 0, writer, now_ms))))
    }
}

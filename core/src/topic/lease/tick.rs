//! Encodes the call of `scripts/tick.lua` and parses its reply.
//!
//! Its `KEYS` are the state, the owners, the members, the ranks and the topic's meta key. Times are in milliseconds.
//!
//! | `ARGV` | Meaning |
//! | --- | --- |
//! | 1, 2, 3 | The member, its rank, and the time to live. |
//! | 4 | The mode: `join` (register only), `run`, `leave` (leave the ranking but keep the listed partitions) or `gone` (the final tick). |
//! | 5 | The generation that the member is in step with, or 0. |
//! | 6 | The server's run id, or empty if it is unknown. |
//! | 7 | The newest token that the member has seen. |
//! | 8 | The partition count to use if the meta key has none. |
//! | 9 | The maximum number of partitions to grant in this tick. |
//! | 10 | The start time of the server process. |
//! | 11 | How many milliseconds of writes the server's append-only file can have lost, or -1 if there is no such bound. |
//! | 12 | The sequence number of the tick. |
//! | 13… | A count n, then n pairs of partition and token: all leases that the member holds. An unlisted lease is released. |
//! | last | Optionally `unordered`, which tells drains not to hold the group. |
//!
//! | Reply | Meaning |
//! | --- | --- |
//! | `{stale}` | No effect: a later tick of this member ran first. |
//! | `{same, now, gen}` | Renewed, without changes. |
//! | `{full, now, gen, fence, partitions, share, members, grace left, more, {partition, token, …}}` | The full state, with all of the member's leases. `gen` is 0 if the next tick must request the full state again. `more` is 1 if the member is due more partitions than one tick may grant. `held` or `lapsed` may follow, if a drain holds the group or this tick has removed its expired hold. |

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::holdings::Holdings;
use super::{Contact, Token};
use crate::command::{Arg, Eval};
use crate::key::Key;
use crate::reply::{Items, Reply, UnexpectedShape, View};
use crate::script::Script;
use crate::topic::MAX_PARTITIONS;

/// The largest integer up to which Lua's doubles are exact.
pub(super) const EXACT: u64 = 1 << 53;

/// The arguments of one tick.
pub(super) struct Request<'a> {
    pub(super) keys: &'a [Key; 5],
    pub(super) member: &'a Arc<str>,
    pub(super) place: u64,
    pub(super) ttl: Duration,
    pub(super) mode: &'static str,
    pub(super) known: u64,
    pub(super) contact: Option<&'a Contact>,
    pub(super) newest: Token,
    pub(super) partitions: u32,
    pub(super) room: u32,
    pub(super) sequence: u64,
    pub(super) held: &'a Holdings,
}

impl Request<'_> {
    /// Builds the script call.
    pub(super) fn eval(self) -> Eval {
        let unknown = Contact { run: "".into(), started_ms: 0, log_lost_ms: None };
        let contact = self.contact.unwrap_or(&unknown);
        let held: Vec<(u32, Token)> = self.held.presented().collect();
        let mut args = Vec::with_capacity(13 + 2 * held.len());
        args.push(Arg::from(self.member));
        args.push(number(self.place));
        args.push(number(u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX)));
        args.push(Arg::Word(self.mode));
        args.push(number(self.known));
        args.push(Arg::from(&contact.run));
        args.push(number(self.newest.0));
        args.push(self.partitions.into());
        args.push(self.room.into());
        args.push(contact.started_ms.into());
        args.push(Arg::Int(contact.log_lost_ms.map_or(-1, i64::from)));
        args.push(number(self.sequence));
        args.push(number(held.len() as u64));
        args.extend(held.into_iter().flat_map(|(partition, token)| [partition.into(), number(token.0)]));
        Eval { script: Script::Tick, keys: self.keys.to_vec(), args }
    }
}

fn number(n: u64) -> Arg {
    Arg::Int(i64::try_from(n).unwrap_or(i64::MAX))
}

/// The reply to a tick.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The server had already executed a later tick and ignored this one.
    Stale,
    /// The state has not changed.
    Same {
        /// The server's current generation.
        generation: u64,
    },
    /// The member's complete state.
    Full(Full),
}

/// The contents of a full reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Full {
    /// The server's generation, or 0 if the next reply must also be a full one.
    pub(super) generation: u64,
    /// The newest token that the server knows.
    pub(super) fence: Token,
    pub(super) partitions: u32,
    pub(super) share: u32,
    pub(super) members: u32,
    /// Whether more partitions are free than one tick may grant.
    pub(super) more: bool,
    pub(super) mine: BTreeMap<u32, Token>,
}

/// Parses `{stale}`, `{same, now, generation}` or `{full, now, generation, fence, partitions, share, members, grace,
/// more, {partition, token…}}`.
pub(super) fn read(reply: &Reply) -> Result<Answer, UnexpectedShape> {
    let shape = |expected| UnexpectedShape { expected };
    let mut items = reply.view().items().ok_or(shape("an array"))?;
    let word = items.next().and_then(View::as_str).ok_or(shape("a status as the first element"))?;
    let answer = match word {
        "stale" => Some(Answer::Stale),
        "same" => read_same(&mut items),
        "full" => read_full(&mut items).map(Answer::Full),
        _ => None,
    };
    // Trailing elements are ignored, so that a later version can append fields.
    answer.ok_or(shape("stale, same or full, followed by its fields"))
}

fn read_same(items: &mut Items<'_>) -> Option<Answer> {
    let [_, generation] = [exact(items)?, exact(items)?];
    Some(Answer::Same { generation })
}

fn read_full(items: &mut Items<'_>) -> Option<Full> {
    let _now = exact(items)?;
    let generation = exact(items)?;
    let fence = Token(exact(items)?);
    let partitions = small(items)?;
    let share = small(items)?;
    let members = u32::try_from(exact(items)?).ok()?;
    let _grace = exact(items)?;
    let more = exact(items)? != 0;
    let mut mine = BTreeMap::new();
    for (partition, token) in items.next()?.pairs()? {
        let partition = u32::try_from(partition.as_int()?).ok().filter(|partition| *partition < MAX_PARTITIONS)?;
        let token = u64::try_from(token.as_int()?).ok().filter(|token| (1..=EXACT).contains(token))?;
        if mine.insert(partition, Token(token)).is_some() {
            return None;
        }
    }
    Some(Full { generation, fence, partitions, share, members, more, mine })
}

fn exact(items: &mut Items<'_>) -> Option<u64> {
    u64::try_from(items.next()?.as_int()?).ok().filter(|n| *n <= EXACT)
}

fn small(items: &mut Items<'_>) -> Option<u32> {
    u32::try_from(exact(items)?).ok().filter(|n| *n <= MAX_PARTITIONS)
}

//! The Lua scripts that Flota runs on brokers, with their SHA-1 digests.
//!
//! All scripts follow these rules:
//!
//! - One text serves every supported server version. Shared functions are in `scripts/lib` and are prepended.
//! - Keys are passed as arguments and never built from data. The only exceptions have constant names and take their
//!   namespace from the first key.
//! - Due times are compared with the server's `TIME`, because the clocks of services differ.
//! - A script checks first, then writes, and acknowledges last, because an error does not roll back earlier writes.
//! - A script is safe to run again with the same arguments, because its reply may be lost.
//!
//! Some details of the scripts are not part of the stored format (`docs/wire.md`):
//!
//! - One run of `move.lua` takes at most 100 messages or 1 MiB.
//! - Fields with a default value are omitted, because the cost of an entry depends more on the number of its fields
//!   than on their length. Very wide entries are folded because a script cannot add them otherwise.
//! - The prefix of `dead-last-error` makes the consumers, dead letters and replays of every release drop that field.
//! - A group whose start lies beyond the last entry starts with the next one, because the clock may have been set back.

/// One of Flota's Lua scripts. [`Command::Eval`](crate::command::Command::Eval) runs it, with `EVALSHA` if the broker
/// has it cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Script {
    /// Acknowledges entries if the caller still owns their partition.
    Ack,
    /// Replies to requests, requeues them or drops them, and returns how many more are waiting.
    CallAnswer,
    /// Pushes to a list and sets the list's TTL atomically.
    CallAsk,
    /// Requeues the requests in a server's in-flight list that no handler is processing.
    CallRecover,
    /// Moves requests to a server's in-flight list, renews that server's deadline, and returns a server whose deadline
    /// has passed.
    CallTake,
    /// Removes scheduled messages from their bucket.
    Cancel,
    /// Claims a page of pending entries from dead consumers, from `@free`, or from the caller's own lost reads. Entries
    /// over the delivery limit are dead-lettered before a handler sees them.
    Claim,
    /// Copies entries to the dead-letter stream, then acknowledges them.
    Dead,
    /// Returns the next due time of a group's buckets, its existing retry streams, and its registry entry.
    Due,
    /// Registers a topic and its groups, creates missing streams and groups, and resets groups that have a newer
    /// version.
    Ensure,
    /// Deletes a consumer from the streams in which it has no pending entries.
    Leave,
    /// Returns messages to a list queue so that they are read next.
    ListBack,
    /// Adds a message to a list queue's delayed set.
    ListDelay,
    /// Moves due messages to their list queue and returns the next due time.
    ListDue,
    /// Extends the deadline after which other clients requeue a list queue's messages in flight.
    ListHold,
    /// Takes messages from a list queue, up to a reply size limit. Each is moved to its own in-flight list, or is
    /// popped in at-most-once mode.
    ListTake,
    /// Moves due messages from a bucket to their stream.
    Move,
    /// Sets the delivery count of a pending entry.
    Note,
    /// Deduplicates: reserves message ids for one delivery each, or marks them as handled.
    Once,
    /// Adds entries that a drain moved from another broker.
    Put,
    /// Deletes consumers that have no pending entries and have been idle for a long time.
    Reap,
    /// Recreates a deleted group at its last position, unless the stream has been replaced or the registry lacks the group.
    Rejoin,
    /// Transfers pending entries to `@free`, from which any consumer can claim them immediately.
    Release,
    /// Resets the idle time of entries in flight, so that other consumers do not claim them.
    Renew,
    /// Moves dead letters back for redelivery.
    Replay,
    /// Copies entries to the group's retry bucket, then acknowledges them.
    Retry,
    /// Stores a message in a topic's delay bucket until it is due.
    Schedule,
    /// Deletes a group's retries of the messages that a reset skips.
    Skip,
    /// Returns the first and last ids of channel streams, and whether the entry read last still exists.
    Start,
    /// Returns the last generated id of each stream.
    Tail,
    /// Takes the unacknowledged entries of a group without consumers, which counts as a delivery. Only the drains of earlier
    /// releases run it.
    Take,
    /// Sends a consumer's lease heartbeat. One call per group also expires, renews, releases, balances and grants
    /// partitions.
    Tick,
    /// Deletes the entries that every registered group has acknowledged, and those over the topic's retention limits.
    Trim,
    /// Lists the messages in a bucket with their remaining delays.
    Waits,
}

impl Script {
    /// All scripts.
    pub const ALL: [Self; 34] = [
        Self::Ack,
        Self::CallAnswer,
        Self::CallAsk,
        Self::CallRecover,
        Self::CallTake,
        Self::Cancel,
        Self::Claim,
        Self::Dead,
        Self::Due,
        Self::Ensure,
        Self::Leave,
        Self::ListBack,
        Self::ListDelay,
        Self::ListDue,
        Self::ListHold,
        Self::ListTake,
        Self::Move,
        Self::Note,
        Self::Once,
        Self::Put,
        Self::Reap,
        Self::Rejoin,
        Self::Release,
        Self::Renew,
        Self::Replay,
        Self::Retry,
        Self::Schedule,
        Self::Skip,
        Self::Start,
        Self::Tail,
        Self::Take,
        Self::Tick,
        Self::Trim,
        Self::Waits,
    ];

    /// The Lua source.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Ack => include_str!("scripts/ack.lua"),
            Self::CallAnswer => include_str!("scripts/call_answer.lua"),
            Self::CallAsk => include_str!("scripts/call_ask.lua"),
            Self::CallRecover => include_str!("scripts/call_recover.lua"),
            Self::CallTake => include_str!("scripts/call_take.lua"),
            Self::Cancel => concat!(
                include_str!("scripts/lib/run.lua"),
                include_str!("scripts/lib/ended.lua"),
                include_str!("scripts/cancel.lua")
            ),
            Self::Claim => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/payload.lua"),
                include_str!("scripts/lib/foreign.lua"),
                include_str!("scripts/lib/clock.lua"),
                include_str!("scripts/lib/dead_letter.lua"),
                include_str!("scripts/lib/run.lua"),
                include_str!("scripts/lib/record.lua"),
                include_str!("scripts/lib/marks.lua"),
                include_str!("scripts/lib/padded.lua"),
                include_str!("scripts/claim.lua")
            ),
            Self::Dead => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/payload.lua"),
                include_str!("scripts/lib/foreign.lua"),
                include_str!("scripts/lib/clock.lua"),
                include_str!("scripts/lib/dead_letter.lua"),
                include_str!("scripts/dead.lua")
            ),
            Self::Due => concat!(
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/due.lua")
            ),
            Self::Ensure => concat!(
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/clock.lua"),
                include_str!("scripts/ensure.lua")
            ),
            Self::Leave => include_str!("scripts/leave.lua"),
            Self::ListBack => include_str!("scripts/list_back.lua"),
            Self::ListDelay => concat!(include_str!("scripts/lib/score.lua"), include_str!("scripts/list_delay.lua")),
            Self::ListDue => include_str!("scripts/list_due.lua"),
            Self::ListHold => include_str!("scripts/list_hold.lua"),
            Self::ListTake => include_str!("scripts/list_take.lua"),
            Self::Move => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/clock.lua"),
                include_str!("scripts/move.lua")
            ),
            Self::Note => include_str!("scripts/note.lua"),
            Self::Once => concat!(
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/once.lua")
            ),
            Self::Put => include_str!("scripts/put.lua"),
            Self::Reap => include_str!("scripts/reap.lua"),
            Self::Rejoin => include_str!("scripts/rejoin.lua"),
            Self::Release => concat!(include_str!("scripts/lib/turn_record.lua"), include_str!("scripts/release.lua")),
            Self::Renew => include_str!("scripts/renew.lua"),
            Self::Replay => concat!(include_str!("scripts/lib/payload.lua"), include_str!("scripts/replay.lua")),
            Self::Retry => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/lib/score.lua"),
                include_str!("scripts/lib/payload.lua"),
                include_str!("scripts/lib/foreign.lua"),
                include_str!("scripts/retry.lua")
            ),
            Self::Schedule => concat!(
                include_str!("scripts/lib/fold.lua"),
                include_str!("scripts/lib/score.lua"),
                include_str!("scripts/lib/run.lua"),
                include_str!("scripts/lib/ended.lua"),
                include_str!("scripts/lib/marks.lua"),
                include_str!("scripts/schedule.lua")
            ),
            Self::Skip => concat!(include_str!("scripts/lib/clock.lua"), include_str!("scripts/skip.lua")),
            Self::Start => concat!(include_str!("scripts/lib/clock.lua"), include_str!("scripts/start.lua")),
            Self::Tail => include_str!("scripts/tail.lua"),
            Self::Take => concat!(
                include_str!("scripts/lib/payload.lua"),
                include_str!("scripts/lib/foreign.lua"),
                include_str!("scripts/take.lua")
            ),
            Self::Tick => include_str!("scripts/tick.lua"),
            Self::Trim => concat!(
                include_str!("scripts/lib/namespace.lua"),
                include_str!("scripts/lib/memory.lua"),
                include_str!("scripts/lib/clock.lua"),
                include_str!("scripts/lib/payload.lua"),
                include_str!("scripts/lib/payload_trim.lua"),
                include_str!("scripts/trim.lua")
            ),
            Self::Waits => include_str!("scripts/waits.lua"),
        }
    }

    /// The SHA-1 digest of the source in hexadecimal, for `EVALSHA`.
    #[must_use]
    pub const fn sha1(self) -> &'static str {
        match self {
            Self::Ack => "face3bd5dfa5f7281e6a33f5f6df64a805ad992d",
            Self::CallAnswer => "4a978f2d29a4bfb82fbd75d11e8042f2f27d5445",
            Self::CallAsk => "6081eb5d6b805b229d63b097ce1601c82ba863e3",
            Self::CallRecover => "b6fa0f9ca844287ae2c38983ead849e73c1abeb9",
            Self::CallTake => "3dd098331d2a09c7f68f972d6e85f32aad01d75f",
            Self::Cancel => "477a52a22cd9eb6276a2685a42861e574074eb8a",
            Self::Claim => "d258983835fc67f070708c524c7936a218391f40",
            Self::Dead => "0a16627dea851e822332eec4bcc83255c0da7836",
            Self::Due => "fbeacfaeb38492a3c233b329b74928fcfa53fd7b",
            Self::Ensure => "8d113ec776a767d281b3a8d2304610b9eb81e48d",
            Self::Leave => "28631aea096b9dee109b60c16113a122bab2d287",
            Self::ListBack => "09e0b043e55dcffaa1dd311a28fe043e13b9c637",
            Self::ListDelay => "aa10b4ec47d21f466830371a50da5f8c5f670f2d",
            Self::ListDue => "b578c9a29b3f87bd9683cef92dc91b4c320e5843",
            Self::ListHold => "9a3e02202bf41e003ccc954335c3d27084e9eb56",
            Self::ListTake => "7d1ee2f941820e177076388b15afbc766bfee23e",
            Self::Move => "aebe97bb07ae93b2901bf0fc3f17bfc3ac346ecb",
            Self::Note => "b0349b3a7d253bbe0fa79ec4706bff63c645fd2b",
            Self::Once => "b8afb176309532fd9b89b2899eb7b6a582d547ce",
            Self::Put => "cdebfb8d884e1942b217282f45a3f9d7fc2a4095",
            Self::Reap => "30c9b16370be8dc223ccde008926dea5449a85e0",
            Self::Rejoin => "b5ec40bfc0220ea3c679c9710f0aa2cac4764ed5",
            Self::Release => "80e940ee3c90bc39ad6ccd0d6ae01784ddb57f53",
            Self::Renew => "852cf392361157adbabfb2b2a2649f849f0c888a",
            Self::Replay => "a139ce94b90fa5cde6bf70516cd1d90d34d0c98e",
            Self::Retry => "e12ef9c27fe9def759f6bae909bfe22ac56e93e9",
            Self::Schedule => "881e18f35bd4e748319c54f822f56891bfac3162",
            Self::Skip => "80de084a1698a9741e09af094dfe2814a8af8174",
            Self::Start => "acfff414f7cb8c9b7973b90abe7c436d22683fc4",
            Self::Tail => "5676994c293ad0058782b202f44a10b567a08828",
            Self::Take => "e2f04105cbee56f2974f397d87a5e39443492ef2",
            Self::Tick => "5efbde9c3f44355041ebe09b1b391a2e1ae596fb",
            Self::Trim => "fa2d04fe14700371e46ae47182985f9438ae1911",
            Self::Waits => "7eb5a3710af8d4fc31f5419e35e5f0d83a909666",
        }
    }

    pub(crate) const fn bit(self) -> u64 {
        1 << self as u32
    }
}

/// The name of the placeholder consumer that holds released entries. Any consumer may claim them immediately.
pub const FREE: &str = "@free";
/// The name of the placeholder consumer that holds the entries in tenant queues.
pub(crate) const WAITING: &str = "@waiting";

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;
    use core::fmt::Write;
    use sha1::{Digest, Sha1};

    #[test]
    fn script_checksums_match_their_sources() {
        for script in Script::ALL {
            let hex = Sha1::digest(script.text()).iter().fold(String::new(), |mut hex, byte| {
                write!(hex, "{byte:02x}").unwrap();
                hex
            });
            assert_eq!(script.sha1(), hex, "{script:?}");
        }
    }
}

//! The Lua scripts that Flota runs on brokers, with their SHA-1 digests.
//!
//! `script/catalogue.rs` declares every script. [`Script`] is closed, so it has only some of them.
//!
//! All scripts follow these rules:
//!
//! - One text serves every supported server version. Shared functions are in `scripts/lib` and are prepended.
//! - Keys are passed as arguments if the caller can know them. A script builds the others, such as a tenant's queue or
//!   the record of a job that it finds, with the namespace of a key that was passed.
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

mod catalogue;
mod digests;

#[doc(hidden)]
pub use catalogue::Lua;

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
        self.row().text()
    }

    /// The SHA-1 digest of the source in hexadecimal, for `EVALSHA`.
    #[must_use]
    pub const fn sha1(self) -> &'static str {
        self.row().sha1()
    }

    const fn row(self) -> Lua {
        Lua::ALL[self as usize]
    }
}

impl From<Script> for Lua {
    fn from(script: Script) -> Self {
        script.row()
    }
}

/// The name of the placeholder consumer that holds released entries. Any consumer may claim them immediately.
pub const FREE: &str = "@free";
/// The name of the placeholder consumer that holds the entries in tenant queues.
pub(crate) const WAITING: &str = "@waiting";

#[cfg(test)]
#[cfg(feature = "std")]
mod tests;

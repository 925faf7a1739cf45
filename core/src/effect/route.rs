//! Request tags: each command carries a [`Route`], which names the state machine that receives its reply.

use crate::id::{BrokerId, ConnId, OpId, SubId, TopicId};

/// The recipient of a command's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The reply is ignored.
    Discard,
    /// The connection itself: a handshake step or a health check.
    Own(Own),
    /// The announcer's health check.
    Announcer,
    /// The announcer's query for the server's ports.
    Listeners,
    /// A probe of a broker whose memory was full.
    Memory,
    /// An operation of the application.
    Op(OpId),
    /// A command of the sends that want this many replicas.
    Replicated(u32, ReplicatedTag),
    /// The registration of a topic by the producer.
    Register(TopicId),
    /// The producer's trim of a partition, by topic and partition number.
    Trim(TopicId, u32),
    /// A step of the producer's trimming pass on a full broker.
    Reclaim,
    /// The producer's query for the replication offsets.
    Journal,
    /// A check of the draining mark.
    Draining,
    /// A read of the drain receipt of this other broker.
    Receipt(BrokerId),
    /// A poll of the roster. Its key gets no namespace.
    Roster(RosterTag),
    /// A read that decides whether a new connection has reached the listed broker. Its key gets no namespace.
    Admission(RosterTag),
    /// A comparison of brokers with equal store ids.
    Duplicate(DuplicateTag),
    /// A topic subscription.
    Consumer(SubId, TopicTag),
    /// A list subscription.
    List(SubId, ListTag),
    /// The caller's batch of requests, by command serial.
    Ask(u32),
    /// The caller's read for replies.
    Replies,
    /// A served service.
    Serve(SubId, ServeTag),
    /// The broadcast listeners.
    Broadcast(BroadcastTag),
}

/// Commands a connection sends for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Own {
    Hello,
    Auth,
    /// `AUTH` after the handshake.
    Renewal,
    SetName,
    Select,
    ClientId,
    /// `CLIENT UNBLOCK` for this read connection.
    Unblock(ConnId),
    Kill,
    Info,
    Ping,
    Time,
    Capability,
    /// `TIME` after the handshake.
    Clock,
    NameStore,
    Store,
    Identity,
    Lineage,
    StoreAgain,
    /// The store id before the admission.
    SameStore,
    /// The store id of a ready server.
    StoreCheck,
    Poll,
    ProbeWritten,
    ReaderStore,
    /// Sent on the command connection to verify this read connection.
    Verify(ConnId),
    /// The command of a visit. Its key gets no namespace.
    Visit,
}

/// Identifies a command on the roster. `is_confined`: it is the namespace's roster, and not the one that all share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RosterTag {
    /// `GET` of the store id, outside all namespaces or in this one.
    Store {
        is_confined: bool,
    },
    /// `HGET` of the server's own listing.
    Entry {
        is_confined: bool,
    },
    Digest {
        is_confined: bool,
    },
    Read {
        is_confined: bool,
    },
    Repair {
        is_confined: bool,
    },
    /// An announcer deletes the entries that its server has inherited.
    Discard {
        is_confined: bool,
    },
    /// `INFO replication`, which may prove that the server is a listed one or its replica.
    Lineage,
    /// The write of a probe key, for the same purpose.
    Probe,
}

impl RosterTag {
    pub(crate) fn is_confined(self) -> bool {
        match self {
            Self::Store { is_confined }
            | Self::Entry { is_confined }
            | Self::Digest { is_confined }
            | Self::Read { is_confined }
            | Self::Repair { is_confined }
            | Self::Discard { is_confined } => is_confined,
            Self::Lineage | Self::Probe => false,
        }
    }
}

/// Identifies a command on a connection for replicated sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicatedTag {
    /// `XADD`, or the script that schedules a delayed message.
    Message(OpId),
    /// A write that makes `WAIT` cover a message that was already scheduled.
    Marker,
    /// `WAIT`.
    Wait,
}

/// Identifies a command sent by a topic consumer. Unless a command is named, it is a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopicTag {
    /// Registers the topic and the group.
    Ensure,
    /// Recreates a deleted group at its old position.
    Rejoin,
    /// The query for the topic's current partition count.
    PartitionCount,
    /// `XREADGROUP`.
    Read,
    /// Reads entries of that reply again, with their separate payloads.
    Payloads,
    /// Puts entries back into the tenant queues. If it `visits` the partitions, it also sorts and takes entries.
    Take { visits: bool },
    /// Deletes the handled entries of this stream that lie behind waiting ones.
    FreeHandled(u16),
    /// Returns the group's position in each stream.
    Positions,
    /// `XREAD`, which waits for new entries without taking them.
    Watch,
    /// `BRPOP`, which waits for a wake-up.
    Follow,
    /// Pushes wake-ups.
    PassOn,
    /// `GET` of the turn record.
    CheckTurn,
    /// Takes a turn at the group's housekeeping.
    Turn,
    /// `XGROUP CREATECONSUMER`.
    Enlist,
    /// `XACK`.
    Ack,
    /// Acknowledges this many batches under a lease.
    LeasedAcks(u16),
    /// Resets the idle time of pending entries.
    Renew,
    /// `XINFO CONSUMERS` on this stream, for the claim scan.
    Scan(u16),
    /// The summary form of `XPENDING` on this stream, which shows entries that have no owner.
    Unowned(u16),
    /// `HGET` of the time at which an exclusive consumer of the group last renewed its lease.
    LeaseClock,
    /// Reads or records which partitions an ordered group has opened.
    Gate,
    /// Asks an older store how far an ordered group has come there.
    Progress,
    /// `TYPE` on this stream.
    Type(u16),
    /// Trims this stream.
    Trim(u16),
    /// Claims a page of pending entries.
    Claim,
    /// Schedules a batch of retries.
    Retry,
    /// Polls for due retries and scheduled messages.
    Due,
    /// Asks whether that poll, or a read of the turn record, would find anything.
    Probe,
    /// `TIME`.
    Clock,
    /// `HGET` of the group's registry entry.
    GroupEntry,
    /// Moves due messages to this stream.
    Move(u16),
    /// Dead-letters a batch of entries.
    DeadLetter,
    /// Releases a batch of entries.
    Release,
    /// Renews, acquires and gives up partition leases.
    Tick,
    /// Records the delivery count of a blocking retry.
    CountDelivery,
    /// Deletes long idle consumers from the group.
    Reap,
    /// `CLIENT KILL` for a lost read connection.
    Kill,
    /// Deletes this consumer from the group.
    Leave,
    /// `SET NX`, which restores the store id.
    StoreId,
    /// The deduplication lookup with this number.
    Dedupe(u32),
}

/// Identifies a command sent by a list queue consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListTag {
    Read,
    /// Settlements, by command serial.
    Settle(u32),
    /// Lease renewals, by command serial.
    Renew(u32),
    /// Moving due messages.
    Due,
    /// `ZCARD` of the delayed messages.
    Delayed,
    /// Looking for a delayed message that is overdue.
    Overdue,
    /// Reading the server's setting for keyspace notifications.
    Notifications,
    /// Renewing the consumer's entry in the queue's registry.
    Heartbeat,
    /// Deleting that entry.
    Leave,
    /// A step of a scan for expired leases.
    Scan,
    /// Requeueing the messages of expired leases.
    Recovered,
    /// Checking whether `@imqueue/core` before version 3 has used the broker.
    OldClient,
}

/// Identifies a command sent by a request server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServeTag {
    /// A read for requests.
    Requests,
    /// Settlements, by command serial.
    Settle(u32),
    /// `EXISTS`, which looks for requests without taking them.
    Check,
    /// `ZADD`, which renews this server's deadline.
    Heartbeat,
    /// Counting the servers and finding the dead ones.
    Census,
    /// Requeueing a dead server's requests.
    Recovered,
    /// Requeueing this server's undelivered requests.
    Requeued,
}

/// Identifies a command sent by the broadcast listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BroadcastTag {
    /// Finding the stream ends for new listeners, on the command connection. It has a serial because a script that is
    /// sent again after `NOSCRIPT` is answered out of order.
    Begin(u32),
    /// Checking that the last entry read still exists. It uses the read connection, except when it is sent again after
    /// `NOSCRIPT`.
    Inspect(u32),
    Read,
}

/// Identifies the command that a reply belongs to. The number is the serial of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DuplicateTag {
    ProbeWritten(u32),
    Compared(u32),
    StoreId,
}

//! What the engine says: commands to send, deadlines to wait for, events.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::net::SocketAddr;

use bytes::Bytes;

use crate::announce::{Guid, Reject};
use crate::call::{Answer, CallError};
use crate::command::Command;
use crate::config::Endpoint;
use crate::id::{BrokerId, CallId, ConnId, DeliveryId, ListenerId, OpId, SubId};
use crate::op::{OpError, Outcome, PartitionsDiffer, Settled};
use crate::reply::{Entries, StreamId, Writer};
use crate::time::Mono;
use crate::topic::lease::{Fence, Token};

/// One thing for the driver to do. Drain them until [`Output::Wait`].
#[must_use]
#[derive(Debug)]
pub enum Output {
    /// Connect, and report `handle_connected` or `handle_closed`.
    Dial {
        /// The id of the connection to be.
        conn: ConnId,
        /// Where to.
        to: Endpoint,
    },
    /// Encode and write, in this order.
    Send {
        /// On which connection.
        conn: ConnId,
        /// What.
        command: Command,
    },
    /// Close; nothing more is expected from it.
    Hangup(ConnId),
    /// Send a datagram.
    Datagram {
        /// Where to.
        to: SocketAddr,
        /// What.
        payload: Bytes,
    },
    /// Tell the application.
    Event(Event),
    /// Nothing more now; call `handle_timeout` then.
    Wait(Option<Mono>),
}

/// What happened, for the application.
#[derive(Debug)]
pub enum Event {
    /// The fleet changed.
    Broker(Box<BrokerEvent>),
    /// An accepted operation is finished: exactly one for each.
    Done {
        /// Which.
        op: OpId,
        /// What came of it.
        result: Result<Outcome, OpError>,
    },
    /// An accepted call has ended: exactly one for each.
    Answered {
        /// Which.
        call: CallId,
        /// What was answered, or why nothing was.
        result: Result<Answer, CallError>,
    },
    /// A message to handle; answer with `settle`.
    Delivery(Delivery),
    /// What became of a verdict, where the settling asked to be told.
    Settled {
        /// Which delivery.
        delivery: DeliveryId,
        /// What the broker made of it.
        result: Settled,
    },
    /// A handler has been running for `handler_timeout`: end it and settle with a retry.
    Overdue {
        /// Of which subscription.
        sub: SubId,
        /// Which delivery.
        delivery: DeliveryId,
    },
    /// The partition of a message in hand is not this member's any more: another member may be handling the message by now.
    /// What is said about it has no effect on the broker, and is to be said all the same: it takes room until then. If no
    /// handler has begun on it, none should.
    Fenced {
        /// Of which subscription.
        sub: SubId,
        /// Which delivery.
        delivery: DeliveryId,
    },
    /// A partition has come to a member of a group, or gone.
    Partition(Box<PartitionEvent>),
    /// A subscription has ended: nothing of it is in hand or on the wire.
    Unsubscribed {
        /// Which.
        sub: SubId,
    },
    /// Every broker that was ready when a listener began has said where the channel ends there: whatever is published from
    /// now on reaches it.
    Listening {
        /// Which listener.
        listener: ListenerId,
    },
    /// Messages of a channel.
    Heard(Heard),
    /// A listener without room for more is this much behind by now (see [`Heard::behind`]).
    Behind {
        /// Which listener.
        listener: ListenerId,
        /// How many messages are known to lie unread on brokers.
        messages: u64,
    },
    /// A listener has missed messages of its channel, or may have.
    Gap(Box<Gap>),
    /// Something an operator should know; nothing is lost unless it says so.
    Warning(Box<Warning>),
    /// The engine has stopped; only `Wait(None)` follows.
    Stopped,
}

/// A change of who has a partition, as this process knows it.
#[derive(Clone, Debug)]
pub struct PartitionEvent {
    /// Of which subscription.
    pub sub: SubId,
    /// Which topic.
    pub topic: Arc<str>,
    /// Which group.
    pub group: Arc<str>,
    /// On which broker.
    pub broker: Endpoint,
    /// The number of the partition.
    pub partition: u32,
    /// What has changed.
    pub change: PartitionChange,
}

/// What has become of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionChange {
    /// It is this member's, under this token.
    Acquired(Token),
    /// It is not this member's any more: it was given up, or its time was over.
    Lost(Token),
}

/// A change of the fleet.
#[derive(Clone, Debug)]
pub struct BrokerEvent {
    /// Which member.
    pub broker: BrokerId,
    /// Its newest GUID; none for a configured broker.
    pub guid: Option<Guid>,
    /// Its address.
    pub address: Endpoint,
    /// What changed.
    pub change: BrokerChange,
}

/// What changed about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokerChange {
    /// It became a member.
    Announced,
    /// It can be used.
    Ready,
    /// It cannot be used for now.
    Unready(Unready),
    /// It said goodbye: no sends there from now on.
    Withdrawn,
    /// It was silent for too long.
    Expired {
        /// Milliseconds from its last accepted announcement to now.
        silent_ms: u64,
    },
    /// Another server process answers at its address.
    Restarted,
    /// It is no longer read either, and forgotten.
    Forgotten,
}

/// Why a member cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unready {
    /// The class.
    pub reason: UnreadyReason,
    /// What came back.
    pub detail: String,
}

/// Classes of "cannot be used".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnreadyReason {
    /// The dial was refused.
    Refused,
    /// No answer within the deadline.
    Timeout,
    /// What answers does not speak RESP, or not like Redis.
    NotRedis,
    /// It is loading its data.
    Loading,
    /// It is a replica: it cannot take messages.
    Replica,
    /// It wants other credentials.
    Auth,
    /// The TLS handshake failed.
    Tls,
    /// Its memory is full: no sends there, reads go on.
    Oom,
    /// It is being emptied for good (`flota drain`): no sends there, reads go on.
    Draining,
    /// The connection closed.
    Closed,
    /// It refuses everything for now: a failing snapshot, missing replicas, a script that does not end.
    Refusing,
}

impl fmt::Display for UnreadyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::NotRedis => "not_redis",
            Self::Loading => "loading",
            Self::Replica => "replica",
            Self::Auth => "auth",
            Self::Tls => "tls",
            Self::Oom => "oom",
            Self::Draining => "draining",
            Self::Closed => "closed",
            Self::Refusing => "refusing",
        })
    }
}

/// Why a connection closed, as the adapter saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    /// The class.
    pub reason: ClosedReason,
    /// The system's or the parser's words.
    pub detail: String,
}

/// Classes of closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClosedReason {
    /// The dial was refused, or the host is unreachable.
    Refused,
    /// The name does not resolve.
    Unresolved,
    /// The TLS handshake failed.
    Tls,
    /// The bytes are not RESP.
    Protocol,
    /// The peer closed it.
    Eof,
    /// The socket failed.
    Io,
    /// It was hung up here.
    Hangup,
}

/// A message to handle.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// To settle it by.
    pub delivery: DeliveryId,
    /// Of which subscription.
    pub sub: SubId,
    /// On which broker it lies.
    pub broker: BrokerId,
    /// Its partition's number.
    pub partition: u32,
    /// Whether its entry lies in the group's retry stream of that partition, and not in the partition itself.
    pub retry: bool,
    /// How often this entry has been delivered, this time included. A retry makes a new entry.
    pub deliveries: u32,
    /// How often the message has been delivered to this group, this time and earlier entries included.
    pub attempt: u32,
    /// Who came later has a larger one: to guard what a handler writes. Only where partitions are exclusive.
    pub fence: Option<Fence>,
    /// The batch it came in.
    pub batch: Arc<Entries>,
    /// Its place in the batch.
    pub index: u32,
}

impl Delivery {
    /// Its entry id, unique only together with broker, partition, and whether it is a retry.
    #[must_use]
    pub fn entry(&self) -> StreamId {
        self.batch.id(self.index as usize)
    }

    /// The body. If another program stored the entry without a `payload` field, the body is a JSON object of all its fields,
    /// such as `{"order_id":"91204","total":"4900"}`; [`fields`](Self::fields) returns their exact bytes.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.batch.body(self.index as usize, self.writer())
    }

    /// The message id as it was sent, the same wherever the message travels. Empty when the entry has none.
    #[must_use]
    pub fn id(&self) -> &str {
        self.field(b"id").and_then(|id| core::str::from_utf8(id).ok()).unwrap_or_default()
    }

    /// The message key, if it was sent with one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.field(b"key")
    }

    /// Names and values of the headers, in the order they were sent. Those whose name is not UTF-8 are left out.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.batch.headers(self.index as usize)
    }

    /// The names and values of the stream entry as its sender wrote them, in order. They are the same on every attempt: the
    /// fields that Flota adds to a retry are omitted.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.batch.sent_fields(self.index as usize, self.writer()).into_iter()
    }

    /// The value of a field of the entry by its name on the wire, also of one that Flota does not know.
    #[must_use]
    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.batch.field(self.index as usize, name)
    }

    pub(crate) fn writer(&self) -> Writer {
        if self.retry { Writer::Flota } else { Writer::Sender }
    }
}

/// Messages of a channel from one broker, in the order in which they were stored there. Nobody is to be told what became of
/// them.
#[derive(Clone, Debug)]
pub struct Heard {
    /// Whose they are.
    pub listener: ListenerId,
    /// Where they lie.
    pub broker: BrokerId,
    /// What they came in.
    pub batch: Arc<Entries>,
    /// The place of the first in the batch.
    pub first: u32,
    /// How many, one after the other.
    pub count: u32,
    /// How many more are known to lie unread on brokers. Before Redis 7.0 they are not counted: 1 stands for any number.
    pub behind: u64,
}

/// Messages of a channel that a listener has missed: they were removed, or lost by a broker, before it had read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Which listener.
    pub listener: ListenerId,
    /// Which channel.
    pub channel: Arc<str>,
    /// On which broker.
    pub broker: Endpoint,
    /// They came after this entry,
    pub after: StreamId,
    /// and before this one; none if nothing was there.
    pub before: Option<StreamId>,
    /// How many; unknown where the broker does not say (before Redis 7.0), or does not know any more.
    pub count: Option<u64>,
    /// The broker has lost data since it was last read. It is not known whether there was anything that had not been read.
    pub forgotten: bool,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { channel, broker, after, before, count, forgotten, .. } = self;
        match (forgotten, count) {
            (true, _) => {
                write!(f, "{broker} has lost data, possibly including unread messages of channel {channel}, ")?
            }
            (false, Some(count)) => {
                write!(f, "{count} messages of channel {channel} on {broker} were removed before they were read, ")?;
            }
            (false, None) => {
                write!(f, "messages of channel {channel} on {broker} may have been removed before they were read, ")?;
            }
        }
        match before {
            Some(before) => write!(f, "after {after} and before {before}"),
            None => write!(f, "after {after}"),
        }
    }
}

/// Something an operator should know.
#[derive(Clone, Debug)]
pub enum Warning {
    /// Datagrams were not admitted: at most one event a second per reason.
    NotAdmitted {
        /// Why.
        why: NotAdmitted,
        /// How many since the last event of this reason.
        count: u64,
        /// One of them, escaped.
        example: String,
    },
    /// A broker's settings endanger messages.
    Risky {
        /// Which broker.
        broker: Endpoint,
        /// What, and what to do.
        what: String,
    },
    /// Services disagree about a topic's number of partitions. What this one sends there is refused until they agree; it
    /// reads all of them.
    Partitions(Box<PartitionsDiffer>),
    /// A topic has grown: the next messages of most keys go to other partitions than those before.
    Grown {
        /// Which topic.
        topic: Arc<str>,
        /// On which broker.
        broker: Endpoint,
        /// From how many partitions.
        from: u32,
        /// To how many.
        to: u32,
    },
    /// An operator has paused a group: a subscription reads and claims nothing until it is resumed.
    Paused {
        /// Which subscription heeds it from now on.
        sub: SubId,
        /// Which topic.
        topic: Arc<str>,
        /// Which group.
        group: Arc<str>,
    },
    /// A paused group goes on.
    Resumed {
        /// Which subscription heeds it from now on.
        sub: SubId,
        /// Which topic.
        topic: Arc<str>,
        /// Which group.
        group: Arc<str>,
    },
    /// The next messages of a broker's keys go to other brokers, or those of others' keys come to it. Their order is kept
    /// on each broker, and not between the two.
    KeysMoved {
        /// Which broker.
        broker: Endpoint,
        /// Which way.
        moved: KeysMoved,
        /// Of these keys messages were waiting for that.
        keys: u32,
        /// So many.
        messages: u32,
    },
    /// A broker refused something this process needs.
    Refused {
        /// Which broker.
        broker: Endpoint,
        /// What was attempted.
        what: &'static str,
        /// What came back.
        error: String,
    },
    /// Messages went to the dead letters without a handler seeing them again.
    Dead {
        /// Which topic.
        topic: String,
        /// Which group.
        group: String,
        /// How many.
        count: u32,
    },
    /// Messages had expired when they were read: they were acknowledged, and no handler saw them.
    Expired {
        /// Which topic.
        topic: Arc<str>,
        /// Which group.
        group: Arc<str>,
        /// How many.
        count: u32,
    },
    /// A cap of the topic's [`Retention`](crate::op::Retention) removed messages that a group had not handled: it will never
    /// see them.
    Dropped {
        /// Which topic.
        topic: Arc<str>,
        /// On which broker.
        broker: Endpoint,
        /// The group that was furthest behind.
        group: String,
        /// How many, from the oldest on that it had not done with. Where handled messages are kept, up to 99 of those may be
        /// among them.
        count: u64,
    },
    /// Something is wrong with a request to a service that is served here. At most one every ten seconds for each.
    Request {
        /// Which service.
        service: Arc<str>,
        /// What it is.
        what: String,
    },
    /// Pending messages whose bodies had been trimmed: they are gone.
    BodiesLost {
        /// Which topic.
        topic: String,
        /// Which group.
        group: String,
        /// How many.
        count: u32,
    },
    /// One GUID speaks for two server processes.
    SharedGuid {
        /// The GUID.
        guid: Guid,
        /// Where it was heard.
        addresses: [Endpoint; 2],
    },
}

/// Which way the keys of a broker went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysMoved {
    /// To others: it has been away for too long.
    Away,
    /// To it: it is new, or has been back for long enough.
    There,
}

/// Why a datagram was not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotAdmitted {
    /// It is not an announcement.
    Malformed(Reject),
    /// Another fleet's name.
    OtherName,
    /// An address outside the allowed networks.
    Network,
    /// A host name, where only literals are accepted.
    HostName,
    /// It came from another address than it announces.
    Sender,
    /// The fleet is at its limit.
    FleetFull,
    /// Its sender introduces newcomers too fast.
    TooFast,
}

impl fmt::Display for NotAdmitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(reject) => reject.fmt(f),
            Self::OtherName => f.write_str("OtherName"),
            Self::Network => f.write_str("Network"),
            Self::HostName => f.write_str("HostName"),
            Self::Sender => f.write_str("Sender"),
            Self::FleetFull => f.write_str("FleetFull"),
            Self::TooFast => f.write_str("TooFast"),
        }
    }
}

/// Why the engine wants to be woken at the time that `Wait` names: for logs and for finding spins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Nothing is due.
    Idle,
    /// A member would expire.
    Liveness,
    /// A connection's deadline: handshake, reply or idle ping.
    Connection,
    /// A reconnect.
    Backoff,
    /// An operation would give up waiting for a broker.
    Backlog,
    /// A consumer's renewal, claim, retry or handler timeout.
    Consumer,
    /// The next announcement.
    Announcement,
    /// A departed broker, an alternative address, or the end of a shutdown.
    Housekeeping,
}

//! The engine's outputs: I/O to perform, events for the application, and the next deadline.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::net::SocketAddr;

use bytes::Bytes;

use crate::announce::{Guid, InvalidDatagram};
use crate::call::{Answer, CallError};
use crate::command::Command;
use crate::config::Endpoint;
use crate::id::{BrokerId, CallId, ConnId, DeliveryId, ListenerId, OpId, SubId};
use crate::op::{OpError, Outcome, PartitionsDiffer, Settled};
use crate::reply::{Entries, StreamId, Writer};
use crate::time::Mono;
use crate::topic::lease::{Fence, Token};

/// An action for the driver, the loop that performs the engine's I/O. Call
/// [`Engine::poll_output`](crate::Engine::poll_output) until it returns [`Output::Wait`].
#[must_use]
#[derive(Debug)]
pub enum Output {
    /// Open a connection, then call [`Engine::handle_connected`](crate::Engine::handle_connected) or
    /// [`Engine::handle_closed`](crate::Engine::handle_closed).
    Dial {
        /// The id of the new connection.
        conn: ConnId,
        /// The address to connect to.
        to: Endpoint,
    },
    /// Encode a command and write it. Keep the order of each connection's commands, and report progress with
    /// [`Engine::handle_sent`](crate::Engine::handle_sent).
    Send {
        /// The connection to write to.
        conn: ConnId,
        /// The command to write.
        command: Command,
    },
    /// Close the connection. The engine expects no further input for it.
    ///
    /// Discard data that the broker has not received (`SO_LINGER` 0): the engine may send those commands again.
    Hangup(ConnId),
    /// Send a UDP datagram. Only an announcer produces this output.
    Datagram {
        /// The destination address.
        to: SocketAddr,
        /// The contents of the datagram.
        payload: Bytes,
    },
    /// Pass an event to the application.
    Event(Event),
    /// No outputs are left. Call [`Engine::handle_timeout`](crate::Engine::handle_timeout) at this time; `None` means
    /// that there is no deadline.
    ///
    /// The deadline is an output so that a driver cannot read it too early: it always comes after all pending work.
    Wait(Option<Mono>),
}

/// An event for the application.
#[derive(Debug)]
pub enum Event {
    /// A broker joined the fleet, left it or changed state.
    Broker(Box<BrokerEvent>),
    /// An accepted operation has finished. Each operation gets exactly one such event.
    Done {
        /// The id that [`Engine::submit`](crate::Engine::submit) returned.
        op: OpId,
        /// The result of the operation.
        result: Result<Outcome, OpError>,
    },
    /// An accepted service call has finished. Each call gets exactly one such event.
    Answered {
        /// The id that [`Engine::ask`](crate::Engine::ask) returned.
        call: CallId,
        /// The server's reply, or the reason why there is none.
        result: Result<Answer, CallError>,
    },
    /// A message to handle. The application must pass a verdict to [`Engine::settle`](crate::Engine::settle).
    Delivery(Delivery),
    /// The result of a verdict for which [`Engine::settle`](crate::Engine::settle) was called with `confirm` set.
    Settled {
        /// The settled delivery.
        delivery: DeliveryId,
        /// The result on the broker.
        result: Settled,
    },
    /// A handler has run for its `handler_timeout`. The application should cancel it and settle the delivery with a
    /// retry.
    Overdue {
        /// The subscription of the delivery.
        sub: SubId,
        /// The overdue delivery.
        delivery: DeliveryId,
    },
    /// This consumer has lost the partition of a message in flight, so another consumer may be handling the message.
    ///
    /// Do not start a handler for it. Settle it anyway: the verdict has no effect on the broker, but the delivery
    /// counts against `in_flight` until then.
    Fenced {
        /// The subscription of the delivery.
        sub: SubId,
        /// The fenced delivery.
        delivery: DeliveryId,
    },
    /// A consumer acquired or lost an exclusive partition.
    Partition(Box<PartitionEvent>),
    /// A subscription has ended. It has no messages in flight and no commands pending.
    Unsubscribed {
        /// The subscription that ended.
        sub: SubId,
    },
    /// A listener is established and receives every message published from now on. Every broker that was ready when the
    /// listener started has reported the end of the channel's stream.
    Listening {
        /// The established listener.
        listener: ListenerId,
    },
    /// Broadcast messages for a listener.
    Heard(Heard),
    /// The lag of a listener that has no capacity for more messages. See [`Heard::behind`].
    Behind {
        /// The lagging listener.
        listener: ListenerId,
        /// The number of messages known to be unread on the brokers.
        messages: u64,
    },
    /// A listener has missed, or may have missed, messages of its channel.
    Gap(Box<Gap>),
    /// A condition that an operator should know about. No messages were lost unless the warning says so.
    Warning(Box<Warning>),
    /// The engine has stopped. From now on its only output is `Wait(None)`.
    Stopped,
}

/// A change in the partitions that a consumer of this process owns.
#[derive(Clone, Debug)]
pub struct PartitionEvent {
    /// The consumer's subscription.
    pub sub: SubId,
    /// The topic name.
    pub topic: Arc<str>,
    /// The group name.
    pub group: Arc<str>,
    /// The broker that stores the partition.
    pub broker: Endpoint,
    /// The partition number.
    pub partition: u32,
    /// Whether the partition was acquired or lost.
    pub change: PartitionChange,
}

/// A change in the ownership of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionChange {
    /// The consumer now owns the partition, with this fencing token.
    Acquired(Token),
    /// The consumer no longer owns the partition: it released the lease, or the lease expired.
    Lost(Token),
}

/// A change in the state of one broker.
#[derive(Clone, Debug)]
pub struct BrokerEvent {
    /// The broker's id.
    pub broker: BrokerId,
    /// The GUID of the broker's latest announcement. `None` for a configured broker that is not announced.
    pub guid: Option<Guid>,
    /// The broker's address.
    pub address: Endpoint,
    /// The change.
    pub change: BrokerChange,
}

/// The kinds of [`BrokerEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokerChange {
    /// The broker joined the fleet.
    Announced,
    /// The broker is connected and usable.
    Ready,
    /// The broker is unavailable, or does not accept sends.
    Unready(Unready),
    /// The broker announced that it is leaving. It gets no more sends but is still read.
    Withdrawn,
    /// The broker's announcements stopped. It gets no more sends but is still read.
    Expired {
        /// The time since its last accepted announcement, in milliseconds.
        silent_ms: u64,
    },
    /// A different server process now responds at the broker's address.
    Restarted,
    /// The broker was removed from the fleet and is no longer read.
    Forgotten,
}

/// The reason why a broker is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unready {
    /// The category, for programs to match on.
    pub reason: UnreadyReason,
    /// A description for people, or the server's error text. The wording may change between releases.
    pub detail: String,
}

/// The categories of [`Unready`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnreadyReason {
    /// The connection was refused, the host is unreachable, or its name does not resolve.
    Refused,
    /// The connection attempt or a command timed out.
    Timeout,
    /// The peer does not speak RESP, or is not a supported Redis or Valkey server.
    NotRedis,
    /// The server is loading its data.
    Loading,
    /// The server is a replica and cannot store messages.
    Replica,
    /// The server rejected the credentials.
    Auth,
    /// The TLS handshake failed.
    Tls,
    /// The server's memory is full. Sends are paused and reads continue.
    Oom,
    /// The broker is being retired by `flota drain`. Sends are stopped and reads continue.
    Draining,
    /// The connection closed.
    Closed,
    /// The server temporarily rejects commands, for example because a snapshot failed, replicas are missing or a script
    /// is still running.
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

/// The reason why a connection closed, as the driver reports it to
/// [`Engine::handle_closed`](crate::Engine::handle_closed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    /// The category.
    pub reason: ClosedReason,
    /// The error text from the operating system or the RESP parser.
    pub detail: String,
}

/// The categories of [`Closed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClosedReason {
    /// The connection was refused, or the host is unreachable.
    Refused,
    /// The host name does not resolve.
    Unresolved,
    /// The TLS handshake failed.
    Tls,
    /// The peer sent data that is not valid RESP.
    Protocol,
    /// The peer closed the connection.
    Eof,
    /// The socket returned an error.
    Io,
    /// This process closed the connection.
    Hangup,
}

/// A message delivered to the application.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The id to pass to [`Engine::started`](crate::Engine::started) and [`Engine::settle`](crate::Engine::settle).
    pub delivery: DeliveryId,
    /// The subscription that received the message.
    pub sub: SubId,
    /// The broker that stores the message.
    pub broker: BrokerId,
    /// The partition number.
    pub partition: u32,
    /// Whether the entry was read from the group's retry stream of the partition, rather than from the partition
    /// itself.
    pub retry: bool,
    /// The delivery count of this stream entry, including this delivery. A retry creates a new entry with its own
    /// count.
    pub deliveries: u32,
    /// How many times the message has been delivered to this group, including this delivery and those of earlier
    /// entries.
    pub attempt: u32,
    /// The fencing token, which increases with each new owner of the partition. Use it to guard a handler's writes. It
    /// is present only in [`Mode::Partitioned`](crate::op::Mode::Partitioned).
    pub fence: Option<Fence>,
    /// The batch of entries that contains the message.
    pub batch: Arc<Entries>,
    /// The index of the message in `batch`.
    pub index: u32,
}

impl Delivery {
    /// The stream entry id. It is unique only together with `broker`, `partition` and `retry`.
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

    /// The message id that the sender assigned. It stays the same across retries and brokers, and is empty if the entry
    /// has none.
    #[must_use]
    pub fn id(&self) -> &str {
        self.field(b"id").and_then(|id| core::str::from_utf8(id).ok()).unwrap_or_default()
    }

    /// The message key, if it was sent with one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.field(b"key")
    }

    /// The names and values of the headers, in the order in which they were sent. Headers whose name is not UTF-8 are
    /// omitted.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.batch.headers(self.index as usize)
    }

    /// The names and values of the stream entry as its sender wrote them, in order. They are the same on every attempt: the
    /// fields that Flota adds to a retry are omitted.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.batch.sent_fields(self.index as usize, self.writer()).into_iter()
    }

    /// The value of the stream entry's field `name`. This also returns fields that Flota does not use.
    #[must_use]
    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.batch.field(self.index as usize, name)
    }

    /// A header that names a tenant. In another program's entry, a field of that name counts too.
    pub(crate) fn tenant_header(&self, name: &str) -> Option<&[u8]> {
        let header = self.headers().find(|(is, _)| *is == name).map(|(_, value)| value);
        header.or_else(|| self.field(name.as_bytes()).filter(|_| self.batch.is_foreign(self.index as usize)))
    }

    pub(crate) fn writer(&self) -> Writer {
        if self.retry { Writer::Flota } else { Writer::Sender }
    }
}

/// Broadcast messages from one broker, in the order in which that broker stored them. They need no settlement.
#[derive(Clone, Debug)]
pub struct Heard {
    /// The listener that receives the messages.
    pub listener: ListenerId,
    /// The broker that stores the messages.
    pub broker: BrokerId,
    /// The batch of entries that contains the messages.
    pub batch: Arc<Entries>,
    /// The index of the first message in `batch`.
    pub first: u32,
    /// The number of consecutive messages, starting at `first`.
    pub count: u32,
    /// The number of further messages known to be unread on the brokers. Servers before Redis 7.0 do not report a
    /// count, so there 1 means one or more.
    pub behind: u64,
}

/// A range of broadcast messages that were trimmed, or lost by a broker, before a listener read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The affected listener.
    pub listener: ListenerId,
    /// The channel name.
    pub channel: Arc<str>,
    /// The broker that stored the messages.
    pub broker: Endpoint,
    /// The entry id after which the gap starts.
    pub after: StreamId,
    /// The entry id before which the gap ends. `None` if the stream had no later entry.
    pub before: Option<StreamId>,
    /// The number of missed messages. `None` if the broker cannot tell, for example before Redis 7.0.
    pub count: Option<u64>,
    /// Whether the broker lost data after the last read. In that case it is unknown whether any messages were missed.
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
                write!(f, "messages of channel {channel} on {broker} may have been skipped, or removed unread, ")?;
            }
        }
        match before {
            Some(before) => write!(f, "after {after} and before {before}"),
            None => write!(f, "after {after}"),
        }
    }
}

/// A condition that an operator should know about. Convert it to a [`Diagnostic`](crate::diagnostic::Diagnostic) for
/// logging.
#[derive(Clone, Debug)]
pub enum Warning {
    /// Discovery rejected datagrams. There is at most one such event per second and reason.
    NotAdmitted {
        /// The reason for the rejection.
        why: NotAdmitted,
        /// The number of datagrams rejected for this reason since the last event.
        count: u64,
        /// One of the datagrams, escaped.
        example: String,
    },
    /// A broker's settings, or another client of the broker, could cause messages to be lost.
    Risky {
        /// The broker's address.
        broker: Endpoint,
        /// A description of the risk and its remedy.
        what: String,
    },
    /// Services disagree about a topic's partition count. This service's sends to the topic fail until they agree. Its
    /// consumers still read all partitions.
    Partitions(Box<PartitionsDiffer>),
    /// A topic's partition count has grown, so most keys now map to a different partition.
    Grown {
        /// The topic name.
        topic: Arc<str>,
        /// The broker that reported the new count.
        broker: Endpoint,
        /// The previous partition count.
        from: u32,
        /// The new partition count.
        to: u32,
    },
    /// An operator paused a group. The subscription neither reads nor claims messages until the group is resumed.
    Paused {
        /// The subscription that paused.
        sub: SubId,
        /// The topic name.
        topic: Arc<str>,
        /// The group name.
        group: Arc<str>,
    },
    /// An operator resumed a paused group.
    Resumed {
        /// The subscription that resumed.
        sub: SubId,
        /// The topic name.
        topic: Arc<str>,
        /// The group name.
        group: Arc<str>,
    },
    /// Message keys moved away from a broker or to it. A key's order is kept within each broker, but not between its
    /// old and new broker.
    KeysMoved {
        /// The broker's address.
        broker: Endpoint,
        /// The direction of the move.
        moved: KeysMoved,
        /// The number of moved keys that had messages waiting.
        keys: u32,
        /// The number of messages that were waiting.
        messages: u32,
    },
    /// A broker returned an error for a command that this process needs.
    Refused {
        /// The broker's address.
        broker: Endpoint,
        /// A description of the attempted action.
        what: &'static str,
        /// The broker's error text.
        error: String,
    },
    /// Messages were dead-lettered without another delivery to a handler.
    Dead {
        /// The topic name.
        topic: String,
        /// The group name.
        group: String,
        /// The number of messages.
        count: u32,
    },
    /// Messages had expired when they were read. They were acknowledged without being delivered.
    Expired {
        /// The topic name.
        topic: Arc<str>,
        /// The group name.
        group: Arc<str>,
        /// The number of messages.
        count: u32,
    },
    /// A limit of the topic's [`Retention`](crate::op::Retention) deleted messages that a group had not handled. They
    /// are lost to that group.
    Dropped {
        /// The topic name.
        topic: Arc<str>,
        /// The broker that deleted the messages.
        broker: Endpoint,
        /// The group with the largest lag.
        group: String,
        /// The number of deleted messages, counted from the oldest that the group had not acknowledged. If the
        /// retention keeps handled messages, the count may include up to 99 of them.
        count: u64,
    },
    /// A service of this process received an invalid or suspicious request. There is at most one such event per service
    /// every 10 s.
    Request {
        /// The service name.
        service: Arc<str>,
        /// A description of the problem.
        what: String,
    },
    /// Pending messages were trimmed from their stream before they were settled. They are lost.
    BodiesLost {
        /// The topic name.
        topic: String,
        /// The group name.
        group: String,
        /// The number of messages.
        count: u32,
    },
    /// Two different server processes are announced with the same GUID.
    SharedGuid {
        /// The GUID.
        guid: Guid,
        /// The two announced addresses.
        addresses: [Endpoint; 2],
    },
}

/// The direction of a [`Warning::KeysMoved`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysMoved {
    /// The keys moved to other brokers, because this one was unavailable for too long.
    Away,
    /// The keys moved to this broker, because it is new or has been available again for long enough.
    There,
}

/// The reason why discovery rejected a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotAdmitted {
    /// The datagram is not a valid announcement.
    Malformed(InvalidDatagram),
    /// The announcement has another fleet name.
    OtherName,
    /// The announced address is outside [`Discovery::allow`](crate::config::Discovery::allow).
    Network,
    /// The announcement has a host name, and [`Discovery::host_names`](crate::config::Discovery::host_names) is off.
    HostName,
    /// The source address differs from the announced one, and
    /// [`Discovery::same_sender`](crate::config::Discovery::same_sender) is on.
    Sender,
    /// The fleet has reached [`Limits::brokers`](crate::config::Limits::brokers).
    FleetFull,
    /// The sender exceeded [`Limits::newcomers_per_second`](crate::config::Limits::newcomers_per_second).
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

/// The purpose of the deadline in [`Output::Wait`]. Use it for logging and for diagnosing busy loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// There is no deadline.
    Idle,
    /// The expiry of an announced broker.
    Liveness,
    /// A connection's handshake timeout, reply timeout or idle ping.
    Connection,
    /// A reconnect.
    Backoff,
    /// The timeout of an operation that waits for a broker.
    Backlog,
    /// A consumer's renewal, claim, retry or handler timeout.
    Consumer,
    /// The next announcement.
    Announcement,
    /// A check of a departed broker or an alternative address, or the end of a shutdown.
    Housekeeping,
}

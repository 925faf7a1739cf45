//! The observations of a run: one stream of events in true time, the simulator's reference clock.
//!
//! The trace hash, the oracles, the end of a failure report and the HTML drawing are all derived from this stream.

mod hash;
mod show;

use bytes::Bytes;
use flota_core::call::{Answer, CallError};
use flota_core::config::Endpoint;
use flota_core::id::{BrokerId, ConnId};
use flota_core::op::{OpError, RejectReason, Settled};
use flota_core::output::{BrokerChange, Closed, Warning};
use flota_core::reply::StreamId;
use flota_core::script::Script;
use flota_core::time::{Mono, Now};

use crate::broker::Change;

/// One observed event.
#[derive(Clone, Debug)]
pub struct Seen {
    /// True time, in microseconds.
    pub at: u64,
    /// The host on which the event occurred.
    pub host: Host,
    /// The event.
    pub what: What,
}

/// The source of an observation. The numbers are indices into the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// The simulator itself.
    World,
    /// A service.
    Service(u32),
    /// A broker.
    Broker(u32),
}

/// A phase of a run, in chronological order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The workload runs without faults.
    WarmUp,
    /// The workload runs while faults are injected.
    Safety,
    /// The faults have ended, and all outstanding work must finish within a time bound.
    Liveness,
    /// All services shut down gracefully.
    Quiesce,
    /// The run is over, and the oracles make their final checks.
    End,
}

/// A message, identified by its index in `Plan::work`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item(pub u32);

/// A TCP connection, identified by a number that is unique within the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Line(pub u32);

impl Line {
    /// Stands in for a connection when a simulated operator runs a command directly on a broker.
    pub const OPERATOR: Self = Self(u32::MAX);
}

/// Identifies one delivery to a service. It is unique for that service within the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hand {
    /// The incarnation of the service's process, which increases with each restart.
    pub life: u32,
    /// The number of the delivery within that incarnation.
    pub number: u64,
}

/// An observed event.
///
/// Events marked *Fast only* or *Full only* occur only at that [`Fidelity`](crate::plan::Fidelity). At full fidelity
/// the engine runs inside the driver, where the simulator cannot observe its inputs and outputs.
#[derive(Clone, Debug)]
pub enum What {
    // ---- the world ----
    /// The run enters a new phase.
    Phase(Phase),
    /// The fault with this index in `Plan::faults` starts.
    FaultBegins(u32),
    /// The fault with this index in `Plan::faults` ends.
    FaultEnds(u32),

    // ---- a service's process ----
    /// A service's process starts, with this incarnation number.
    Born(u32),
    /// The process with this incarnation number is killed.
    Died(u32),
    /// The process begins a graceful shutdown.
    Stopping {
        /// The grace period, in microseconds.
        grace_us: u64,
    },
    /// The client reports that its shutdown is complete.
    Stopped,
    /// The process is suspended.
    Paused,
    /// The process resumes.
    Resumed,

    // ---- a service's application ----
    /// The application submits a message to the client.
    Submitted {
        /// The message.
        item: Item,
        /// Whether the client accepted the message, or why it rejected it.
        accepted: Result<(), RejectReason>,
    },
    /// The application cancels a send.
    Cancelled {
        /// The message.
        item: Item,
        /// Whether the send was still in progress.
        live: bool,
    },
    /// An accepted send completes.
    Done {
        /// The message.
        item: Item,
        /// Where the message was stored, or the error.
        result: Result<Place, OpError>,
    },
    /// *Fast only.* The engine completes an operation that is not in progress, which is a bug.
    Stray,
    /// The consumer with this index in `ServicePlan::consumes` subscribes.
    Subscribed(u32),
    /// The consumer with this index is asked to unsubscribe.
    Unsubscribing(u32),
    /// The consumer with this index has unsubscribed.
    Unsubscribed(u32),
    /// A topic message is delivered to the application.
    Delivered(Box<Delivered>),
    /// A handler starts to process a delivery.
    Started(Hand),
    /// The application settles a delivery.
    Settled {
        /// The delivery.
        hand: Hand,
        /// The verdict.
        verdict: Given,
        /// Whether the delivery was still in flight.
        live: bool,
    },
    /// The client reports the result of a settlement.
    Answered {
        /// The delivery.
        hand: Hand,
        /// The result.
        result: Settled,
    },
    /// The handler of a delivery times out.
    Overdue(Hand),
    /// *Fast only.* The consumer has lost the partition of a delivery that is in flight.
    Fenced(Hand),
    /// A group member acquires or loses a partition.
    Partition(Box<Owned>),

    /// A list queue message is delivered to the application.
    Mail(Box<Mail>),
    /// The application settles a list queue message.
    Parted {
        /// The delivery.
        hand: Hand,
        /// The verdict.
        verdict: Given,
    },
    /// The list queue consumer with this index in `ServicePlan::takes` is asked to unsubscribe.
    Leaving(u32),

    // ---- request/reply and broadcast ----
    /// The application calls a request/reply service.
    Called {
        /// The number of the call, unique for the calling service.
        number: u64,
        /// Whether the call's timeout is at least [`Calls::PATIENCE_MS`](crate::plan::Calls::PATIENCE_MS).
        patient: bool,
        /// The number of the request/reply service.
        to: u8,
    },
    /// A call completes.
    CallEnded {
        /// The number of the call.
        number: u64,
        /// The outcome.
        end: CallEnd,
    },
    /// A request is delivered to a server. Holds the caller's service index and call number, if the body can be parsed.
    Requested(Option<(u32, u64)>),

    /// The broadcast subscription with this index in `ServicePlan::listens` is established, and receives every message
    /// published from now on.
    Listening(u32),
    /// The broadcast subscription with this index ends.
    Unlistening(u32),
    /// A broadcast message is delivered to the application.
    Broadcast(Box<Broadcast>),
    /// The client reports that a subscriber has missed broadcast messages, or may have.
    Missed(Box<Missed>),

    // ---- an operator ----
    /// An administrative operation reaches a result.
    Operated(Operated),

    // ---- a service's view of the fleet ----
    /// A datagram arrives at the service's discovery socket.
    Heard {
        /// The source address.
        from: std::net::SocketAddr,
        /// The payload.
        datagram: Bytes,
    },
    /// *Fast only.* Hashes of the engine's view of the fleet before and after a datagram. Recorded only for small
    /// fleets.
    Looked {
        /// The hash before the datagram.
        before: u64,
        /// The hash after the datagram.
        after: u64,
    },
    /// The state of a broker changes in the service's view of the fleet.
    Fleet {
        /// The client's id for the broker.
        id: BrokerId,
        /// The broker's address.
        address: Endpoint,
        /// The change.
        change: BrokerChange,
    },
    /// The client emits a warning.
    Warned(Box<Warning>),

    // ---- a service's connections ----
    /// The service starts to connect to a broker.
    Dialled {
        /// The engine's id for the connection.
        conn: ConnId,
        /// The simulator's id for the connection.
        line: Line,
        /// The destination address.
        to: Endpoint,
    },
    /// The connection is established.
    Connected(Line),
    /// The service writes a command to a socket.
    Wrote {
        /// The connection.
        line: Line,
        /// The kind of command.
        command: Word,
        /// The encoded length, in bytes.
        bytes: u64,
    },
    /// The socket has accepted this many more complete commands.
    Sent(Line, u64),
    /// A reply is passed to the engine.
    Replied(Line),
    /// *Fast only.* A list queue consumer receives the keyspace notification of an expired wake-up key, which means
    /// that a delayed message is due.
    Rung(Line),
    /// The service learns that a connection has closed, or could not be established.
    Closed {
        /// The connection.
        line: Line,
        /// The reason.
        why: Closed,
    },
    /// The service closes a connection.
    HungUp(Line),
    /// *Full only.* The socket's send buffer is full, and the driver has more to write.
    Stuck(Line),

    // ---- a service's engine: fast only ----
    /// The engine finishes a turn: it has received inputs, and its outputs have been drained. At full fidelity this is
    /// one poll of the driver, and only `time_passed` is known.
    Turn {
        /// The clock readings at the last input.
        now: Now,
        /// The number of inputs since the previous turn.
        inputs: u32,
        /// Whether one of the inputs was a timeout.
        time_passed: bool,
        /// The number of outputs.
        outputs: u32,
        /// The engine's next deadline.
        wait: Option<Mono>,
    },
    /// The simulator calls `handle_timeout` before the engine's deadline, which must have no effect.
    Early {
        /// The deadline before the call.
        wait: Option<Mono>,
        /// The deadline after the call.
        after: Option<Mono>,
        /// The number of outputs that the call produced.
        outputs: u32,
    },
    /// The result of the engine's internal consistency check. An error describes the mismatch.
    Audited(Result<(), String>),
    /// The recorded inputs were replayed into a new engine, to check that it is deterministic.
    Rerun {
        /// The number of inputs.
        inputs: u64,
        /// The index of the first input that produced different outputs, and the difference.
        differs: Option<(u64, String)>,
    },

    // ---- a broker ----
    /// The broker's process starts, with this incarnation number.
    Up(u32),
    /// The broker's process stops or crashes.
    Down,
    /// The broker loses this many of its latest writes; `u64::MAX` means all of its data.
    Forgot(u64),
    /// The broker executes a command.
    Executed {
        /// The connection that sent the command.
        line: Line,
        /// The kind of command.
        command: Word,
        /// The error code, if the broker refused the command.
        refused: Option<String>,
    },
    /// The last command changed a stream, hash or list queue.
    Changed(Box<Change>),
    /// The last command created this key without an expiry.
    Keeps(Bytes),
    /// The broker accepts a connection.
    Accepted(Line),
    /// The broker learns that a connection has closed.
    Dropped(Line),
    /// The broker received a command that the model does not implement.
    Gap(String),
}

/// The kind of a command, in as much detail as the oracles need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// `XADD`, with the plan's message if it carries one.
    Add(Option<Item>),
    /// `XACK` of this many entries.
    Ack(u32),
    /// `XREADGROUP`.
    ReadGroup,
    /// `XREAD`.
    Read,
    /// A call of one of Flota's Lua scripts.
    Script(Script),
    /// A handshake command that carries credentials.
    Auth,
    /// Any other command, or a script of Flota's that is no [`Script`], by name.
    Other(&'static str),
}

/// The location of a stored message, as reported to its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The broker's index in the plan, looked up by the address that the producer knows.
    pub broker: Option<u32>,
    /// The partition number.
    pub partition: u32,
    /// The stream entry id.
    pub entry: StreamId,
}

/// A topic message delivered to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The id of the delivery.
    pub hand: Hand,
    /// The consumer's index in `ServicePlan::consumes`.
    pub sub: u32,
    /// The message, identified by its body; `None` if the body has no valid tag.
    pub item: Option<Item>,
    /// Whether the body is identical to the one submitted.
    pub intact: bool,
    /// The broker's index in the plan.
    pub broker: Option<u32>,
    /// The partition number.
    pub partition: u32,
    /// Whether the entry is in the group's retry stream for that partition.
    pub retry: bool,
    /// The stream entry id.
    pub entry: StreamId,
    /// The delivery count of this stream entry, including this delivery.
    pub deliveries: u32,
    /// The attempt number that the engine reports, which also counts deliveries of the message's earlier entries.
    pub attempt: u32,
    /// The fencing token, if partitions are exclusive.
    pub token: Option<u64>,
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// A reply arrived. Holds the caller's service index and call number, as echoed in the reply's body.
    Answered(Option<(u32, u64)>),
    /// The server reported a failure, or its reply was unreadable.
    Failed,
    /// The connection to the broker was lost, so the request may have been handled.
    Ambiguous,
    /// No reply arrived before the timeout.
    Timeout,
    /// The request was not sent, or the broker refused it.
    NotSent,
    /// The caller stopped before the call completed.
    Unknown,
}

impl CallEnd {
    pub(crate) fn of(result: &Result<Answer, CallError>) -> Self {
        match result {
            Ok(answer) => Self::Answered(crate::world::call_of(&answer.content.body)),
            Err(CallError::Failed(_) | CallError::Unreadable(_)) => Self::Failed,
            Err(CallError::Ambiguous(_)) => Self::Ambiguous,
            Err(CallError::Timeout(_)) => Self::Timeout,
            Err(CallError::NotSent(_) | CallError::Refused(_)) => Self::NotSent,
        }
    }
}

/// A list queue message delivered to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mail {
    /// The id of the delivery.
    pub hand: Hand,
    /// The consumer's index in `ServicePlan::takes`.
    pub taker: u32,
    /// The message, identified by its body; `None` if the body has no valid tag.
    pub item: Option<Item>,
    /// Whether the body is identical to the one submitted.
    pub intact: bool,
    /// The broker's index in the plan.
    pub broker: Option<u32>,
}

/// A broadcast message delivered to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broadcast {
    /// The subscription's index in `ServicePlan::listens`.
    pub ear: u32,
    /// The message, identified by its body; `None` if the body has no valid tag.
    pub item: Option<Item>,
    /// Whether the body is identical to the one submitted.
    pub intact: bool,
    /// The broker's index in the plan.
    pub broker: Option<u32>,
    /// The stream entry id.
    pub entry: StreamId,
}

/// The result of an administrative operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operated {
    /// A drain reports that the broker with this index is empty.
    Emptied(u32),
    /// A group has been paused. Holds the topic number and the group number.
    Paused(u8, u8),
    /// A group is about to be resumed. Holds the topic number and the group number.
    Resuming(u8, u8),
    /// This many dead letters were replayed.
    Replayed(u64),
}

/// A range of broadcast messages that a subscriber will not receive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missed {
    /// The subscription's index in `ServicePlan::listens`.
    pub ear: u32,
    /// The broker's index in the plan.
    pub broker: Option<u32>,
    /// The last entry before the gap.
    pub after: StreamId,
    /// The first entry after the gap, if there is one.
    pub before: Option<StreamId>,
    /// The number of missed messages, if known.
    pub count: Option<u64>,
    /// Whether the broker has lost data, in which case it is unknown if any message was missed.
    pub forgotten: bool,
}

/// A change in the ownership of an exclusive partition, as reported by a group member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owned {
    /// The topic.
    pub topic: String,
    /// The group.
    pub group: String,
    /// The broker's index in the plan.
    pub broker: Option<u32>,
    /// The partition number.
    pub partition: u32,
    /// The fencing token.
    pub token: u64,
    /// `true` if the member acquired the partition, `false` if it lost it.
    pub mine: bool,
}

/// A verdict, without its reason text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Given {
    /// Acknowledge the message.
    Done,
    /// Retry the message after a delay.
    Retry,
    /// Dead-letter the message.
    Reject,
    /// Release the message unprocessed.
    Release,
}

/// A 64-bit hash of all observations. Two runs of a plan behaved identically if their hashes are equal.
#[derive(Clone, Copy, Debug)]
pub struct TraceHash(u64);

impl Default for TraceHash {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl TraceHash {
    /// Adds a number to the hash.
    pub fn word(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 29);
    }

    /// Adds a byte string and its length to the hash.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        let (words, remainder) = bytes.as_chunks();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        let mut rest = [0; 8];
        for (to, from) in rest.iter_mut().zip(remainder) {
            *to = *from;
        }
        self.word(u64::from_le_bytes(rest));
    }

    /// The current value of the hash.
    #[must_use]
    pub fn value(self) -> u64 {
        self.0
    }
}

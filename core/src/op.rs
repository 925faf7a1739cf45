//! Operations and subscriptions that an application submits to the engine, and their results and errors.

mod prefetch;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::time::Duration;

use crate::call::Content;
use crate::command::Command;
use crate::config::Endpoint;
use crate::id::BrokerId;
use crate::list::Push;
use crate::name::MessageId;
use crate::reply::{Reply, StreamId};
use crate::time::Wall;
use crate::topic::{Message, TopicSpec};

pub use self::prefetch::Prefetch;
pub use crate::send::{NotSent, Policy, Refused};
pub use crate::topic::retention::Retention;

/// An operation for [`Engine::submit`](crate::Engine::submit). The engine either rejects it immediately and returns it,
/// or accepts it and reports its result exactly once.
///
/// Most operations are sends, so the other variants are boxed to keep the type small.
#[derive(Clone, Debug)]
pub enum Op {
    /// Stores a message in a topic or channel on one broker.
    Send(Send),
    /// Stores a message in a list queue on one broker.
    Push(Box<Push>),
    /// Runs an administrative command on one broker.
    Call(Box<Call>),
}

impl From<Push> for Op {
    fn from(push: Push) -> Self {
        Self::Push(push.into())
    }
}

impl From<Call> for Op {
    fn from(call: Call) -> Self {
        Self::Call(call.into())
    }
}

impl Op {
    /// The bytes that the operation counts against `Limits::backlog_bytes`.
    #[cfg(feature = "std")]
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Send(send) => send.message.len(),
            Self::Push(push) => push.body.len(),
            Self::Call(_) => 0,
        }
    }
}

/// An operation that stores a message in a topic or channel.
#[derive(Clone, Debug)]
pub struct Send {
    /// The destination topic or channel.
    pub topic: Arc<TopicSpec>,
    /// The message to store.
    pub message: Message,
    /// Whether to resend the message if the connection is lost before the broker's reply.
    pub policy: Policy,
    /// How long the send may wait for a ready broker. `None` uses
    /// [`Timing::send_init`](crate::config::Timing::send_init).
    pub wait: Option<Duration>,
}

impl Send {
    /// Creates a send with the default wait and [`Policy::AtLeastOnce`].
    #[must_use]
    pub fn new(topic: Arc<TopicSpec>, message: impl Into<Message>) -> Self {
        Self { topic, message: message.into(), policy: Policy::default(), wait: None }
    }
}

impl From<Send> for Op {
    fn from(send: Send) -> Self {
        Self::Send(send)
    }
}

/// An operation that runs a Redis command on one broker. The engine never retries it.
///
/// In a [namespace](crate::options::Options::namespace), the engine adds the prefix to the command's keys and to the
/// pattern of `SCAN` or `KEYS`, and removes it from the keys that these and stream reads return. `CLIENT LIST` shows
/// only the namespace's connections. The engine does not prefix Pub/Sub channels, keys in Lua text, or keys in options
/// such as `SORT … STORE`, and commands such as `FLUSHDB` still affect the whole database.
#[derive(Clone, Debug)]
pub struct Call {
    /// The broker that runs the command. It must be ready.
    pub broker: BrokerId,
    /// The command. It must not block and must have exactly one reply, because the connection is shared.
    pub command: Command,
}

impl Call {
    /// Whether the command is safe on a shared connection: it has exactly one reply and does not affect later commands.
    pub(crate) fn is_answered_once(&self) -> bool {
        /// Commands that produce pushes, several replies or no reply.
        const NOT_ONCE: [&str; 10] = [
            "SUBSCRIBE",
            "UNSUBSCRIBE",
            "PSUBSCRIBE",
            "PUNSUBSCRIBE",
            "SSUBSCRIBE",
            "SUNSUBSCRIBE",
            "MONITOR",
            "SYNC",
            "PSYNC",
            "REPLCONF",
        ];
        /// Commands that change the meaning of later commands on the connection.
        const FOR_OTHERS: [&str; 4] = ["MULTI", "SELECT", "HELLO", "RESET"];
        let Command::Raw(words) = &self.command else { return true };
        let is = |at: usize, name: &str| words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let is_client_reply = is(0, "CLIENT") && is(1, "REPLY");
        !words.is_empty() && !is_client_reply && !NOT_ONCE.iter().chain(&FOR_OTHERS).any(|name| is(0, name))
    }
}

/// The result of a successful operation.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The broker confirmed that it stored the message. Durability depends on the broker's persistence settings.
    Stored(Stored),
    /// The broker's reply to a [`Call`].
    Reply(Reply),
}

/// The id and location of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The message id. It stays the same across retries, dead-lettering and brokers.
    pub id: MessageId,
    /// The broker that stored the message.
    pub broker: BrokerId,
    /// The partition number.
    pub partition: u32,
    /// The stream entry id, which is unique only within its broker and partition. It is `0-0` for a scheduled message.
    pub entry: StreamId,
    /// For a scheduled message, the due time by the broker's clock.
    pub due: Option<Wall>,
}

/// The reason why an accepted operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpError {
    /// The operation was not sent, so it had no effect and is safe to repeat.
    NotSent(NotSent),
    /// The operation was sent to this broker but no reply confirmed it, usually because the connection was lost. It may
    /// have taken effect.
    Ambiguous(Endpoint),
    /// The broker returned an error, so the operation had no effect.
    Refused(Box<Refused>),
    /// The reply of this broker is not a valid reply to the command.
    Unanswered(Endpoint),
    /// The declared partition count conflicts with the one on the broker. The message was not sent.
    Partitions(Box<PartitionsDiffer>),
}

/// A conflict between the partition count that this service declares and the one stored on a broker.
///
/// Sends are rejected during a conflict. Otherwise the messages of one key would be split over two partitions, and some
/// partitions would have no consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionsDiffer {
    /// The topic name.
    pub topic: Arc<str>,
    /// The broker that has the other count.
    pub broker: Endpoint,
    /// The count that this service declares.
    pub ours: u32,
    /// The count stored on the broker.
    pub theirs: u32,
}

impl fmt::Display for PartitionsDiffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, broker, ours, theirs } = self;
        write!(f, "topic {topic} has {theirs} partitions on {broker}, but this service declares {ours}: ")?;
        if ours > theirs {
            let grow = crate::text::command("topic grow", &[topic, &alloc::format!("{ours}")], &[]);
            write!(f, "declare {theirs}, omit the count, or run {grow} first")
        } else {
            write!(f, "declare {theirs} or omit the count; a topic cannot shrink")
        }
    }
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(NotSent::NoBroker) => {
                f.write_str("not sent: no broker was ready in time; `Client::ready_within` gives the cause")
            }
            Self::NotSent(NotSent::NotReady) => f.write_str("not sent: the broker is not ready"),
            Self::NotSent(NotSent::Cancelled) => f.write_str("not sent: the operation was cancelled"),
            Self::NotSent(NotSent::Stopping) => f.write_str("not sent: the client is closing"),
            Self::Ambiguous(broker) => {
                write!(f, "ambiguous: no reply from {broker}; the message may have been stored")
            }
            Self::Refused(refused) => write!(f, "refused by {}: {}", refused.broker, refused.error.text()),
            Self::Unanswered(broker) => write!(f, "unexpected reply from {broker}"),
            Self::Partitions(differ) => write!(f, "not sent: {differ}"),
        }
    }
}

impl core::error::Error for OpError {}

/// A request that the engine did not accept. It carries the original argument, so the caller can try again.
#[derive(Clone, Debug)]
pub struct Rejected<T> {
    /// The reason for the rejection.
    pub why: RejectReason,
    /// The rejected argument, unchanged.
    pub given: T,
}

impl<T> fmt::Display for Rejected<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.why.fmt(f)
    }
}

impl<T: fmt::Debug> core::error::Error for Rejected<T> {}

/// The reason why the engine did not accept an operation or subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// The body is larger than [`Limits::body_bytes`](crate::config::Limits::body_bytes). The value is the limit.
    BodyTooLarge(u32),
    /// The message has more headers than [`Limits::headers`](crate::config::Limits::headers). The value is the limit.
    TooManyHeaders(u32),
    /// A header name is empty.
    EmptyHeaderName,
    /// The backlog has reached [`Limits::backlog_ops`](crate::config::Limits::backlog_ops) or
    /// [`Limits::backlog_bytes`](crate::config::Limits::backlog_bytes).
    BacklogFull,
    /// The broker of a [`Call`] is unknown or not ready.
    NotReady,
    /// The command of a [`Call`] cannot run on a shared connection: it does not have exactly one reply (`SUBSCRIBE`),
    /// or it affects later commands (`MULTI`, `SELECT`).
    NotOneAnswer,
    /// The engine already has [`Limits::subscriptions`](crate::config::Limits::subscriptions) subscriptions.
    TooManySubscriptions,
    /// The subscription's `in_flight`, or [`Listen::most`], is 0, so it could never deliver a message.
    NoCredit,
    /// The group name does not match `[A-Za-z0-9._-]{1,100}`.
    BadGroup,
    /// An [`Order`] other than `None` was requested without [`Mode::Partitioned`].
    OrderNeedsPartitions,
    /// A consumer group was requested on a broadcast channel. Channels have only listeners.
    GroupOnChannel,
    /// A listener was requested on a topic. Topics have only consumer groups.
    NotAChannel,
    /// A broadcast message has a delay or an expiry. Broadcasts go to the listeners that exist when they are published.
    TimedBroadcast,
    /// The engine is shutting down.
    Stopping,
}

impl fmt::Display for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BodyTooLarge(most) => write!(f, "the body is larger than {most} bytes (limits.body_bytes)"),
            Self::TooManyHeaders(most) => write!(f, "the message has more than {most} headers (limits.headers)"),
            Self::EmptyHeaderName => f.write_str("a header name is empty"),
            Self::BacklogFull => f.write_str("the send backlog is full (limits.backlog_ops, limits.backlog_bytes)"),
            Self::NotReady => f.write_str("the broker is not ready"),
            Self::NotOneAnswer => f.write_str(
                "the command cannot run on a shared connection: it changes the connection's state or does not have \
                 exactly one reply; use a separate Redis connection",
            ),
            Self::TooManySubscriptions => f.write_str("too many subscriptions (limits.subscriptions)"),
            Self::NoCredit => f.write_str("in_flight must be at least 1"),
            Self::BadGroup => f.write_str("invalid group name: use 1 to 100 characters from A-Z a-z 0-9 . _ -"),
            Self::OrderNeedsPartitions => {
                f.write_str("ordered delivery requires exclusive partitions (Mode::Partitioned)")
            }
            Self::GroupOnChannel => {
                f.write_str("a channel has no groups, retries or dead letters: every subscriber gets every message")
            }
            Self::NotAChannel => f.write_str("not a broadcast channel: consume a topic with a consumer group"),
            Self::TimedBroadcast => f.write_str("a broadcast message cannot have a delay or an expiry"),
            Self::Stopping => f.write_str("the client is closing"),
        }
    }
}

impl core::error::Error for RejectReason {}

/// The released name of [`RejectReason`].
#[cfg_attr(not(semver_checks), doc(hidden))]
pub use RejectReason as Reject;

/// The settings of a subscription: one consumer in a consumer group, which reads a topic from every broker.
#[derive(Clone, Debug)]
pub struct Sub {
    /// The topic to consume.
    pub topic: Arc<TopicSpec>,
    /// The name of the consumer group, matching `[A-Za-z0-9._-]{1,100}`.
    pub group: Arc<str>,
    /// Where the group starts reading if it is new. An existing group keeps its position. Default [`Start::Oldest`].
    pub start: Start,
    /// The maximum number of messages in flight (fetched and not yet settled), including those requested by pending
    /// reads. At least 1. Default 64.
    pub in_flight: u32,
    /// How long another consumer must be idle before this one claims its pending messages. Values below 10 ms are
    /// raised to 10 ms. Default 30 s.
    pub claim_idle: Duration,
    /// The interval between scans for messages to claim. Values below 10 ms are raised to 10 ms. Default 5 s.
    /// Polls for scheduled messages are at most 1.5 s apart, or 30% of this interval if that is longer.
    pub claim_period: Duration,
    /// How many times a message is delivered to the group, including retries, before it is dead-lettered. This is the
    /// highest [`attempt`](crate::output::Delivery::attempt). 0 is treated as 1. Default 5.
    pub max_deliveries: u32,
    /// How long a handler may run before the engine emits [`Event::Overdue`](crate::output::Event::Overdue). Default 25
    /// s.
    pub handler_timeout: Duration,
    /// The backoff before the first retry. Default 1 s.
    ///
    /// The backoff doubles with each delivery, up to `retry_cap`. The actual delay is a random 50 to 100 % of the
    /// backoff, so that messages that failed together are not retried together.
    pub retry_base: Duration,
    /// The maximum backoff before a retry. Default 5 min.
    pub retry_cap: Duration,
    /// How long the group remembers the id of a handled message in order to skip its duplicates. The default, `None`,
    /// turns deduplication off.
    pub dedupe: Option<Duration>,
    /// Whether the group's consumers share all partitions or own them exclusively. Use the same mode for all consumers
    /// of a group. Default [`Mode::Competing`].
    pub mode: Mode,
    /// How long an unresponsive consumer keeps its partitions, clamped to between 3 s and 10 min. The default, `None`,
    /// uses [`Timing::lease_ttl`](crate::config::Timing::lease_ttl). Use the same value for all consumers of a group.
    pub lease_ttl: Option<Duration>,
    /// Which messages are handled serially. Any value other than the default, [`Order::None`], requires
    /// [`Mode::Partitioned`].
    pub order: Order,
    /// Whether a message that awaits a retry blocks later messages. Default [`Retry::Requeue`].
    pub retry: Retry,
    /// The maximum number of messages with the same key that the application handles concurrently. At least 1. The
    /// default, `None`, sets no limit. [`Order::Key`] implies 1.
    pub per_key: Option<u32>,
}

impl Sub {
    /// Creates a subscription with default settings.
    #[must_use]
    pub fn new(topic: Arc<TopicSpec>, group: &str) -> Self {
        Self {
            topic,
            group: group.into(),
            start: Start::Oldest,
            in_flight: 64,
            claim_idle: Duration::from_secs(30),
            claim_period: Duration::from_secs(5),
            max_deliveries: 5,
            handler_timeout: Duration::from_secs(25),
            retry_base: Duration::from_secs(1),
            retry_cap: Duration::from_secs(300),
            dedupe: None,
            mode: Mode::Competing,
            lease_ttl: None,
            order: Order::None,
            retry: Retry::Requeue,
            per_key: None,
        }
    }

    /// Names the topic and the group, for diagnostics.
    pub(crate) fn describe(&self) -> String {
        alloc::format!("topic {:?}, group {:?}", self.topic.name(), self.group)
    }

    /// The attempts that a broken worker leaves to others. One would not be enough: the worker forgets that it is broken
    /// when it restarts, and another job can crash the next worker.
    pub(crate) fn last_retries(&self) -> core::ops::RangeInclusive<u32> {
        self.max_deliveries.saturating_sub(2).max(2)..=self.max_deliveries
    }

    /// Whether a new retry entry has no attempt left. A drain writes one for a last attempt whose consumer has crashed.
    pub(crate) fn has_no_attempt_for(&self, attempt: u32, deliveries: u32) -> bool {
        attempt > 1 && deliveries == 1 && self.is_last_attempt(attempt - 1)
    }

    /// Whether a failure of this attempt makes its message a dead letter.
    pub(crate) fn is_last_attempt(&self, attempt: u32) -> bool {
        attempt >= self.max_deliveries
    }
}

/// The settings of a broadcast listener, which receives every message published to a channel, on any broker, while it
/// exists.
#[derive(Clone, Debug)]
pub struct Listen {
    /// The channel, created with [`TopicSpec::channel`].
    pub channel: Arc<TopicSpec>,
    /// The maximum number of delivered messages that the application has not yet reported as
    /// [taken](crate::Engine::taken). Further messages stay on the brokers until they are read or trimmed. At least 1;
    /// `None` sets no limit.
    pub most: Option<u32>,
}

/// How the consumers of a group share a topic's partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Every consumer reads every partition and takes as many messages as it has capacity for. The number of partitions
    /// does not limit the number of consumers.
    #[default]
    Competing,
    /// Each partition of each broker is leased to one consumer at a time. Its messages can be handled in order, and
    /// each carries a [`Fence`](crate::topic::lease::Fence). If there are more consumers than partitions, some stay
    /// idle.
    Partitioned,
}

/// Which messages are handled serially, in the order in which they were stored.
///
/// A partition's new owner first handles the previous owner's unfinished messages, oldest first. A partition on a new broker is
/// read only after the earlier messages of that partition on the older brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// No ordering: messages are handled concurrently, up to the consumer's capacity.
    #[default]
    None,
    /// Messages with the same key are handled one at a time. Different keys, and messages without a key, are handled
    /// concurrently.
    Key,
    /// All messages of a partition are handled one at a time.
    Partition,
}

/// Whether a message that awaits a retry blocks later messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retry {
    /// Later messages are handled during the backoff, and the retried message is delivered after them.
    #[default]
    Requeue,
    /// Later messages of the same key or partition wait until this one is acknowledged or dead-lettered. It stays in
    /// flight during the backoff and counts against `in_flight`.
    Block,
}

/// Where a new consumer group starts reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// At the oldest message that is still stored.
    #[default]
    Oldest,
    /// After the newest message, so the group receives only messages sent from now on.
    ///
    /// The client estimates the broker's clock and errs on the early side, so the group can also receive the messages of the
    /// last few milliseconds, or of the last second on a broker that was not connected yet. In a topic with one partition, it
    /// receives none that a connected broker had confirmed to the same client.
    Now,
}

/// The application's decision about a delivery. Pass it to [`Engine::settle`](crate::Engine::settle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Acknowledges the message as handled.
    Done,
    /// Sends this reply to a request. For any other message, this is the same as `Done`.
    Answer(Content),
    /// Delivers the message again after a delay. If it has reached the delivery limit, it is dead-lettered instead.
    Retry {
        /// The cause of the failure. It is logged and stored with the dead letter.
        reason: Arc<str>,
        /// The delay before the next delivery. `None` uses the subscription's backoff.
        after: Option<Duration>,
    },
    /// Dead-letters the message without further retries.
    Reject {
        /// The cause of the failure. It is stored with the dead letter.
        reason: Arc<str>,
    },
    /// Returns the message unprocessed, so that another consumer can take it immediately. In an ordered subscription,
    /// the message keeps its position and is delivered again after [`Sub::retry_base`].
    Release {
        /// Whether a handler had started. Only then does this delivery count towards the delivery limit.
        started: bool,
    },
}

/// The result of applying a [`Verdict`] on the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Settled {
    /// The verdict took effect.
    Ok,
    /// Another consumer owns the message now, so the verdict had no effect.
    Fenced,
    /// The broker no longer has the message: it was trimmed, flushed or lost. The text gives the cause. This is also
    /// the result if the broker did not confirm the verdict in time; see [`is_unconfirmed`](Self::is_unconfirmed).
    Lost(String),
}

impl Settled {
    const UNCONFIRMED: &str = "not confirmed by the broker in time; the settlement stays queued";

    /// Whether the receipt stopped waiting for an unavailable or full broker. The verdict still takes effect if the broker
    /// recovers before the subscription ends; otherwise the message is delivered again.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        matches!(self, Self::Lost(why) if why == Self::UNCONFIRMED)
    }

    #[cfg(feature = "std")]
    pub(crate) fn unconfirmed() -> Self {
        Self::Lost(Self::UNCONFIRMED.into())
    }
}

/// The error for an id whose operation, subscription or delivery has already ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale;

impl fmt::Display for Stale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stale id: the operation, subscription or delivery has already ended")
    }
}

impl core::error::Error for Stale {}

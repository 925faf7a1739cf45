//! What an application asks for, and what it gets.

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

/// An operation: accepted and answered exactly once, or refused at once with its argument. Sends are what most of them are,
/// and no others make them larger.
#[derive(Clone, Debug)]
pub enum Op {
    /// Store a message on one broker.
    Send(Send),
    /// Store a message in a list queue on one broker.
    Push(Box<Push>),
    /// Run a command on one broker, for administration.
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
    /// The bytes that it occupies while it waits.
    #[cfg(feature = "std")]
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Send(send) => send.message.len(),
            Self::Push(push) => push.body.len(),
            Self::Call(_) => 0,
        }
    }
}

/// Store a message.
#[derive(Clone, Debug)]
pub struct Send {
    /// Where to.
    pub topic: Arc<TopicSpec>,
    /// What.
    pub message: Message,
    /// What to do when it may or may not have been stored.
    pub policy: Policy,
    /// How long it may wait for a broker; `None` takes `Timing::send_init`.
    pub wait: Option<Duration>,
}

impl Send {
    /// A message that may wait for a broker as long as is usual, and is placed again when it may not have been stored.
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

/// Run a command on one broker. It is never repeated.
///
/// In a [namespace](crate::options::Options::namespace), the engine adds the prefix to the command's keys and to the
/// pattern of `SCAN` or `KEYS`, and removes it from the keys that these and stream reads return. `CLIENT LIST` shows only
/// the namespace's connections. The engine does not prefix Pub/Sub channels, keys in Lua text, or keys in options such as
/// `SORT … STORE`, and commands such as `FLUSHDB` still affect the whole database.
#[derive(Clone, Debug)]
pub struct Call {
    /// On which.
    pub broker: BrokerId,
    /// A command that does not block and has exactly one answer.
    pub command: Command,
}

impl Call {
    /// Whether everybody who shares the connection gets their own answers after this, in the way they expect them.
    pub(crate) fn is_answered_once(&self) -> bool {
        /// Answered by pushes, by several replies, or by none.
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
        /// What follows them means something else than whoever sent it believes.
        const FOR_OTHERS: [&str; 4] = ["MULTI", "SELECT", "HELLO", "RESET"];
        let Command::Raw(words) = &self.command else { return true };
        let is = |at: usize, name: &str| words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let is_client_reply = is(0, "CLIENT") && is(1, "REPLY");
        !words.is_empty() && !is_client_reply && !NOT_ONCE.iter().chain(&FOR_OTHERS).any(|name| is(0, name))
    }
}

/// What came of an operation that succeeded.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The broker answered that the message is stored; how durably is the broker's own persistence.
    Stored(Stored),
    /// The broker's answer to a call.
    Reply(Reply),
}

/// Where a message was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The message id, the same wherever it travels.
    pub id: MessageId,
    /// The broker.
    pub broker: BrokerId,
    /// The partition's number.
    pub partition: u32,
    /// The entry, unique only together with broker and partition; all zero while the message is scheduled.
    pub entry: StreamId,
    /// When it is due by the broker's clock, if it is scheduled.
    pub due: Option<Wall>,
}

/// Why an accepted operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpError {
    /// Nothing was sent: it certainly did not happen.
    NotSent(NotSent),
    /// It was sent and the connection died before the answer: it may have happened.
    Ambiguous(Endpoint),
    /// A broker refused it: it did not happen.
    Refused(Box<Refused>),
    /// The broker answered something that is no answer to this command.
    Unanswered(Endpoint),
    /// Services disagree about the topic's number of partitions: nothing was sent.
    Partitions(Box<PartitionsDiffer>),
}

/// Two numbers of partitions for one topic. Messages of one key would lie in two of them, and in some nobody would look.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionsDiffer {
    /// Which topic.
    pub topic: Arc<str>,
    /// On which broker.
    pub broker: Endpoint,
    /// What this service states.
    pub ours: u32,
    /// What the broker was told before.
    pub theirs: u32,
}

impl fmt::Display for PartitionsDiffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, broker, ours, theirs } = self;
        write!(f, "topic {topic} has {theirs} partitions on {broker}, but this service declares {ours}: ")?;
        if ours > theirs {
            write!(f, "declare {theirs}, omit the count, or run `flota topic grow {topic} {ours}` first")
        } else {
            write!(f, "declare {theirs} or omit the count; a topic cannot shrink")
        }
    }
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(NotSent::NoBroker) => f.write_str("not sent: no broker was ready in time"),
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

/// A refusal at the door: why, and the argument back.
#[derive(Clone, Debug)]
pub struct Rejected<T> {
    /// Why.
    pub why: Reject,
    /// What was asked for, unchanged.
    pub given: T,
}

impl<T> fmt::Display for Rejected<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.why.fmt(f)
    }
}

impl<T: fmt::Debug> core::error::Error for Rejected<T> {}

/// Why an operation or subscription was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reject {
    /// A body larger than `Limits::body_bytes`, which is named.
    BodyTooLarge(u32),
    /// More headers than `Limits::headers`, which is named.
    TooManyHeaders(u32),
    /// A header without a name.
    EmptyHeaderName,
    /// `Limits::backlog_ops` or `Limits::backlog_bytes` operations already wait for a broker.
    BacklogFull,
    /// The broker of a call is not there, or not ready.
    NotReady,
    /// The command of a call has no answer or several, or changes what the next ones mean: the connection is shared.
    NotOneAnswer,
    /// `Limits::subscriptions` exist already.
    TooManySubscriptions,
    /// A subscription that can never have a message in hand.
    NoCredit,
    /// A group name that is not a name.
    BadGroup,
    /// An order is asked for where several members read one partition.
    OrderNeedsPartitions,
    /// A group is to consume a channel, which every subscriber gets all of.
    GroupOnChannel,
    /// A topic is to be listened to like a channel.
    NotAChannel,
    /// A message for a channel has a delay or an expiry: it goes to whoever listens when it is published.
    TimedBroadcast,
    /// The engine is shutting down.
    Stopping,
}

impl fmt::Display for Reject {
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

impl core::error::Error for Reject {}

/// A subscription: one consumer of a group, over every broker.
#[derive(Clone, Debug)]
pub struct Sub {
    /// Which topic.
    pub topic: Arc<TopicSpec>,
    /// Which group.
    pub group: Arc<str>,
    /// Where a new group starts. An existing group goes on where it is.
    pub start: Start,
    /// The most messages in hand at once, asked for ones included.
    pub in_flight: u32,
    /// Entries of a consumer that has been silent this long are claimed. Default 30 s.
    pub claim_idle: Duration,
    /// How often to look for such consumers. Default 5 s.
    pub claim_period: Duration,
    /// How often a message is delivered to the group, retries included, before it goes to the dead letters: the highest
    /// `attempt`. Default 5.
    pub max_deliveries: u32,
    /// How long one handler may run before [`Event::Overdue`](crate::output::Event::Overdue). Default 25 s.
    pub handler_timeout: Duration,
    /// First and longest delay of a retry. It doubles with each delivery; each retry waits for something between half of it
    /// and all of it, so that what failed together does not come again together. Defaults 1 s and 5 min.
    pub retry_base: Duration,
    /// See `retry_base`.
    pub retry_cap: Duration,
    /// For how long a message that was handled is known, so that a second copy of it is not. Default: not at all.
    pub dedupe: Option<Duration>,
    /// Whether members share each partition, or each has its own. The same for all members of a group.
    pub mode: Mode,
    /// How long the partitions of a member that has fallen silent stay its own, from 3 s to 10 min; `None` takes
    /// `Timing::lease_ttl`. The same for all members of a group.
    pub lease_ttl: Option<Duration>,
    /// What is handled one after the other. Anything but [`Order::None`] needs [`Mode::Partitioned`].
    pub order: Order,
    /// What a retry does to the messages behind it.
    pub retry: Retry,
    /// The most messages of one key with the application at once; no limit unless given. At least 1. Where order is by
    /// key it is 1 anyway.
    pub per_key: Option<u32>,
}

impl Sub {
    /// A consumer with every default.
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
}

/// A subscription to a channel: it gets every message that is published while it lasts, on whichever broker.
#[derive(Clone, Debug)]
pub struct Listen {
    /// Which channel, made by [`TopicSpec::channel`].
    pub channel: Arc<TopicSpec>,
    /// How many messages are handed over before the application says that it has [taken](crate::Engine::taken) some: more
    /// stay on the brokers, for as long as those keep them. No limit unless given; at least 1.
    pub most: Option<u32>,
}

/// How the members of a group share a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Every member reads every partition, and takes what it has room for. Any number of members is of use.
    #[default]
    Competing,
    /// Each partition of each broker belongs to one member at a time, by a lease: its messages can be handled in order, and
    /// come with a [`Fence`](crate::topic::lease::Fence). More members than partitions leave some without any.
    Partitioned,
}

/// What is handled in the order in which it was stored.
///
/// It holds for messages of one broker, while one member has the partition. A new owner first handles what the last one
/// had not finished, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// Nothing: messages are handled as many at a time as there is room for.
    #[default]
    None,
    /// Messages of one key, one after the other; different keys, and messages without one, at the same time.
    Key,
    /// All messages of a partition, one after the other.
    Partition,
}

/// What a retry does to the messages behind it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retry {
    /// It makes room: those behind it are handled meanwhile, and it comes after them.
    #[default]
    Requeue,
    /// It blocks: nothing of its key or partition is handled until it is done, or a dead letter. It stays in hand and takes
    /// room there.
    Block,
}

/// Where a new group starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// With the oldest message still there.
    #[default]
    Oldest,
    /// With messages sent from now on.
    Now,
}

/// What became of a delivery, as the application sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Handled: acknowledge it.
    Done,
    /// Handled, with an answer to the request that it was. To any other message it means the same as `Done`.
    Answer(Content),
    /// Not handled: deliver it again, after a backoff or after the given delay. Beyond the delivery limit it becomes
    /// a dead letter with this reason.
    Retry {
        /// Why, for the dead letter and the log.
        reason: Arc<str>,
        /// Instead of the backoff.
        after: Option<Duration>,
    },
    /// Never to be handled: a dead letter with this reason.
    Reject {
        /// Why.
        reason: Arc<str>,
    },
    /// Given back; another consumer may have it at once. Counts as a delivery only if a handler had started on it. Where
    /// order matters it keeps its place here, and is handed out again after the first delay of a retry.
    Release {
        /// Whether a handler had started.
        started: bool,
    },
}

/// What the broker made of a verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Settled {
    /// It took effect.
    Ok,
    /// Somebody else holds the message by now; the verdict had no effect there.
    Fenced,
    /// The broker no longer knows the message: it was trimmed, flushed or lost. Also the result of a receipt that the
    /// broker did not answer in time: see [`is_unconfirmed`](Self::is_unconfirmed).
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

/// An id that names nothing any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale;

impl fmt::Display for Stale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stale id: the operation, subscription or delivery has already ended")
    }
}

impl core::error::Error for Stale {}

//! Messages, topic names and other value types of work queues on Redis streams.

pub(crate) mod expires;
// Not part of the stable API. It is public so that the simulator can test the lease state machine on its own.
#[doc(hidden)]
pub mod lease;
pub(crate) mod partitions;
pub(crate) mod progress;
#[cfg(feature = "std")]
pub(crate) mod record;
pub(crate) mod registry;
pub(crate) mod retention;
pub(crate) mod run;
pub(crate) mod stored;
mod trace;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use bytes::Bytes;

pub use self::expires::Expires;
#[doc(inline)]
pub use self::lease::{Fence, Scope, Token};
use self::retention::Retention;
pub use self::trace::{BadTraceparent, TRACEPARENT, TRACESTATE, Trace};
use crate::key::{self, Key};
pub use crate::name::{InvalidMessageId, MessageId, fnv1a, is_name};
use crate::time::Wall;

/// The error for a topic or channel name that does not match `[A-Za-z0-9._-]{1,100}`. Holds the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadName(pub String);

/// Precedes the key of a stream that cannot be adopted, in a [`BadName`].
const BAD_STREAM: &str = "@:";

impl fmt::Display for BadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if key::adopted_stream(&self.0).is_some() {
            return write!(
                f,
                "{:?} is not a valid name here: it stands for an adopted stream, which is only read",
                self.0
            );
        }
        if let Some(stream) = self.0.strip_prefix(BAD_STREAM) {
            let (most, parts) = (key::MAX_KEY_BYTES, key::OWN_PARTS.join(" or "));
            return write!(
                f,
                "{stream:?} is not a valid stream key: use 1 to {most} bytes that do not contain {parts}"
            );
        }
        write!(f, "{:?} is not a valid name: use 1 to 100 characters from A-Z a-z 0-9 . _ -", self.0)
    }
}

impl core::error::Error for BadName {}

/// The maximum number of partitions of a topic. It is limited because one read names all partitions of a broker.
pub const MAX_PARTITIONS: u32 = 1_000;

/// The smallest retention of a channel. Redis trims streams in nodes of 100 entries, so a listener whose read returns
/// fewer has not been overtaken by trimming.
pub(crate) const LEAST_KEPT: u32 = 100;

/// The name and settings of a topic or channel, shared by all operations on it.
///
/// Use it when you drive the [`Engine`](crate::Engine) directly. The client creates it for you.
#[derive(Clone, Debug)]
pub struct TopicSpec {
    name: Arc<str>,
    partitions: Vec<Key>,
    stated: bool,
    retention: Option<Retention>,
    /// For a channel, the number of messages that each broker keeps.
    keeps: Option<u32>,
    replicas: u32,
    debounce: Option<Duration>,
    run: Option<run::Run>,
    body_field: Option<Arc<str>>,
}

impl TopicSpec {
    /// Describes a topic with this many partitions on each broker, clamped to between 1 and [`MAX_PARTITIONS`].
    ///
    /// If the brokers have a different count, sends fail with [`OpError::Partitions`](crate::op::OpError::Partitions),
    /// unless the difference is due to an administrator growing the topic.
    ///
    /// # Errors
    ///
    /// If `name` is not [valid](is_name).
    pub fn new(name: &str, partitions: u32) -> Result<Arc<Self>, BadName> {
        Self::make(name, partitions, true)
    }

    /// Describes a topic that uses its existing partition count, or 1 if it has none.
    ///
    /// # Errors
    ///
    /// If `name` is not [valid](is_name).
    pub fn following(name: &str) -> Result<Arc<Self>, BadName> {
        Self::make(name, 1, false)
    }

    /// Describes a topic whose only partition is the existing stream `key` of another program, on each broker.
    ///
    /// The key is exact: a namespace applies only to the keys that Flota adds, such as retries and dead letters. The
    /// topic's [name](key::adopted_topic) starts with `@`. All fields of an entry are data, including `payload`, and
    /// nothing is trimmed unless a retention is set.
    ///
    /// # Errors
    ///
    /// If the key is empty, has more than 200 bytes, or is one of Flota's own.
    pub fn adopted(key: &str) -> Result<Arc<Self>, BadName> {
        let name = key::adopted_topic(key).ok_or_else(|| BadName([BAD_STREAM, key].concat()))?;
        Ok(Self::of_valid_name(&name, 1, false))
    }

    fn make(name: &str, partitions: u32, stated: bool) -> Result<Arc<Self>, BadName> {
        if is_name(name) { Ok(Self::of_valid_name(name, partitions, stated)) } else { Err(BadName(name.into())) }
    }

    fn of_valid_name(name: &str, partitions: u32, stated: bool) -> Arc<Self> {
        let partitions = (0..partitions.clamp(1, MAX_PARTITIONS)).map(|i| key::partition(name, i)).collect();
        Arc::new(Self {
            name: name.into(),
            partitions,
            stated,
            retention: None,
            keeps: None,
            replicas: 0,
            debounce: None,
            run: None,
            body_field: None,
        })
    }

    /// Describes a broadcast channel, which has [subscribers](crate::Engine::listen) instead of consumer groups.
    ///
    /// Each broker keeps the last `keeps` messages (at least 100, and up to 100 extra), whether or not they were read.
    /// A topic and a channel with the same name are unrelated.
    ///
    /// # Errors
    ///
    /// If `name` is not [valid](is_name).
    pub fn channel(name: &str, keeps: u32) -> Result<Arc<Self>, BadName> {
        if !is_name(name) {
            return Err(BadName(name.into()));
        }
        let partitions = alloc::vec![key::broadcast(name)];
        let keeps = Some(keeps.max(LEAST_KEPT));
        Ok(Arc::new(Self {
            name: name.into(),
            partitions,
            stated: false,
            retention: None,
            keeps,
            replicas: 0,
            debounce: None,
            run: None,
            body_field: None,
        }))
    }

    /// Returns how many messages each broker keeps of a channel, or `None` for a topic.
    #[must_use]
    pub fn keeps(&self) -> Option<u32> {
        self.keeps
    }

    /// Returns a copy with a retention policy, which applies to every user of the topic from the first trim on.
    ///
    /// If services disagree, the policy that keeps more wins. An administrator's policy overrides them.
    #[must_use]
    pub fn retaining(&self, retention: Retention) -> Arc<Self> {
        Arc::new(Self { retention: Some(retention), ..self.clone() })
    }

    /// Returns the retention policy, or `None` if the topic's existing policy applies.
    #[must_use]
    pub fn retention(&self) -> Option<Retention> {
        self.retention
    }

    /// Returns a copy whose sends succeed only after this many replicas of the broker have confirmed them with `WAIT`.
    /// 0, the default, is a plain send.
    ///
    /// The setting applies only to the [sends](crate::op::Send) that use the returned value. The engine opens one more
    /// connection to each broker for them. If replicas are missing, a send follows its [`Policy`](crate::op::Policy)
    /// and its wait time, and the engine reports the diagnostic `replicas_missing`. `Topic::replicas` in the client has
    /// the details.
    #[must_use]
    pub fn replicated(&self, replicas: u32) -> Arc<Self> {
        Arc::new(Self { replicas, ..self.clone() })
    }

    /// Returns the number of replicas that must confirm a send.
    #[must_use]
    pub fn replicas(&self) -> u32 {
        self.replicas
    }

    /// Returns a copy with which a keyed message waits for `quiet`, and replaces the waiting message of its key.
    #[must_use]
    pub fn debounced(&self, quiet: Duration) -> Arc<Self> {
        Arc::new(Self { debounce: Some(quiet), ..self.clone() })
    }

    /// Returns a copy whose subscriptions deliver the field `name` as the body of another program's entry. They dead-letter
    /// such an entry if it lacks the field.
    #[must_use]
    pub fn with_body_field(&self, name: &str) -> Arc<Self> {
        Arc::new(Self { body_field: Some(name.into()), ..self.clone() })
    }

    pub(crate) fn body_field(&self) -> Option<&Arc<str>> {
        self.body_field.as_ref()
    }

    /// Returns a copy that states a partition count.
    #[cfg(feature = "std")]
    pub(crate) fn with_partitions(&self, partitions: u32) -> Result<Arc<Self>, BadName> {
        let partitions = Self::new(&self.name, partitions)?.partitions.clone();
        Ok(Arc::new(Self { partitions, stated: true, ..self.clone() }))
    }

    /// Returns a copy with which a send is a copy of `run`.
    #[cfg(feature = "std")]
    pub(crate) fn in_run(&self, run: run::Run) -> Arc<Self> {
        Arc::new(Self { run: Some(run), ..self.clone() })
    }

    pub(crate) fn run(&self) -> Option<run::Run> {
        self.run
    }

    pub(crate) fn debounce(&self) -> Option<Duration> {
        self.debounce
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the partition count passed to [`new`](Self::new), or `None` if the topic's existing count applies.
    #[must_use]
    pub fn stated(&self) -> Option<u32> {
        self.stated.then(|| u32::try_from(self.partitions.len()).unwrap_or(MAX_PARTITIONS))
    }

    /// Returns the stream keys of the partitions, in order. If no count was specified, this is only the first.
    #[must_use]
    pub fn partitions(&self) -> &[Key] {
        &self.partitions
    }
}

/// A message to send: a body, and optionally a key, headers, an id, a delay and an expiry.
///
/// ```
/// # use std::time::Duration;
/// # use flota_core::topic::Message;
/// let reminder = Message::new("your cart is waiting")
///     .key("customer-42")
///     .header("language", "en")
///     .delay(Duration::from_secs(3600));
/// ```
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The body, which may be any bytes.
    pub body: Bytes,
    /// The optional parts. They are boxed because most messages have none, and a message is moved several times.
    pub attributes: Option<Box<Attributes>>,
}

/// The header that names a message's task. Only for the command and the packages.
#[doc(hidden)]
pub const TASK_HEADER: &str = "flota-task";

/// The optional parts of a [`Message`].
#[derive(Clone, Debug, Default)]
pub struct Attributes {
    /// The message id. If `None`, one is generated when the message is sent.
    pub id: Option<MessageId>,
    /// Messages with the same key go to the same partition of the same broker, in order, while the fleet is stable.
    pub key: Option<Bytes>,
    /// Header names and values, in order.
    pub headers: Vec<(String, Bytes)>,
    /// When to deliver the message.
    pub when: When,
    /// When the message expires.
    pub expires: Option<Expires>,
}

/// When to deliver a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum When {
    /// Immediately.
    #[default]
    Now,
    /// After this delay, measured by the broker's clock.
    After(Duration),
    /// At this time on the broker's clock, or immediately if it has passed.
    At(Wall),
}

impl Message {
    /// Creates a message that takes ownership of `body`: a `String`, `Vec<u8>`, `Bytes` or string literal.
    ///
    /// For a borrowed `&str`, use [`text`](Self::text). For a borrowed `&[u8]`, pass `body.to_vec()`.
    #[must_use]
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::default() }
    }

    /// Creates a message whose body is a copy of `body`.
    ///
    /// ```
    /// # use flota_core::topic::Message;
    /// fn order(customer: &str, item: &str, source: &str) -> Message {
    ///     Message::text(item).key_str(customer).header_str("source", source)
    /// }
    /// assert_eq!(order("customer-42", "4 apples", "shop").body, "4 apples");
    /// ```
    #[must_use]
    pub fn text(body: &str) -> Self {
        Self::new(String::from(body))
    }

    fn with(mut self, change: impl FnOnce(&mut Attributes)) -> Self {
        change(self.attributes.get_or_insert_default());
        self
    }

    /// Sets the key. Messages with the same key go to the same partition of the same broker while the fleet is stable.
    ///
    /// This takes an owned value or a string literal. For a borrowed `&str`, use [`key_str`](Self::key_str).
    #[must_use]
    pub fn key(self, key: impl Into<Bytes>) -> Self {
        self.with(|attributes| attributes.key = Some(key.into()))
    }

    /// Sets the [key](Self::key) to a copy of `key`.
    #[must_use]
    pub fn key_str(self, key: &str) -> Self {
        self.key(String::from(key))
    }

    /// Adds a header. Headers keep their order, and a name may repeat.
    ///
    /// `value` is an owned value or a string literal. For a borrowed `&str`, use [`header_str`](Self::header_str).
    #[must_use]
    pub fn header(self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.with(|attributes| attributes.headers.push((name.into(), value.into())))
    }

    /// Adds a [header](Self::header) whose value is a copy of `value`.
    #[must_use]
    pub fn header_str(self, name: impl Into<String>, value: &str) -> Self {
        self.header(name, String::from(value))
    }

    /// Delays delivery. Until it is due, the message waits on its broker and can be cancelled by its id.
    ///
    /// If you send a [unique name](Self::unique) twice, with the same key or without one, only one message waits. It keeps
    /// the first body and due time, and the second send reports the diagnostic `already_scheduled`. The key, or else the
    /// name, decides the broker and the partition, so both messages wait if either has changed between the sends. If a
    /// drain or a failover then brings the two to one partition, only the later send stays.
    ///
    /// With a key, the delay starts when the broker stores the message, so messages of one key with the same delay keep
    /// their order.
    ///
    /// If more than 4,096 messages of a partition have the same due time, the rest (up to about a million) are up to
    /// 257 ms late, which keeps their order.
    ///
    /// Consumers poll each broker for due messages at least every 1.5 s, and every second while messages are due within
    /// a minute or recently were. A delay above 1.5 s is therefore late by milliseconds, a delay of 1 s by up to 0.5 s,
    /// and a shorter one by up to 1.5 s. A message that closely follows another due message can be up to 1 s late.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.with(|attributes| attributes.when = When::After(delay))
    }

    /// Schedules delivery for this time on the broker's clock.
    #[must_use]
    pub fn at(self, time: impl Into<Wall>) -> Self {
        self.with(|attributes| attributes.when = When::At(time.into()))
    }

    /// Sets the message id. Sending an id twice stores two messages, which consumers can recognise as duplicates.
    #[must_use]
    pub fn id(self, id: MessageId) -> Self {
        self.with(|attributes| attributes.id = Some(id))
    }

    /// Derives the message id from an idempotency key, such as a request id, so that repeated sends have the same id.
    ///
    /// Only groups that use [`dedupe`](crate::op::Sub::dedupe) skip the duplicates, within their window.
    #[must_use]
    pub fn unique(self, name: impl AsRef<[u8]>) -> Self {
        self.id(MessageId::of(name.as_ref()))
    }

    /// Returns the total size of the body, key and headers in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.body.len() + self.attributes.as_ref().map_or(0, |attributes| attributes.len())
    }

    /// Returns whether the body, key and headers are all empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Attributes {
    /// Returns the size of the key and headers in bytes.
    fn len(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.key.as_ref().map_or(0, Bytes::len) + headers
    }
}

/// Creates a message that has only a body.
impl<T: Into<Bytes>> From<T> for Message {
    fn from(body: T) -> Self {
        Self::new(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn names_cannot_collide_in_key_names() {
        for good in ["orders", "a", "A.b_c-9", &"x".repeat(100)] {
            assert!(is_name(good), "{good}");
        }
        for bad in ["", "a:b", "@free", "a b", "größe", &"x".repeat(101), "a\n"] {
            assert!(!is_name(bad), "{bad}");
        }
    }

    #[test]
    fn message_ids_hold_their_time_and_read_back() {
        let id = MessageId::new(Wall(0x0190_0000_0000), [0xff; 10]);
        let text = id.to_string();
        assert!(text.starts_with("01900000-0000-7fff-bfff"), "{text}");
        assert_eq!(MessageId::parse(&text), Some(id));
        assert_eq!(MessageId::parse("0190000000007fffbfffffffffffffff"), None);
    }

    #[test]
    fn fnv1a_matches_the_published_vectors() {
        // http://www.isthe.com/chongo/tech/comp/fnv/ : the 64-bit FNV-1a test vectors.
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }
}

//! Work queues on streams: topics, messages and their stored formats.

pub(crate) mod expires;
// Not part of what this crate promises: public for the simulator, which tests the machine by itself.
#[doc(hidden)]
pub mod lease;
pub(crate) mod partitions;
pub(crate) mod registry;
pub(crate) mod retention;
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
pub use crate::name::{MessageId, fnv1a, is_name};
use crate::time::Wall;

/// A name that is not `[A-Za-z0-9._-]{1,100}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadName(pub String);

impl fmt::Display for BadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is not a name: 1 to 100 of A-Z a-z 0-9 . _ -", self.0)
    }
}

impl core::error::Error for BadName {}

/// The most partitions a topic may have. A read names every partition of a broker in one command.
pub const MAX_PARTITIONS: u32 = 1_000;

/// Servers trim streams by whole nodes of a hundred entries. Who reads fewer at once has not been trimmed past.
pub(crate) const LEAST_KEPT: u32 = 100;

/// A topic as an application names it: made once, shared by every operation on it.
#[derive(Clone, Debug)]
pub struct TopicSpec {
    name: Arc<str>,
    partitions: Vec<Key>,
    stated: bool,
    retention: Option<Retention>,
    /// A channel: how many messages each broker keeps of it.
    keeps: Option<u32>,
}

impl TopicSpec {
    /// A topic with this many partitions on every broker; at least 1, at most [`MAX_PARTITIONS`] are used. Where brokers
    /// know another number, messages are refused with
    /// [`OpError::Partitions`](crate::op::OpError::Partitions), but for a topic that has grown meanwhile.
    ///
    /// # Errors
    ///
    /// When the name is not [a name](is_name).
    pub fn new(name: &str, partitions: u32) -> Result<Arc<Self>, BadName> {
        Self::make(name, partitions, true)
    }

    /// A topic with as many partitions as others have given it; one, if nobody has said anything.
    ///
    /// # Errors
    ///
    /// When the name is not [a name](is_name).
    pub fn following(name: &str) -> Result<Arc<Self>, BadName> {
        Self::make(name, 1, false)
    }

    fn make(name: &str, partitions: u32, stated: bool) -> Result<Arc<Self>, BadName> {
        if !is_name(name) {
            return Err(BadName(name.into()));
        }
        let partitions = (0..partitions.clamp(1, MAX_PARTITIONS)).map(|i| key::partition(name, i)).collect();
        Ok(Arc::new(Self { name: name.into(), partitions, stated, retention: None, keeps: None }))
    }

    /// A channel: each message goes to every subscriber ([`Engine::listen`](crate::Engine::listen)), and there are no
    /// groups. Each broker keeps the last `keeps` messages, or up to a hundred more, whoever has read them; at least 100.
    /// Topics and channels of the same name have nothing to do with each other.
    ///
    /// # Errors
    ///
    /// When the name is not [a name](is_name).
    pub fn channel(name: &str, keeps: u32) -> Result<Arc<Self>, BadName> {
        if !is_name(name) {
            return Err(BadName(name.into()));
        }
        let partitions = alloc::vec![key::broadcast(name)];
        let keeps = Some(keeps.max(LEAST_KEPT));
        Ok(Arc::new(Self { name: name.into(), partitions, stated: false, retention: None, keeps }))
    }

    /// For a channel, how many messages each broker keeps of it; none for a topic.
    #[must_use]
    pub fn keeps(&self) -> Option<u32> {
        self.keeps
    }

    /// The same topic, with a word on what is kept of its messages. It counts from the first trim on, for everybody; of
    /// services that state different ones that counts which loses less, and an administrator's word counts more.
    #[must_use]
    pub fn retaining(&self, retention: Retention) -> Arc<Self> {
        Arc::new(Self { retention: Some(retention), ..self.clone() })
    }

    /// What it says is kept of its messages; none if it follows others.
    #[must_use]
    pub fn retention(&self) -> Option<Retention> {
        self.retention
    }

    /// The topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The number of partitions it was made with; none if it follows others.
    #[must_use]
    pub fn stated(&self) -> Option<u32> {
        self.stated.then(|| u32::try_from(self.partitions.len()).unwrap_or(MAX_PARTITIONS))
    }

    /// Its partition streams, in order, as far as it says.
    #[must_use]
    pub fn partitions(&self) -> &[Key] {
        &self.partitions
    }
}

/// What is sent: a body, and what goes with it.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// Any bytes.
    pub body: Bytes,
    /// What most messages do not have. A message changes hands several times on its way, so it is small.
    pub attributes: Option<Box<Attributes>>,
}

/// What goes with the body of a [`Message`].
#[derive(Clone, Debug, Default)]
pub struct Attributes {
    /// Chosen by the sender, or made at the send.
    pub id: Option<MessageId>,
    /// Messages of one key go to one partition of one broker, in order while the fleet is steady.
    pub key: Option<Bytes>,
    /// Names and values, kept in order.
    pub headers: Vec<(String, Bytes)>,
    /// When it is delivered.
    pub when: When,
    /// When it is of no use any more.
    pub expires: Option<Expires>,
}

/// When a message is delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum When {
    /// As soon as somebody takes it.
    #[default]
    Now,
    /// So long after it was sent, by the broker's clock.
    After(Duration),
    /// At this time of the broker's clock; at once if it is over.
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

    /// Delivers it so long after it was sent. Until then it waits on its broker, and can be cancelled by its id. Sent
    /// twice with one id and one key, it waits once: the first body and due time stay, and the second send reports the
    /// diagnostic `already_scheduled`.
    ///
    /// With a key, the delay starts when the broker stores the message, so messages of one key with the same delay keep
    /// their order.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.with(|attributes| attributes.when = When::After(delay))
    }

    /// Delivers it at this time of its broker's clock.
    #[must_use]
    pub fn at(self, time: impl Into<Wall>) -> Self {
        self.with(|attributes| attributes.when = When::At(time.into()))
    }

    /// Sets the id; sending the same id twice stores two messages that a consumer can recognise as one.
    #[must_use]
    pub fn id(self, id: MessageId) -> Self {
        self.with(|attributes| attributes.id = Some(id))
    }

    /// Sets the id that belongs to this name, such as a request's own id: whoever sends the same request again sends the
    /// same message. Groups with [`dedupe`](crate::op::Sub::dedupe) handle it once within their window.
    #[must_use]
    pub fn unique(self, name: impl AsRef<[u8]>) -> Self {
        self.id(MessageId::of(name.as_ref()))
    }

    /// The bytes it occupies while it waits.
    #[must_use]
    pub fn len(&self) -> usize {
        self.body.len() + self.attributes.as_ref().map_or(0, |attributes| attributes.len())
    }

    /// Whether body, key and headers are all empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Attributes {
    /// The bytes of key and headers.
    fn len(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.key.as_ref().map_or(0, Bytes::len) + headers
    }
}

/// A message with that body and nothing else.
impl<T: Into<Bytes>> From<T> for Message {
    fn from(body: T) -> Self {
        Self::new(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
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

    /// The cells of each row of the table in the wire format's description that has this head.
    fn table(head: &str) -> Vec<Vec<String>> {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/wire.md");
        let page = std::fs::read_to_string(page).expect("the description of the wire format");
        let rows = page.lines().skip_while(|line| *line != head).skip(2).take_while(|line| line.starts_with('|'));
        let cells = |row: &str| row.trim_matches('|').split('|').map(|cell| cell.trim().replace('`', "")).collect();
        rows.map(cells).collect()
    }

    #[test]
    fn partitions_of_keys_are_those_that_are_written_down() {
        let rows = table("| bytes | FNV-1a | mod 3 | mod 16 |");
        assert!(rows.len() >= 4, "{rows:?}");
        for row in rows {
            let hash = fnv1a(if row[0] == "(none)" { b"" } else { row[0].as_bytes() });
            let expected = [format!("{hash:016x}"), (hash % 3).to_string(), (hash % 16).to_string()];
            assert_eq!(row[1..], expected, "{}", row[0]);
        }
    }

    #[test]
    fn ids_of_names_are_those_that_are_written_down() {
        let rows = table("| name | message id |");
        assert!(rows.len() >= 2, "{rows:?}");
        for row in rows {
            assert_eq!(MessageId::of(row[0].as_bytes()).to_string(), row[1], "{}", row[0]);
        }
    }
}

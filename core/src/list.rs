//! List queues, compatible with `@imqueue/core`: names, keys and operations.
//!
//! A message is stored in one list on one broker and is delivered to one consumer. Both Flota and `@imqueue/core` wrap it in a
//! JSON envelope. The engine treats the envelope as opaque bytes.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::time::Duration;

use bytes::Bytes;

pub use crate::command::list::OnList;
pub(crate) use crate::key::APART;
use crate::key::{self, Key};
use crate::name::MessageId;
use crate::send::Policy;
use crate::topic::When;

/// The default key prefix of list queues, the same as in `@imqueue/core`.
pub const PREFIX: &str = "imq";

/// The `SCAN` pages of 1,000 keys that a routine search for a queue's leases may read. Each takes the server about 1 ms.
pub(crate) const PAGES_PER_TURN: u32 = 20;

/// A validated list queue name and its keys. Create it once and share it between operations.
#[derive(Clone, Debug)]
pub struct ListSpec {
    name: Arc<str>,
    queue: Key,
    delayed: Key,
}

impl ListSpec {
    /// Describes the queue whose list has the key `PREFIX:NAME`.
    ///
    /// # Errors
    ///
    /// - The prefix or the name is not made of `[A-Za-z0-9._-]+` parts separated by colons, or is longer than 50 or 200
    ///   characters respectively.
    /// - The prefix starts with the part `stream`, `streaming`, `req` or `chan`. The cleanup of `@imqueue/core` would
    ///   then delete Flota's topics, leases or requests.
    /// - The name has a meaning to `@imqueue/core`: it is `watch:lock`, its last part is `delayed`, or it has a part
    ///   `worker`.
    pub fn new(prefix: &str, name: &str) -> Result<Arc<Self>, BadListName> {
        let bad = |what: &str, why| Err(BadListName { name: what.into(), why });
        for (what, most) in [(prefix, 50), (name, 200)] {
            if !is_written_plainly(what, most) {
                return bad(
                    what,
                    "use A-Z a-z 0-9 . _ - with single colons as separators, at most 200 characters (50 in a prefix)",
                );
            }
        }
        if ["stream", "streaming", "req", "chan"].contains(&prefix.split(':').next().unwrap_or(prefix)) {
            return bad(
                prefix,
                "the prefix is reserved for topics and requests, whose keys @imqueue's cleanup would delete",
            );
        }
        let mut parts = name.split(':');
        if name == "watch:lock" || parts.clone().next_back() == Some("delayed") || parts.any(|part| part == "worker") {
            return bad(name, "@imqueue reserves watch:lock, a last part `delayed` and any part `worker`");
        }
        let queue = format!("{prefix}:{name}");
        Ok(Arc::new(Self { name: name.into(), delayed: format!("{queue}:delayed").into(), queue: queue.into() }))
    }

    /// The queue name, without the prefix.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The key of the list. Producers push on the left and consumers pop on the right.
    #[must_use]
    pub fn queue(&self) -> &Key {
        &self.queue
    }

    /// The key of the sorted set of delayed messages, scored by due time.
    #[must_use]
    pub fn delayed(&self) -> &Key {
        &self.delayed
    }

    /// The list of rejected messages. Only Flota uses it, so it is outside the prefix of other clients.
    pub(crate) fn rejected(&self) -> Key {
        format!("{}{}:rejected", APART, self.queue.as_str()).into()
    }

    /// The registry: the hash in which Flota's consumers of this queue record their heartbeats.
    pub(crate) fn registry(&self) -> Key {
        key::list_registry(self.queue.as_str())
    }

    /// A `SCAN` pattern for the lease keys of all clients. It also matches queues whose key ends like this one's.
    pub(crate) fn lease_pattern(&self) -> String {
        format!("*{}:worker:*", self.queue.as_str())
    }

    /// The wake-up key of a delayed message. Its expiry notifies clients that a message is due, and they parse the
    /// queue name from it.
    pub(crate) fn bell(&self, id: impl fmt::Display) -> Key {
        format!("{}:{id}:ttl", self.queue.as_str()).into()
    }

    /// Whether `key` is a wake-up key of this queue, written by any client.
    pub(crate) fn is_bell(&self, key: &str) -> bool {
        let id = key.strip_prefix(self.queue.as_str()).and_then(|rest| rest.strip_prefix(':')?.strip_suffix(":ttl"));
        id.is_some_and(|id| !id.contains(':'))
    }
}

/// The role of a list, as its key shows.
#[cfg(any(feature = "std", test))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holds {
    /// Messages that wait for a consumer.
    Waiting,
    /// A message in flight at a consumer.
    InHand,
    /// Rejected messages.
    Rejected,
}

/// Parses the key of a list into its queue name and role. Returns `None` for a key outside the prefix.
#[cfg(any(feature = "std", test))]
pub(crate) fn parse_list<'a>(key: &'a str, prefix: &str) -> Option<(&'a str, Holds)> {
    let apart = key.strip_prefix(APART);
    let name = apart.unwrap_or(key).strip_prefix(prefix)?.strip_prefix(':')?;
    if let Some((name, _)) = name.split_once(":worker:") {
        Some((name, Holds::InHand))
    } else if apart.is_some() {
        Some((name.strip_suffix(":rejected")?, Holds::Rejected))
    } else {
        Some((name, Holds::Waiting))
    }
}

/// Whether `name` has at most `most` bytes and is safe in keys and connection names.
pub(crate) fn is_written_plainly(name: &str, most: usize) -> bool {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    name.len() <= most && name.split(':').all(|part| !part.is_empty() && part.bytes().all(is_plain))
}

/// The error for an invalid list queue name or prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadListName {
    /// The invalid name or prefix.
    pub name: Arc<str>,
    /// The rule that it violates.
    pub why: &'static str,
}

impl fmt::Display for BadListName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid list queue name or prefix {:?}: {}", self.name, self.why)
    }
}

impl core::error::Error for BadListName {}

/// An operation that stores a message in a list queue.
#[derive(Clone, Debug)]
pub struct Push {
    /// The destination queue.
    pub list: Arc<ListSpec>,
    /// The message id that the body contains. It must be unique.
    pub id: MessageId,
    /// The complete envelope, exactly as consumers read it.
    pub body: Bytes,
    /// When the message becomes available to consumers.
    pub when: When,
    /// Whether to resend the message if the connection is lost before the broker's reply.
    pub policy: Policy,
    /// How long the push may wait for a ready broker. `None` uses
    /// [`Timing::send_init`](crate::config::Timing::send_init).
    pub wait: Option<Duration>,
}

/// The settings of a consumer, which reads a list queue from every broker.
#[derive(Clone, Debug)]
pub struct ListSub {
    /// The queue to consume.
    pub list: Arc<ListSpec>,
    /// Identifies this process in the format of `@imqueue/core`, such as `pid:7:host:web-1`. Other clients look for it
    /// in connection names and in the keys of messages in flight.
    pub owner: Arc<str>,
    /// The maximum number of messages in flight. At least 1. Default 64.
    pub in_flight: u32,
    /// Whether a message stays on its broker until it is settled. If `false`, a consumer that crashes loses its
    /// messages in flight and those being fetched. Default `true`.
    pub safe: bool,
    /// How long a handler may run before the engine emits [`Event::Overdue`](crate::output::Event::Overdue). Default 25
    /// s.
    pub handler_timeout: Duration,
    /// The delay of a retry whose verdict gives none. Default 1 s.
    pub retry_after: Duration,
}

impl ListSub {
    /// Creates a consumer with default settings.
    #[must_use]
    pub fn new(list: Arc<ListSpec>, owner: &str) -> Self {
        Self {
            list,
            owner: owner.into(),
            in_flight: 64,
            safe: true,
            handler_timeout: Duration::from_secs(25),
            retry_after: Duration::from_secs(1),
        }
    }

    /// The name of the consumer's connections. The cleanup of `@imqueue/core` deletes a queue if no connection is named
    /// after it.
    pub(crate) fn connection(&self) -> Arc<str> {
        format!("{}:reader:{}", self.list.queue.as_str(), self.owner).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;

    #[test]
    fn names_that_could_collide_with_other_keys_are_refused() {
        for good in ["mail", "UserClient-3f-0:client", "a.b_c", "delayed:a"] {
            assert!(ListSpec::new(PREFIX, good).is_ok(), "{good}");
        }
        for bad in ["", "a b", "a:", ":a", "a::b", "watch:lock", "a:delayed", "a:worker:b", "größe", "a*", "[a]"] {
            assert!(ListSpec::new(PREFIX, bad).is_err(), "{bad}");
        }
        for bad in ["", "stream", "streaming:mq", "req", "chan", "a b", "*"] {
            assert!(ListSpec::new(bad, "mail").is_err(), "{bad}");
        }
    }

    #[test]
    fn list_keys_parse_to_their_queue_name_and_kind() {
        let list = ListSpec::new("imq", "A-1:client").unwrap();
        let of = |key: &str| parse_list(key, "imq").map(|(name, holds)| (String::from(name), holds));
        assert_eq!(of(list.queue().as_str()), Some(("A-1:client".into(), Holds::Waiting)));
        assert_eq!(of(list.rejected().as_str()), Some(("A-1:client".into(), Holds::Rejected)));
        for held in ["imq:A-1:client:worker:3f:5", "streaming:mq:list:imq:A-1:client:worker:3f:pid:7:host:a:5"] {
            assert_eq!(of(held), Some(("A-1:client".into(), Holds::InHand)), "{held}");
        }
        for other in ["imqs:mail", "imq", "req:sum:1", "streaming:mq:list:imq:mail"] {
            assert_eq!(of(other), None, "{other}");
        }
    }

    #[test]
    fn keys_match_the_imqueue_layout() {
        let list = ListSpec::new("imq", "A-1:client").unwrap();
        assert_eq!(list.queue().as_str(), "imq:A-1:client");
        assert_eq!(list.delayed().as_str(), "imq:A-1:client:delayed");
        assert_eq!(list.bell("x").as_str(), "imq:A-1:client:x:ttl");
        assert!(list.is_bell("imq:A-1:client:x:ttl"));
        for other in ["imq:A-1:client:ttl", "imq:A-1:x:ttl", "imq:A-1:client:b:x:ttl", "imq:A-1:client", "ttl"] {
            assert!(!list.is_bell(other), "{other}");
        }
        assert_eq!(&*ListSub::new(list, "pid:7:host:web").connection(), "imq:A-1:client:reader:pid:7:host:web");
    }
}

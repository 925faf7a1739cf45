//! List queues, compatible with `@imqueue/core`: names, keys and operations.
//!
//! A message is stored in one list on one broker and is delivered to one consumer. Both Flota and `@imqueue/core` wrap it in a
//! JSON envelope. The engine treats the envelope as opaque bytes.

use alloc::format;
use alloc::sync::Arc;
use core::fmt;
use core::time::Duration;

use bytes::Bytes;

pub use crate::command::list::OnList;
use crate::key::Key;
use crate::name::MessageId;
use crate::send::Policy;
use crate::topic::When;

/// What the keys of a queue begin with, unless somebody says otherwise: that of the other clients.
pub const PREFIX: &str = "imq";

/// The prefix of keys that Flota keeps out of sight of other clients. `@imqueue/core` before version 3 requeues the
/// in-flight messages whose deadline has not passed, and leaves the expired ones.
pub(crate) const APART: &str = "streaming:mq:list:";

/// A list queue as an application names it: made once, shared by every operation on it.
#[derive(Clone, Debug)]
pub struct ListSpec {
    name: Arc<str>,
    queue: Key,
    delayed: Key,
}

impl ListSpec {
    /// The queue `name` of those whose keys begin with `prefix` and a colon.
    ///
    /// # Errors
    ///
    /// When one of the two cannot be part of a key or of a connection's name, or when the keys would lie among those of
    /// topics, leases and requests: clients that tidy up would delete them.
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

    /// Its name, without the prefix.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The list: pushed to at its left end, taken from the right.
    #[must_use]
    pub fn queue(&self) -> &Key {
        &self.queue
    }

    /// What is to wait, by when it is due.
    #[must_use]
    pub fn delayed(&self) -> &Key {
        &self.delayed
    }

    /// Messages that nobody is to handle any more. No other client knows it, so it lies apart from its keys.
    pub(crate) fn rejected(&self) -> Key {
        format!("{}{}:rejected", APART, self.queue.as_str()).into()
    }

    /// Its expiry tells other clients that a message is due: they take the name apart.
    pub(crate) fn bell(&self, id: impl fmt::Display) -> Key {
        format!("{}:{id}:ttl", self.queue.as_str()).into()
    }

    /// Whether a key is one of those: of this queue, whoever has put it there.
    pub(crate) fn is_bell(&self, key: &str) -> bool {
        let id = key.strip_prefix(self.queue.as_str()).and_then(|rest| rest.strip_prefix(':')?.strip_suffix(":ttl"));
        id.is_some_and(|id| !id.contains(':'))
    }
}

/// What a list holds, by the name of its key.
#[cfg(any(feature = "std", test))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holds {
    /// A queue's messages that wait.
    Waiting,
    /// One that somebody has in hand.
    InHand,
    /// Those that nobody is to handle.
    Rejected,
}

/// The queue of those with that prefix that a list belongs to, and what it holds of it; none for any other key.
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

/// Whether it can be a part of a key and of a connection's name.
pub(crate) fn is_written_plainly(name: &str, most: usize) -> bool {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    name.len() <= most && name.split(':').all(|part| !part.is_empty() && part.bytes().all(is_plain))
}

/// A name that a list queue cannot have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadListName {
    /// The name or the prefix.
    pub name: Arc<str>,
    /// Why not.
    pub why: &'static str,
}

impl fmt::Display for BadListName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid list queue name or prefix {:?}: {}", self.name, self.why)
    }
}

impl core::error::Error for BadListName {}

/// Store a message in a list queue.
#[derive(Clone, Debug)]
pub struct Push {
    /// Where to.
    pub list: Arc<ListSpec>,
    /// The id that is in the body. Never used twice.
    pub id: MessageId,
    /// The whole message, as its consumers read it.
    pub body: Bytes,
    /// When it is delivered.
    pub when: When,
    /// What to do when it may or may not have been stored.
    pub policy: Policy,
    /// How long it may wait for a broker; `None` takes `Timing::send_init`.
    pub wait: Option<Duration>,
}

/// A consumer of a list queue, on every broker.
#[derive(Clone, Debug)]
pub struct ListSub {
    /// Which queue.
    pub list: Arc<ListSpec>,
    /// Which process this is, as the other clients write it: `pid:7:host:web-1`. It stands in the names of connections and
    /// of messages in hand, and they look for it.
    pub owner: Arc<str>,
    /// The most messages in hand at once.
    pub in_flight: u32,
    /// Whether a message is kept on its broker until it is settled. If not, whoever dies takes with it what it had in hand
    /// and what was on its way.
    pub safe: bool,
    /// How long one handler may run before [`Event::Overdue`](crate::output::Event::Overdue).
    pub handler_timeout: Duration,
    /// When a message comes again that was to be retried without saying when.
    pub retry_after: Duration,
}

impl ListSub {
    /// A consumer with every default: 64 messages in hand, safe, handlers of 25 s, retries after 1 s.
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

    /// The name of its connections. Clients that tidy up delete queues that no connection is named after.
    pub(crate) fn connection(&self) -> Arc<str> {
        format!("{}:reader:{}", self.list.queue.as_str(), self.owner).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;

    #[test]
    fn names_collide_with_nothing() {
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
    fn a_list_is_known_by_its_name() {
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
    fn keys_are_those_of_the_other_clients() {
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

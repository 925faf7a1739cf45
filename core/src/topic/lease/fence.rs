//! Fencing tokens, which order the successive owners of a partition.

use alloc::sync::Arc;
use core::cmp::Ordering;
use core::fmt;

/// A fencing token, which increases with every grant of a partition.
///
/// It is close to the server's time in microseconds since the Unix epoch, so it keeps increasing even after the server
/// has lost its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The store, topic and group within which the tokens of a partition are comparable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Scope {
    /// The store id, which identifies a broker's data.
    pub store: Arc<str>,
    /// The topic name.
    pub topic: Arc<str>,
    /// The name of the consumer group.
    pub group: Arc<str>,
}

/// Identifies the partition lease under which a message was delivered.
///
/// A consumer that has lost its lease may still be running a handler. To guard a database against it, store the token
/// with each write and reject writes with a smaller token. Tokens are comparable only within the same `scope` and
/// `partition`.
///
/// A later owner has a larger token, unless the broker has both lost its data and had its clock set back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The store, topic and group.
    pub scope: Arc<Scope>,
    /// The partition number.
    pub partition: u32,
    /// The fencing token. A later owner of the partition has a larger one.
    pub token: Token,
}

impl PartialOrd for Fence {
    /// Compares the tokens. Returns `None` if the scopes or partitions differ.
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        let one = self.partition == other.partition && self.scope == other.scope;
        one.then(|| self.token.cmp(&other.token))
    }
}

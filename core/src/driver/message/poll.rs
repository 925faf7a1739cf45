//! The queries of a shared poll, which the driver merges with those of the client's other polls.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::id::BrokerId;
use crate::key::Key;

/// One question to one broker. Those that differ only in their subjects share a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Query {
    pub(crate) broker: BrokerId,
    pub(crate) kind: QueryKind,
    pub(crate) subject: Bytes,
}

/// What is asked about a subject. The answer is `None` for "no", and otherwise empty unless it is a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueryKind {
    /// Whether this key exists. It is cheap for keys that do not.
    Exists,
    /// The value of this field of a hash.
    Field(Key),
    /// Whether this cancel mark has been added to a topic's marks within the last ten minutes. An older one may count too.
    NewMark(Key),
    /// Records that this schedule runs, and asks whether the broker knew all those of the command.
    Heartbeat,
}

/// The answers to a poll, in the order of its queries. `None` if one of their commands has failed.
pub(crate) type Answers = Option<Vec<Option<Bytes>>>;

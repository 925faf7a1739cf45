//! Parsed server replies, with accessors that check their structure.
//!
//! A reply is either a scalar stored inline or a flat [`Tree`]: one buffer and a list of [`Node`]s that point into it.
//! Elements need no allocations of their own, are decoded only on access, and are traversed without recursion. The RESP
//! parser limits depth and size while it reads.

mod build;
mod entries;
mod error;
mod foreign;
mod id;
mod info;
mod short;
mod tape;
mod view;

#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::sync::Arc;
use bytes::Bytes;

pub use self::build::ReplyBuilder;
pub use self::entries::{Entries, EntriesBuilder, Fields};
pub use self::error::{ErrorClass, ErrorReply};
pub(crate) use self::foreign::Writer;
#[cfg(feature = "std")]
pub(crate) use self::foreign::unfold as unpack_fields;
pub use self::id::StreamId;
#[doc(hidden)]
pub use self::info::Info;
pub use self::short::Short;
#[cfg(feature = "std")]
pub(crate) use self::tape::parse_int;
pub(crate) use self::tape::{Tape, Value};
pub use self::view::{Items, Pairs, UnexpectedShape, View};

/// A RESP reply or push message.
#[derive(Clone)]
pub enum Reply {
    /// A null: `$-1` or `*-1` in RESP2, `_` in RESP3.
    Nil,
    /// An integer.
    Int(i64),
    /// A simple string, such as `OK`.
    Status(Short),
    /// An error reply.
    Error(ErrorReply),
    /// A bulk string.
    Bulk(Short),
    /// An aggregate, or a scalar that is rare at the top level: a boolean, double or big number.
    Tree(Tree),
}

/// The RESP type of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// A null.
    Nil,
    /// A 64-bit integer.
    Int,
    /// A simple string.
    Status,
    /// An error.
    Error,
    /// A bulk string, or a verbatim string without its format prefix.
    Bulk,
    /// A boolean.
    Bool,
    /// A double, stored as text.
    Double,
    /// An integer of any length, stored as text.
    BigNumber,
    /// An array.
    Array,
    /// A set.
    Set,
    /// A map, stored as alternating keys and values.
    Map,
    /// An out-of-band push message.
    Push,
}

impl Kind {
    /// Whether values of this type contain other values.
    #[must_use]
    pub fn is_aggregate(self) -> bool {
        matches!(self, Self::Array | Self::Set | Self::Map | Self::Push)
    }

    /// Whether the node holds a byte range.
    fn is_text(self) -> bool {
        matches!(self, Self::Status | Self::Error | Self::Bulk | Self::Double | Self::BigNumber)
    }
}

/// One value of a [`Tree`], in 12 bytes. Nodes are stored in wire order, parents before children.
///
/// | kind | `a` | `b` |
/// | --- | --- | --- |
/// | strings | start in the buffer | end in the buffer |
/// | `Int` | upper half | lower half |
/// | `Bool` | 1 or 0 | 0 |
/// | aggregates | number of children; a map has two per pair | index of the node after the last descendant |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Node {
    pub(crate) kind: Kind,
    pub(crate) a: u32,
    pub(crate) b: u32,
}

impl Node {
    pub(crate) fn int(n: i64) -> Self {
        let bits = n.cast_unsigned();
        Self { kind: Kind::Int, a: (bits >> 32) as u32, b: (bits & u64::from(u32::MAX)) as u32 }
    }

    pub(crate) fn as_int(self) -> i64 {
        (u64::from(self.a) << 32 | u64::from(self.b)).cast_signed()
    }
}

/// A reply stored as one buffer and a list of nodes. It is reference-counted, so cloning is cheap.
#[derive(Clone)]
pub struct Tree(Arc<Parts>);

struct Parts {
    bytes: Bytes,
    nodes: Box<[Node]>,
}

impl Tree {
    /// The caller must ensure that all ranges are within `bytes` and that child counts match the nodes.
    pub(crate) fn new(bytes: Bytes, nodes: Box<[Node]>) -> Self {
        Self(Arc::new(Parts { bytes, nodes }))
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    pub(crate) fn nodes(&self) -> &[Node] {
        &self.0.nodes
    }

    pub(crate) fn same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns a view of the root value.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        View::of_tree(self, 0)
    }
}

impl Reply {
    /// Returns a view of the reply's value.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        match self {
            Self::Tree(tree) => tree.view(),
            flat => View::of_flat(flat),
        }
    }

    /// Whether this is a push message rather than the reply to a command. The confirmation of `SUBSCRIBE` has the push
    /// type but counts as a reply.
    #[must_use]
    pub fn is_push(&self) -> bool {
        let is_answer = || self.view().items().and_then(|mut parts| parts.next()?.as_str()) == Some("subscribe");
        matches!(self, Self::Tree(_)) && self.view().kind() == Kind::Push && !is_answer()
    }

    /// Returns the error if this is an error reply.
    #[must_use]
    pub fn error(&self) -> Option<&ErrorReply> {
        match self {
            Self::Error(error) => Some(error),
            _ => None,
        }
    }

    /// Parses the reply of `XREAD` or `XREADGROUP`, in RESP2 or RESP3. A null gives no entries.
    ///
    /// # Errors
    ///
    /// The reply is not a list of streams with their entries.
    pub fn entries(&self) -> Result<Entries, UnexpectedShape> {
        let mut builder = EntriesBuilder::new();
        builder.read(self.view())?;
        Ok(builder.finish())
    }

    /// Creates a simple string, such as `OK`.
    #[must_use]
    pub fn status(text: &str) -> Self {
        Self::Status(Short::new(text.as_bytes()))
    }

    /// Creates a bulk string.
    #[must_use]
    pub fn bulk(bytes: &[u8]) -> Self {
        Self::Bulk(Short::new(bytes))
    }
}

/// Compares values. Attributes, framing and buffer positions are ignored.
impl PartialEq for Reply {
    fn eq(&self, other: &Self) -> bool {
        self.view() == other.view()
    }
}

impl Eq for Reply {}

impl core::fmt::Debug for Reply {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.view().fmt(f)
    }
}

impl core::fmt::Debug for Tree {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.view().fmt(f)
    }
}

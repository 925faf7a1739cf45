//! Builds replies in code, for model brokers, tests and custom RESP parsers.

use alloc::vec::Vec;

use super::{Kind, Node, Reply, Tape, Value};

/// Builds one reply from its values in wire order. An aggregate takes the next `n` values as its children.
///
/// ```
/// use flota_core::reply::ReplyBuilder;
///
/// let mut build = ReplyBuilder::new();
/// build.array(2).bulk(b"a").int(1);
/// assert_eq!(build.finish().view().items().map(Iterator::count), Some(2));
/// ```
///
/// # Panics
///
/// Adding a value to a complete reply panics, and so does calling [`finish`](Self::finish) on an incomplete one.
#[derive(Default)]
pub struct ReplyBuilder {
    bytes: Vec<u8>,
    tape: Tape,
    whole: bool,
}

impl ReplyBuilder {
    /// Creates an empty builder.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a null.
    pub fn nil(&mut self) -> &mut Self {
        self.put(|tape| tape.scalar(Node { kind: Kind::Nil, a: 0, b: 0 }))
    }

    /// Adds an integer.
    pub fn int(&mut self, n: i64) -> &mut Self {
        self.put(|tape| tape.scalar(Node::int(n)))
    }

    /// Adds a boolean.
    pub fn bool(&mut self, yes: bool) -> &mut Self {
        self.put(|tape| tape.scalar(Node { kind: Kind::Bool, a: yes.into(), b: 0 }))
    }

    /// Adds a simple string, such as `OK`.
    pub fn status(&mut self, text: &str) -> &mut Self {
        self.text(Kind::Status, text.as_bytes())
    }

    /// Adds an error. `text` is the error code, a space and the message.
    pub fn error(&mut self, text: &str) -> &mut Self {
        self.text(Kind::Error, text.as_bytes())
    }

    /// Adds a bulk string.
    pub fn bulk(&mut self, bytes: &[u8]) -> &mut Self {
        self.text(Kind::Bulk, bytes)
    }

    /// Adds a double, given as text.
    pub fn double(&mut self, text: &str) -> &mut Self {
        self.text(Kind::Double, text.as_bytes())
    }

    /// Starts an array of the next `n` values.
    pub fn array(&mut self, n: u32) -> &mut Self {
        self.put(|tape| tape.aggregate(Kind::Array, n))
    }

    /// Starts a set of the next `n` values.
    pub fn set(&mut self, n: u32) -> &mut Self {
        self.put(|tape| tape.aggregate(Kind::Set, n))
    }

    /// Starts a map of the next `pairs` pairs, each a key followed by its value.
    pub fn map(&mut self, pairs: u32) -> &mut Self {
        self.put(|tape| tape.aggregate(Kind::Map, pairs * 2))
    }

    /// Starts a push message of the next `n` values.
    pub fn push(&mut self, n: u32) -> &mut Self {
        self.put(|tape| tape.aggregate(Kind::Push, n))
    }

    /// Returns the complete reply.
    #[must_use]
    pub fn finish(mut self) -> Reply {
        assert!(self.whole, "a reply is finished before its last value is there");
        self.tape.take(&self.bytes)
    }

    fn text(&mut self, kind: Kind, text: &[u8]) -> &mut Self {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(text);
        let end = self.bytes.len() as u32;
        self.put(|tape| tape.text(kind, start, end))
    }

    fn put(&mut self, write: impl FnOnce(&mut Tape) -> Value) -> &mut Self {
        assert!(!self.whole, "a value follows the last one of its reply");
        self.whole = write(&mut self.tape) == Value::Last;
        self
    }
}

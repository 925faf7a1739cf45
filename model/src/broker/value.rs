//! Replies before they are encoded.

use std::borrow::Cow;

use bytes::Bytes;

/// A RESP reply, or an element of one. In RESP2, the RESP3 types are encoded as Redis encodes them: for example, a map
/// becomes a flat array.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A null bulk string (`$-1`).
    Nil,
    /// A null array (`*-1`). RESP3 encodes it like [`Value::Nil`].
    NilArray,
    /// An integer.
    Int(i64),
    /// A simple string, such as `OK`. Scripts can return arbitrary ones.
    Status(Cow<'static, str>),
    /// An error: its code, a space and the message.
    Error(String),
    /// A bulk string.
    Bulk(Bytes),
    /// A double, formatted as this server version formats scores. RESP2 encodes it as a bulk string.
    Double(String),
    /// A verbatim string, as returned by `INFO` and `CLIENT LIST`. RESP2 encodes it as a bulk string.
    Verbatim(Bytes),
    /// An array.
    Array(Vec<Value>),
    /// A map of keys to values.
    Map(Vec<(Value, Value)>),
    /// A set.
    Set(Vec<Value>),
    /// An out-of-band push, such as a published message.
    Push(Vec<Value>),
}

impl Value {
    /// The simple string `OK`.
    pub const OK: Self = Self::Status(Cow::Borrowed("OK"));

    /// Creates a simple string from a constant.
    #[must_use]
    pub const fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text))
    }

    /// Creates a bulk string.
    pub fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    /// Creates an error from its full text, which starts with the error code.
    pub fn error(text: impl Into<String>) -> Self {
        Self::Error(text.into())
    }
}

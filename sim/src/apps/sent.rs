//! A message as a broker stored it.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

/// A message that a broker has stored, from [`Env::sent`](super::Env::sent), [`Env::published`](super::Env::published) or
/// [`Env::dead_letters`](super::Env::dead_letters).
#[derive(Clone)]
pub struct Sent {
    /// Alternating names and values.
    fields: Vec<Bytes>,
}

impl Sent {
    pub(super) fn new(fields: &[Bytes]) -> Self {
        Self { fields: fields.to_vec() }
    }

    /// The message id.
    #[must_use]
    pub fn id(&self) -> &str {
        self.field_str("id").unwrap_or_default()
    }

    /// The body.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.field("payload").unwrap_or_default()
    }

    /// The body as text. Invalid UTF-8 is replaced with U+FFFD.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.body())
    }

    /// The message key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.field("key")
    }

    /// The value of a header, if the message has it.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.field(&format!("h:{name}"))
    }

    /// For a dead letter: the handler's last error, or `deliveries` if no handler settled the message.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.field_str("dead-reason")
    }

    /// For a dead letter: the group that dead-lettered the message.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.field_str("dead-group")
    }

    /// For a dead letter: how often the message was delivered to its group.
    #[must_use]
    pub fn attempts(&self) -> Option<u32> {
        self.field_str("dead-attempts")?.parse().ok()
    }

    fn field(&self, name: &str) -> Option<&[u8]> {
        self.fields.as_chunks::<2>().0.iter().find(|pair| pair[0] == name).map(|pair| &*pair[1])
    }

    pub(super) fn field_str(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.field(name)?).ok()
    }

    /// The start of the body, quoted and escaped.
    pub(super) fn quoted(&self) -> String {
        const MOST: usize = 60;
        let text = String::from_utf8_lossy(&self.body()[..self.body().len().min(MOST)]);
        // Quotation marks stay as they are, because most bodies are JSON.
        let text = text.escape_debug().to_string().replace("\\\"", "\"");
        format!("`{text}`{}", if self.body().len() > MOST { "…" } else { "" })
    }
}

impl fmt::Debug for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.fields.as_chunks::<2>().0.iter().map(|pair| (&pair[0], &pair[1]))).finish()
    }
}

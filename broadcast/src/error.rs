//! The error type.

use std::fmt;

/// A failed operation. The text names the cause and contains no password.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The URL is malformed, names an unusable file, or needs a cargo feature that is not enabled.
    InvalidUrl,
    /// The channel name breaks the rules of [`Broker::channel`](crate::Broker::channel).
    InvalidName,
    /// The message exceeds [`Options::max_message_bytes`](crate::Options::max_message_bytes) or the broker's limit. It was
    /// not published.
    TooLarge,
    /// A stream or exchange with the channel's name exists, and its settings do not allow broadcast.
    Conflict,
    /// The broker rejected the credentials or the operation, or a certificate was rejected.
    Refused,
    /// The broker is unreachable or did not answer in time. A message may have been published.
    Unavailable,
    /// The value cannot be serialized, for example a map whose keys are not strings. It was not published.
    Encode,
}

impl Error {
    /// Creates an error, for use in a [backend](crate::backend). Control characters in `message` are escaped.
    pub fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self { kind, message: printable(message) }
    }

    /// Returns the category.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(crate) fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn invalid_url(problem: impl fmt::Display) -> Self {
        Self::new(ErrorKind::InvalidUrl, format_args!("invalid broker URL: {problem}"))
    }

    /// Prefixes the text with the operation that failed.
    pub(crate) fn context(self, operation: impl fmt::Display) -> Self {
        Self::new(self.kind, format_args!("{operation}: {self}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// Escapes control characters, so that text from a broker or a message cannot forge log lines or control a terminal.
pub(crate) fn printable(text: impl fmt::Display) -> String {
    let mut escaped = String::new();
    for character in text.to_string().chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

//! Errors in the bytes that a server sends.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt;

/// The server sent invalid RESP, or a reply that exceeds the [`Limits`](super::Limits). The connection cannot recover
/// and must be closed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ProtocolError {
    /// The first byte received on the connection is not a RESP type byte.
    NotResp {
        /// The first bytes, escaped.
        start: Box<str>,
    },
    /// A later value starts with an unknown type byte.
    UnknownType {
        /// The unknown byte.
        byte: u8,
    },
    /// A RESP3 streamed string or aggregate. These are not supported, and servers do not send them unless asked.
    Streamed {
        /// The type byte.
        kind: u8,
    },
    /// A length is not a number, or is invalid for its type.
    BadLength {
        /// The type byte.
        kind: u8,
        /// The rest of the line, escaped and truncated.
        line: Box<str>,
    },
    /// A malformed integer, boolean, double, big number or null.
    BadValue {
        /// The type byte.
        kind: u8,
        /// The rest of the line, escaped and truncated.
        line: Box<str>,
    },
    /// A verbatim string does not start with a three-character format and a colon.
    BadVerbatim,
    /// A line ends with a lone CR or LF instead of CRLF.
    BareNewline,
    /// A bulk string is not followed by CRLF, because its length was wrong or bytes were lost.
    BodyNotEnded {
        /// The declared length, in bytes.
        length: u32,
        /// The two bytes found in place of CRLF.
        found: [u8; 2],
    },
    /// A line of more than [`ProtocolError::LINE`] bytes.
    LineTooLong,
    /// A push message is nested in another value.
    NestedPush,
    /// Aggregates are nested too deeply.
    TooDeep {
        /// The maximum depth.
        limit: usize,
    },
    /// A reply has too many values.
    TooManyElements {
        /// The maximum number of values.
        limit: u32,
    },
    /// A reply is too large.
    TooLarge {
        /// A lower bound on the reply's size, in bytes.
        bytes: u64,
        /// The maximum size, in bytes.
        limit: u32,
    },
}

impl ProtocolError {
    /// The maximum length of a line, such as a simple string, an error or a number, in bytes without the CRLF.
    pub const LINE: usize = 64 * 1024;

    pub(super) fn not_resp(start: &[u8]) -> Self {
        Self::NotResp { start: escaped(start) }
    }

    pub(super) fn bad_length(kind: u8, line: &[u8]) -> Self {
        Self::BadLength { kind, line: escaped(line) }
    }

    pub(super) fn bad_value(kind: u8, line: &[u8]) -> Self {
        Self::BadValue { kind, line: escaped(line) }
    }
}

fn escaped(bytes: &[u8]) -> Box<str> {
    const SHOWN: usize = 40;
    match bytes.get(..SHOWN) {
        Some(start) if bytes.len() > SHOWN => {
            let mut text: String = start.escape_ascii().to_string();
            text.push('…');
            text.into()
        }
        _ => bytes.escape_ascii().to_string().into(),
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotResp { start } => {
                write!(f, "not a RESP server: received \"{start}\"; {}", hint(start))
            }
            Self::UnknownType { byte } => {
                write!(f, "unknown RESP type byte '{}'; {SLIPPED}", byte.escape_ascii())
            }
            Self::Streamed { kind } => {
                write!(f, "streamed RESP3 values ('{}') are not supported; ", kind.escape_ascii())?;
                f.write_str("Redis and Valkey do not send them, so check any proxy in between")
            }
            Self::BadLength { kind, line } => {
                write!(f, "invalid RESP length \"{line}\" after '{}'; {SLIPPED}", kind.escape_ascii())
            }
            Self::BadValue { kind, line } => {
                write!(f, "invalid RESP value \"{line}\" after '{}'; {SLIPPED}", kind.escape_ascii())
            }
            Self::BadVerbatim => write!(f, "a verbatim string has no format prefix; {SLIPPED}"),
            Self::BareNewline => write!(f, "a line does not end with CRLF; {SLIPPED}"),
            Self::BodyNotEnded { length, found } => {
                write!(
                    f,
                    "expected CRLF after a bulk string of {length} bytes, found \"{}\"; {SLIPPED}",
                    found.escape_ascii()
                )
            }
            Self::LineTooLong => write!(f, "a line is longer than {} bytes; {SLIPPED}", Self::LINE),
            Self::NestedPush => write!(f, "a push message is nested in a reply; {SLIPPED}"),
            Self::TooDeep { limit } => {
                write!(f, "a reply is nested deeper than {limit} levels; raise the depth limit if you trust the server")
            }
            Self::TooManyElements { limit } => {
                write!(f, "a reply has more than {limit} values; request fewer at a time, or raise the element limit")
            }
            Self::TooLarge { bytes, limit } => {
                write!(f, "a reply of at least {bytes} bytes exceeds the limit of {limit}; ")?;
                f.write_str("request less data at a time, or raise the byte limit")
            }
        }
    }
}

/// The remedy for a framing error.
const SLIPPED: &str = "the connection is out of sync: reconnect, and check any proxy between client and server";

fn hint(start: &str) -> &'static str {
    if start.starts_with("HTTP/") {
        "this looks like an HTTP server: check the port"
    } else if start.starts_with("SSH-") {
        "this looks like an SSH server: check the port"
    } else if start.starts_with("\\x15\\x03") {
        "this is a TLS alert: the server requires TLS, so enable it"
    } else {
        "check the address and port, and whether the server requires TLS"
    }
}

impl core::error::Error for ProtocolError {}

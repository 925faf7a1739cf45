//! Propagation of [W3C Trace Context](https://www.w3.org/TR/trace-context/) in message headers.
//!
//! A message carries the context in two headers, which reach the handler also after retries and after the replay of a dead
//! letter. The application sets them with [`Message::trace`], or the client sets them from its spans.

use alloc::string::String;
use core::fmt;

use bytes::Bytes;

use super::{Attributes, Message};

/// The name of the header that identifies a message's trace and the span that sent it.
pub const TRACEPARENT: &str = "traceparent";
/// The name of the header with vendor-specific trace data.
pub const TRACESTATE: &str = "tracestate";

/// A [W3C trace context](https://www.w3.org/TR/trace-context/): a valid `traceparent` and an optional `tracestate`.
///
/// ```
/// use flota_core::topic::{Message, Trace};
///
/// let trace: Trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse().unwrap();
/// assert_eq!(trace.trace_id(), "4bf92f3577b34da6a3ce929d0e0e4736");
/// assert!(trace.is_sampled());
/// // Continue the trace from this service's span.
/// let ours = trace.with_parent(0x53995c3f42cd8ad8);
/// assert_eq!(ours.traceparent(), "00-4bf92f3577b34da6a3ce929d0e0e4736-53995c3f42cd8ad8-01");
/// let message = Message::new("4 apples").trace(&ours);
/// assert_eq!(message.attributes.unwrap().headers[0].0, "traceparent");
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Trace {
    parent: String,
    state: Option<Bytes>,
}

impl Trace {
    /// Parses the two header values. Returns `None` if `traceparent` is invalid.
    #[must_use]
    pub fn from_headers(traceparent: &[u8], tracestate: Option<&[u8]>) -> Option<Self> {
        let trace: Self = core::str::from_utf8(traceparent).ok()?.parse().ok()?;
        Some(Self { state: tracestate.filter(|state| !state.is_empty()).map(Bytes::copy_from_slice), ..trace })
    }

    /// Parses the first `traceparent` and `tracestate` among `headers`.
    #[cfg(feature = "std")]
    pub(crate) fn among<'a>(headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> Option<Self> {
        let (mut parent, mut state) = (None, None);
        for (name, value) in headers {
            match name {
                TRACEPARENT => parent = parent.or(Some(value)),
                TRACESTATE => state = state.or(Some(value)),
                _ => {}
            }
        }
        Self::from_headers(parent?, state)
    }

    /// Sets the `tracestate`.
    #[must_use]
    pub fn with_state(mut self, tracestate: impl Into<Bytes>) -> Self {
        self.state = Some(tracestate.into());
        self
    }

    /// Replaces the parent id with `span` and keeps the trace id. 0 is not a valid id and becomes 1.
    ///
    /// As the standard requires, a later version becomes version 00, without the fields and flags that 00 does not define.
    #[must_use]
    pub fn with_parent(self, span: u64) -> Self {
        let flags = if self.parent.starts_with("00") { self.flags() } else { self.flags() & KNOWN_FLAGS };
        Self { parent: alloc::format!("00-{}-{:016x}-{flags:02x}", self.trace_id(), span.max(1)), ..self }
    }

    /// The value of the `traceparent` header.
    #[must_use]
    pub fn traceparent(&self) -> &str {
        &self.parent
    }

    /// The value of the `tracestate` header, if any.
    #[must_use]
    pub fn tracestate(&self) -> Option<&[u8]> {
        self.state.as_deref()
    }

    /// The trace id: 32 hexadecimal digits.
    #[must_use]
    pub fn trace_id(&self) -> &str {
        self.parent.get(3..35).unwrap_or_default()
    }

    /// The id of the span that sent the message: 16 hexadecimal digits.
    #[must_use]
    pub fn parent_id(&self) -> &str {
        self.parent.get(PARENT).unwrap_or_default()
    }

    /// Whether the `sampled` flag is set, which means that the sender records this trace.
    #[must_use]
    pub fn is_sampled(&self) -> bool {
        self.flags() & 1 == 1
    }

    /// The trace flags: 1 is `sampled`, and 2 is `random-trace-id`.
    #[must_use]
    pub fn flags(&self) -> u8 {
        self.parent.get(53..55).and_then(|flags| u8::from_str_radix(flags, 16).ok()).unwrap_or(0)
    }
}

/// The flags that version 00 defines.
const KNOWN_FLAGS: u8 = 0b11;

/// The byte range of the parent id in a `traceparent`.
const PARENT: core::ops::Range<usize> = 36..52;

/// The error for an invalid `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadTraceparent;

impl fmt::Display for BadTraceparent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected a traceparent such as 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")
    }
}

impl core::error::Error for BadTraceparent {}

impl core::str::FromStr for Trace {
    type Err = BadTraceparent;

    /// Parses a `traceparent`. Versions above 0 may have more fields, which are kept unchanged.
    fn from_str(text: &str) -> Result<Self, BadTraceparent> {
        let mut fields = text.split('-');
        let mut field = |len: usize| {
            let is_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
            fields.next().filter(|field| field.len() == len && field.bytes().all(is_hex)).ok_or(BadTraceparent)
        };
        let (version, trace, parent, _) = (field(2)?, field(32)?, field(16)?, field(2)?);
        let is_zero = |id: &str| id.bytes().all(|b| b == b'0');
        let more = fields.next().is_some();
        if version == "ff" || (version == "00" && more) || is_zero(trace) || is_zero(parent) {
            return Err(BadTraceparent);
        }
        Ok(Self { parent: text.into(), state: None })
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.parent)
    }
}

impl Message {
    /// Sets the trace context headers. `None` leaves the message unchanged.
    ///
    /// In a handler, `.trace(job.trace().as_ref())` continues the trace of the message being handled.
    #[must_use]
    pub fn trace<'a>(self, trace: impl Into<Option<&'a Trace>>) -> Self {
        let Some(trace) = trace.into() else { return self };
        self.with(|Attributes { headers, .. }| {
            headers.retain(|(name, _)| name != TRACEPARENT && name != TRACESTATE);
            headers.push((TRACEPARENT.into(), trace.parent.clone().into()));
            headers.extend(trace.state.clone().map(|state| (TRACESTATE.into(), state)));
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn an_invalid_traceparent_is_refused() {
        for bad in [
            "",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-what",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-1",
        ] {
            assert_eq!(bad.parse::<Trace>(), Err(BadTraceparent), "{bad}");
        }
        let later: Trace = "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00-what".parse().unwrap();
        assert!(!later.is_sampled());
    }

    #[test]
    fn a_new_parent_downgrades_an_unknown_version() {
        let later: Trace = "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-ff-what".parse().unwrap();
        assert_eq!(later.with_parent(0).traceparent(), "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000001-03");
    }

    #[test]
    fn a_message_has_one_trace() {
        let trace = Trace::from_headers(VALID.as_bytes(), Some(b"congo=t61rcWkgMzE")).unwrap();
        let other = trace.clone().with_parent(7);
        let message = Message::new("x").header("a", "b").trace(&trace).trace(&other).trace(None);
        let headers = message.attributes.unwrap().headers;
        let names: alloc::vec::Vec<&str> = headers.iter().map(|(name, _)| &**name).collect();
        assert_eq!(names, ["a", "traceparent", "tracestate"]);
        assert_eq!(headers[1].1, other.traceparent());
        assert_eq!(headers[2].1, "congo=t61rcWkgMzE");
        assert!(Trace::from_headers(b"\xff", None).is_none());
    }
}

//! The trace a message belongs to, as [W3C Trace Context](https://www.w3.org/TR/trace-context/) writes it.
//!
//! Nothing here starts traces or reports them: what a tracing library says is carried in two headers, and handed to
//! whoever handles the message, also after retries and as a replayed dead letter.

use alloc::string::String;
use core::fmt;

use bytes::Bytes;

use super::{Attributes, Message};

/// The name of the header that says to which trace a message belongs, and by which span it was sent.
pub const TRACEPARENT: &str = "traceparent";
/// The name of the header with what tracing systems add for themselves.
pub const TRACESTATE: &str = "tracestate";

/// A place in a trace: a valid `traceparent`, and the `tracestate` that came with it.
///
/// ```
/// use flota_core::topic::{Message, Trace};
///
/// let trace: Trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse().unwrap();
/// assert_eq!(trace.trace_id(), "4bf92f3577b34da6a3ce929d0e0e4736");
/// assert!(trace.is_sampled());
/// // A span of one's own for what follows.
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
    /// The place that these two headers name; none if the first is not valid.
    #[must_use]
    pub fn from_headers(traceparent: &[u8], tracestate: Option<&[u8]>) -> Option<Self> {
        let trace: Self = core::str::from_utf8(traceparent).ok()?.parse().ok()?;
        Some(Self { state: tracestate.filter(|state| !state.is_empty()).map(Bytes::copy_from_slice), ..trace })
    }

    /// Adds what a tracing system says for itself.
    #[must_use]
    pub fn with_state(mut self, tracestate: impl Into<Bytes>) -> Self {
        self.state = Some(tracestate.into());
        self
    }

    /// The same trace, from this span on.
    #[must_use]
    pub fn with_parent(mut self, span: u64) -> Self {
        use fmt::Write;
        let after = self.parent.split_off(PARENT.end);
        self.parent.truncate(PARENT.start);
        // Writing to a text does not fail. An id of nothing but zeros is not valid.
        let _ = write!(self.parent, "{:016x}{after}", span.max(1));
        self
    }

    /// The header `traceparent`.
    #[must_use]
    pub fn traceparent(&self) -> &str {
        &self.parent
    }

    /// The header `tracestate`.
    #[must_use]
    pub fn tracestate(&self) -> Option<&[u8]> {
        self.state.as_deref()
    }

    /// The trace's id: 32 hexadecimal digits.
    #[must_use]
    pub fn trace_id(&self) -> &str {
        self.parent.get(3..35).unwrap_or_default()
    }

    /// The id of the span that sent the message: 16 hexadecimal digits.
    #[must_use]
    pub fn parent_id(&self) -> &str {
        self.parent.get(PARENT).unwrap_or_default()
    }

    /// Whether the sender records this trace.
    #[must_use]
    pub fn is_sampled(&self) -> bool {
        self.parent.get(53..55).and_then(|flags| u8::from_str_radix(flags, 16).ok()).is_some_and(|flags| flags & 1 == 1)
    }
}

/// Where the parent's id stands.
const PARENT: core::ops::Range<usize> = 36..52;

/// A text that is no `traceparent`.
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

    /// Versions above 0 may have more fields; those are kept as they are.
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
    /// Sets the trace it belongs to; with none it stays as it is. What a handler sends goes on in the trace of the message it
    /// handles by `.trace(job.trace().as_ref())`.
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
    fn what_is_no_traceparent_is_refused() {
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
        assert!(later.with_parent(0).traceparent().ends_with("-0000000000000001-00-what"));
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

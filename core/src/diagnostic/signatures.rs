//! Counts and describes the announcements that a listener refused because of their signature.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::net::SocketAddr;

use super::Diagnostic;
use crate::announce::SIGNATURE_WINDOW;
use crate::config::Endpoint;

/// Longer examples are truncated.
const EXAMPLE_BYTES_MAX: usize = 128;

/// Why a listener with [keys](crate::options::Options::announce_keys) refused an announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SignatureFault {
    /// The datagram does not end with a signature.
    Unsigned,
    /// No key matches: the announcer has another key, or the datagram was altered.
    BadSignature,
    /// The signature is valid, but its time is too far from the listener's clock.
    ClockSkew,
    /// The signature is valid, but the listener has already accepted this announcement or a later one.
    Replayed,
}

/// Writes `unsigned`, `bad_signature`, `clock_skew` or `replayed`.
impl fmt::Display for SignatureFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unsigned => "unsigned",
            Self::BadSignature => "bad_signature",
            Self::ClockSkew => "clock_skew",
            Self::Replayed => "replayed",
        })
    }
}

/// The announcements refused for one [`SignatureFault`] since the engine started, with the latest as an example.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignatureRefusals {
    fault: SignatureFault,
    count: u64,
    sender: SocketAddr,
    address: Endpoint,
    offset_ms: Option<i64>,
    example: [u8; EXAMPLE_BYTES_MAX],
    example_bytes: usize,
}

impl SignatureRefusals {
    /// The reason for the refusals.
    #[must_use]
    pub fn fault(&self) -> SignatureFault {
        self.fault
    }

    /// The number of refused datagrams.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The source address of the latest datagram. A sender can forge it.
    #[must_use]
    pub fn sender(&self) -> SocketAddr {
        self.sender
    }

    /// The time in the latest signature minus the listener's time, in milliseconds. `None` unless the signature is valid.
    #[must_use]
    pub fn offset_ms(&self) -> Option<i64> {
        self.offset_ms
    }

    /// The first 128 bytes of the latest datagram, with everything except printable ASCII escaped.
    #[must_use]
    pub fn example(&self) -> String {
        format!("{}", self.example[..self.example_bytes].escape_ascii())
    }

    /// A warning with the cause of the latest refusal and the remedy.
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let (code, cause, remedy) = match self.fault {
            SignatureFault::Unsigned => (
                "announcement_unsigned",
                "it is not signed".into(),
                "if this broker is yours, start its announcer with --announce-key-file",
            ),
            SignatureFault::BadSignature => (
                "announcement_bad_signature",
                "it was signed with an unknown key, or altered".into(),
                "if this broker is yours, add the first key of its announcer to this process's key file",
            ),
            SignatureFault::ClockSkew => (
                "clock_skew",
                self.skew(),
                "synchronise the clocks of both hosts; if they agree, the datagram was delayed or replayed",
            ),
            SignatureFault::Replayed => (
                "announcement_replayed",
                "it was replayed, or is older than one already accepted".into(),
                "if this continues, look for a second announcer of this address or a host that resends datagrams",
            ),
        };
        let Self { address, sender, count, .. } = self;
        let total = if *count > 1 { format!(" ({count} such datagrams so far)") } else { String::new() };
        Diagnostic::warning(code, format!("refused an announcement of {address} from {sender}: {cause}{total}"))
            .with_remedy(remedy)
    }

    /// Describes one refused datagram. It allocates nothing unless `address` is a host name.
    pub(crate) fn new(
        fault: SignatureFault,
        sender: SocketAddr,
        address: Endpoint,
        offset_ms: Option<i64>,
        datagram: &[u8],
    ) -> Self {
        let mut example = [0; EXAMPLE_BYTES_MAX];
        let example_bytes = datagram.len().min(EXAMPLE_BYTES_MAX);
        example[..example_bytes].copy_from_slice(&datagram[..example_bytes]);
        Self { fault, count: 1, sender, address, offset_ms, example, example_bytes }
    }

    /// Adds a later refusal with the same fault.
    pub(crate) fn add(&mut self, later: Self) {
        *self = Self { count: self.count + later.count, ..later };
    }

    fn skew(&self) -> String {
        let offset_ms = self.offset_ms.unwrap_or_default();
        let (ms, direction) = (offset_ms.unsigned_abs(), if offset_ms < 0 { "behind" } else { "ahead of" });
        let (seconds, tenths, limit) = (ms / 1000, ms % 1000 / 100, SIGNATURE_WINDOW.as_secs());
        format!(
            "clock skew: its time is {seconds}.{tenths} s {direction} this host's clock, and the limit is {limit} s"
        )
    }
}

//! The UDP datagram with which a broker announces that it is up or going down.
//!
//! ```text
//! NAME ⇥ GUID ⇥ up   ⇥ HOST:PORT [⇥ SECONDS [⇥ plain|tls]]
//! NAME ⇥ GUID ⇥ down ⇥ HOST:PORT
//! ```
//!
//! A datagram holds one record of TAB-separated fields, without a terminator. The format grows by appending fields, so
//! unknown trailing fields are ignored. Datagrams are untrusted: [`parse`] accepts any bytes, never allocates, and
//! returns a reason if they are invalid.
//!
//! An announcer with [`Keys`] appends a [`Signature`] as the seventh field, which [`parse`] ignores.
//!
//! # Hostile datagrams
//!
//! `docs/threat-model.md` lists the main attacks. With or without keys, a listener also limits these:
//!
//! - **Junk.** Parsing is bounded. Rejections are counted by reason, reported in aggregate and never answered.
//! - **An address where no broker listens.** It costs one table entry, and connection attempts with backoff. A broker
//!   gets messages only after the TCP connection, the handshake, the role check and `PING` have succeeded.
//! - **A forged `down`.** Consumers keep reading the broker, and its next `up` restores it without a reconnect.
//! - **An extreme interval.** Intervals are clamped to `Timing::interval_cap`, and time arithmetic saturates.
//! - **New GUIDs for a known address.** An address keeps at most `Limits::guids_per_address`, each with its own
//!   deadline. The client checks on the live connection whether the process has changed.
//! - **One GUID for two brokers.** The second is taken for another address of the first, and is not read. It becomes a
//!   separate member with its own next announcement, if the fleet has room. The handshake shows which process answers.
//! - **GUIDs whose hashes collide.** Hash tables use a secret seed.
//! - **A flood.** The driver reads queued datagrams before it fires timers, so that a broker does not expire while its
//!   announcement waits in the socket. Timers wait for at most 131,072 datagrams.
//!
//! A listener with keys also does the following:
//!
//! - It refuses a forged, altered or unsigned datagram before it uses a connection, a table entry or a rate limit. The
//!   cost is at most one HMAC per key. It warns about each kind of refusal at once, and then at most once a minute.
//! - It accepts each announcement at most once, and never after a later one for the address. So it refuses an old
//!   `down` after a later `up`, even if it missed the original or the server has a new GUID.
//! - It cannot recognise a replay of an announcement that it missed, until a later one arrives. For a new process, that
//!   covers [`SIGNATURE_WINDOW`] plus the time by which the announcer's clock is ahead.
//!
//! Announcements contain no secret, so a wrong destination learns only what an eavesdropper would.

use alloc::vec::Vec;
use core::fmt::{self, Write as _};
use core::net::{Ipv4Addr, Ipv6Addr};
use core::num::NonZeroU16;
use core::str;

use nom::character::complete::{char, digit1};
use nom::combinator::{all_consuming, opt};
use nom::sequence::preceded;
use nom::{IResult, Parser};
use uuid::Uuid;

mod json;
mod keys;
mod signature;

pub use self::keys::{KeyError, Keys};
pub use self::signature::{SIGNATURE_WINDOW, Signature};
#[cfg(test)]
pub(crate) mod tests;

/// The maximum size of a datagram that [`parse`] accepts, in bytes.
pub const ACCEPTED_BYTES_MAX: usize = 1024;

/// The maximum size of a datagram that [`Announcement::encode`] produces, in bytes. Other implementations use
/// NUL-terminated buffers of 256 bytes and truncate silently.
pub const EMITTED_BYTES_MAX: usize = 255;

/// Parses one datagram.
///
/// Trailing CR, LF and NUL bytes are ignored. The status, transport and GUID are case-insensitive.
///
/// # Errors
///
/// Returns the first [`InvalidDatagram`] that applies, in the order of [`InvalidDatagram::ALL`].
pub fn parse(datagram: &[u8]) -> Result<Announcement<'_>, InvalidDatagram> {
    if datagram.len() > ACCEPTED_BYTES_MAX {
        return Err(InvalidDatagram::TooLong);
    }
    let text = str::from_utf8(without_end(datagram)).map_err(|_| InvalidDatagram::NotUtf8)?;
    let (_, fields) = fields(text).map_err(|_| InvalidDatagram::MissingField)?;

    if fields.name.is_empty() {
        return Err(InvalidDatagram::EmptyName);
    }
    let guid = Guid::parse(fields.guid).ok_or(InvalidDatagram::BadGuid)?;
    let up = up(fields.status)?;
    let address = address(fields.address)?;
    let status = if up {
        Status::Up {
            interval: fields.interval.map_or(Ok(Interval::default()), interval)?,
            transport: fields.marker.map_or(Transport::Unspecified, transport),
        }
    } else {
        Status::Down
    };
    Ok(Announcement { name: fields.name, guid, address, status })
}

/// A parsed announcement. It borrows from its datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement<'a> {
    /// The fleet name: any non-empty text without a TAB.
    pub name: &'a str,
    /// The id of this run of the server.
    pub guid: Guid,
    /// The broker's address.
    pub address: Address<'a>,
    /// Whether the broker is up or going down.
    pub status: Status,
}

impl Announcement<'_> {
    /// Appends the datagram, at most [`EMITTED_BYTES_MAX`] bytes, to `out`. [`parse`] reads it back as an equal value.
    ///
    /// # Errors
    ///
    /// The announcement cannot be encoded. `out` is then unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        if self.name.is_empty() {
            return Err(EncodeError::EmptyName);
        }
        if self.name.contains('\t') {
            return Err(EncodeError::TabInName);
        }
        if let Host::Name(host) = self.address.host
            && !is_host_name(host)
        {
            return Err(EncodeError::BadHost);
        }

        let start = out.len();
        // Writing to a `Vec` cannot fail.
        let _ = self.write_wire(&mut Appender(out));
        let bytes = out.len() - start;
        if bytes > EMITTED_BYTES_MAX {
            out.truncate(start);
            return Err(EncodeError::TooLong { bytes });
        }
        Ok(())
    }

    fn write_wire(&self, out: &mut Appender<'_>) -> fmt::Result {
        let Self { name, guid, address, status } = self;
        match status {
            Status::Up { interval, transport } => {
                write!(out, "{name}\t{guid}\tup\t{address}\t{interval}")?;
                match transport {
                    Transport::Plain => out.write_str("\tplain"),
                    Transport::Tls => out.write_str("\ttls"),
                    Transport::Unspecified => Ok(()),
                }
            }
            // Omit the interval and transport: other implementations drop a `down` whose fifth field is not a number.
            Status::Down => write!(out, "{name}\t{guid}\tdown\t{address}"),
        }
    }
}

/// The status that a broker announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The broker is available.
    Up {
        /// The time until its next announcement.
        interval: Interval,
        /// The transport of the announced port.
        transport: Transport,
    },
    /// The broker is leaving the fleet.
    Down,
}

/// The transport marker of an announcement. It is an unauthenticated hint and never turns TLS off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    /// The marker `plain`: the port does not use TLS.
    Plain,
    /// The marker `tls`: the port uses TLS.
    Tls,
    /// The marker is missing or unknown.
    Unspecified,
}

/// The time between a broker's announcements, in milliseconds. It is zero if the datagram has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Interval(u64);

impl Interval {
    /// Creates an interval from milliseconds.
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// The interval in milliseconds. An untrusted sender can choose any value up to `u64::MAX`, so clamp it before
    /// doing arithmetic.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }
}

/// Formats the interval in seconds, as in the datagram: `1`, `1.5`, `0.001`.
impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, millis) = (self.0 / 1000, self.0 % 1000);
        match millis {
            0 => write!(f, "{seconds}"),
            _ if millis % 100 == 0 => write!(f, "{seconds}.{}", millis / 100),
            _ if millis % 10 == 0 => write!(f, "{seconds}.{:02}", millis / 10),
            _ => write!(f, "{seconds}.{millis:03}"),
        }
    }
}

/// Identifies one run of a server. Announcers generate a new GUID each time the server starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Guid([u8; 16]);

impl Guid {
    /// Creates a GUID from its bytes, in textual order.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes, in textual order.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// Parses the hyphenated 36-character form, in any letter case. Returns `None` for any other text, including other
    /// UUID formats.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        const HYPHENATED_BYTES: usize = 36;
        if text.len() != HYPHENATED_BYTES {
            return None;
        }
        Uuid::try_parse(text).ok().map(|uuid| Self(uuid.into_bytes()))
    }
}

/// Hyphenated, in lower case.
impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Uuid::from_bytes(self.0).as_hyphenated().fmt(f)
    }
}

impl fmt::Debug for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The address in an announcement.
///
/// Host names are compared exactly, so two spellings of one name are different addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address<'a> {
    /// The host.
    pub host: Host<'a>,
    /// The TCP port.
    pub port: NonZeroU16,
}

/// Formats the address as in the datagram: `10.0.4.12:6379`, `[2001:db8::7]:6379`, `redis-1.local:6379`.
impl fmt::Display for Address<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.port;
        match self.host {
            Host::V4(ip) => write!(f, "{ip}:{port}"),
            Host::V6(ip) => write!(f, "[{ip}]:{port}"),
            Host::Name(name) => write!(f, "{name}:{port}"),
        }
    }
}

/// The host of an [`Address`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Host<'a> {
    /// A dotted IPv4 literal.
    V4(Ipv4Addr),
    /// An IPv6 literal. The datagram has it in brackets.
    V6(Ipv6Addr),
    /// An unresolved host name of RFC 1123 labels.
    Name(&'a str),
}

/// The released name of [`InvalidDatagram`].
#[cfg_attr(not(semver_checks), doc(hidden))]
pub use InvalidDatagram as Reject;

/// The reason why a datagram is invalid. The variants are listed in the order in which they are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InvalidDatagram {
    /// The datagram is longer than [`ACCEPTED_BYTES_MAX`].
    TooLong,
    /// The datagram is not UTF-8.
    NotUtf8,
    /// The datagram has fewer than four fields.
    MissingField,
    /// The fleet name is empty.
    EmptyName,
    /// The GUID is not a hyphenated UUID.
    BadGuid,
    /// The status is neither `up` nor `down`.
    BadStatus,
    /// The port is missing, or the host is not an IPv4 literal, a bracketed IPv6 literal or a host name.
    BadAddress,
    /// The port is not a decimal number from 1 to 65535.
    BadPort,
    /// The interval of an `up` is not a decimal number with an optional fraction.
    BadInterval,
}

impl InvalidDatagram {
    /// All reasons, in the order in which they are checked. `ALL[reject.index()] == reject`.
    pub const ALL: [Self; 9] = [
        Self::TooLong,
        Self::NotUtf8,
        Self::MissingField,
        Self::EmptyName,
        Self::BadGuid,
        Self::BadStatus,
        Self::BadAddress,
        Self::BadPort,
        Self::BadInterval,
    ];

    /// The position in [`InvalidDatagram::ALL`], for indexing an array of counters.
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The name of the variant.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::TooLong => "TooLong",
            Self::NotUtf8 => "NotUtf8",
            Self::MissingField => "MissingField",
            Self::EmptyName => "EmptyName",
            Self::BadGuid => "BadGuid",
            Self::BadStatus => "BadStatus",
            Self::BadAddress => "BadAddress",
            Self::BadPort => "BadPort",
            Self::BadInterval => "BadInterval",
        }
    }
}

/// Writes the name of the variant.
impl fmt::Display for InvalidDatagram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl core::error::Error for InvalidDatagram {}

/// The reason why an announcement cannot be encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodeError {
    /// The fleet name is empty.
    EmptyName,
    /// The fleet name contains a TAB, which would shift the following fields.
    TabInName,
    /// The host name is not valid, so receivers would reject it.
    BadHost,
    /// The datagram would be longer than [`EMITTED_BYTES_MAX`].
    TooLong {
        /// The length that the datagram would have.
        bytes: usize,
    },
}

impl fmt::Display for EncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyName => f.write_str("cannot announce under an empty fleet name: set one, such as imq-broker"),
            Self::TabInName => f.write_str("cannot announce under a fleet name that contains a TAB: remove it"),
            Self::BadHost => f.write_str(
                "cannot announce this host: use an IP address, or a host name of letters, digits and inner hyphens",
            ),
            Self::TooLong { bytes } => write!(
                f,
                "the announcement is {bytes} bytes long, over the limit of {EMITTED_BYTES_MAX}: shorten the \
                 fleet name or the host name",
            ),
        }
    }
}

impl core::error::Error for EncodeError {}

/// Strips trailing CR, LF and NUL bytes.
fn without_end(datagram: &[u8]) -> &[u8] {
    let mut rest = datagram;
    while let [before @ .., b'\r' | b'\n' | b'\0'] = rest {
        rest = before;
    }
    rest
}

/// The unparsed fields of a datagram.
struct Fields<'a> {
    name: &'a str,
    guid: &'a str,
    status: &'a str,
    address: &'a str,
    interval: Option<&'a str>,
    marker: Option<&'a str>,
}

fn fields(text: &str) -> IResult<&str, Fields<'_>, ()> {
    (field, next_field, next_field, next_field, opt(next_field), opt(next_field))
        .map(|(name, guid, status, address, interval, marker)| Fields { name, guid, status, address, interval, marker })
        .parse(text)
}

fn next_field(text: &str) -> IResult<&str, &str, ()> {
    preceded(char('\t'), field).parse(text)
}

fn field(text: &str) -> IResult<&str, &str, ()> {
    // Search bytes: nom searches characters, which costs a fifth of the whole parse. In UTF-8, a TAB byte is never part
    // of another character.
    let end = text.bytes().position(|byte| byte == b'\t').unwrap_or(text.len());
    let (field, rest) = text.split_at(end);
    Ok((rest, field))
}

/// Whether the status is `up`.
fn up(text: &str) -> Result<bool, InvalidDatagram> {
    if text.eq_ignore_ascii_case("up") {
        Ok(true)
    } else if text.eq_ignore_ascii_case("down") {
        Ok(false)
    } else {
        Err(InvalidDatagram::BadStatus)
    }
}

fn address(text: &str) -> Result<Address<'_>, InvalidDatagram> {
    // Split at the last colon, so that an IPv6 literal without brackets is rejected as a host rather than misread as a
    // port.
    let (host_text, port_text) = text.rsplit_once(':').ok_or(InvalidDatagram::BadAddress)?;
    let host = host(host_text).ok_or(InvalidDatagram::BadAddress)?;
    let port = port(port_text).ok_or(InvalidDatagram::BadPort)?;
    Ok(Address { host, port })
}

fn host(text: &str) -> Option<Host<'_>> {
    if let Some(rest) = text.strip_prefix('[') {
        return rest.strip_suffix(']')?.parse().ok().map(Host::V6);
    }
    if let Ok(ip) = text.parse() {
        return Some(Host::V4(ip));
    }
    is_host_name(text).then_some(Host::Name(text))
}

/// Whether `text` consists of RFC 1123 labels, the last of which is not numeric. Resolvers read `10.0.4` or
/// `010.0.4.12` as IPv4 addresses and disagree about their value.
fn is_host_name(text: &str) -> bool {
    const NAME_BYTES_MAX: usize = 253;
    const LABEL_BYTES_MAX: usize = 63;

    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let ends_in_number = text.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    text.len() <= NAME_BYTES_MAX && text.split('.').all(is_label) && !ends_in_number
}

fn port(text: &str) -> Option<NonZeroU16> {
    // Check for digits first, because the integer parser also accepts a sign.
    let (_, digits) = whole(digit1).parse(text).ok()?;
    digits.parse().ok()
}

fn interval(text: &str) -> Result<Interval, InvalidDatagram> {
    let (_, (whole_digits, fraction_digits)) =
        whole((digit1, opt(preceded(char('.'), digit1)))).parse(text).map_err(|_| InvalidDatagram::BadInterval)?;
    // Only digits are left, so parsing can fail only by overflow.
    let seconds: u64 = whole_digits.parse().unwrap_or(u64::MAX);
    let millis = fraction_digits.map_or(0, thousandths);
    Ok(Interval(seconds.saturating_mul(1000).saturating_add(millis)))
}

/// Converts the digits of a decimal fraction to thousandths, truncating.
fn thousandths(digits: &str) -> u64 {
    digits.bytes().chain(core::iter::repeat(b'0')).take(3).fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'))
}

fn transport(text: &str) -> Transport {
    if text.eq_ignore_ascii_case("plain") {
        Transport::Plain
    } else if text.eq_ignore_ascii_case("tls") {
        Transport::Tls
    } else {
        Transport::Unspecified
    }
}

/// Wraps a parser so that it must consume the whole input.
fn whole<'a, P>(parser: P) -> impl Parser<&'a str, Output = P::Output, Error = ()>
where
    P: Parser<&'a str, Error = ()>,
{
    all_consuming(parser)
}

/// A `fmt::Write` adapter for `Vec<u8>`.
struct Appender<'a>(&'a mut Vec<u8>);

impl fmt::Write for Appender<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend_from_slice(text.as_bytes());
        Ok(())
    }
}

//! Names and identifiers shared by all layers: topic names, message ids, connection names and the key hash.

use alloc::string::String;
use core::fmt;
use core::str::FromStr;

use crate::time::Wall;

/// Whether a topic, group or service name matches `[A-Za-z0-9._-]{1,100}`.
///
/// `:` is excluded because it separates the parts of key names. `@` is reserved for internal consumer names such as
/// `@free`.
#[must_use]
pub const fn is_name(name: &str) -> bool {
    let mut rest = name.as_bytes();
    while let [b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'_' | b'-', after @ ..] = rest {
        rest = after;
    }
    rest.is_empty() && matches!(name.len(), 1..=100)
}

/// The id of a message, which is the same on every broker.
///
/// By default it is a UUIDv7, which contains its creation time. [`MessageId::of`] derives a UUIDv5 from a name that the
/// sender chooses.
///
/// `Display`, `FromStr` and, with the feature `serde`, every serialization format use the hyphenated 36-character text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub [u8; 16]);

impl MessageId {
    /// Creates a UUIDv7 from a wall-clock time and ten random bytes (RFC 9562 §5.7).
    #[must_use]
    pub fn new(wall: Wall, random: [u8; 10]) -> Self {
        let ms = u64::try_from(wall.0.max(0)).unwrap_or(0);
        Self(*uuid::Builder::from_unix_timestamp_millis(ms, &random).as_uuid().as_bytes())
    }

    /// Derives an id from a name. Equal names give equal ids.
    ///
    /// The id is a UUIDv5 (RFC 9562 §5.5) in Flota's namespace, `6b3f1d5e-2a94-4c1f-9d0e-7c5a8e21f0b4`.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        const NAMES: uuid::Uuid = uuid::Uuid::from_u128(0x6b3f_1d5e_2a94_4c1f_9d0e_7c5a_8e21_f0b4);
        Self(*uuid::Uuid::new_v5(&NAMES, name).as_bytes())
    }

    /// Parses the hyphenated 36-character form. Returns `None` for any other text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() == 36 { uuid::Uuid::try_parse(text).ok().map(|id| Self(*id.as_bytes())) } else { None }
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        uuid::Uuid::from_bytes(self.0).as_hyphenated().fmt(f)
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for MessageId {
    type Err = InvalidMessageId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or_else(|| InvalidMessageId(text.into()))
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for MessageId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for MessageId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The error for text that is not a [`MessageId`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidMessageId(String);

impl fmt::Display for InvalidMessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is not a message id; expected a UUID with hyphens", self.0)
    }
}

impl core::error::Error for InvalidMessageId {}

/// The 64-bit FNV-1a hash. It maps a message key to a partition, and is easy to reproduce in any language.
#[must_use]
pub fn fnv1a(bytes: &[u8]) -> u64 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(OFFSET, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}

/// The name of a consumer's read connection. The parts cannot contain colons, so the name can be parsed again.
pub(crate) fn reader_name(consumer: &str, topic: &str, group: &str) -> String {
    alloc::format!("flota.{consumer}:{topic}:{group}")
}

/// Whether a consumer's name has Flota's form, `SERVICE.INCARNATION.SUBSCRIPTION`.
pub(crate) fn is_consumer_name(name: &str) -> bool {
    let mut parts = name.rsplit('.');
    parts.next().is_some_and(|number| number.parse::<u64>().is_ok())
        && parts.next().is_some_and(|hex| hex.len() == 16 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The top 16 bits of a process's incarnation since release 0.1.2, whose workers record their successes.
pub(crate) const INCARNATION_TAG: u64 = 0xf107;

/// Whether the incarnation in a consumer's name begins with [`INCARNATION_TAG`].
pub(crate) fn is_tagged(consumer: &str) -> bool {
    let incarnation = consumer.rsplit('.').nth(1).and_then(|hex| u64::from_str_radix(hex, 16).ok());
    incarnation.is_some_and(|incarnation| incarnation >> 48 == INCARNATION_TAG)
}

/// Parses a [`reader_name`] into consumer, topic and group. Returns `None` for other connection names.
pub(crate) fn parse_reader_name(name: &str) -> Option<(&str, &str, &str)> {
    let mut parts = name.strip_prefix("flota.")?.split(':');
    let (consumer, topic, group) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_none() { Some((consumer, topic, group)) } else { None }
}

/// The rendezvous hash weight of a key on a broker, from the hashes of the store id and of the key. The highest weight
/// wins.
///
/// The store id is used because it survives restarts and address changes, and is the same in every process.
pub(crate) fn weigh(seed: u64, key: u64) -> u64 {
    fnv1a(&(seed ^ key.rotate_left(32)).to_le_bytes())
}

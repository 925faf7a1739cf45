//! Names and identifiers shared by all layers: topic names, message ids, connection names and the key hash.

use alloc::string::String;
use core::fmt;

use crate::time::Wall;

/// Whether a topic, group or service name is `[A-Za-z0-9._-]{1,100}`.
///
/// No `:`, because key names are joined with it, and no leading `@`, which is reserved for consumers that nobody is.
#[must_use]
pub fn is_name(name: &str) -> bool {
    (1..=100).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
}

/// Identifies a message everywhere, on whichever broker it lies: a UUIDv7, so it holds the time it was made; or a UUIDv5
/// that stands for a [name of the sender's](Self::of).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub [u8; 16]);

impl MessageId {
    /// A new id from a wall clock and ten random bytes (RFC 9562 §5.7).
    #[must_use]
    pub fn new(wall: Wall, random: [u8; 10]) -> Self {
        let ms = u64::try_from(wall.0.max(0)).unwrap_or(0);
        Self(*uuid::Builder::from_unix_timestamp_millis(ms, &random).as_uuid().as_bytes())
    }

    /// The id that always belongs to this name: a UUIDv5 (RFC 9562 §5.5) in a namespace of Flota's,
    /// `6b3f1d5e-2a94-4c1f-9d0e-7c5a8e21f0b4`.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        const NAMES: uuid::Uuid = uuid::Uuid::from_u128(0x6b3f_1d5e_2a94_4c1f_9d0e_7c5a_8e21_f0b4);
        Self(*uuid::Uuid::new_v5(&NAMES, name).as_bytes())
    }

    /// Reads the 36-character form.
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

/// FNV-1a, 64 bits: which partition a key belongs to, the same in every language.
#[must_use]
pub fn fnv1a(bytes: &[u8]) -> u64 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(OFFSET, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}

/// The name of a consumer's own connection: who reads what. Topics, groups and consumers have no colon in their names.
pub(crate) fn reader_name(consumer: &str, topic: &str, group: &str) -> String {
    alloc::format!("flota.{consumer}:{topic}:{group}")
}

/// The consumer, topic and group of a connection by its name; none for any other.
pub(crate) fn parse_reader_name(name: &str) -> Option<(&str, &str, &str)> {
    let mut parts = name.strip_prefix("flota.")?.split(':');
    let (consumer, topic, group) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_none() { Some((consumer, topic, group)) } else { None }
}

/// The rendezvous hash weight of a key on a broker, from the hashes of the store id and of the key. The highest weight wins.
pub(crate) fn weigh(seed: u64, key: u64) -> u64 {
    fnv1a(&(seed ^ key.rotate_left(32)).to_le_bytes())
}

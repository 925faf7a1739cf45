//! The names of adopted streams: keys that another program owns, and that Flota consumes as topics.
//!
//! The topic's name spells the key, so no lookup is needed. The state machines and the admin API use the usual key of
//! the topic's partition 0, and the connection layer replaces it (`namespace/adopted.rs`). That key itself holds an empty
//! stream, the *marker*, by which `SCAN` finds the topic.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

use super::Key;

/// The longest key, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 200;
/// Scripts recognize Flota's own keys by these parts.
pub(crate) const OWN_PARTS: [&str; 3] = ["stream:topic:", "stream:broadcast:", "streaming:mq:"];
const PARTITION_PREFIX: &str = "stream:topic:@";

/// The name of the topic under which the stream `key` is [adopted](crate::topic::TopicSpec::adopted): `@` and the key,
/// with `/` for each colon, and `%XX` for each other byte outside `A-Z a-z 0-9 . _ -`.
///
/// Returns `None` if the key is empty, has more than 200 bytes, or is one of Flota's own.
///
/// ```
/// assert_eq!(flota_core::key::adopted_topic("shop:orders").unwrap(), "@shop/orders");
/// ```
#[must_use]
pub fn adopted_topic(key: &str) -> Option<String> {
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) || OWN_PARTS.iter().any(|part| key.contains(part)) {
        return None;
    }
    let mut topic = String::from("@");
    for byte in key.bytes() {
        match byte {
            b':' => topic.push('/'),
            b'.' | b'_' | b'-' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => topic.push(byte.into()),
            // Writing to a `String` cannot fail.
            _ => drop(write!(topic, "%{byte:02X}")),
        }
    }
    Some(topic)
}

/// The key of the stream that a name from [`adopted_topic`] stands for. Returns `None` for other names.
#[must_use]
pub fn adopted_stream(topic: &str) -> Option<String> {
    let (mut rest, mut key) = (topic.strip_prefix('@')?.as_bytes(), Vec::new());
    while let Some(byte) = rest.split_off_first() {
        key.push(match byte {
            b'/' => b':',
            b'%' => u8::from_str_radix(core::str::from_utf8(rest.split_off(..2)?).ok()?, 16).ok()?,
            other => *other,
        });
    }
    // One stream has one name.
    String::from_utf8(key).ok().filter(|key| adopted_topic(key).is_some_and(|name| name == topic))
}

/// Whether a valid topic name stands for an adopted stream.
pub(crate) fn is_adopted(topic: &str) -> bool {
    topic.starts_with('@')
}

/// The key of the adopted stream whose marker is `marker`. Returns `None` for other keys, quickly.
pub(crate) fn behind_marker(marker: &[u8]) -> Option<Key> {
    if !marker.starts_with(PARTITION_PREFIX.as_bytes()) {
        return None;
    }
    let topic = marker[PARTITION_PREFIX.len() - 1..].strip_suffix(b":p:0")?;
    adopted_stream(core::str::from_utf8(topic).ok()?).map(Key::from)
}

impl Key {
    /// Whether commands on this key go to an adopted stream.
    pub(crate) fn is_adopted(&self) -> bool {
        behind_marker(self.as_str().as_bytes()).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key;
    use proptest::prelude::*;

    #[test]
    fn only_the_first_partition_stands_for_the_stream() {
        let behind = |key: Key| behind_marker(key.as_str().as_bytes());
        assert_eq!(behind(key::partition("@a/%7Bb%7D", 0)), Some("a:{b}".into()));
        for other in [key::partition("@a", 1), key::retry_stream("@a", 0, "g"), key::partition("a", 0)] {
            assert_eq!(behind(other), None);
        }
    }

    #[test]
    fn own_keys_and_second_spellings_are_refused() {
        for key in ["", "stream:topic:t:p:0", "shop:streaming:mq:store", &"x".repeat(201)] {
            assert_eq!(adopted_topic(key), None, "{key}");
        }
        for name in ["a", "@", "@a:b", "@%41", "@%7b", "@%7", "@%FF", "@*", "@stream/topic/t"] {
            assert_eq!(adopted_stream(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn any_key_round_trips_and_fits_into_key_names_and_patterns(key in "(?s).{1,40}") {
            let topic = adopted_topic(&key).unwrap();
            prop_assert!(topic.bytes().all(|byte| byte.is_ascii_graphic() && !b":*?[]\\".contains(&byte)));
            let marker = key::partition(&topic, 0);
            prop_assert_eq!(key::parse_partition(marker.as_str()), Some((&*topic, 0)));
            prop_assert_eq!(adopted_stream(&topic), Some(key));
        }
    }
}

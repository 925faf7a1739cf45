//! The key names and patterns that only admin calls use.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::families::{FAMILIES, Owner};
use super::{APART, Key};

/// With a topic's name, the sorted set of the retries that the Java library redis-streaming has yet to deliver.
pub(crate) const JAVA_RETRIES: &str = "streaming:mq:retry:";
/// A `SCAN` pattern for the partitions, retry streams and dead letters of all topics.
pub(crate) const TOPIC_STREAMS: &str = "stream:topic:*";
/// A `SCAN` pattern for all [`once`](super::once) keys.
pub(crate) const HANDLED: &str = "streaming:mq:once:*";

/// The hash in which a drain notes its holds and unfinished reorderings, on its own broker.
pub(crate) const DRAIN_NOTES: &str = "streaming:mq:drain-notes";
/// The time until which drains have moved messages to this broker.
pub(crate) const MOVED: &str = "streaming:mq:moved";

/// The topic and the group of a [`lease_members`](super::lease_members) key.
pub(crate) fn parse_lease_members(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix("streaming:mq:lease:")?.strip_suffix(":members")?.rsplit_once(':')
}

/// The keys that a group owns, given its topic's partitions. For a family with further variable parts, the item is a `SCAN`
/// pattern, which contains `*`.
pub(crate) fn of_group(topic: &str, group: &str, partitions: impl Iterator<Item = u32>) -> Vec<String> {
    let name = |pattern: &str, partition: &str| {
        let parts = pattern.split(':').map(|part| match part {
            "T" => topic,
            "G" => group,
            "i" => partition,
            literal if literal.starts_with(char::is_lowercase) => literal,
            _ => "*",
        });
        parts.collect::<Vec<_>>().join(":")
    };
    let patterns = FAMILIES.iter().filter(|(_, owner, _)| *owner == Owner::Group).map(|(pattern, ..)| *pattern);
    let (each, single): (Vec<_>, Vec<_>) = patterns.partition(|pattern| pattern.split(':').any(|part| part == "i"));
    let each = partitions.flat_map(|number| each.iter().map(move |pattern| name(pattern, &number.to_string())));
    single.iter().map(|pattern| name(pattern, "")).chain(each).collect()
}

/// The lock of the drain that is restoring key order in `stream`.
pub(crate) fn reordering(stream: &Key) -> Key {
    format!("streaming:mq:reordering:{}", stream.as_str()).into()
}

/// The string that a stopping consumer writes beside its [`lease`](super::lease) or [`list_registry`](super::list_registry).
pub(crate) fn stop_record(beside: &Key) -> Key {
    format!("{}:left", beside.as_str()).into()
}

/// Whether a key can belong to a list queue, unlike the keys of topics and the lists of requests and replies.
pub(crate) fn may_be_of_queue(key: &str) -> bool {
    key.starts_with(APART) || !["req:", "chan:", "streaming:mq:"].iter().any(|start| key.starts_with(start))
}

//! Every key name on a broker, in one place.
//!
//! The names are relative to the client's [namespace](crate::options::Options::namespace), if it has one.

use alloc::format;
use alloc::sync::Arc;
use core::fmt;

use crate::name::MessageId;

/// The name of a key. Cheap to clone: hot keys are made once per topic.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Arc<str>);

impl Key {
    /// The name. On the server it follows the namespace, if there is one.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&str> for Key {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

impl From<alloc::string::String> for Key {
    fn from(name: alloc::string::String) -> Self {
        Self(name.into())
    }
}

/// The random id of a broker's data set: written once by whoever comes first, kept across restarts.
pub const STORE: &str = "streaming:mq:store";

/// Marks a broker that is being emptied for good: nothing new is sent there. It holds the broker's time of the mark, in
/// milliseconds.
pub const DRAINING: &str = "streaming:mq:draining";

/// A partition of a topic: the stream that holds its messages.
#[must_use]
pub fn partition(topic: &str, partition: u32) -> Key {
    format!("stream:topic:{topic}:p:{partition}").into()
}

/// A channel: the stream of what is broadcast there.
#[must_use]
pub fn broadcast(channel: &str) -> Key {
    format!("stream:broadcast:{channel}").into()
}

/// The channel from the name of its stream; none for any other key.
#[must_use]
pub fn parse_broadcast(key: &str) -> Option<&str> {
    key.strip_prefix("stream:broadcast:").filter(|channel| crate::name::is_name(channel))
}

/// Finds the partitions of a topic, or of all topics, and a little more, by `SCAN`.
#[must_use]
pub fn partition_pattern(topic: Option<&str>) -> alloc::string::String {
    format!("stream:topic:{}:p:*", topic.unwrap_or("*"))
}

/// The topic and the number of a partition from the name of its stream; none for any other key.
#[must_use]
pub fn parse_partition(key: &str) -> Option<(&str, u32)> {
    let (topic, number) = key.strip_prefix("stream:topic:")?.rsplit_once(":p:")?;
    let plain = number == "0" || (number.bytes().all(|b| b.is_ascii_digit()) && !number.starts_with('0'));
    if plain && crate::name::is_name(topic) { Some((topic, number.parse().ok()?)) } else { None }
}

/// The dead letters of a topic, of all its groups and partitions on this broker.
#[must_use]
pub fn dead_letters(topic: &str) -> Key {
    format!("stream:topic:{topic}:dlq").into()
}

/// The topic from the name of its dead letters; none for any other key.
#[must_use]
pub fn parse_dead_letters(key: &str) -> Option<&str> {
    key.strip_prefix("stream:topic:")?.strip_suffix(":dlq").filter(|topic| crate::name::is_name(topic))
}

/// What a broker knows about a topic: the partition count and what is kept.
#[must_use]
pub fn meta(topic: &str) -> Key {
    format!("streaming:mq:topic:{topic}:meta").into()
}

/// The registry of a topic's groups, so that a group whose consumers are away is not forgotten.
#[must_use]
pub fn groups(topic: &str) -> Key {
    format!("streaming:mq:topic:{topic}:groups").into()
}

/// What a broker remembers of a group's leases: the newest token, the generation, which server process wrote it.
#[must_use]
pub fn lease(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}").into()
}

/// The members of a group that holds leases, with their deadlines.
#[must_use]
pub fn lease_members(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:members").into()
}

/// The members that are in line for partitions, with their places.
#[must_use]
pub fn lease_rank(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:rank").into()
}

/// Who owns which partition for a group (partitioned mode). Scripts that check an owner take it; competing mode has
/// no owners and the key never exists.
#[must_use]
pub fn owners(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:own").into()
}

/// What a group knows of a message of which there may be several copies.
#[must_use]
pub fn once(topic: &str, group: &str, message: MessageId) -> Key {
    format!("{}{message}", once_prefix(topic, group)).into()
}

/// A group's own redeliveries for one partition.
#[must_use]
pub fn retry_stream(topic: &str, partition: u32, group: &str) -> Key {
    format!("stream:topic:{topic}:p:{partition}:retry:{group}").into()
}

/// The topic, partition and group of a retry stream from its name; none for any other key.
#[must_use]
pub fn parse_retry_stream(key: &str) -> Option<(&str, u32, &str)> {
    let (partition, group) = key.rsplit_once(":retry:")?;
    let (topic, number) = parse_partition(partition)?;
    if crate::name::is_name(group) { Some((topic, number, group)) } else { None }
}

/// Where messages wait that are not due yet: a sorted set of items by their due times, a hash of what they are, and the
/// index of all such sorted sets of a topic or group, by the earliest due time of each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// Items, by due time in milliseconds of the server's clock.
    pub items: Key,
    /// Item to packed fields.
    pub bodies: Key,
    /// Partition to earliest due time.
    pub index: Key,
}

/// A group's retries of one partition that are not due yet.
#[must_use]
pub fn retry_bucket(topic: &str, partition: u32, group: &str) -> Bucket {
    let index = retry_index(topic, group);
    let items = format!("{}:{partition}", index.as_str());
    Bucket { bodies: format!("{items}:body").into(), items: items.into(), index }
}

/// Which partitions have retries of a group that are not due yet.
#[must_use]
pub fn retry_index(topic: &str, group: &str) -> Key {
    format!("streaming:mq:retry:{topic}:{group}").into()
}

/// A topic's scheduled messages of one partition.
#[must_use]
pub fn delay_bucket(topic: &str, partition: u32) -> Bucket {
    let index = delay_index(topic);
    let items = format!("{}:{partition}", index.as_str());
    Bucket { bodies: format!("{items}:body").into(), items: items.into(), index }
}

/// Which partitions have scheduled messages.
#[must_use]
pub fn delay_index(topic: &str) -> Key {
    format!("streaming:mq:delay:{topic}").into()
}

/// Finds every key of a topic, and a little more, by `SCAN`.
#[must_use]
pub fn topic_pattern(topic: &str) -> alloc::string::String {
    format!("stream*:{topic}*")
}

/// Whether a key is one of a topic's: a partition, a retry stream, dead letters, a bucket, the registry, a lease.
#[must_use]
pub fn is_of_topic(key: &str, topic: &str) -> bool {
    const KINDS: [&str; 6] = [
        "stream:topic:",
        "streaming:mq:topic:",
        "streaming:mq:lease:",
        "streaming:mq:once:",
        "streaming:mq:retry:",
        "streaming:mq:delay:",
    ];
    let rest = KINDS.iter().find_map(|kind| key.strip_prefix(kind)).and_then(|rest| rest.strip_prefix(topic));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
}

/// What the names of all keys begin with that say which messages a group has handled.
#[must_use]
pub fn once_prefix(topic: &str, group: &str) -> alloc::string::String {
    format!("streaming:mq:once:{topic}:{group}:")
}

/// Never exists: for a script's argument that has nothing to name.
#[must_use]
pub fn nothing() -> Key {
    "streaming:mq:nothing".into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_a_topic_is_known_as_such() {
        let buckets = [retry_bucket("t", 3, "g"), delay_bucket("t", 3)];
        let buckets = buckets.into_iter().flat_map(|bucket| [bucket.items, bucket.bodies, bucket.index]);
        let leases = [lease("t", "g"), lease_members("t", "g"), lease_rank("t", "g"), owners("t", "g")];
        let copies = once("t", "g", MessageId::of(b"m"));
        let others = [partition("t", 3), retry_stream("t", 3, "g"), dead_letters("t"), meta("t"), groups("t"), copies];
        for key in buckets.chain(leases).chain(others) {
            assert!(is_of_topic(key.as_str(), "t"), "{key:?}");
            assert!(!is_of_topic(key.as_str(), "g") && !is_of_topic(key.as_str(), "tt"), "{key:?}");
            // What SCAN's pattern lets through.
            let (start, end) = ("stream", ":t");
            assert!(key.as_str().starts_with(start) && key.as_str().contains(end), "{key:?}");
        }
        assert!(!is_of_topic(partition("t.b", 3).as_str(), "t"));
        assert!(!is_of_topic(STORE, "store"));
    }

    #[test]
    fn a_channel_is_no_topic() {
        let key = broadcast("t");
        assert_eq!(parse_broadcast(key.as_str()), Some("t"));
        assert_eq!(parse_partition(key.as_str()), None);
        assert!(!is_of_topic(key.as_str(), "t"));
        assert_eq!(parse_broadcast(partition("t", 0).as_str()), None);
    }

    #[test]
    fn partitions_are_told_from_what_lies_beside_them() {
        assert_eq!(parse_partition(partition("a.b", 17).as_str()), Some(("a.b", 17)));
        assert_eq!(parse_partition(partition("t", 0).as_str()), Some(("t", 0)));
        assert_eq!(parse_retry_stream(retry_stream("t", 3, "g").as_str()), Some(("t", 3, "g")));
        assert_eq!(parse_retry_stream(partition("t", 3).as_str()), None);
        let others = [
            retry_stream("t", 0, "g").as_str().into(),
            dead_letters("t").as_str().into(),
            "stream:topic:t:p:".into(),
            "stream:topic:t:p:01".into(),
            "stream:topic:a:b:p:1".into(),
            "stream:topic:t:p:99999999999".into(),
        ];
        for other in others {
            let other: alloc::string::String = other;
            assert_eq!(parse_partition(&other), None, "{other}");
        }
    }
}

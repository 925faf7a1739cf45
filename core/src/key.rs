//! The names of the Redis keys for topics, channels and leases. `docs/wire.md` and `scripts/README.md` describe their contents.
//!
//! The names are relative to the client's [namespace](crate::options::Options::namespace), if it has one.

#[cfg(feature = "std")]
mod admin;
mod adopted;
mod families;

use alloc::format;
use alloc::sync::Arc;
use core::fmt;

#[cfg(feature = "std")]
pub(crate) use self::admin::*;
pub(crate) use self::adopted::{MAX_KEY_BYTES, OWN_PARTS, behind_marker, is_adopted};
pub use self::adopted::{adopted_stream, adopted_topic};
use self::families::{FAMILIES, Owner};
use crate::name::MessageId;

/// The name of a Redis key. It is cheap to clone, so frequently used keys are built once per topic.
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

/// The key of the store id, a random id for a broker's data. The first client to connect writes it, and it survives
/// restarts along with the data.
pub const STORE: &str = "streaming:mq:store";

/// The key that marks a broker as draining, so that producers stop sending to it. Its value is the time of the mark in
/// milliseconds, by the broker's clock.
pub const DRAINING: &str = "streaming:mq:draining";

/// The hash of the fleet's members, by store id. Every broker has a copy.
pub(crate) const ROSTER: &str = "streaming:mq:roster";
/// How long the roster's record of a drain explains why a broker has stopped. Its announcer renews the record.
pub(crate) const DRAINED_MS: u64 = 3_600_000;

/// The prefix of the list keys that Flota keeps out of sight of other clients. `@imqueue/core` before version 3 requeues the
/// in-flight messages whose deadline has not passed, and leaves the expired ones.
pub(crate) const APART: &str = "streaming:mq:list:";

/// The hash in which Flota's consumers of the list queue `PREFIX:NAME` record their heartbeats.
pub(crate) fn list_registry(queue: &str) -> Key {
    format!("{APART}{queue}:consumers").into()
}

/// Whether `name` is the name of a topic, or that of an adopted stream.
pub(crate) fn is_topic(name: &str) -> bool {
    crate::name::is_name(name) || adopted_stream(name).is_some()
}

/// The stream that holds the messages of one partition.
#[must_use]
pub fn partition(topic: &str, partition: u32) -> Key {
    format!("stream:topic:{topic}:p:{partition}").into()
}

/// The stream that holds the messages of a broadcast channel.
#[must_use]
pub fn broadcast(channel: &str) -> Key {
    format!("stream:broadcast:{channel}").into()
}

/// Parses the channel name from a [`broadcast`] key. Returns `None` for other keys.
#[must_use]
pub fn parse_broadcast(key: &str) -> Option<&str> {
    key.strip_prefix("stream:broadcast:").filter(|channel| crate::name::is_name(channel))
}

/// A `SCAN` pattern for the partitions of one topic or of all topics. It also matches other keys, so filter the result
/// with [`parse_partition`].
#[must_use]
pub fn partition_pattern(topic: Option<&str>) -> alloc::string::String {
    format!("stream:topic:{}:p:*", topic.unwrap_or("*"))
}

/// Parses the topic and partition number from a [`partition`] key. Returns `None` for other keys.
#[must_use]
pub fn parse_partition(key: &str) -> Option<(&str, u32)> {
    let (topic, number) = key.strip_prefix("stream:topic:")?.rsplit_once(":p:")?;
    let plain = number == "0" || (number.bytes().all(|b| b.is_ascii_digit()) && !number.starts_with('0'));
    if plain && is_topic(topic) { Some((topic, number.parse().ok()?)) } else { None }
}

/// The dead-letter stream of a topic, shared by all its groups and partitions on a broker.
#[must_use]
pub fn dead_letters(topic: &str) -> Key {
    format!("stream:topic:{topic}:dlq").into()
}

/// Parses the topic from a [`dead_letters`] key. Returns `None` for other keys.
#[must_use]
pub fn parse_dead_letters(key: &str) -> Option<&str> {
    key.strip_prefix("stream:topic:")?.strip_suffix(":dlq").filter(|topic| is_topic(topic))
}

/// The hash with a topic's partition count and retention.
#[must_use]
pub fn meta(topic: &str) -> Key {
    format!("streaming:mq:topic:{topic}:meta").into()
}

/// The registry of a topic's groups. It protects the messages of groups that have no running consumer.
#[must_use]
pub fn groups(topic: &str) -> Key {
    format!("streaming:mq:topic:{topic}:groups").into()
}

/// The hash with a group's lease state: the newest token, the generation, and the run id of the server that wrote it.
#[must_use]
pub fn lease(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}").into()
}

/// The sorted set of a partitioned group's consumers, scored by deadline.
#[must_use]
pub fn lease_members(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:members").into()
}

/// The sorted set of the consumers that take a share of the partitions, scored by rank.
#[must_use]
pub fn lease_rank(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:rank").into()
}

/// The hash of partition owners in a group, which scripts use to check ownership. It does not exist in competing mode.
#[must_use]
pub fn owners(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:own").into()
}

/// The start of the names of a group's tenant keys. See `scripts/lib/tenant_queues.lua`.
pub(crate) fn tenants(topic: &str, group: &str) -> Key {
    format!("streaming:mq:topic:{topic}:tenants:{group}").into()
}

/// The sorted set of the entries that were taken from a stream's tenant queues while others waited.
pub(crate) fn taken(topic: &str, group: &str, stream: u16) -> Key {
    format!("{}:taken:{stream}", tenants(topic, group).as_str()).into()
}

/// The string that records the turns at housekeeping in a large group.
pub(crate) fn turn(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:turn").into()
}

/// The list on which the idle consumers of a large group wait.
pub(crate) fn wake_ups(topic: &str, group: &str) -> Key {
    format!("streaming:mq:lease:{topic}:{group}:wake").into()
}

/// The key that records a group's deduplication state for one message id.
#[must_use]
pub fn once(topic: &str, group: &str, message: MessageId) -> Key {
    format!("{}{message}", once_prefix(topic, group)).into()
}

/// The stream from which a group reads the due retries of one partition.
#[must_use]
pub fn retry_stream(topic: &str, partition: u32, group: &str) -> Key {
    format!("stream:topic:{topic}:p:{partition}:retry:{group}").into()
}

/// Parses the topic, partition number and group from a [`retry_stream`] key. Returns `None` for other keys.
#[must_use]
pub fn parse_retry_stream(key: &str) -> Option<(&str, u32, &str)> {
    let (partition, group) = key.rsplit_once(":retry:")?;
    let (topic, number) = parse_partition(partition)?;
    if crate::name::is_name(group) { Some((topic, number, group)) } else { None }
}

/// The keys of a *bucket*, which holds one partition's scheduled messages or retries until they are due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The sorted set of items, scored by due time in milliseconds of the server's clock.
    pub items: Key,
    /// The hash from each item to its packed fields.
    pub bodies: Key,
    /// The index shared by all buckets of the topic or group: a sorted set of partitions, scored by earliest due time.
    pub index: Key,
}

/// The bucket of a group's retries for one partition.
#[must_use]
pub fn retry_bucket(topic: &str, partition: u32, group: &str) -> Bucket {
    let index = retry_index(topic, group);
    let items = format!("{}:{partition}", index.as_str());
    Bucket { bodies: format!("{items}:body").into(), items: items.into(), index }
}

/// The index of the partitions in which a group has retries that are not due yet.
#[must_use]
pub fn retry_index(topic: &str, group: &str) -> Key {
    format!("streaming:mq:retry:{topic}:{group}").into()
}

/// The bucket of a topic's scheduled messages for one partition.
#[must_use]
pub fn delay_bucket(topic: &str, partition: u32) -> Bucket {
    let index = delay_index(topic);
    let items = format!("{}:{partition}", index.as_str());
    Bucket { bodies: format!("{items}:body").into(), items: items.into(), index }
}

/// The index of the partitions that have scheduled messages.
#[must_use]
pub fn delay_index(topic: &str) -> Key {
    format!("streaming:mq:delay:{topic}").into()
}

/// The string that names the waiting message of one debounced key, given the key's [digest](MessageId::of).
pub(crate) fn debounced(topic: &str, key: MessageId) -> Key {
    format!("streaming:mq:delay:{topic}:key:{key}").into()
}

#[cfg(feature = "std")]
pub(crate) use controls::*;

/// The keys of the job controls.
#[cfg(feature = "std")]
mod controls {
    use super::{Key, MessageId, format};

    /// The sorted set of the limits and the tracking of running consumers, scored by expiry.
    pub(crate) const CONTROLS: &str = "streaming:mq:controls";
    /// The sorted set of the views of the fleet that workers with limits have, scored by expiry.
    pub(crate) const VIEWS: &str = "streaming:mq:views";
    /// The sorted set of the groups that have reached a limit, as `TOPIC GROUP`, scored by expiry.
    pub(crate) const THROTTLED: &str = "streaming:mq:throttled";
    /// The sorted set of schedules as `TOPIC:NAME`, scored by the last time that a scheduler ran. The member
    /// `TOPIC:NAME IDENTITY` has that time for one expression or period.
    pub(crate) const SCHEDULES: &str = "streaming:mq:schedules";
    /// A `SCAN` pattern for all [`job`] keys and [`cancel_marks`].
    pub(crate) const JOBS: &str = "streaming:mq:job:*";

    /// The hash of a concurrency limit's permits by worker, for all messages or for the tenant that has this digest.
    pub(crate) fn permits(limit: &str, digest: Option<MessageId>) -> Key {
        match digest {
            Some(digest) => format!("streaming:mq:limit:{limit}:permits:{digest}").into(),
            None => format!("streaming:mq:limit:{limit}:permits").into(),
        }
    }

    /// The hash of a rate limit's tokens, for all messages or for those whose key or header has this digest.
    pub(crate) fn tokens(limit: &str, digest: Option<MessageId>) -> Key {
        match digest {
            Some(digest) => format!("streaming:mq:limit:{limit}:tokens:{digest}").into(),
            None => format!("streaming:mq:limit:{limit}:tokens").into(),
        }
    }

    /// The hash with the last tick of a member of [`SCHEDULES`].
    pub(crate) fn schedule(member: &str) -> Key {
        format!("streaming:mq:recur:{member}").into()
    }

    /// The hash of a tracked job's records, by group.
    pub(crate) fn job(topic: &str, id: MessageId) -> Key {
        format!("streaming:mq:job:{topic}:{id}").into()
    }

    /// The sorted set of a topic's cancelled jobs, scored by expiry.
    pub(crate) fn cancel_marks(topic: &str) -> Key {
        format!("streaming:mq:job:{topic}:cancelled").into()
    }

    /// The hash of a topic's scheduled messages that were replaced or deleted, by id.
    pub(crate) fn endings(topic: &str) -> Key {
        format!("streaming:mq:job:{topic}:ended").into()
    }

    /// The sorted set that says whether a group tracks its jobs: `on` and `off`, scored by expiry.
    pub(crate) fn tracking(topic: &str, group: &str) -> Key {
        format!("streaming:mq:topic:{topic}:tracking:{group}").into()
    }

    pub(crate) fn is_tracking(key: &str) -> bool {
        key.strip_prefix("streaming:mq:topic:")
            .and_then(|rest| rest.rsplit_once(":tracking:"))
            .is_some_and(|(topic, group)| super::is_topic(topic) && crate::name::is_name(group))
    }

    pub(crate) fn is_cancel_marks(key: &str) -> bool {
        key.strip_prefix("streaming:mq:job:")
            .and_then(|rest| rest.strip_suffix(":cancelled"))
            .is_some_and(super::is_topic)
    }
}

/// A `SCAN` pattern for all keys of a topic. It also matches other keys, so filter the result with [`is_of_topic`].
#[must_use]
pub fn topic_pattern(topic: &str) -> alloc::string::String {
    format!("stream*:{topic}*")
}

/// Whether a key belongs to a topic: its streams, buckets, metadata, registry, leases, deduplication state, job records
/// or schedules.
#[must_use]
pub fn is_of_topic(key: &str, topic: &str) -> bool {
    // Only the start of a pattern counts, so that the keys of newer releases and of other clients are included.
    let mut owned = FAMILIES.iter().filter(|(_, owner, _)| matches!(owner, Owner::Topic | Owner::Group));
    let rest = owned.find_map(|(pattern, ..)| key.strip_prefix(pattern.split_once('T')?.0)?.strip_prefix(topic));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(':')) || java_owner(key) == Some(topic)
}

/// The topic of a separate payload, of their index or of a waiting retry, in the Java layout.
fn java_owner(key: &str) -> Option<&str> {
    match key.strip_prefix("streaming:mq:")?.split(':').collect::<alloc::vec::Vec<_>>()[..] {
        ["payload", topic, "p", _, _] | ["payload", "dlq", topic, "p", _, _] => Some(topic),
        ["payload", "idx", topic] | ["payload", "idx", "dlq", topic] => Some(topic),
        ["retry", "item", topic, id] => MessageId::parse(id).map(|_| topic),
        _ => None,
    }
}

/// The common prefix of a group's [`once`] keys.
#[must_use]
pub fn once_prefix(topic: &str, group: &str) -> alloc::string::String {
    format!("streaming:mq:once:{topic}:{group}:")
}

/// A key that never exists. It fills a script's key argument that is not needed.
#[must_use]
pub fn nothing() -> Key {
    "streaming:mq:nothing".into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_of_topic_matches_every_key_of_a_topic_and_no_other() {
        let buckets = [retry_bucket("t", 3, "g"), delay_bucket("t", 3)];
        let buckets = buckets.into_iter().flat_map(|bucket| [bucket.items, bucket.bodies, bucket.index]);
        let leases = [lease("t", "g"), lease_members("t", "g"), lease_rank("t", "g"), owners("t", "g")];
        let copies = once("t", "g", MessageId::of(b"m"));
        let others = [partition("t", 3), retry_stream("t", 3, "g"), dead_letters("t"), meta("t"), groups("t"), copies];
        for key in buckets.chain(leases).chain(others) {
            assert!(is_of_topic(key.as_str(), "t"), "{key:?}");
            assert!(!is_of_topic(key.as_str(), "g") && !is_of_topic(key.as_str(), "tt"), "{key:?}");
            // The `SCAN` pattern must match the key.
            let (start, end) = ("stream", ":t");
            assert!(key.as_str().starts_with(start) && key.as_str().contains(end), "{key:?}");
        }
        assert!(!is_of_topic(partition("t.b", 3).as_str(), "t"));
        assert!(!is_of_topic(STORE, "store"));
    }

    #[test]
    fn a_channel_key_is_not_a_topic_key() {
        let key = broadcast("t");
        assert_eq!(parse_broadcast(key.as_str()), Some("t"));
        assert_eq!(parse_partition(key.as_str()), None);
        assert!(!is_of_topic(key.as_str(), "t"));
        assert_eq!(parse_broadcast(partition("t", 0).as_str()), None);
    }

    #[test]
    fn partition_keys_are_distinguished_from_related_keys() {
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

//! Retention: how long a topic's messages are kept.
//!
//! Each broker stores the topic's retention with a version, like the partition count. A service's setting has version
//! 1, and an administrator's has a higher one. Every process that trims copies the newest version that it knows to the
//! next broker. At equal versions the retention that keeps more wins, so services that disagree lose no messages.
//! `scripts/trim.lua` makes this decision, so all processes trim alike.
//!
//! The script applies limits only after it has removed acknowledged entries, so it can count and report the messages
//! that a limit takes from a group. `XADD … MAXLEN` is not used because it would drop unread messages silently.

use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use crate::command::{Arg, Eval};
use crate::key::{self, Key};
use crate::reply::View;
use crate::script::Script;

/// The policy for deleting a topic's messages. It applies to each partition of each broker separately.
///
/// ```
/// # use flota_core::op::Retention;
/// # use core::time::Duration;
/// Retention::acked();                                       // until every group has acknowledged them (the default)
/// Retention::acked().and_max_len(1_000_000);                // the same, but limit the backlog of a slow group
/// Retention::max_age(Duration::from_secs(7 * 24 * 3_600));  // one week, so that new groups can read the history
/// Retention::forever();
/// ```
///
/// A length or age limit deletes the oldest messages even if they are unhandled. A group loses those messages, which is
/// reported as [`Warning::Dropped`](crate::output::Warning::Dropped).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    acked: bool,
    /// The maximum number of messages per partition.
    max_len: Option<u64>,
    max_age_ms: Option<u64>,
}

impl Default for Retention {
    fn default() -> Self {
        Self::acked()
    }
}

/// Values from here up mean no limit, because Lua's floating-point arithmetic would not be exact with them.
const MOST: u64 = 1 << 50;

impl Retention {
    /// Deletes a message once every registered group has acknowledged it and it is a minute old. The minute is skipped
    /// when the broker's memory is nearly full.
    ///
    /// A group without consumers prevents the deletion of all messages after its position.
    #[must_use]
    pub const fn acked() -> Self {
        Self { acked: true, max_len: None, max_age_ms: None }
    }

    /// Never deletes messages.
    #[must_use]
    pub const fn forever() -> Self {
        Self { acked: false, max_len: None, max_age_ms: None }
    }

    /// Keeps the newest `messages` of each partition, whether or not they are handled.
    #[must_use]
    pub const fn max_len(messages: u64) -> Self {
        Self::forever().and_max_len(messages)
    }

    /// Keeps messages for `age` after they were stored, whether or not they are handled.
    #[must_use]
    pub fn max_age(age: Duration) -> Self {
        Self::forever().and_max_age(age)
    }

    /// Adds a limit on the number of messages per partition.
    #[must_use]
    pub const fn and_max_len(mut self, messages: u64) -> Self {
        self.max_len = if messages < MOST { Some(messages) } else { None };
        self
    }

    /// Adds a limit on the age of messages.
    #[must_use]
    pub fn and_max_age(mut self, age: Duration) -> Self {
        self.max_age_ms = u64::try_from(age.as_millis()).ok().filter(|ms| *ms < MOST);
        self
    }

    /// Whether messages are deleted once every group has acknowledged them.
    #[must_use]
    pub const fn is_acked(&self) -> bool {
        self.acked
    }

    /// The maximum number of messages per partition.
    pub(crate) const fn cap(&self) -> Option<u64> {
        self.max_len
    }

    /// The maximum age of a message, in milliseconds.
    #[cfg(feature = "std")]
    pub(crate) const fn age_cap_ms(&self) -> Option<u64> {
        self.max_age_ms
    }

    /// Whether there is a length or age limit, which can delete unhandled messages.
    #[must_use]
    pub const fn has_cap(&self) -> bool {
        self.max_len.is_some() || self.max_age_ms.is_some()
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.acked { "until every group has handled them" } else { "handled or not" })?;
        if let Some(most) = self.max_len {
            write!(f, ", at most {most} messages per partition")?;
        }
        match self.max_age_ms {
            Some(ms) if ms % 1_000 == 0 => write!(f, ", for at most {} s", ms / 1_000),
            Some(ms) => write!(f, ", for at most {ms} ms"),
            None if !self.acked && self.max_len.is_none() => f.write_str(", forever"),
            None => Ok(()),
        }
    }
}

/// A retention with its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VersionedRetention {
    /// 0 if no retention was set. The default then applies.
    pub(crate) version: u64,
    pub(crate) retention: Retention,
}

impl VersionedRetention {
    /// The retention that a service declares, if any.
    pub(crate) fn stated(retention: Option<Retention>) -> Self {
        Self { version: u64::from(retention.is_some()), retention: retention.unwrap_or_default() }
    }

    /// The retention of a topic for which none was set.
    #[cfg(feature = "std")]
    pub(crate) fn unset(topic: &str) -> Self {
        Self { version: 0, retention: if key::is_adopted(topic) { Retention::forever() } else { Retention::acked() } }
    }

    /// Parses the stored form, `VERSION ACKED LEN AGE`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let version = words.next()?.parse().ok()?;
        let acked = words.next()? == "1";
        // A negative value means no limit.
        let (max_len, max_age_ms) = (words.next()?.parse().ok(), words.next()?.parse().ok());
        Some(Self { version, retention: Retention { acked, max_len, max_age_ms } })
    }

    /// Adopts the retention from a broker's reply, unless it is older. The broker has already compared it with the one
    /// that this process sent.
    pub(crate) fn learn(&mut self, word: Option<View<'_>>) {
        if let Some(told) = word.and_then(View::as_str).and_then(Self::parse)
            && told.version >= self.version
        {
            *self = told;
        }
    }

    /// The script call that trims a partition and keeps acknowledged entries younger than `young_ms`.
    pub(crate) fn trim_partition(&self, topic: &str, stream: Key, young_ms: u32) -> Eval {
        let keys = alloc::vec![stream, key::groups(topic), key::meta(topic)];
        Eval { script: Script::Trim, keys, args: self.args(LIMIT, young_ms) }
    }

    /// The script call that trims a retry stream. It belongs to one group, so the topic's retention does not apply.
    pub(crate) fn trim_retry_stream(stream: Key) -> Eval {
        let keys = alloc::vec![stream, key::nothing(), key::nothing()];
        Eval { script: Script::Trim, keys, args: Self::default().args(LIMIT, 0) }
    }

    /// The script call that only stores this retention on a broker, if it keeps acknowledged messages: until it is stored,
    /// other clients trim the topic by the default.
    pub(crate) fn store(&self, topic: &str) -> Option<Eval> {
        (!self.retention.acked).then(|| self.trim_partition(topic, key::nothing(), YOUNG_MS))
    }

    /// The arguments of `trim`: the retention, the maximum number of entries to remove, the minimum age of an
    /// acknowledged entry in milliseconds, and the version.
    pub(crate) fn args(&self, limit: u32, young_ms: u32) -> Vec<Arg> {
        let number = |n: Option<u64>| Arg::Int(n.and_then(|n| i64::try_from(n).ok()).unwrap_or(-1));
        let Retention { acked, max_len, max_age_ms } = self.retention;
        let version = Arg::Int(i64::try_from(self.version).unwrap_or(i64::MAX));
        let acked = Arg::Int(i64::from(acked));
        alloc::vec![acked, number(max_len), number(max_age_ms), limit.into(), young_ms.into(), version]
    }
}

/// The result of the `trim` script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trimmed<'a> {
    /// The stream does not exist.
    Nothing,
    /// A registered group is missing from the stream, so nothing was removed.
    Missing,
    /// The script ran and removed `entries` entries.
    Removed {
        entries: u64,
        /// How many of them a limit removed before `group` had acknowledged them.
        dropped: u64,
        group: &'a str,
    },
}

/// The maximum number of entries that one call removes. A call that removes half as many is repeated, because the
/// server stops before the stream node that would exceed the limit.
pub(crate) const LIMIT: u32 = 10_000;
/// The minimum age of a trimmed entry while the broker has free memory, in milliseconds. It keeps messages for groups
/// that are created a moment later.
pub(crate) const YOUNG_MS: u32 = 60_000;

impl<'a> Trimmed<'a> {
    /// Parses `{ok, removed, dropped, group, rule}`, `{missing, groups}` or `{none, …}`.
    pub(crate) fn read(reply: View<'a>, versioned: &mut VersionedRetention) -> Self {
        let mut parts = reply.items().into_iter().flatten();
        let what = parts.next().and_then(View::as_str);
        if what == Some("missing") {
            return Self::Missing;
        }
        let mut number = || parts.next().and_then(View::as_int).and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
        let (entries, dropped) = (number(), number());
        let group = parts.next().and_then(View::as_str).unwrap_or_default();
        versioned.learn(parts.next());
        if what == Some("ok") { Self::Removed { entries, dropped, group } } else { Self::Nothing }
    }

    /// Whether the reply says that the stream is empty, or that its retention keeps everything.
    pub(crate) fn is_needless(reply: View<'_>) -> bool {
        reply.items().and_then(|mut parts| parts.nth(5)?.as_int()) == Some(1)
    }

    /// Whether there may be more to remove.
    pub(crate) fn is_unfinished(self) -> bool {
        matches!(self, Self::Removed { entries, .. } if entries >= u64::from(LIMIT) / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::ReplyBuilder;
    use alloc::string::ToString;

    #[test]
    fn retention_is_parsed_from_its_stored_form() {
        let week = Retention::acked().and_max_len(5).and_max_age(Duration::from_secs(7));
        assert_eq!(VersionedRetention::parse("3 1 5 7000"), Some(VersionedRetention { version: 3, retention: week }));
        assert_eq!(
            VersionedRetention::parse("1 0 -1 -1"),
            Some(VersionedRetention::stated(Some(Retention::forever())))
        );
        assert_eq!(VersionedRetention::parse("x 0 -1 -1"), None);
        assert_eq!(VersionedRetention::parse(""), None);
        assert!(!Retention::max_len(u64::MAX).has_cap(), "no limit at all");
    }

    #[test]
    fn only_a_newer_retention_version_is_adopted() {
        let told = |text: &str| {
            let mut build = ReplyBuilder::new();
            build.array(5).bulk(b"ok").int(4_999).int(3).bulk(b"slow").bulk(text.as_bytes());
            build.finish()
        };
        let mut versioned = VersionedRetention { version: 2, retention: Retention::forever() };
        let reply = told("1 1 -1 -1");
        let trimmed = Trimmed::read(reply.view(), &mut versioned);
        assert_eq!(trimmed, Trimmed::Removed { entries: 4_999, dropped: 3, group: "slow" });
        assert!(!trimmed.is_unfinished());
        assert_eq!(versioned.version, 2);
        Trimmed::read(told("3 1 9 -1").view(), &mut versioned);
        assert_eq!(versioned, VersionedRetention { version: 3, retention: Retention::acked().and_max_len(9) });
    }

    #[test]
    fn display_describes_the_retention() {
        assert_eq!(Retention::acked().to_string(), "until every group has handled them");
        assert_eq!(Retention::forever().to_string(), "handled or not, forever");
        let both = Retention::max_len(9).and_max_age(Duration::from_secs(60));
        assert_eq!(both.to_string(), "handled or not, at most 9 messages per partition, for at most 60 s");
    }
}

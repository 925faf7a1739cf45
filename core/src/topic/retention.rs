//! How long messages are kept, and who decides it.
//!
//! Each broker holds a topic's retention with a version, as it does the number of partitions. A service that states one
//! says so as version 1, an administrator's word is a later version, and whoever trims carries what it has heard to the
//! next broker. Of two words of one version that counts which loses less: services that contradict each other lose nothing
//! by it. `scripts/trim.lua` decides, so that everybody who trims does the same.

use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use crate::command::{Arg, Eval};
use crate::key::{self, Key};
use crate::reply::View;
use crate::script::Script;

/// What is kept of a topic's messages, on each partition of each broker.
///
/// ```
/// # use flota_core::op::Retention;
/// # use core::time::Duration;
/// Retention::acked();                                       // until every group has handled them: the default
/// Retention::acked().and_max_len(1_000_000);                // … and never more than that, whoever lags behind
/// Retention::max_age(Duration::from_secs(7 * 24 * 3_600));  // a week, handled or not: for groups to come
/// Retention::forever();
/// ```
///
/// A cap removes the oldest messages, whether they were handled or not. What somebody had not handled is lost then, and told
/// of by [`Warning::Dropped`](crate::output::Warning::Dropped).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    acked: bool,
    /// Messages of a partition.
    max_len: Option<u64>,
    max_age_ms: Option<u64>,
}

impl Default for Retention {
    fn default() -> Self {
        Self::acked()
    }
}

/// Larger numbers are no limits, and scripts would not be exact with them.
const MOST: u64 = 1 << 50;

impl Retention {
    /// Messages go once every registered group has acknowledged them and they are a minute old, or at once when the broker's
    /// memory is nearly full. A group that nobody consumes any more keeps everything from where it stopped.
    #[must_use]
    pub const fn acked() -> Self {
        Self { acked: true, max_len: None, max_age_ms: None }
    }

    /// Nothing is removed.
    #[must_use]
    pub const fn forever() -> Self {
        Self { acked: false, max_len: None, max_age_ms: None }
    }

    /// The newest so many messages of each partition are kept, handled or not.
    #[must_use]
    pub const fn max_len(messages: u64) -> Self {
        Self::forever().and_max_len(messages)
    }

    /// Messages are kept for so long after they were sent, handled or not.
    #[must_use]
    pub fn max_age(age: Duration) -> Self {
        Self::forever().and_max_age(age)
    }

    /// No more than so many messages are kept on a partition.
    #[must_use]
    pub const fn and_max_len(mut self, messages: u64) -> Self {
        self.max_len = if messages < MOST { Some(messages) } else { None };
        self
    }

    /// No message is kept for longer.
    #[must_use]
    pub fn and_max_age(mut self, age: Duration) -> Self {
        self.max_age_ms = u64::try_from(age.as_millis()).ok().filter(|ms| *ms < MOST);
        self
    }

    /// Whether messages go once every group has handled them.
    #[must_use]
    pub const fn is_acked(&self) -> bool {
        self.acked
    }

    /// The most messages that are kept on a partition.
    pub(crate) const fn cap(&self) -> Option<u64> {
        self.max_len
    }

    /// The greatest age that a message may reach.
    #[cfg(feature = "std")]
    pub(crate) const fn age_cap_ms(&self) -> Option<u64> {
        self.max_age_ms
    }

    /// Whether a message may go that somebody has not handled.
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

/// A retention as a broker or a process knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ruling {
    /// 0 if nobody has stated anything: what is done with goes.
    pub(crate) version: u64,
    pub(crate) retention: Retention,
}

impl Ruling {
    /// What a service states, if it does.
    pub(crate) fn stated(retention: Option<Retention>) -> Self {
        Self { version: u64::from(retention.is_some()), retention: retention.unwrap_or_default() }
    }

    /// Reads `VERSION ACKED LEN AGE`, as brokers keep it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let version = words.next()?.parse().ok()?;
        let acked = words.next()? == "1";
        // Below zero is none.
        let (max_len, max_age_ms) = (words.next()?.parse().ok(), words.next()?.parse().ok());
        Some(Self { version, retention: Retention { acked, max_len, max_age_ms } })
    }

    /// Learns what a broker goes by. It has compared that with what this process had told it.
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

    /// The arguments of `trim`: the rule, entries removed by one call at most, how young an entry stays whoever has done
    /// with it, in milliseconds, and the version.
    pub(crate) fn args(&self, limit: u32, young_ms: u32) -> Vec<Arg> {
        let number = |n: Option<u64>| Arg::Int(n.and_then(|n| i64::try_from(n).ok()).unwrap_or(-1));
        let Retention { acked, max_len, max_age_ms } = self.retention;
        let version = Arg::Int(i64::try_from(self.version).unwrap_or(i64::MAX));
        let acked = Arg::Int(i64::from(acked));
        alloc::vec![acked, number(max_len), number(max_age_ms), limit.into(), young_ms.into(), version]
    }
}

/// What a trim answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trimmed<'a> {
    /// There is no such stream.
    Nothing,
    /// A registered group does not exist there: nothing was removed.
    Missing,
    /// What was removed.
    Removed {
        entries: u64,
        /// Of these, by a cap and before this group had done with them.
        dropped: u64,
        group: &'a str,
    },
}

/// Entries removed by one call at most; a call that removed half as many is followed by another: a server stops before the
/// node that would exceed the limit.
pub(crate) const LIMIT: u32 = 10_000;
/// How long a message stays at least, while there is memory, for groups that are made a moment later: milliseconds.
pub(crate) const YOUNG_MS: u32 = 60_000;

impl<'a> Trimmed<'a> {
    /// Reads `{ok, removed, dropped, group, rule}`, `{missing, groups}` or `{none, …}`.
    pub(crate) fn read(reply: View<'a>, ruling: &mut Ruling) -> Self {
        let mut parts = reply.items().into_iter().flatten();
        let what = parts.next().and_then(View::as_str);
        if what == Some("missing") {
            return Self::Missing;
        }
        let mut number = || parts.next().and_then(View::as_int).and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
        let (entries, dropped) = (number(), number());
        let group = parts.next().and_then(View::as_str).unwrap_or_default();
        ruling.learn(parts.next());
        if what == Some("ok") { Self::Removed { entries, dropped, group } } else { Self::Nothing }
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
    fn a_rule_is_read_as_brokers_keep_it() {
        let week = Retention::acked().and_max_len(5).and_max_age(Duration::from_secs(7));
        assert_eq!(Ruling::parse("3 1 5 7000"), Some(Ruling { version: 3, retention: week }));
        assert_eq!(Ruling::parse("1 0 -1 -1"), Some(Ruling::stated(Some(Retention::forever()))));
        assert_eq!(Ruling::parse("x 0 -1 -1"), None);
        assert_eq!(Ruling::parse(""), None);
        assert!(!Retention::max_len(u64::MAX).has_cap(), "no limit at all");
    }

    #[test]
    fn a_later_word_is_learnt_and_an_earlier_one_is_not() {
        let told = |text: &str| {
            let mut build = ReplyBuilder::new();
            build.array(5).bulk(b"ok").int(4_999).int(3).bulk(b"slow").bulk(text.as_bytes());
            build.finish()
        };
        let mut ruling = Ruling { version: 2, retention: Retention::forever() };
        let reply = told("1 1 -1 -1");
        let trimmed = Trimmed::read(reply.view(), &mut ruling);
        assert_eq!(trimmed, Trimmed::Removed { entries: 4_999, dropped: 3, group: "slow" });
        assert!(!trimmed.is_unfinished());
        assert_eq!(ruling.version, 2);
        Trimmed::read(told("3 1 9 -1").view(), &mut ruling);
        assert_eq!(ruling, Ruling { version: 3, retention: Retention::acked().and_max_len(9) });
    }

    #[test]
    fn it_says_what_it_means() {
        assert_eq!(Retention::acked().to_string(), "until every group has handled them");
        assert_eq!(Retention::forever().to_string(), "handled or not, forever");
        let both = Retention::max_len(9).and_max_age(Duration::from_secs(60));
        assert_eq!(both.to_string(), "handled or not, at most 9 messages per partition, for at most 60 s");
    }
}

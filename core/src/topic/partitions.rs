//! The partition count of a topic, and the rules for changing it.
//!
//! Each broker stores the count with a version. The first service that declares a count sets version 1. Only an
//! administrator can grow it, which creates a new version, and every process copies the newest version to brokers that
//! missed it. The count never shrinks, because the removed partitions would keep unread messages.
//!
//! Two services that declare different counts at version 1 are in conflict, and neither can know which count is right.
//! The later one's sends are therefore rejected rather than stored in the wrong partition. A higher version explains a
//! smaller declared count, so that is not a conflict.

use alloc::vec::Vec;
use core::time::Duration;

use crate::command::{Arg, Command};
use crate::key::{self, Key};
use crate::reply::{Reply, View};

/// How long a broker's registration reply stays valid. Producers then register again, and so notice a growth or a lost
/// registry without any notification mechanism.
pub(crate) const REGISTER_AGAIN: Duration = Duration::from_secs(10);

/// The maximum number of streams in one call of the `ensure` script.
pub(crate) const ENSURE_STREAMS: usize = 100;

/// Builds the keys and arguments of the `ensure` calls for these streams, one call per [`ENSURE_STREAMS`].
///
/// All calls but the last get the extra argument `more`. A group reset must reach every stream, so only the last call
/// records it as complete.
pub(crate) fn registrations(topic: &str, streams: &[Key], args: &[Arg]) -> Vec<(Vec<Key>, Vec<Arg>)> {
    let chunks = streams.chunks(ENSURE_STREAMS);
    let last = chunks.len().saturating_sub(1);
    let call = |(at, chunk): (usize, &[Key])| {
        let keys = [key::meta(topic), key::groups(topic)].into_iter().chain(chunk.iter().cloned()).collect();
        let more = (at < last).then_some(Arg::Word("more"));
        (keys, args.iter().cloned().chain(more).collect())
    };
    chunks.enumerate().map(call).collect()
}

/// A partition count with its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    /// The count, or 0 if no service has declared one.
    pub(crate) partitions: u32,
    /// 1 for the first declaration, plus 1 for each growth. 0 if no service has declared a count.
    pub(crate) version: u64,
}

impl Count {
    /// The count that a service declares.
    pub(crate) fn stated(partitions: u32) -> Self {
        Self { partitions, version: 1 }
    }

    /// Parses the reply of `ensure`: `{partitions, made, groups, version}`.
    pub(crate) fn answered(reply: &Reply) -> Option<Self> {
        let mut parts = reply.view().items()?;
        let partitions = parts.next()?.as_int()?;
        let version = parts.nth(2)?.as_int()?;
        Some(Self::told(partitions, version))
    }

    /// The command whose reply [`read`](Self::read) parses.
    pub(crate) fn query(topic: &str) -> Command {
        let meta = key::meta(topic);
        Command::words(["HMGET", meta.as_str(), "partitions", "version", "partitionCount"])
    }

    /// Reads the reply to [`query`](Self::query).
    pub(crate) fn read(reply: &Reply) -> Option<Self> {
        Self::of_fields(reply.view())
    }

    /// Reads the fields of [`query`](Self::query). A larger `partitionCount` of the Java layout is a growth, as in `ensure`.
    pub(crate) fn of_fields(fields: View<'_>) -> Option<Self> {
        let mut parts = fields.items()?;
        let mut number = || -> Option<Option<i64>> {
            let part = parts.next()?;
            Some(part.as_str().and_then(|text| text.parse().ok()))
        };
        let (partitions, version) = (number()?.unwrap_or(0), number()?.unwrap_or(0));
        let (own, java) = (Self::told(partitions, version), Self::told(number().flatten().unwrap_or(0), 1));
        Some(if java.partitions > own.partitions { Self { version: own.version + 1, ..java } } else { own })
    }

    fn told(partitions: i64, version: i64) -> Self {
        let partitions = u32::try_from(partitions).unwrap_or(0).min(super::MAX_PARTITIONS);
        let version = u64::try_from(version).unwrap_or(0);
        // A count without a version is version 1.
        Self { partitions, version: if partitions == 0 { 0 } else { version.max(1) } }
    }

    /// The number of partitions to use, which is at least 1.
    pub(crate) fn used(self) -> u32 {
        self.partitions.max(1)
    }

    /// Merges a count from another source and returns whether it was newer. The higher version wins. At equal versions
    /// the larger count wins, so that concurrent growths converge.
    pub(crate) fn learn(&mut self, other: Self) -> bool {
        let news = (other.version, other.partitions) > (self.version, self.partitions);
        if news {
            // The count never shrinks.
            *self = Self { partitions: other.partitions.max(self.partitions), version: other.version };
        }
        news
    }

    /// The arguments for `ensure`.
    pub(crate) fn args(self) -> Vec<Arg> {
        let version = i64::try_from(self.version).unwrap_or(i64::MAX);
        alloc::vec![self.partitions.into(), Arg::Int(version)]
    }

    /// Whether a declared count conflicts with this one from a broker. A smaller count is no conflict if the topic has
    /// grown: the service only predates the growth.
    pub(crate) fn contradicts(self, stated: u32) -> bool {
        self.partitions != 0 && self.partitions != stated && !(stated < self.partitions && self.version > 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::ReplyBuilder;

    fn count(partitions: u32, version: u64) -> Count {
        Count { partitions, version }
    }

    #[test]
    fn the_later_version_wins_and_the_partition_count_never_shrinks() {
        let mut known = Count::default();
        assert!(known.learn(Count::stated(4)));
        assert!(!known.learn(Count::stated(4)));
        assert!(known.learn(count(6, 2)));
        assert!(known.learn(count(8, 2)), "growths that crossed");
        assert!(!known.learn(count(6, 2)));
        assert!(!known.learn(count(12, 1)));
        assert!(known.learn(count(2, 3)));
        assert_eq!(known, count(8, 3));
    }

    #[test]
    fn differing_partition_counts_conflict_unless_the_topic_has_grown() {
        assert!(!count(4, 1).contradicts(4));
        assert!(count(4, 1).contradicts(8));
        assert!(count(8, 1).contradicts(4));
        assert!(!count(8, 2).contradicts(4), "it has not heard of the growth");
        assert!(count(8, 2).contradicts(9));
        assert!(!Count::default().contradicts(9), "nobody has said anything");
    }

    #[test]
    fn a_larger_java_count_is_a_growth() {
        let read = |words: [&str; 3]| {
            let mut build = ReplyBuilder::new();
            build.array(3).bulk(words[0].as_bytes()).bulk(words[1].as_bytes()).bulk(words[2].as_bytes());
            Count::read(&build.finish())
        };
        assert_eq!(read(["", "", "4"]), Some(count(4, 1)));
        assert_eq!(read(["2", "1", "4"]), Some(count(4, 2)));
        assert_eq!(read(["8", "2", "4"]), Some(count(8, 2)));
        assert_eq!(read(["2", "1", "many"]), Some(count(2, 1)));
    }

    #[test]
    fn partition_counts_are_parsed_and_invalid_replies_are_ignored() {
        let mut build = ReplyBuilder::new();
        build.array(4).int(8).int(0);
        build.array(0).int(2);
        assert_eq!(Count::answered(&build.finish()), Some(count(8, 2)));
        let mut build = ReplyBuilder::new();
        build.array(2).bulk(b"8").nil();
        assert_eq!(Count::read(&build.finish()), Some(count(8, 1)), "written before there were versions");
        let mut build = ReplyBuilder::new();
        build.array(2).nil().nil();
        assert_eq!(Count::read(&build.finish()), Some(Count::default()));
        let mut build = ReplyBuilder::new();
        build.array(2).bulk(b"-3").bulk(b"x");
        assert_eq!(Count::read(&build.finish()), Some(Count::default()));
        assert_eq!(Count::answered(&Reply::Nil), None);
        assert_eq!(Count::read(&Reply::Int(3)), None);
    }
}

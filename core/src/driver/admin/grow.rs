//! Adding partitions to a topic.
//!
//! The partition count is versioned, and only an operator can raise it. If two services declare different counts,
//! neither can know which is right, so the later one's messages are refused rather than misplaced. A higher version
//! explains a difference, and every client copies it to brokers that were unavailable.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Access, Admin, Broker, check};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::op::PartitionsDiffer;
use crate::script::Script;
use crate::topic::partitions::{Count, registrations};
use crate::topic::{MAX_PARTITIONS, TopicSpec};

/// The result of [`Admin::grow`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grown {
    /// The previous number of partitions. If the brokers disagreed, this is the highest number.
    pub from: u32,
    /// The updated brokers, each with its current number of partitions.
    pub brokers: Vec<(Endpoint, u32)>,
}

impl Admin {
    /// Raises a topic's number of partitions on every ready broker. Clients of the topic copy the number to the other
    /// brokers.
    ///
    /// Services notice within ten seconds plus one claim period. Most keys then map to a different partition, so
    /// messages sent before and after the change are not ordered relative to each other.
    ///
    /// Passing the current number updates any broker that missed an earlier change.
    ///
    /// # Errors
    ///
    /// [`Error::Shrinks`] if the topic has more partitions on some broker, and as [`topics`](Self::topics).
    pub async fn grow(&self, topic: &str, partitions: u32) -> Result<Grown, Error> {
        // An adopted stream cannot grow.
        TopicSpec::following(topic).map_err(Error::Name)?;
        let partitions = partitions.clamp(1, MAX_PARTITIONS);
        let mut scope = self.scope(Access::Change).await?;
        let counts = scope.each(|broker| async move { broker.count(topic).await }).await?;
        let mut known = Count::default();
        for (broker, &count) in scope.brokers().iter().zip(&counts) {
            if count.partitions > partitions {
                let (broker, theirs) = (broker.info.address.clone(), count.partitions);
                let differ = PartitionsDiffer { topic: topic.into(), broker, ours: partitions, theirs };
                return Err(Error::Shrinks(Box::new(differ)));
            }
            known.learn(count);
        }
        // A change gets at least version 2. At version 1 it would conflict with a service's declared count instead of
        // overriding it.
        let is_news = |count: &Count| count.version == known.version && count.partitions != partitions;
        let version = known.version.max(1).saturating_add(u64::from(counts.iter().any(is_news)));
        let count = Count { partitions, version };
        let grow = |broker: Broker| async move {
            let has = broker.set_count(topic, count).await?;
            Ok((broker.info.address, has.partitions))
        };
        Ok(Grown { from: known.partitions, brokers: scope.each(grow).await? })
    }

    /// Whether a broker stores a partition count or a retention for the topic, which may have no streams yet.
    #[doc(hidden)]
    pub async fn has_settings(&self, topic: &str) -> Result<bool, Error> {
        check(topic)?;
        let read = |broker: Broker| async move {
            Ok(broker.count(topic).await?.partitions > 0 || broker.versioned_retention(topic).await?.version > 0)
        };
        Ok(self.scope(Access::Read).await?.each(read).await?.contains(&true))
    }
}

impl Broker {
    /// The topic's partition count and its version on this broker.
    pub(super) async fn count(&self, topic: &str) -> Result<Count, Error> {
        self.read(Count::query(topic), Count::read).await
    }

    /// Sets the partition count, and creates every group on the new streams before messages are stored there.
    async fn set_count(&self, topic: &str, count: Count) -> Result<Count, Error> {
        let streams: Vec<Key> = (0..count.partitions).map(|i| key::partition(topic, i)).collect();
        let mut has = Count::default();
        for (keys, args) in registrations(topic, &streams, &count.args()) {
            has = self.eval(Script::Ensure, &keys, args, Count::answered).await?;
        }
        Ok(has)
    }
}

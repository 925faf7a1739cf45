//! Letting a topic grow.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Access, Admin, Broker, check};
use crate::command::{By, Command, Eval};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::op::PartitionsDiffer;
use crate::script::Script;
use crate::topic::MAX_PARTITIONS;
use crate::topic::partitions::{Count, registrations};

/// What came of growing a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grown {
    /// How many partitions it had on the broker that had most.
    pub from: u32,
    /// The brokers that were told, with how many partitions each has now.
    pub brokers: Vec<(Endpoint, u32)>,
}

impl Admin {
    /// Gives a topic more partitions, on every broker that is ready; processes that use it carry the number to the others.
    /// Services notice within ten seconds and a claim period. Most keys have another partition from then on: what was sent
    /// before and after is not in order.
    ///
    /// Asked for as many as there are, it makes sure of the brokers that lag behind.
    ///
    /// # Errors
    ///
    /// [`Error::Shrinks`] when a broker has more, and as [`topics`](Self::topics).
    pub async fn grow(&self, topic: &str, partitions: u32) -> Result<Grown, Error> {
        check(topic)?;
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
        // Never a first word: of two of those neither counts more, and who states less would contradict it.
        let is_news = |count: &Count| count.version == known.version && count.partitions != partitions;
        let version = known.version.max(1).saturating_add(u64::from(counts.iter().any(is_news)));
        let count = Count { partitions, version };
        let grow = |broker: Broker| async move {
            let has = broker.set_count(topic, count).await?;
            Ok((broker.info.address, has.partitions))
        };
        Ok(Grown { from: known.partitions, brokers: scope.each(grow).await? })
    }
}

impl Broker {
    /// What it knows of a topic's number of partitions.
    pub(super) async fn count(&self, topic: &str) -> Result<Count, Error> {
        self.read(Count::query(topic), Count::read).await
    }

    /// Tells it, and gives every group of the topic its place in the new streams before anything is stored there.
    async fn set_count(&self, topic: &str, count: Count) -> Result<Count, Error> {
        let streams: Vec<Key> = (0..count.partitions).map(|i| key::partition(topic, i)).collect();
        let mut has = Count::default();
        for (keys, args) in registrations(topic, &streams, &count.args()) {
            let eval = Eval { script: Script::Ensure, keys, args };
            has = self.read(Command::Eval(eval.into(), By::Sha1), Count::answered).await?;
        }
        Ok(has)
    }
}

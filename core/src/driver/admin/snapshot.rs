//! The fleet snapshot, which metrics, `flota doctor` and the dashboard read.
//!
//! `inventory` finds a broker's keys, `shard` reads them, and `merge` sums the brokers' shards. `monitor` adds the
//! server figures and everything that needs an earlier snapshot.

mod attendance;
mod inventory;
mod merge;
mod model;
mod monitor;
mod rates;
mod reader;
mod requests;
mod server;
mod shard;
mod tenants;
mod topic;

use alloc::vec::Vec;

use self::inventory::TopicKeys;
pub use self::model::{
    BrokerSnapshot, BrokerState, Counts, GroupSnapshot, PartitionGroupSnapshot, PartitionSnapshot, ShardSnapshot,
    Snapshot, TenantSnapshot, TopicKind, TopicSnapshot,
};
pub use self::monitor::Monitor;
pub(super) use self::reader::Reader;
pub(super) use self::requests::Requests;
use self::shard::Shard;
use super::{Access, Admin, Broker, check};
use crate::driver::client::Error;
use crate::key;
use crate::list::ListSpec;

impl Admin {
    /// Reads the state of the whole fleet. To poll it, use a [`monitor`](Self::monitor).
    ///
    /// A broker that cannot be read is reported as [unavailable](BrokerState::Unavailable), even if it is the only one.
    /// The call waits for discovery and for first connection attempts, but not for `timing.send_init`.
    ///
    /// A snapshot takes five `SCAN` passes, about seven commands per topic and four per partition with one group,
    /// pipelined on one connection per broker. The smallest ACL user is enough, but memory figures need `INFO` and
    /// connected consumers need `CLIENT LIST`. A broker that stops responding delays one snapshot by `timing.response`.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// for topic in client.admin().snapshot().await?.topics {
    ///     for group in &topic.groups {
    ///         println!("{}/{}: {} messages to handle", topic.name, group.name, group.backlog);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Stopped`] if the client is closed.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        Monitor::once(self).await
    }

    /// Reads one topic, or all topics for `None`, sorted by name. The result has more figures than that of
    /// [`topics`](Self::topics). A topic that has registered groups but no data is returned without shards.
    ///
    /// # Errors
    ///
    /// As [`topics`](Self::topics).
    pub async fn topic_snapshots(&self, topic: Option<&str>) -> Result<Vec<TopicSnapshot>, Error> {
        topic.map_or(Ok(()), check)?;
        let read = |reader: Reader| async move {
            let keys = match topic {
                Some(name) => [(name.into(), TopicKeys::with(reader.broker().partitions(name).await?))].into(),
                None => TopicKeys::scan(reader.broker()).await?,
            };
            reader.topics(&keys).await
        };
        self.merged(read).await
    }

    /// Like [`channels`](Self::channels), but returns snapshots.
    ///
    /// # Errors
    ///
    /// As [`topics`](Self::topics).
    pub async fn channel_snapshots(&self, channel: Option<&str>) -> Result<Vec<TopicSnapshot>, Error> {
        channel.map_or(Ok(()), check)?;
        let read = |reader: Reader| async move {
            let streams = match channel {
                Some(name) => reader.broker().existing(&[key::broadcast(name)], "stream").await?,
                None => reader.broker().keys(key::broadcast("*").as_str(), "stream").await?,
            };
            reader.channels(&streams).await
        };
        self.merged(read).await
    }

    /// Like [`queues`](Self::queues), but returns snapshots.
    ///
    /// # Errors
    ///
    /// As [`queues`](Self::queues).
    pub async fn queue_snapshots(&self, prefix: &str, queue: Option<&str>) -> Result<Vec<TopicSnapshot>, Error> {
        let list = &*ListSpec::new(prefix, queue.unwrap_or("any")).map_err(Error::ListName)?;
        let read = |reader: Reader| async move {
            let broker = reader.broker();
            let counts = match queue {
                Some(_) => broker.queue(prefix, list).await?,
                None => broker.queues(&broker.queue_keys(prefix).await?).await?,
            };
            reader.queues(prefix, counts).await
        };
        self.merged(read).await
    }

    /// Runs `read` on the available brokers and sums their shards.
    async fn merged<F>(&self, read: impl Fn(Reader) -> F) -> Result<Vec<TopicSnapshot>, Error>
    where
        F: Future<Output = Result<Vec<Shard>, Error>>,
    {
        let mut scope = self.scope(Access::Read).await?;
        let read = &read;
        let read_broker = |broker: Broker| async move {
            let draining = broker.is_draining().await?;
            let mut shards = read(Reader::new(broker).await?).await?;
            shards.iter_mut().for_each(|shard| shard.set_draining(draining));
            Ok(shards)
        };
        let shards = scope.each(read_broker).await?;
        Ok(merge::topics(shards.into_iter().flatten(), scope.is_partial()))
    }
}

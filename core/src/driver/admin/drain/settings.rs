//! Copying the settings of topics from a draining broker to the others.
//!
//! Running services spread a topic's settings to every broker. Those of an idle topic may exist only on the broker that is
//! being removed.

use alloc::vec::Vec;

use bytes::Bytes;

use super::inventory::Inventory;
use super::targets::Targets;
use super::{Broker, Drain};
use crate::command::Arg;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{parse, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::reply::{Reply, View};
use crate::script::Script;
use crate::topic::partitions::registrations;
use crate::topic::retention::YOUNG_MS;

impl Drain {
    /// Copies the groups, pauses, partition count and retention of every topic to the other brokers, unless theirs are
    /// newer. Call it once before the broker is removed, so that a group without running consumers still gets later messages.
    ///
    /// # Errors
    ///
    /// [`Error::LastBroker`] if there is no other broker, and when a broker does not respond. It is safe to repeat.
    pub async fn copy_topic_settings(&self) -> Result<(), Error> {
        let source = &self.source().await?;
        let targets = Targets::find(self, source).await?;
        let inventory = &Inventory::take(source, &self.prefixes, source.now_ms().await?).await?;
        let copy = |target: Broker| async move {
            for topic in inventory.topics.keys() {
                source.introduce(topic, &target).await?;
                source.copy_retention(topic, &target).await?;
            }
            Ok(())
        };
        join_all(targets.brokers().map(copy).collect()).await.into_iter().collect()
    }
}

impl Broker {
    /// Registers a topic and its groups on another broker, as a producer does.
    pub(super) async fn introduce(&self, topic: &str, to: &Self) -> Result<(), Error> {
        let groups = key::groups(topic);
        let count = self.count(topic).await?;
        let pairs = |reply: &Reply| {
            Some(reply.view().pairs()?.flat_map(|(group, entry)| [group, entry]).filter_map(View::slice).collect())
        };
        let registry: Vec<Bytes> = self.read(words(["HGETALL", groups.as_str()]), pairs).await?;
        let streams: Vec<Key> = (0..count.used()).map(|i| key::partition(topic, i)).collect();
        let args: Vec<Arg> = count.args().into_iter().chain(registry.into_iter().map(Arg::Bytes)).collect();
        for (keys, args) in registrations(topic, &streams, &args) {
            to.eval(Script::Ensure, &keys, args, parse::any).await?;
        }
        Ok(())
    }

    async fn copy_retention(&self, topic: &str, to: &Self) -> Result<(), Error> {
        let versioned = self.versioned_retention(topic).await?;
        if versioned.version == 0 {
            return Ok(());
        }
        // Without a stream, the script only stores the retention.
        let store = versioned.trim_partition(topic, key::nothing(), YOUNG_MS);
        to.eval(store.script, &store.keys, store.args, parse::any).await
    }
}

//! Reading and overriding a topic's retention policy.

use alloc::vec::Vec;

use super::{Access, Admin, Broker, check, words};
use crate::command::{By, Command, Eval};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key;
use crate::op::Retention;
use crate::reply::{Reply, View};
use crate::script::Script;
use crate::topic::retention::{LIMIT, Trimmed, VersionedRetention, YOUNG_MS};

/// The result of [`Admin::retain`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retained {
    /// The brokers that were updated.
    pub brokers: Vec<Endpoint>,
    /// The number of messages deleted immediately.
    pub removed: u64,
    /// The part of `removed` that some group had not yet processed.
    pub dropped: u64,
}

impl Admin {
    /// Returns the topic's retention policy on each ready broker. `None` means that no policy was set, which is
    /// equivalent to [`Retention::acked`]. An adopted stream has [`Retention::forever`] in that case.
    ///
    /// # Errors
    ///
    /// As [`topics`](Self::topics).
    pub async fn retention(&self, topic: &str) -> Result<Vec<(Endpoint, Option<Retention>)>, Error> {
        check(topic)?;
        let read = |broker: Broker| async move {
            let versioned = broker.versioned_retention(topic).await?;
            Ok((broker.info.address, (versioned != VersionedRetention::default()).then_some(versioned.retention)))
        };
        self.scope(Access::Read).await?.each(read).await
    }

    /// Sets the topic's retention policy on every ready broker, overriding any policy that services set. Clients that
    /// trim the topic copy it to the other brokers.
    ///
    /// Messages over the limit are deleted immediately, even if unprocessed. [`preview_retain`](Self::preview_retain)
    /// counts them without deleting.
    ///
    /// # Errors
    ///
    /// As [`topics`](Self::topics). Brokers that were already updated keep the new policy, so repeat the call.
    pub async fn retain(&self, topic: &str, retention: Retention) -> Result<Retained, Error> {
        check(topic)?;
        let mut scope = self.scope(Access::Change).await?;
        let retentions = scope.each(|broker| async move { broker.versioned_retention(topic).await }).await?;
        let version = retentions.iter().fold(1, |version, versioned| versioned.version.max(version));
        // Services use version 1, so this overrides them.
        let versioned = VersionedRetention { version: version.saturating_add(1), retention };
        let trim = |broker: Broker| async move {
            let mut part = Retained::default();
            for partition in 0..broker.count(topic).await?.used() {
                broker.trim(topic, partition, versioned, &mut part).await?;
            }
            Ok((broker.info.address, part))
        };
        let mut result = Retained::default();
        for (address, part) in scope.each(trim).await? {
            result.brokers.push(address);
            result.removed = result.removed.saturating_add(part.removed);
            result.dropped = result.dropped.saturating_add(part.dropped);
        }
        Ok(result)
    }
}

impl Broker {
    pub(super) async fn versioned_retention(&self, topic: &str) -> Result<VersionedRetention, Error> {
        let meta = key::meta(topic);
        let read = |reply: &Reply| match reply.view() {
            nothing if nothing.is_nil() => Some(VersionedRetention::unset(topic)),
            word => View::as_str(word).and_then(VersionedRetention::parse),
        };
        self.read(words(["HGET", meta.as_str(), "retention"]), read).await
    }

    async fn trim(
        &self,
        topic: &str,
        partition: u32,
        rule: VersionedRetention,
        result: &mut Retained,
    ) -> Result<(), Error> {
        let keys = [key::partition(topic, partition), key::groups(topic), key::meta(topic)];
        let eval =
            alloc::sync::Arc::new(Eval { script: Script::Trim, keys: keys.into(), args: rule.args(LIMIT, YOUNG_MS) });
        loop {
            let reply = self.admin.client.command(self.info.id, Command::Eval(eval.clone(), By::Sha1)).await?;
            let trimmed = Trimmed::read(reply.view(), &mut VersionedRetention::default());
            if let Trimmed::Removed { entries, dropped, .. } = trimmed {
                result.removed = result.removed.saturating_add(entries);
                result.dropped = result.dropped.saturating_add(dropped);
            }
            if !trimmed.is_unfinished() {
                return Ok(());
            }
        }
    }
}

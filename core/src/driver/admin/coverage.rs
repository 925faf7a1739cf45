//! The record of unavailable brokers and capped figures behind admin results.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Admin;
use crate::config::Endpoint;

/// Describes how complete the results of admin calls were. Returned by [`Admin::take_coverage`].
///
/// ```
/// # use flota_core::driver::{Client, Error};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let admin = client.admin();
/// let groups = admin.groups("orders").await?;
/// let coverage = admin.take_coverage();
/// for status in groups {
///     let more = if coverage.lag_is_lower_bound("orders", Some(&status.group)) { "+" } else { "" };
///     println!("{}: {}{more}", status.group, status.lag);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// Address and cause, sorted by the address as text.
    unavailable: BTreeMap<String, (Endpoint, String)>,
    /// The brokers on which counting stopped early, by topic, then by group and partition.
    capped: BTreeMap<String, BTreeMap<(String, u32), Vec<Endpoint>>>,
    /// The list queues whose messages in flight were not counted one by one.
    estimated: BTreeSet<String>,
}

impl Coverage {
    /// Whether a member of the fleet was unavailable, so that reads omit it and changes may have missed it.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        !self.unavailable.is_empty()
    }

    /// The unavailable members, each with the cause.
    pub fn unavailable(&self) -> impl Iterator<Item = (&Endpoint, &str)> {
        self.unavailable.values().map(|(broker, cause)| (broker, cause.as_str()))
    }

    /// Whether the total lag of a topic, or of one of its groups, may be higher than reported, because counting was capped
    /// or a broker was unavailable.
    #[must_use]
    pub fn lag_is_lower_bound(&self, topic: &str, group: Option<&str>) -> bool {
        let mut capped = self.capped.get(topic).into_iter().flat_map(BTreeMap::keys);
        self.is_partial() || capped.any(|(name, _)| group.is_none_or(|group| group == name))
    }

    /// Whether counting was capped for one [`GroupReport::lag`](super::GroupReport::lag).
    #[must_use]
    pub fn lag_is_capped(&self, topic: &str, group: &str, broker: &Endpoint, partition: u32) -> bool {
        let brokers = self.capped.get(topic).and_then(|capped| capped.get(&(group.into(), partition)));
        brokers.is_some_and(|brokers| brokers.contains(broker))
    }

    /// Whether the pending count of a list queue is an estimate, because a broker has too many keys to search. It then
    /// comes from the heartbeats of Flota's consumers: it may be 10 s old, and may omit the messages in flight at
    /// `@imqueue/core` workers and at earlier versions of Flota.
    #[must_use]
    pub fn pending_is_estimate(&self, queue: &str) -> bool {
        self.estimated.contains(queue)
    }

    pub(super) fn add_estimated(&mut self, queue: &str) {
        self.estimated.insert(queue.into());
    }

    pub(super) fn add_unavailable(&mut self, broker: &Endpoint, cause: &str) {
        self.unavailable.insert(broker.to_string(), (broker.clone(), cause.into()));
    }

    pub(super) fn add_capped(&mut self, topic: &str, group: &str, broker: &Endpoint, partition: u32) {
        let brokers = self.capped.entry(topic.into()).or_default().entry((group.into(), partition)).or_default();
        if !brokers.contains(broker) {
            brokers.push(broker.clone());
        }
    }
}

impl Admin {
    /// Returns and resets the coverage of the calls made through this handle.
    ///
    /// Clones of the handle share the record, as do the tails, sweeps and drains it started. To tell concurrent calls apart,
    /// give each its own [`Client::admin`](crate::driver::Client::admin).
    #[must_use]
    pub fn take_coverage(&self) -> Coverage {
        core::mem::take(&mut *self.coverage.lock())
    }

    /// Makes calls that missed a broker return their partial result, without an error or a diagnostic. The caller must
    /// check [`take_coverage`](Self::take_coverage). A call that reaches no broker still fails.
    #[must_use]
    pub fn allow_partial(self) -> Self {
        Self { allows_partial: true, ..self }
    }
}

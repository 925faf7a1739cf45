//! Reads which tenants wait in a group's tenant queues, and which groups wait for a limit.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use bytes::Bytes;

use super::model::{PartitionGroupSnapshot, PartitionSnapshot, TenantSnapshot};
use super::reader::Reader;
use super::shard::Shard;
use super::topic::IN_FLIGHT;
use crate::driver::admin::pipeline::try_all;
use crate::driver::admin::{parse, word, words};
use crate::driver::client::Error;
use crate::key;
use crate::name::is_name;
use crate::reply::{Reply, View};
use crate::script::Lua;

/// The tenants that are read in each index, and those that a group lists.
const READ: usize = 100;
const LISTED: usize = 10;

impl Reader {
    /// Adds the largest tenants and the throttled messages of each group. Those of a shared group go to one partition.
    pub(super) async fn add_tenants(&self, topic: &str, partitions: &mut [PartitionSnapshot]) -> Result<(), Error> {
        let mut by_group: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for PartitionSnapshot { partition, groups, .. } in partitions {
            for part in groups.iter_mut().filter(|part| part.waiting > 0 && is_name(&part.group)) {
                by_group.entry(part.group.clone()).or_default().push((*partition, part));
            }
        }
        for mut parts in by_group.into_values() {
            let waiting = parts.iter().map(|(_, part)| part.waiting).fold(0, u64::saturating_add);
            self.read_index(topic, word("all"), waiting, parts[0].1).await?;
            if parts[0].1.tenants.is_empty() {
                let reads = parts.into_iter().map(|(number, of)| self.read_index(topic, word(number), of.waiting, of));
                try_all(reads.collect(), IN_FLIGHT).await?;
            }
        }
        Ok(())
    }

    async fn read_index(
        &self,
        topic: &str,
        index: Bytes,
        waiting: u64,
        figures: &mut PartitionGroupSnapshot,
    ) -> Result<(), Error> {
        let keys = [key::tenants(topic, &figures.group), key::partition(topic, 0)];
        let tenant = |view: View<'_>| {
            let mut parts = view.items()?;
            Some(TenantSnapshot {
                name: String::from_utf8_lossy(parts.next()?.as_bytes()?).into(),
                // The queues still list the entries that a drain or a consumer without them has claimed.
                waiting: parse::unsigned(parts.next()?)?.min(waiting),
                is_throttled: parts.next()?.as_int()? == 1,
                oldest_ms: parse::unsigned(parts.next()?),
            })
        };
        let tenants = |reply: &Reply| reply.view().items()?.map(tenant).collect();
        let script = Lua::Tenants.call(&keys, [word(topic), word(&figures.group), index, word(READ), word(2 * LISTED)]);
        figures.tenants = self.optional("EVAL", script, tenants).await?.unwrap_or_default();
        figures.throttled = throttled(&figures.tenants, waiting);
        Ok(())
    }

    /// Notes the groups that have reached a limit for all tenants in `shards`, which are sorted by name.
    pub(super) async fn add_throttled_groups(&self, shards: &mut [Shard]) -> Result<(), Error> {
        if shards.iter().all(|shard| shard.consumers.is_empty()) {
            return Ok(());
        }
        let read = words(["ZRANGEBYSCORE", key::THROTTLED, &format!("{}", self.now_ms()), "+inf"]);
        let reply = self.optional("ZRANGEBYSCORE", read, |reply| Some(reply.clone())).await?;
        let marks = reply.iter().filter_map(|reply| reply.view().items()).flatten();
        for (topic, group) in marks.filter_map(|mark| mark.as_str()?.split_once(' ')) {
            if let Ok(at) = shards.binary_search_by(|shard| shard.name.as_str().cmp(topic)) {
                shards[at].throttled.insert(group.into());
            }
        }
        Ok(())
    }
}

/// How many of `waiting` entries are of throttled tenants. Those beyond the `largest` are taken to be like their smaller half.
fn throttled(largest: &[TenantSnapshot], waiting: u64) -> u64 {
    let sum = |is_throttled| {
        let kind = largest.iter().filter(move |tenant| tenant.is_throttled == is_throttled);
        kind.map(|tenant| tenant.waiting).fold(0, u64::saturating_add)
    };
    let others = waiting.saturating_sub(sum(true)).saturating_sub(sum(false));
    let share = largest.iter().skip(READ / 2).filter(|tenant| tenant.is_throttled).count() as u64;
    sum(true).saturating_add(others.saturating_mul(share) / (READ / 2) as u64).min(waiting)
}

/// Sums the parts of each tenant, and returns the largest tenants.
pub(super) fn largest(parts: Vec<TenantSnapshot>) -> Vec<TenantSnapshot> {
    let mut by_name: BTreeMap<String, TenantSnapshot> = BTreeMap::new();
    for part in parts {
        let sum = by_name.entry(part.name.clone()).or_insert_with(|| TenantSnapshot { waiting: 0, ..part.clone() });
        sum.waiting = sum.waiting.saturating_add(part.waiting);
        sum.is_throttled |= part.is_throttled;
        sum.oldest_ms = sum.oldest_ms.max(part.oldest_ms);
    }
    let mut tenants: Vec<_> = by_name.into_values().collect();
    tenants.sort_by_key(|tenant| Reverse(tenant.waiting));
    tenants.truncate(LISTED);
    tenants
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_that_were_not_read_count_like_the_smaller_of_those_that_were() {
        let tenant = |is_throttled| TenantSnapshot { name: String::new(), waiting: 10, is_throttled, oldest_ms: None };
        let first = |count| (0..READ).map(|rank| tenant(rank < count)).collect::<Vec<_>>();
        assert_eq!([1, 75, 100].map(|count| throttled(&first(count), 5_000)), [10, 2_750, 5_000]);
    }
}

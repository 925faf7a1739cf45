//! Tracks the owners of exclusive partitions from the broker's own record, which is what the scripts compare with.

use std::collections::BTreeMap;

use bytes::Bytes;
use flota_core::key::{parse_partition, parse_retry_stream};

use super::hands::{Spot, Who};
use crate::broker::Change;
use crate::plan::{Exclusive, Plan};
use crate::seen::{Host, Seen, What};

/// The current owner of every exclusive partition.
#[derive(Debug, Default)]
pub struct Owners {
    /// The mode of each exclusive group, by topic and group number.
    exclusive: BTreeMap<(u8, u8), Exclusive>,
    /// The owner of each partition, by broker and the key of the owners hash.
    owned: BTreeMap<(u32, Bytes), BTreeMap<u32, Owner>>,
    /// The owner and partition that the last observation ended.
    gone: Option<(Owner, u32)>,
}

/// The owner of an exclusive partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The consumer that owns the partition.
    pub who: Who,
    /// The fencing token of the lease.
    pub token: u64,
    /// The time at which the broker recorded this owner.
    pub since: u64,
}

impl Owners {
    pub(crate) fn new(plan: &Plan) -> Self {
        let consumes = plan.services.iter().flat_map(|service| &service.consumes);
        let exclusive = consumes.filter_map(|of| Some(((of.topic, of.group), of.exclusive?))).collect();
        Self { exclusive, owned: BTreeMap::new(), gone: None }
    }

    /// Returns a group's mode, if it uses exclusive partitions.
    #[must_use]
    pub fn mode(&self, topic: u8, group: u8) -> Option<Exclusive> {
        self.exclusive.get(&(topic, group)).copied()
    }

    /// Like [`mode`](Self::mode), with the topic taken from the key of a stream.
    #[must_use]
    pub fn mode_of(&self, stream: &[u8], group: u8) -> Option<Exclusive> {
        if self.exclusive.is_empty() {
            return None;
        }
        self.mode(partition_of(stream)?.0, group)
    }

    /// Returns the owner of the partition that an entry or its retry belongs to.
    #[must_use]
    pub fn at(&self, spot: &Spot, group: u8) -> Option<&Owner> {
        let (topic, partition) = partition_of(&spot.key)?;
        self.of(spot.broker, topic, group)?.get(&partition)
    }

    /// Returns the time at which a consumer acquired the oldest partition that it owns on a broker, or `None` if it
    /// owns none.
    #[must_use]
    pub fn since(&self, broker: u32, topic: u8, group: u8, who: Who) -> Option<u64> {
        self.owned_by(broker, topic, group, who).map(|(_, owner)| owner.since).min()
    }

    /// Returns the partitions that a consumer owns on a broker.
    pub(super) fn owned_by(&self, broker: u32, topic: u8, group: u8, who: Who) -> impl Iterator<Item = (u32, &Owner)> {
        let owned = self.of(broker, topic, group).into_iter().flatten();
        owned.filter(move |(_, owner)| owner.who == who).map(|(partition, owner)| (*partition, owner))
    }

    /// Returns the highest token of any current owner on a broker, or 0 if there is none.
    #[must_use]
    pub fn newest(&self, broker: u32) -> u64 {
        let here = self.owned.iter().filter(|((of, _), _)| *of == broker);
        here.flat_map(|(_, owned)| owned.values()).map(|owner| owner.token).max().unwrap_or(0)
    }

    fn of(&self, broker: u32, topic: u8, group: u8) -> Option<&BTreeMap<u32, Owner>> {
        let key = flota_core::key::owners(&Plan::topic(topic), &Plan::group(group));
        self.owned.get(&(broker, Bytes::copy_from_slice(key.as_str().as_bytes())))
    }

    /// Returns the owner and partition whose ownership the last observation ended.
    #[must_use]
    pub fn gone(&self) -> Option<(Owner, u32)> {
        self.gone
    }

    pub(crate) fn see(&mut self, seen: &Seen) {
        self.gone = None;
        let (Host::Broker(broker), What::Changed(change)) = (seen.host, &seen.what) else { return };
        match &**change {
            Change::Field { key, field, value } if is_owners(key) => {
                let Some(partition) = std::str::from_utf8(field).ok().and_then(|number| number.parse().ok()) else {
                    return;
                };
                let owned = self.owned.entry((broker, key.clone())).or_default();
                let before = match value.as_ref().and_then(|value| read(value)) {
                    Some((token, who)) => owned.insert(partition, Owner { who, token, since: seen.at }),
                    None => owned.remove(&partition),
                };
                self.gone = before.map(|before| (before, partition));
            }
            Change::HashGone { key } if is_owners(key) => drop(self.owned.remove(&(broker, key.clone()))),
            _ => {}
        }
    }
}

fn is_owners(key: &[u8]) -> bool {
    key.starts_with(b"streaming:mq:lease:") && key.ends_with(b":own")
}

/// Parses a value of the form `token name`.
fn read(value: &[u8]) -> Option<(u64, Who)> {
    let (token, name) = std::str::from_utf8(value).ok()?.split_once(' ')?;
    Some((token.parse().ok()?, Who::named(name.as_bytes())?))
}

/// Returns the topic and partition numbers of a partition's stream or retry stream.
pub(super) fn partition_of(stream: &[u8]) -> Option<(u8, u32)> {
    let key = std::str::from_utf8(stream).ok()?;
    let (topic, partition) =
        parse_partition(key).or(parse_retry_stream(key).map(|(topic, number, _)| (topic, number)))?;
    Some((topic.strip_prefix('t')?.parse().ok()?, partition))
}

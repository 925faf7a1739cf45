//! The settings of the scenario `planned`: replicas at their own addresses, failovers and retired brokers.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Work;

/// Further settings of a run with planned operations. The disks of a broker are deleted once its drain has succeeded.
///
/// [`Plan::brokers`](super::Plan::brokers) lists *servers* in such a run. A broker is named by its first primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Planned {
    pub(crate) pairs: Vec<Pair>,
    pub(crate) failovers: Vec<Failover>,
    /// How long a write takes to reach a replica, in microseconds.
    pub(crate) lag_us: u64,
    /// The brokers that are drained by hand, even if the other drains are for shutdown.
    pub(crate) by_hand: Vec<u32>,
    /// How long a drained broker keeps running, in milliseconds.
    pub(crate) linger_ms: u64,
}

/// A broker with a replica. Both servers need [`Persistence::EverySecond`](super::Persistence::EverySecond), which keeps
/// the write log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pair {
    pub(crate) broker: u32,
    pub(crate) replica: u32,
    /// Whether the broker has a second replica, which only answers `WAIT`.
    pub(crate) has_second: bool,
}

/// A `SENTINEL FAILOVER`. It is skipped if the replica is not synchronised, or if the broker has been drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failover {
    pub(crate) broker: u32,
    /// The time of the promotion, in milliseconds.
    pub(crate) at_ms: u64,
    /// How long the second replica still follows the old primary, in milliseconds.
    pub(crate) second_stays_ms: u64,
    /// The time until the old primary is demoted, in milliseconds.
    pub(crate) for_ms: u64,
}

impl Planned {
    /// The topic whose groups deduplicate. The key of its messages is an idempotency key.
    pub(crate) const DEDUPLICATED: u8 = 3;

    /// The idempotency key of a message, if it has one.
    pub(crate) fn idempotency_key(work: &Work) -> Option<u8> {
        work.key.filter(|_| work.topic == Self::DEDUPLICATED)
    }

    pub(crate) fn pair_of(&self, server: u32) -> Option<&Pair> {
        self.pairs.iter().find(|pair| pair.broker == server || pair.replica == server)
    }

    pub(crate) fn broker_of(&self, server: u32) -> u32 {
        self.pair_of(server).map_or(server, |pair| pair.broker)
    }

    /// The true times of the writes that a failover can discard, in microseconds.
    pub(crate) fn at_risk(&self, failover: &Failover) -> RangeInclusive<u64> {
        (failover.at_ms * 1_000).saturating_sub(self.lag_us)..=(failover.at_ms + failover.for_ms) * 1_000
    }
}

//! Relates replicas to their primaries, so that a healthy replica does not count as an outage.
//!
//! A replica is never read or written. It is dialled until it is promoted, and its store then counts as moved. A primary
//! that has been replaced counts as a replica of its successor.
//!
//! A listed replica is dialled once or twice a second, also while it is down or answers with an error such as
//! `MASTERDOWN`. While its primary is ready it causes no warning, and admin calls neither count it nor miss it.
//!
//! The manual's minimum for Sentinel's `down-after-milliseconds` was measured with a primary that restarts as a replica
//! before the failover. At 4000, Sentinel promoted the other server after 30 to 34 s. At 3000 it did so in one of two
//! runs, and at 2000 never, because it rejects that server as disconnected for too long.

use super::Engine;
use crate::effect::Replica;
use crate::id::BrokerId;
use crate::output::{Unready, UnreadyReason};

impl Engine {
    /// Whether a broker is a replica or a replaced primary, and a ready primary serves its store.
    #[cfg(feature = "std")]
    pub(crate) fn is_spare(&self, broker: &super::BrokerView<'_>) -> bool {
        broker.unready.is_some_and(|why| why.reason == UnreadyReason::Replica) && self.has_ready_primary(broker.id)
    }

    /// Starts checking that no failover has overtaken the sends that are confirmed so far.
    #[cfg(feature = "std")]
    pub(crate) fn verify_sends(&mut self, now: crate::time::Now) {
        self.with(now, |engine, _| {
            let (producer, mut cx) = engine.lend_producer();
            producer.verify_sends(&mut cx);
        });
    }

    #[cfg(feature = "std")]
    pub(crate) fn is_verifying_sends(&self, now: crate::time::Mono) -> bool {
        self.producer.is_verifying(now)
    }

    /// The numbers of repeated and of possibly lost sends since the start.
    #[cfg(feature = "std")]
    pub(crate) fn doubtful_sends(&self) -> (u64, u64) {
        self.producer.doubtful_sends()
    }

    /// Whether a broker is unready for a reason that needs no operator. An announcer waits beside a replica by design.
    pub(super) fn is_standing_by(&self, broker: BrokerId, why: &Unready) -> bool {
        why.reason == UnreadyReason::Replica && (self.announcer.is_some() || self.has_ready_primary(broker))
    }

    pub(super) fn on_replica(&mut self, broker: BrokerId, replica: Replica) {
        let primary = self.ready_primary(&replica).and_then(|primary| self.brokers.links.facts(primary));
        let primary = primary.map(|facts| (facts.store.clone(), facts.lineage.clone()));
        let (producer, mut cx) = self.lend_producer();
        producer.on_replica(broker, &replica, &mut cx);
        if let Some((store, lineage)) = primary {
            producer.follow_successor(&store, &lineage, None, &mut cx);
        }
        self.brokers.fleet.on_replica(broker, replica);
        // A demoted primary discards its own writes, so it is no longer a clone.
        let (duplicates, mut cx) = self.lend_duplicates();
        duplicates.forget(broker, &mut cx);
    }

    /// Ends the reported outage of a departed broker whose store is served by another one.
    pub(super) fn report_successor(&mut self, broker: BrokerId) {
        if let Some(successor) = self.brokers.duplicates.successor(broker).cloned() {
            let (stalls, mut cx) = self.lend_stalls();
            stalls.on_replaced(broker, &successor, &mut cx);
        }
    }

    fn has_ready_primary(&self, broker: BrokerId) -> bool {
        self.brokers.fleet.replica(broker).is_some_and(|replica| self.ready_primary(replica).is_some())
    }

    fn ready_primary(&self, replica: &Replica) -> Option<BrokerId> {
        let links = &self.brokers.links;
        self.brokers
            .fleet
            .iter()
            .filter(|(id, _)| links.is_ready(*id))
            .find(|(id, member)| links.facts(*id).is_some_and(|facts| replica.follows(member.address(), &facts.store)))
            .map(|(id, _)| id)
    }
}

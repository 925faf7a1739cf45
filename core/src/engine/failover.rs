//! Relates replicas to their primaries, so that a healthy replica does not count as an outage.
//!
//! A replica is never read or written. It is dialled until it is promoted, and its store then counts as moved. A primary
//! that has been replaced counts as a replica of its successor.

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

    /// Whether a broker is unready for a reason that needs no operator. An announcer waits beside a replica by design.
    pub(super) fn is_standing_by(&self, broker: BrokerId, why: &Unready) -> bool {
        why.reason == UnreadyReason::Replica && (self.announcer.is_some() || self.has_ready_primary(broker))
    }

    pub(super) fn on_replica(&mut self, broker: BrokerId, replica: Replica) {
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
        let Some(replica) = self.brokers.fleet.replica(broker) else { return false };
        let links = &self.brokers.links;
        self.brokers
            .fleet
            .iter()
            .filter(|(id, _)| links.is_ready(*id))
            .any(|(id, member)| links.facts(id).is_some_and(|facts| replica.follows(member.address(), &facts.store)))
    }
}

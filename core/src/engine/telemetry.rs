//! The engine's support for the driver's metrics and spans.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::Engine;
use crate::id::{CallId, DeliveryId, SubId};
use crate::machine::consumer::JobOutcome;
#[cfg(feature = "metrics")]
use crate::session::{Holdings, Tally};
use crate::topic::Trace;

impl Engine {
    /// Adds a trace context to a call's request. Call it directly after [`ask`](Self::ask), before polling for output.
    pub(crate) fn set_call_trace(&mut self, call: CallId, trace: Box<Trace>) {
        self.caller.set_trace(call, trace);
    }

    /// Makes a new topic subscription add to [`outcomes`](Self::outcomes).
    pub(crate) fn report_outcomes(&mut self, sub: SubId, has_tasks: bool) {
        self.consumers.report_outcomes(sub, has_tasks);
    }

    /// Sets the duration in the outcome of a delivery.
    pub(crate) fn set_duration(&mut self, delivery: DeliveryId, duration: Duration) {
        self.consumers.set_duration(delivery, duration);
    }

    /// The outcomes that brokers have confirmed. The caller removes them.
    #[inline]
    pub(crate) fn outcomes(&mut self) -> &mut Vec<JobOutcome> {
        self.consumers.outcomes()
    }

    /// Whether a broker is ready and neither full nor draining.
    #[cfg(feature = "metrics")]
    pub(crate) fn accepts_sends(&self, broker: &super::BrokerView<'_>) -> bool {
        let is_closed = self.brokers.placement.is_memory_full(broker.id) || self.brokers.draining.is_marked(broker.id);
        broker.ready && !broker.leaving && !is_closed
    }

    /// Whether this is an announcer whose server is a replica. It waits for a promotion by design, so it lacks no broker.
    #[cfg(feature = "metrics")]
    pub(crate) fn announces_replica(&self, broker: &super::BrokerView<'_>) -> bool {
        self.announcer.is_some() && broker.unready.is_some_and(|why| self.is_standing_by(broker.id, why))
    }

    /// Starts counting the outcomes of a subscription.
    #[cfg(feature = "metrics")]
    pub(crate) fn start_tally(&mut self, sub: SubId) -> Tally {
        let tally = Tally::enabled();
        let slot = self.consumers.tally_mut(sub).or(self.lists.tally_mut(sub)).or(self.servers.tally_mut(sub));
        slot.into_iter().for_each(|slot| *slot = tally.clone());
        tally
    }

    /// The messages in flight and the leases of a subscription. Both are 0 after it has ended.
    #[cfg(feature = "metrics")]
    pub(crate) fn holdings(&self, sub: SubId) -> Holdings {
        let without_leases = || {
            let in_flight = self.lists.in_flight_of(sub).or(self.servers.in_flight_of(sub));
            Holdings { in_flight: in_flight.unwrap_or(0), leases: 0 }
        };
        self.consumers.holdings(sub).unwrap_or_else(without_leases)
    }
}

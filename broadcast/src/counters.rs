//! A subscription's series in the `metrics` facade (feature `metrics`).

use metrics::{Counter, counter, describe_counter};

const DISCARDED: &str = "flota_broadcast_discarded_total";
const GAPS: &str = "flota_broadcast_gaps_total";

pub(crate) struct Counters {
    discarded: Counter,
    gaps: Counter,
}

impl Counters {
    /// Registers both series at 0, so that a query for their increase sees the first event.
    pub(crate) fn new(channel: &str) -> Self {
        describe_counter!(DISCARDED, "Broadcast messages discarded after a failed handler or invalid JSON.");
        describe_counter!(GAPS, "Times that a broadcast subscriber may have missed messages.");
        let labels = [("channel", channel.to_owned())];
        Self { discarded: counter!(DISCARDED, &labels), gaps: counter!(GAPS, &labels) }
    }

    pub(crate) fn count_discarded(&self) {
        self.discarded.increment(1);
    }

    pub(crate) fn count_gap(&self) {
        self.gaps.increment(1);
    }
}

//! The settings of a run in which workers have trouble of their own.

use serde::{Deserialize, Serialize};

use super::{Consume, Fate, Plan};

/// The trouble of a run's workers. No message may be dead-lettered for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Workers {
    /// Until the faults heal, each consumer with [`Self::BROKEN_US`] fails every message. Needs full fidelity.
    Broken,
    /// Workers restart while they run long jobs.
    Restarts,
    /// A broker is down for longer than `claim_idle_ms` while workers run long jobs.
    Outage,
}

impl Workers {
    /// The `handler_us` that marks a broken consumer. Unlike an index, it survives the shrinking of a plan.
    pub(crate) const BROKEN_US: u64 = 1;
    /// The fate of a message that crashes every worker.
    pub(crate) const POISON: Fate = Fate::Crash(u8::MAX);

    /// Whether a consumer fails every message at the true time `at_us`. It never does so without a healthy one beside it.
    pub(crate) fn breaks(self, consume: &Consume, plan: &Plan, at_us: u64) -> bool {
        let is_marked = |consume: &Consume| consume.handler_us == Self::BROKEN_US;
        self == Self::Broken
            && is_marked(consume)
            && at_us < plan.heal_at_ms * 1_000
            && !plan.services.iter().flat_map(|service| &service.consumes).all(is_marked)
    }
}

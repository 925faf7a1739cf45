//! The part of the scenario `swarm` that needs [`Extensions`](crate::plan::Extensions).

use super::Scenario;
use crate::plan::{ExtendedPlan, Fate, Fidelity};
use crate::rng::Rng;

/// Half of the seeds keep `Options::slow_when_failing` on. A quarter of those run in full fidelity, which the option needs,
/// and have a series of messages that one group fails.
pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let ExtendedPlan { mut plan, mut extensions } = Scenario::Swarm.draw(seed, for_ms).into();
    let mut rng = Rng::new(seed, "slow when failing");
    extensions.slow_when_failing = rng.chance(500_000);
    if extensions.slow_when_failing && rng.chance(250_000) {
        plan.fidelity = Fidelity::Full;
        let (first, count) = (rng.below(plan.work.len() as u64), rng.between(20, 80));
        plan.work.iter_mut().skip(first as usize).take(count as usize).for_each(|work| work.fate = Fate::Fails(0));
    }
    ExtendedPlan { plan, extensions }
}

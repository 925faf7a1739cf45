//! The scenario `scale-in`: brokers are drained for shutdown, often at the same time, with the faults of `operator`.

use super::Scenario;
use crate::plan::{Chore, Errand, ExtendedPlan};
use crate::rng::Rng;

pub(super) const NAME: &str = "scale-in";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] =
    &[("a broker was emptied", 200), ("a message was moved to another broker", 1800)];

/// Drains every broker but the last, each by a service of its own, as its announcer would.
pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let mut plan = Scenario::Operator.draw(seed, for_ms);
    plan.scenario = NAME.to_string();
    let first_ms = plan.warm_up_ms + rng.below(for_ms / 2 + 1);
    if let Some(operator) = plan.services.pop() {
        for broker in 0..plan.brokers.len() as u32 - 1 {
            let spread_ms = *rng.pick(&[1, 100, 10_000]);
            let errand = Errand { from_ms: first_ms + rng.below(spread_ms), what: Chore::Empty { broker } };
            plan.services.push(crate::plan::ServicePlan { errands: vec![errand], ..operator.clone() });
        }
    }
    let mut plan = ExtendedPlan::from(plan);
    plan.extensions.shutdown_drain_ms = Some(*rng.pick(&[4_000, 12_000, 30_000]));
    plan
}

//! The scenario `short-delays`: a few messages with short delays, on quiet topics with waiting consumers.

use super::Scenario;
use crate::plan::{ExtendedPlan, Knobs};
use crate::rng::Rng;

pub(super) const NAME: &str = "short-delays";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[("scheduled message due and moved", 1_000)];

/// By this time, every consumer has connected to every broker.
const FIRST_MS: u64 = 3_000;

/// The first message of each topic on each broker meets idle polling, and the later ones meet frequent polling.
pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let mut plan = Scenario::Calm.draw(seed, for_ms);
    plan.scenario = NAME.to_string();
    plan.knobs = Knobs::default();
    super::all_there(&mut plan);
    plan.services.iter_mut().for_each(|service| service.subscribe_loop_ms = 0);
    plan.work.truncate(12);
    for work in &mut plan.work {
        work.at_ms = FIRST_MS + rng.below(for_ms.max(1));
        work.delay_ms = Some(*rng.pick(&[200, 1_000, 1_000, 2_500]));
    }
    plan.work.sort_by_key(|work| work.at_ms);
    let mut plan = ExtendedPlan::from(plan);
    plan.extensions.max_lateness_ms = Some(1_500);
    plan
}

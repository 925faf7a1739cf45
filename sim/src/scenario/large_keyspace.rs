//! The scenario `large-keyspace`: `lists` on brokers with a million unrelated keys.

use super::Scenario;
use crate::plan::ExtendedPlan;

pub(super) const NAME: &str = "large-keyspace";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[("a message was taken from its queue again", 1000)];

/// The background scan needs 500 s to reach a lease, so only the registry can meet the oracle's time limit.
pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let mut plan = Scenario::Lists.draw(seed, for_ms);
    plan.scenario = NAME.to_string();
    // A subscription that lasts a few seconds may end before its full scan does.
    plan.services.iter_mut().for_each(|service| service.subscribe_loop_ms = 0);
    let mut plan = ExtendedPlan::from(plan);
    plan.extensions.unrelated_scan_pages = Some(1_000);
    plan
}

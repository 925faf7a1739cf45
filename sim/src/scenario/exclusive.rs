//! Generates groups with exclusive partitions, and the faults that hit their owners.

use std::collections::BTreeMap;

use super::Scenario;
use crate::plan::{Exclusive, Fault, Order, Plan, Trouble, Way};
use crate::rng::Rng;

/// Gives topics more partitions and chooses each group's mode, which is usually exclusive.
pub(super) fn arrange(rng: &mut Rng, scenario: Scenario, plan: &mut Plan) {
    plan.partitions = *rng.pick(&[1, 2, 3, 4, 8]);
    plan.knobs.lease_ttl_ms = if rng.chance(150_000) { 15_000 } else { rng.between(3_000, 8_000) };
    // With a smaller buffer, sending the lease script would take longer than the response timeout.
    plan.network.send_buffer = plan.network.send_buffer.max(4_096);
    let mut modes = BTreeMap::new();
    for consume in plan.services.iter_mut().flat_map(|service| &mut service.consumes) {
        let mode = *modes.entry((consume.topic, consume.group)).or_insert_with(|| mode(rng));
        consume.exclusive = mode;
        if mode.is_some_and(|mode| mode.has_lines()) {
            // Ordered messages are handled serially and must all finish within the run.
            consume.handler_us = consume.handler_us.min(50_000);
        }
        if scenario == Scenario::Takeover {
            consume.in_flight = *rng.pick(&[3, 16, 64]);
        }
    }
    if scenario == Scenario::Exclusive {
        return;
    }
    for work in &mut plan.work {
        work.key = rng.chance(600_000).then(|| rng.below(6) as u8);
    }
}

fn mode(rng: &mut Rng) -> Option<Exclusive> {
    if rng.chance(100_000) {
        return None;
    }
    let order = *rng.pick(&[Order::None, Order::Key, Order::Key, Order::Partition]);
    let per_key = (order == Order::None && rng.chance(300_000)).then(|| rng.between(1, 3) as u32);
    Some(Exclusive { order, block: rng.chance(400_000), per_key })
}

/// Freezes or disconnects members for up to three lease TTLs.
pub(super) fn pauses(rng: &mut Rng, plan: &mut Plan) {
    let mut at_ms = plan.warm_up_ms + rng.below(2_000);
    while at_ms < plan.heal_at_ms {
        let service = rng.below(plan.services.len() as u64) as u32;
        let ttl_ms = plan.knobs.lease_ttl_ms;
        let for_ms = match rng.below(6) {
            // Shorter than the TTL, so the member still owns its partitions afterwards.
            0 => rng.between(ttl_ms / 4, ttl_ms),
            1 | 2 => rng.between(ttl_ms * 9 / 10, ttl_ms * 11 / 10),
            _ => rng.between(ttl_ms, ttl_ms * 3),
        };
        let what = if rng.chance(250_000) {
            let brokers = vec![rng.below(plan.brokers.len() as u64) as u32];
            let way = *rng.pick(&[Way::Both, Way::ToBrokers, Way::ToServices]);
            Trouble::Partition { services: vec![service], brokers, way }
        } else {
            Trouble::ServicePause { service }
        };
        plan.faults.push(Fault { at_ms, for_ms, what });
        at_ms += rng.between(1_000, 2 * ttl_ms);
    }
}

/// Sends bursts of messages and crashes their consumers before they finish.
pub(super) fn takeovers(rng: &mut Rng, plan: &mut Plan) {
    let mut at_ms = plan.warm_up_ms + rng.below(1_000);
    let mut next = 0;
    while at_ms < plan.heal_at_ms {
        for work in plan.work.iter_mut().skip(next).take(40) {
            work.at_ms = (at_ms + rng.below(300)).min(plan.heal_at_ms - 1);
        }
        next += 40;
        for _ in 0..rng.between(1, 2) {
            let service = rng.below(plan.services.len() as u64) as u32;
            let what = match rng.below(5) {
                0 => Trouble::ServiceStop { service, grace_ms: rng.below(500) },
                1 => {
                    let broker = rng.below(plan.brokers.len() as u64) as u32;
                    Trouble::BrokerCrash { broker, machine: rng.chance(500_000) }
                }
                _ => Trouble::ServiceCrash { service, machine: rng.chance(400_000) },
            };
            let (after_ms, for_ms) = (rng.between(50, 1_000), rng.between(200, 2 * plan.knobs.lease_ttl_ms));
            plan.faults.push(Fault { at_ms: at_ms + after_ms, for_ms, what });
        }
        at_ms += rng.between(2_000, 2 * plan.knobs.lease_ttl_ms + 2_000);
    }
    plan.work.sort_by_key(|work| work.at_ms);
}

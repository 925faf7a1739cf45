//! The scenario `calls`: callers, servers and their faults.

use super::faults::{self, sprinkle};
use crate::plan::{Calls, Fault, Knobs, Network, Plan, Serves, ServicePlan, Trouble};
use crate::rng::Rng;

/// The largest clock offset. Two clocks differ by at most a minute, so a caller and a server may be in adjacent
/// minutes.
const SKEW_MS: i64 = 30_000;
const SLOW_US: u64 = 6_000_000;

pub(super) fn arrange(rng: &mut Rng, plan: &mut Plan) {
    // Calls cannot use a broker that a full fleet rejected, and must not be refused by a tiny backlog.
    plan.knobs.fleet_max = Knobs::default().fleet_max;
    plan.knobs.backlog_ops = Knobs::default().backlog_ops;
    // A request that takes seconds to arrive times out without any bug, so the network stays fast.
    plan.network = Network { spike: 0, send_buffer: 64 << 10, ..plan.network.clone() };
    plan.work.clear();
    for service in &mut plan.services {
        service.consumes.clear();
        service.subscribe_loop_ms = 0;
        // Some clocks have the maximum offset.
        service.offset_ms = match rng.below(3) {
            0 => *rng.pick(&[-SKEW_MS, SKEW_MS]),
            _ => rng.between(0, 2 * SKEW_MS as u64) as i64 - SKEW_MS,
        };
        for number in 0..2 {
            if rng.chance(500_000) {
                let (in_flight, handler_us) = *rng.pick(&[(8, 1_000), (16, 20_000), (64, 100)]);
                service.serves.push(Serves { service: number, in_flight, handler_us });
            }
            if rng.chance(600_000) {
                service.calls.push(Calls {
                    service: number,
                    every_ms: rng.between(400, 3_000),
                    timeout_ms: *rng.pick(&[Calls::PATIENCE_MS, Calls::PATIENCE_MS, 300]),
                    own_channels: rng.chance(300_000),
                });
            }
        }
    }
    for number in 0..2 {
        let nobody = plan.services.iter().flat_map(|service| &service.serves).all(|serves| serves.service != number);
        if let Some(first) = plan.services.first_mut().filter(|_| nobody) {
            first.serves.push(Serves { service: number, in_flight: 16, handler_us: 1_000 });
        }
    }
    if let Some(last) = plan.services.last_mut().filter(|last| last.calls.is_empty()) {
        last.calls.push(Calls { service: 0, every_ms: 500, timeout_ms: Calls::PATIENCE_MS, own_channels: false });
    }
    if rng.chance(200_000) {
        plan.services.iter_mut().for_each(handle_slowly);
    }
}

/// Makes handlers outlast a server's heartbeat timeout. Callers do not wait for these replies.
fn handle_slowly(service: &mut ServicePlan) {
    service.serves.iter_mut().for_each(|serves| serves.handler_us = SLOW_US);
    service.calls.iter_mut().for_each(|calls| calls.timeout_ms = 300);
}

pub(super) fn faults(rng: &mut Rng, plan: &mut Plan) {
    if plan.services.iter().flat_map(|service| &service.serves).any(|serves| serves.handler_us == SLOW_US) {
        // The only faults are shutdowns with a long enough grace period.
        for _ in 0..rng.between(1, 4) {
            let at_ms = rng.between(plan.warm_up_ms, plan.heal_at_ms);
            let what = Trouble::ServiceStop { service: faults::service(rng, plan), grace_ms: 20_000 };
            plan.faults.push(Fault { at_ms, for_ms: 25_000, what });
        }
        return;
    }
    sprinkle(
        rng,
        plan,
        &[faults::service_crash, faults::service_crash, faults::service_stop, faults::service_pause],
        10,
    );
    sprinkle(rng, plan, &[faults::broker_crash, faults::broker_stop, faults::broker_pause, faults::broker_full], 6);
    sprinkle(rng, plan, &[faults::reset, faults::kill_clients, faults::partition, faults::script_flush], 10);
}

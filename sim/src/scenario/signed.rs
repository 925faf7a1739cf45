//! The scenario `signed`: announcements are signed, clocks disagree, and an attacker forges and replays datagrams.

use crate::plan::{BrokerPlan, Consume, ExtendedPlan, Extensions, Fault, Network, Plan, ServicePlan, Trouble, Work};
use crate::rng::Rng;

pub(super) const NAME: &str = "signed";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] =
    &[("a forged datagram arrived", 10_000), ("a replayed datagram arrived", 10_000), ("clock skew was reported", 100)];

const WARM_UP_MS: u64 = 3_000;
/// The largest error of a healthy clock. Two such clocks stay within the window of 30 s.
const OFFSET_MS: u64 = 12_000;

pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let mut plan = Plan {
        scenario: NAME.to_string(),
        seed,
        network: Network {
            udp_loss: *rng.pick(&[0, 100_000]),
            udp_twice: 50_000,
            udp_damage: 20_000,
            ..Network::default()
        },
        warm_up_ms: WARM_UP_MS,
        heal_at_ms: WARM_UP_MS + for_ms,
        shuffled: rng.chance(500_000),
        ..Plan::default()
    };
    let offset_ms = |rng: &mut Rng| rng.below(2 * OFFSET_MS) as i64 - OFFSET_MS as i64;
    for _ in 0..rng.between(2, 4) {
        plan.brokers.push(BrokerPlan { offset_ms: offset_ms(rng), ..BrokerPlan::default() });
    }
    for _ in 0..rng.between(2, 3) {
        let consumes = vec![Consume { topic: 0, group: 0, in_flight: 16, handler_us: 2_000, exclusive: None }];
        let from_ms = rng.between(1, 500);
        plan.services.push(ServicePlan { from_ms, offset_ms: offset_ms(rng), consumes, ..ServicePlan::default() });
    }
    for _ in 0..60 {
        let (at_ms, service) = (rng.between(2_000, plan.heal_at_ms - 1), rng.below(plan.services.len() as u64) as u32);
        plan.work.push(Work { at_ms, service, bytes: 40, ..Work::default() });
    }
    plan.work.sort_by_key(|work| work.at_ms);
    faults(rng, &mut plan);
    let signed_with_attacks_per_second = Some(rng.between(5, 20) as u32);
    ExtendedPlan { plan, extensions: Extensions { signed_with_attacks_per_second, ..Extensions::default() } }
}

/// Gives the attacker `down` announcements, dead brokers and new listeners, and sometimes breaks a broker's clock.
fn faults(rng: &mut Rng, plan: &mut Plan) {
    for _ in 0..rng.between(3, 6) {
        let (broker, service) =
            (rng.below(plan.brokers.len() as u64) as u32, rng.below(plan.services.len() as u64) as u32);
        let what = match rng.below(6) {
            0 | 1 => Trouble::BrokerStop { broker },
            2 => Trouble::AnnouncerDown { broker },
            3 => Trouble::BrokerCrash { broker, machine: false },
            4 => Trouble::ServiceCrash { service, machine: false },
            _ => Trouble::UdpLoss { parts: 500_000 },
        };
        plan.faults.push(Fault {
            at_ms: rng.between(WARM_UP_MS, plan.heal_at_ms),
            for_ms: rng.between(200, 10_000),
            what,
        });
    }
    if rng.chance(600_000) {
        let (broker, by_ms) = (rng.below(plan.brokers.len() as u64) as u32, *rng.pick(&[-60_000, -4_000, 3_600_000]));
        let broken_ms = rng.between(WARM_UP_MS, WARM_UP_MS.midpoint(plan.heal_at_ms));
        for (at_ms, by_ms) in [(broken_ms, by_ms), (rng.between(broken_ms, plan.heal_at_ms - 1), -by_ms)] {
            plan.faults.push(Fault { at_ms, for_ms: 1, what: Trouble::BrokerStep { broker, by_ms } });
        }
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
}

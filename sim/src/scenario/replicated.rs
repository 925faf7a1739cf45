//! The scenario `replicated`: replicas lag and freeze, and primaries fail over to them.

use crate::plan::{
    BrokerPlan, Consume, ExtendedPlan, Extensions, Fault, Persistence, Plan, ReplicaFreeze, Replication, ServicePlan,
    Trouble, Work,
};
use crate::rng::Rng;

pub(super) const NAME: &str = "replicated";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[
    ("a replicated send was confirmed", 10_000),
    ("a failover lost a message that was not confirmed", 500),
    ("missing replicas were reported", 50),
    ("a message was stored twice", 200),
];

const WARM_UP_MS: u64 = 3_000;

pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let mut plan = Plan {
        scenario: NAME.to_string(),
        seed,
        partitions: rng.between(1, 2) as u32,
        warm_up_ms: WARM_UP_MS,
        heal_at_ms: WARM_UP_MS + for_ms,
        shuffled: rng.chance(500_000),
        ..Plan::default()
    };
    plan.knobs.send_init_ms = *rng.pick(&[3_000, 30_000]);
    plan.knobs.pipeline = *rng.pick(&[4, 16_384, 16_384]);
    for _ in 0..rng.between(1, 3) {
        plan.brokers.push(BrokerPlan { persistence: Persistence::EverySecond, ..BrokerPlan::default() });
    }
    for _ in 0..2 {
        let consume = |topic| Consume { topic, group: 0, in_flight: 16, handler_us: 2_000, exclusive: None };
        let (from_ms, consumes) = (rng.between(1, 500), vec![consume(0), consume(1)]);
        plan.services.push(ServicePlan { from_ms, consumes, ..ServicePlan::default() });
    }
    for _ in 0..30 {
        let at_ms = rng.between(2_000, plan.heal_at_ms - 1);
        burst(rng, &mut plan, at_ms);
    }
    let freezes = (0..rng.between(2, 4)).map(|_| episode(rng, &mut plan)).collect();
    other_faults(rng, &mut plan);
    plan.work.sort_by_key(|work| work.at_ms);
    plan.faults.sort_by_key(|fault| fault.at_ms);
    let replication = Some(Replication { lag_us: *rng.pick(&[300, 20_000, 400_000]), freezes });
    ExtendedPlan { plan, extensions: Extensions { replication, ..Extensions::default() } }
}

/// Adds a few messages of one service. Most go to topic 0, whose sends are replicated.
fn burst(rng: &mut Rng, plan: &mut Plan, at_ms: u64) {
    let service = rng.below(plan.services.len() as u64) as u32;
    for _ in 0..rng.between(1, 8) {
        plan.work.push(Work {
            at_ms: (at_ms + rng.below(3)).min(plan.heal_at_ms - 1),
            service,
            topic: u8::from(rng.chance(200_000)),
            key: rng.chance(300_000).then(|| rng.below(4) as u8),
            bytes: 40,
            at_most_once: rng.chance(200_000),
            delay_ms: rng.chance(150_000).then(|| rng.between(100, 8_000)),
            cancel_after_us: rng.chance(30_000).then(|| rng.below(2_000_000)),
            ..Work::default()
        });
    }
}

/// Freezes a replica while messages are sent. Usually the primary fails, or its connections close, before it thaws.
fn episode(rng: &mut Rng, plan: &mut Plan) -> ReplicaFreeze {
    let broker = rng.below(plan.brokers.len() as u64) as u32;
    let at_ms = rng.between(WARM_UP_MS, plan.heal_at_ms - 1);
    let for_ms = rng.between(200, 9_000).min(plan.heal_at_ms - at_ms);
    let sent_ms = at_ms + rng.below(for_ms / 4 + 1);
    burst(rng, plan, sent_ms);
    let what = match rng.below(5) {
        0..=2 => Some(Trouble::BrokerCrash { broker, machine: true }),
        3 => Some(Trouble::KillClients { broker }),
        _ => None,
    };
    let fails_ms = rng.between(sent_ms, at_ms + for_ms).min(plan.heal_at_ms - 1);
    plan.faults.extend(what.map(|what| Fault { at_ms: fails_ms, for_ms: rng.between(100, 3_000), what }));
    ReplicaFreeze { broker, at_ms, for_ms }
}

fn other_faults(rng: &mut Rng, plan: &mut Plan) {
    for _ in 0..rng.between(1, 4) {
        let (broker, service) =
            (rng.below(plan.brokers.len() as u64) as u32, rng.below(plan.services.len() as u64) as u32);
        let what = match rng.below(8) {
            0 => Trouble::ScriptFlush { broker },
            1 => Trouble::ResetOne { service, broker, nth: rng.below(4) as u32 },
            2 => Trouble::BrokerReplica { broker },
            3 => Trouble::BrokerFull { broker },
            4 => Trouble::BrokerDrain { broker },
            5 => Trouble::AnnouncerDown { broker },
            6 => Trouble::BrokerMisconf { broker },
            _ => Trouble::ServiceStop { service, grace_ms: rng.between(0, 2_000) },
        };
        let at_ms = rng.between(WARM_UP_MS, plan.heal_at_ms - 1);
        plan.faults.push(Fault { at_ms, for_ms: rng.between(200, 5_000), what });
    }
}

//! The scenario `permanent`: one or two brokers fail under load and never recover.
//!
//! Handlers, retries and claims are short and the network is fast, so that the time bounds can be tight.

use crate::plan::{
    BrokerPlan, Calls, Consume, Exclusive, ExtendedPlan, Extensions, Fate, Fault, Knobs, Listens, Network, Order,
    PermanentFault, PermanentKind, Plan, Serves, ServicePlan, Takes, Trouble, Work,
};
use crate::rng::Rng;

pub(super) const NAME: &str = "permanent";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[
    ("a broker kept refusing read connections", 10),
    ("a broker stayed down", 25),
    ("a broker's memory stayed limited", 15),
    ("a call was answered despite a permanent fault", 200),
    ("a permanent fault was reported", 100),
    ("a store was cloned", 7),
    ("an acknowledged stream was emptied", 60),
];

const WARM_UP_MS: u64 = 3_000;
/// Messages sent just before each fault, so that it hits deliveries in flight.
const BURST: u64 = 20;
/// Messages spread over the whole workload.
const STEADY: u64 = 40;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pattern {
    Topic,
    List,
    Call,
    Broadcast,
}

pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let mut plan = Plan {
        scenario: NAME.to_string(),
        seed,
        knobs: knobs(rng),
        network: Network {
            latency_us: rng.between(20, 2_000),
            jitter_us: rng.between(10, 1_000),
            cut: *rng.pick(&[0, 100_000]),
            ..Network::default()
        },
        warm_up_ms: WARM_UP_MS,
        heal_at_ms: WARM_UP_MS + for_ms,
        shuffled: rng.chance(500_000),
        ..Plan::default()
    };
    hosts(rng, &mut plan);
    let permanent_faults = permanent_faults(rng, &mut plan);
    let patterns: &[Pattern] = match rng.below(16) {
        0..8 => &[Pattern::Topic],
        8..11 => &[Pattern::List],
        11..13 => &[Pattern::Call],
        13..15 => &[Pattern::Broadcast],
        _ => &[Pattern::Topic, Pattern::List, Pattern::Broadcast],
    };
    for &pattern in patterns {
        subscribe(rng, pattern, &mut plan);
        if pattern != Pattern::Call {
            work(rng, pattern, &permanent_faults, &mut plan);
        }
    }
    restart(rng, &mut plan);
    let await_receipts = rng.chance(500_000);
    let default_prefetch = await_receipts && rng.chance(500_000);
    ExtendedPlan {
        plan,
        extensions: Extensions { permanent_faults, await_receipts, default_prefetch, ..Extensions::default() },
    }
}

fn knobs(rng: &mut Rng) -> Knobs {
    Knobs {
        claim_idle_ms: 6_000,
        claim_period_ms: rng.between(2_000, 4_000),
        handler_timeout_ms: 4_800,
        retry_base_ms: rng.between(50, 400),
        retry_cap_ms: 1_000,
        backoff_cap_ms: rng.between(3_000, 10_000),
        response_ms: rng.between(2_000, 5_000),
        lease_ttl_ms: 9_000,
        ..Knobs::default()
    }
}

fn hosts(rng: &mut Rng, plan: &mut Plan) {
    // A configured broker never leaves the fleet, while an announced one expires when it dies.
    let interval_ms = *rng.pick(&[0, 1_000]);
    for _ in 0..rng.between(2, 3) {
        plan.brokers.push(BrokerPlan { interval_ms, notifies: rng.chance(500_000), ..BrokerPlan::default() });
    }
    for _ in 0..rng.between(2, 3) {
        plan.services.push(ServicePlan { from_ms: rng.between(1, 500), ..ServicePlan::default() });
    }
}

/// Leaves at least one broker healthy.
fn permanent_faults(rng: &mut Rng, plan: &mut Plan) -> Vec<PermanentFault> {
    let brokers = plan.brokers.len() as u64;
    let healthy = rng.below(brokers);
    let count = if rng.chance(250_000) { brokers - 1 } else { 1 };
    let mut faults = Vec::new();
    for n in 1..=count {
        let broker = (healthy + n) % brokers;
        let at_ms = rng.between(WARM_UP_MS, WARM_UP_MS.midpoint(plan.heal_at_ms));
        let kind = match rng.below(12) {
            0 | 1 if n == 1 => {
                plan.brokers[broker as usize].from_ms = at_ms + 1;
                PermanentKind::CloneOf(healthy as u32)
            }
            0..4 => PermanentKind::ProcessDead,
            4 => PermanentKind::MachineDead,
            5 => PermanentKind::Frozen,
            6 | 7 => PermanentKind::ReadsRefused,
            8 | 9 => PermanentKind::MemoryLimit(1),
            _ => PermanentKind::MemoryLimit(rng.between(2_000, 8_000)),
        };
        faults.push(PermanentFault::new(at_ms, broker as u32, kind));
    }
    faults
}

/// The first service only sends and calls. The others consume.
fn subscribe(rng: &mut Rng, pattern: Pattern, plan: &mut Plan) {
    let exclusive = rng.chance(400_000).then(|| Exclusive {
        order: *rng.pick(&[Order::None, Order::Key, Order::Key, Order::Partition]),
        block: rng.chance(400_000),
        per_key: None,
    });
    if pattern == Pattern::Topic {
        plan.partitions = rng.between(1, 2) as u32;
        plan.knobs.dedupe = rng.chance(250_000);
    }
    let Some((sender, consumers)) = plan.services.split_first_mut() else { return };
    if pattern == Pattern::Call {
        let (every_ms, own_channels) = (rng.between(700, 2_000), rng.chance(300_000));
        sender.calls.push(Calls { service: 0, every_ms, timeout_ms: Calls::PATIENCE_MS, own_channels });
    }
    for service in consumers {
        let (in_flight, handler_us) = (*rng.pick(&[1, 1, 2, 4, 16]), *rng.pick(&[2_000, 40_000, 80_000]));
        match pattern {
            Pattern::Topic => {
                let group = u8::from(rng.chance(200_000));
                service.consumes.push(Consume { topic: 0, group, in_flight, handler_us, exclusive });
            }
            Pattern::List => service.takes.push(Takes { list: 0, in_flight, handler_us, at_most_once: false }),
            Pattern::Call => service.serves.push(Serves { service: 0, in_flight, handler_us }),
            Pattern::Broadcast => service.listens.push(Listens { channel: 0, most: in_flight, takes_us: handler_us }),
        }
    }
}

fn work(rng: &mut Rng, pattern: Pattern, faults: &[PermanentFault], plan: &mut Plan) {
    let mut times: Vec<u64> = (0..STEADY).map(|_| rng.between(2_000, plan.heal_at_ms - 1)).collect();
    for fault in faults {
        times.extend((0..BURST).map(|_| fault.at_ms - rng.below(60)));
    }
    for at_ms in times {
        plan.work.push(Work {
            at_ms,
            service: rng.below(plan.services.len() as u64) as u32,
            list: pattern == Pattern::List,
            broadcast: pattern == Pattern::Broadcast,
            key: (pattern == Pattern::Topic && rng.chance(400_000)).then(|| rng.below(6) as u8),
            bytes: rng.between(12, 300) as u32,
            delay_ms: (pattern != Pattern::Broadcast && rng.chance(50_000)).then(|| rng.between(1, 3_000)),
            fate: match rng.below(20) {
                0..3 => Fate::Retry(rng.between(1, 2) as u8),
                3 => Fate::Reject,
                4 => Fate::Release,
                _ => Fate::Done,
            },
            ..Work::default()
        });
    }
    plan.work.sort_by_key(|work| work.at_ms);
}

/// Sometimes restarts a service, so that a new process meets the fault and inherits untrimmed streams.
fn restart(rng: &mut Rng, plan: &mut Plan) {
    if !rng.chance(400_000) {
        return;
    }
    let service = rng.below(plan.services.len() as u64) as u32;
    // Deduplication does not cover a consumer that dies between its handler and the acknowledgement.
    let service = if plan.knobs.dedupe { 0 } else { service };
    let what = if rng.chance(500_000) {
        Trouble::ServiceCrash { service, machine: false }
    } else {
        Trouble::ServiceStop { service, grace_ms: 500 }
    };
    plan.faults.push(Fault { at_ms: rng.between(WARM_UP_MS, plan.heal_at_ms), for_ms: rng.between(100, 4_000), what });
}

//! The scenario `workers`: a worker is broken, all workers restart, or a broker is down, and the messages are good.

use crate::plan::{
    BrokerPlan, Chore, Consume, Errand, Exclusive, ExtendedPlan, Fate, Fault, Fidelity, Knobs, Network, Persistence,
    Plan, Replication, ServicePlan, Trouble, Work, Workers,
};
use crate::rng::Rng;

pub(super) const NAME: &str = "workers";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[
    ("a healthy worker finished what a broken one failed", 900),
    ("a job ran through an outage", 45),
    ("a job that a stop interrupted was finished", 110),
    ("a message that crashes every worker was dead-lettered", 80),
];

/// Not topic 0, whose sends would wait for a replica in the runs with a failover.
const TOPIC: u8 = 1;
/// By this time, every worker has connected to every broker.
const WARM_UP_MS: u64 = 3_000;
const CLAIM_IDLE_MS: u64 = 4_000;
const RESTARTS: u64 = 30;

pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let trouble = match seed % 4 {
        0 | 1 => Workers::Broken,
        2 => Workers::Restarts,
        _ => Workers::Outage,
    };
    let mut plan = ExtendedPlan::from(Plan {
        scenario: NAME.to_string(),
        seed,
        fidelity: Fidelity::Full,
        partitions: *rng.pick(&[1, 1, 4]),
        knobs: Knobs { claim_idle_ms: CLAIM_IDLE_MS, ..Knobs::default() },
        network: Network { latency_us: rng.between(20, 300), jitter_us: 50, at_once: true, ..Network::default() },
        warm_up_ms: WARM_UP_MS,
        heal_at_ms: WARM_UP_MS + for_ms.max(1_000),
        brokers: vec![BrokerPlan::default(); rng.between(1, 3) as usize],
        services: vec![ServicePlan { from_ms: 1, ..ServicePlan::default() }],
        ..Plan::default()
    });
    match trouble {
        Workers::Broken => break_worker(rng, &mut plan),
        Workers::Restarts => restart_workers(rng, &mut plan.plan),
        Workers::Outage => stop_broker(rng, &mut plan.plan),
    }
    plan.plan.work.sort_by_key(|work| work.at_ms);
    plan.plan.faults.sort_by_key(|fault| fault.at_ms);
    plan.extensions.namespace = rng.chance(250_000).then(|| "shop:prod".to_string());
    plan.extensions.workers = Some(trouble);
    plan
}

/// One worker fails every message at once, and one message crashes every worker.
fn break_worker(rng: &mut Rng, plan: &mut ExtendedPlan) {
    let ExtendedPlan { plan, extensions } = plan;
    let exclusive = (plan.partitions > 1 && rng.chance(500_000)).then(Exclusive::default);
    add_workers(rng, plan, 1, Workers::BROKEN_US, exclusive);
    let (healthy, handler_us) = (*rng.pick(&[1, 1, 2, 12]), *rng.pick(&[2_000, 100_000]));
    add_workers(rng, plan, healthy, handler_us, exclusive);
    let length_ms = plan.heal_at_ms - WARM_UP_MS;
    add_messages(plan, WARM_UP_MS, rng.between(40, 120));
    // A worker that has restarted knows that it is broken only after it has failed several different messages.
    for _ in 0..length_ms / 100 {
        add_messages(plan, WARM_UP_MS + rng.below(length_ms), 1);
    }
    plan.work.push(Work { fate: Workers::POISON, ..message(WARM_UP_MS + rng.below(length_ms / 2)) });
    let at_ms = WARM_UP_MS + rng.below(length_ms / 2);
    if rng.chance(250_000) {
        plan.brokers.iter_mut().for_each(|broker| broker.persistence = Persistence::EverySecond);
        extensions.replication = Some(Replication { lag_us: 300, freezes: Vec::new() });
        let what = Trouble::BrokerCrash { broker: 0, machine: true };
        plan.faults.push(Fault { at_ms, for_ms: rng.between(100, length_ms / 4), what });
    } else {
        maybe_drain(rng, plan, at_ms);
    }
}

/// The workers restart in turn, with a grace period that is shorter than most jobs.
fn restart_workers(rng: &mut Rng, plan: &mut Plan) {
    let workers = *rng.pick(&[2, 3, 10]);
    let exclusive = (plan.partitions > 1 && rng.chance(500_000)).then(Exclusive::default);
    add_long_jobs(rng, plan, workers, 2_000_000, exclusive);
    let step_ms = (plan.heal_at_ms - WARM_UP_MS) / (RESTARTS + 1);
    for restart in 1..=RESTARTS {
        let what = Trouble::ServiceStop { service: (1 + restart % workers) as u32, grace_ms: rng.below(step_ms / 2) };
        plan.faults.push(Fault { at_ms: WARM_UP_MS + restart * step_ms, for_ms: step_ms * 3 / 4, what });
    }
    maybe_drain(rng, plan, WARM_UP_MS + 5 * step_ms);
}

/// A broker that loses no data stops, crashes or freezes while jobs run.
fn stop_broker(rng: &mut Rng, plan: &mut Plan) {
    let workers = *rng.pick(&[2, 3, 10]);
    add_long_jobs(rng, plan, workers, 8_000_000, None);
    plan.brokers.iter_mut().for_each(|broker| broker.persistence = Persistence::Always);
    let crash = |machine| Trouble::BrokerCrash { broker: 0, machine };
    let kinds = [Trouble::BrokerStop { broker: 0 }, Trouble::BrokerPause { broker: 0 }, crash(false), crash(true)];
    let at_ms = WARM_UP_MS + rng.between(200, 900);
    let for_ms = rng.between(CLAIM_IDLE_MS, 4 * CLAIM_IDLE_MS).min(plan.heal_at_ms - at_ms);
    plan.faults.push(Fault { at_ms, for_ms, what: rng.pick(&kinds).clone() });
}

/// Adds workers and jobs that may be delivered only once. Some runs leave workers idle, so that they look for claims.
fn add_long_jobs(rng: &mut Rng, plan: &mut Plan, workers: u64, handler_us: u64, exclusive: Option<Exclusive>) {
    (plan.knobs.max_deliveries, plan.knobs.handler_timeout_ms) = (1, handler_us * 30 / 1_000);
    add_workers(rng, plan, workers, handler_us, exclusive);
    add_messages(plan, WARM_UP_MS, workers * *rng.pick(&[1, 1, 6]));
}

fn add_workers(rng: &mut Rng, plan: &mut Plan, count: u64, handler_us: u64, exclusive: Option<Exclusive>) {
    for _ in 0..count {
        let consume = Consume { topic: TOPIC, group: 0, in_flight: *rng.pick(&[1, 1, 4]), handler_us, exclusive };
        plan.services.push(ServicePlan {
            from_ms: rng.between(1, 500),
            consumes: vec![consume],
            ..ServicePlan::default()
        });
    }
}

fn add_messages(plan: &mut Plan, at_ms: u64, count: u64) {
    plan.work.extend((0..count).map(|_| message(at_ms)));
}

fn message(at_ms: u64) -> Work {
    Work { at_ms, topic: TOPIC, bytes: 16, fate: Fate::Done, ..Work::default() }
}

/// In some runs, an operator moves the messages of the first broker.
fn maybe_drain(rng: &mut Rng, plan: &mut Plan, from_ms: u64) {
    if plan.brokers.len() > 1 && rng.chance(400_000) {
        let errands = vec![Errand { from_ms, what: Chore::Empty { broker: 0 } }];
        plan.services.push(ServicePlan { from_ms: 1, errands, ..ServicePlan::default() });
    }
}

//! The scenario `crowd`: many workers with little credit share one group.
//!
//! The network is reliable and fast, so that a wait of a few round trips differs clearly from a wait for a timer.

use std::ops::Range;

use crate::plan::{
    BrokerPlan, Chore, Consume, Crowd, Errand, ExtendedPlan, Fate, Fault, Fidelity, Knobs, Network, Persistence, Plan,
    Replication, ServicePlan, Trouble, Work,
};
use crate::rng::Rng;

pub(super) const NAME: &str = "crowd";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[
    ("a claim in a crowd was prompt", 35),
    ("a crowd's cost per message was measured", 140),
    ("a crowd's idle cost was measured", 140),
    ("a message waited for a crowd to recover", 30),
    ("a message was read promptly beside an idle worker", 13_000),
    ("a released entry was claimed within a second", 150),
    ("a short delay in a crowd was prompt", 240),
];

/// Not topic 0, whose sends would wait for a replica in the runs with a failover.
const TOPIC: u8 = 1;
/// By this time, every worker has connected to every broker.
const CONNECTED_MS: u64 = 2_000;
/// By this time, every worker has seen the size of the group in a claim scan.
const WARM_UP_MS: u64 = 8_000;
/// The length of each measurement, which is the period of trims.
const MEASURE_MS: u64 = 15_000;
/// The messages of the steady load.
const STEADY_MESSAGES: u64 = 150;
/// The most pairs of a worker and a partition on any broker. The cost of a run grows with their number.
const PAIRS_MAX: u64 = 800;

pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let mixed_ms = WARM_UP_MS..WARM_UP_MS + for_ms.max(1);
    let idle_from_ms = mixed_ms.end + Crowd::SETTLE_MS;
    let idle_ms = idle_from_ms..idle_from_ms + MEASURE_MS;
    let steady_ms = idle_ms.end..idle_ms.end + MEASURE_MS;
    let mut plan = ExtendedPlan::from(Plan {
        scenario: NAME.to_string(),
        seed,
        knobs: Knobs { claim_idle_ms: 8_000, handler_timeout_ms: 10_000, retry_base_ms: 500, ..Knobs::default() },
        network: Network {
            latency_us: rng.between(20, 300),
            jitter_us: rng.between(10, 100),
            batch: *rng.pick(&[0, 100_000, 700_000]),
            at_once: true,
            ..Network::default()
        },
        warm_up_ms: WARM_UP_MS,
        heal_at_ms: steady_ms.end,
        shuffled: rng.chance(500_000),
        ..Plan::default()
    });
    hosts(rng, &mut plan.plan);
    trickle(rng, &mut plan.plan, CONNECTED_MS..WARM_UP_MS, 10);
    mixed_load(rng, &mut plan.plan, &mixed_ms);
    trickle(rng, &mut plan.plan, steady_ms.clone(), STEADY_MESSAGES);
    trouble(rng, &mut plan, &mixed_ms);
    plan.plan.work.sort_by_key(|work| work.at_ms);
    plan.plan.faults.sort_by_key(|fault| fault.at_ms);
    plan.extensions.namespace = rng.chance(250_000).then(|| "shop:prod".to_string());
    plan.extensions.crowd = Some(Crowd { idle_ms, steady_ms });
    plan
}

/// Service 0 sends, and the others are the workers.
fn hosts(rng: &mut Rng, plan: &mut Plan) {
    let (brokers, partitions) = (rng.between(1, 4), *rng.pick(&[1, 1, 2, 4, 16]));
    plan.partitions = partitions as u32;
    let broker = BrokerPlan { interval_ms: *rng.pick(&[0, 0, 1_000]), ..BrokerPlan::default() };
    for _ in 0..brokers {
        let offset_ms = if rng.chance(300_000) { rng.between(0, 7_200_000) as i64 - 3_600_000 } else { 0 };
        plan.brokers.push(BrokerPlan { offset_ms, ..broker.clone() });
    }
    let workers = rng.between(Crowd::WORKERS_MIN, (PAIRS_MAX / (brokers * partitions)).min(40));
    // At the steady rate, slow handlers keep a third of the workers busy.
    let slow_us = (workers * MEASURE_MS * 1_000 / STEADY_MESSAGES / 3).min(600_000);
    let handlers_us = *rng.pick(&[[500, 500], [500, slow_us], [slow_us, slow_us], [20_000, 20_000]]);
    let (credit_max, ample) = (*rng.pick(&[1, 1, 3]), *rng.pick(&[0, 0, 0, 150_000]));
    plan.services.push(ServicePlan { from_ms: 1, ..ServicePlan::default() });
    for _ in 0..workers {
        let in_flight = if rng.chance(ample) { 256 } else { rng.between(1, credit_max) as u32 };
        let consume =
            Consume { topic: TOPIC, group: 0, in_flight, handler_us: *rng.pick(&handlers_us), exclusive: None };
        let (from_ms, rate_ppm) = (rng.between(1, 500), rng.between(0, 400) as i64 - 200);
        plan.services.push(ServicePlan { from_ms, rate_ppm, consumes: vec![consume], ..ServicePlan::default() });
    }
}

fn message(at_ms: u64) -> Work {
    Work { at_ms, topic: TOPIC, bytes: 16, ..Work::default() }
}

fn trickle(rng: &mut Rng, plan: &mut Plan, during_ms: Range<u64>, messages: u64) {
    plan.work.extend((0..messages).map(|_| message(rng.between(during_ms.start, during_ms.end - 1))));
}

/// Adds a trickle and bursts. In some runs, some messages are retried, released or delayed.
fn mixed_load(rng: &mut Rng, plan: &mut Plan, during_ms: &Range<u64>) {
    let first = plan.work.len();
    let per_second = *rng.pick(&[1, 3, 8]);
    trickle(rng, plan, during_ms.clone(), per_second * (during_ms.end - during_ms.start) / 1_000);
    for _ in 0..rng.below(4) {
        let at_ms = rng.between(during_ms.start, during_ms.end - 1);
        let messages = rng.between(2, plan.services.len() as u64 * 3 / 2);
        trickle(rng, plan, at_ms..at_ms + 2, messages);
    }
    let (retried, delayed) = (*rng.pick(&[0, 100_000]), *rng.pick(&[0, 0, 30_000, 150_000]));
    for work in plan.work.iter_mut().skip(first) {
        if rng.chance(retried) {
            let retry = Fate::Retry(rng.between(1, 2) as u8);
            work.fate = if work.at_ms.is_multiple_of(3) { Fate::Release } else { retry };
        }
        work.delay_ms = rng.chance(delayed).then(|| *rng.pick(&[200, 1_000, 1_000, 2_500]));
    }
}

/// Adds one kind of trouble, or none. It begins in the first half of the period and ends within the period.
fn trouble(rng: &mut Rng, plan: &mut ExtendedPlan, during_ms: &Range<u64>) {
    let ExtendedPlan { plan, extensions } = plan;
    let at_ms = during_ms.start + rng.below((during_ms.end - during_ms.start) / 3);
    let left_ms = during_ms.end - at_ms;
    let broker = rng.below(plan.brokers.len() as u64) as u32;
    match rng.below(12) {
        0..2 => {
            let machine = rng.chance(500_000);
            strike(rng, plan, at_ms, left_ms, |service| Trouble::ServiceCrash { service, machine });
        }
        2..4 => strike(rng, plan, at_ms, left_ms, |service| Trouble::ServicePause { service }),
        4 => rolling_restart(plan, at_ms, left_ms),
        5 => operate(plan, at_ms, Chore::Pause { topic: TOPIC, group: 0, for_ms: left_ms * 2 / 3 }),
        6 if plan.brokers.len() > 1 && rng.chance(500_000) => operate(plan, during_ms.start, Chore::Empty { broker }),
        6 => plan.faults.push(Fault { at_ms, for_ms: left_ms / 2, what: Trouble::BrokerDrain { broker } }),
        7..9 => {
            plan.brokers.iter_mut().for_each(|broker| broker.persistence = Persistence::EverySecond);
            extensions.replication = Some(Replication { lag_us: *rng.pick(&[300, 400_000]), freezes: Vec::new() });
            let what = Trouble::BrokerCrash { broker, machine: rng.chance(700_000) };
            plan.faults.push(Fault { at_ms, for_ms: rng.between(100, 3_000).min(left_ms), what });
        }
        _ => {}
    }
}

/// Hits a third, two thirds or all but two of the workers at once, just after a burst has made some of them busy.
fn strike(rng: &mut Rng, plan: &mut Plan, at_ms: u64, left_ms: u64, what: impl Fn(u32) -> Trouble) {
    let mut workers: Vec<u32> = (1..plan.services.len() as u32).collect();
    rng.shuffle(&mut workers);
    let count = *rng.pick(&[workers.len() / 3, workers.len() * 2 / 3, workers.len() - 2]);
    let for_ms = *rng.pick(&[left_ms / 8, left_ms, left_ms]);
    plan.faults.extend(workers.into_iter().take(count).map(|service| Fault { at_ms, for_ms, what: what(service) }));
    trickle(rng, plan, at_ms - 10..at_ms, 4);
}

/// Restarts all workers in four batches.
fn rolling_restart(plan: &mut Plan, at_ms: u64, left_ms: u64) {
    let step_ms = left_ms / 4;
    for service in 1..plan.services.len() as u32 {
        let what = Trouble::ServiceStop { service, grace_ms: step_ms / 2 };
        plan.faults.push(Fault { at_ms: at_ms + u64::from(service % 4) * step_ms, for_ms: step_ms * 2 / 3, what });
    }
}

/// Adds an operator. The admin operations are in the client, which only full fidelity runs.
fn operate(plan: &mut Plan, from_ms: u64, what: Chore) {
    plan.fidelity = Fidelity::Full;
    plan.services.push(ServicePlan { from_ms: 1, errands: vec![Errand { from_ms, what }], ..ServicePlan::default() });
}

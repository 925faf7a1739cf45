//! The scenario `unequal`: some brokers answer late or have less capacity, and then recover.
//!
//! The network is reliable and there are no other faults, so every difference between brokers comes from a slowdown.

use crate::plan::{
    BrokerPlan, Calls, Consume, ExtendedPlan, Extensions, Network, Plan, Serves, ServicePlan, Slowdown, SlowdownKind,
    Takes, Unequal, Work,
};
use crate::rng::Rng;

pub(super) const NAME: &str = "unequal";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[
    ("a backlog was consumed beside a slow broker", 5),
    ("a key stayed on a slow broker", 100),
    ("a recovered broker regained its share", 30),
    ("a slow broker got a small share", 35),
    ("calls were prompt beside a slow broker", 9),
    ("capped brokers were used to capacity", 4),
    ("sequential sends rotated", 1_100),
];

/// The start of the workload. Every service has connected to every broker by then.
const START_MS: u64 = 1_500;
/// The start and the end of a slowdown under steady load.
const SLOW_MS: (u64, u64) = (3_000, 7_500);
/// How long the load continues after the time that the oracle allows for a recovery.
const RECOVERED_MS: u64 = 2_500;
/// The steady load, in operations per second and broker.
const RATE: u64 = 20;

pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let rng = &mut Rng::new(seed, NAME);
    let mut plan = Plan {
        scenario: NAME.to_string(),
        seed,
        network: Network {
            latency_us: rng.between(20, 500),
            jitter_us: rng.between(10, 200),
            batch: *rng.pick(&[0, 100_000, 700_000]),
            at_once: true,
            ..Network::default()
        },
        warm_up_ms: START_MS,
        shuffled: rng.chance(500_000),
        ..Plan::default()
    };
    let brokers = if rng.chance(200_000) { rng.between(8, 10) } else { rng.between(2, 5) };
    let broker = BrokerPlan { interval_ms: *rng.pick(&[0, 1_000]), ..BrokerPlan::default() };
    plan.brokers = vec![broker; brokers as usize];
    // Service 0 sends or calls, and the others consume or serve.
    plan.services.push(ServicePlan { from_ms: rng.between(1, 300), ..ServicePlan::default() });
    let mut unequal = match rng.below(10) {
        0..4 => messages(rng, false, &mut plan),
        4 => messages(rng, true, &mut plan),
        5..7 => calls(rng, &mut plan),
        7..9 => backlog(rng, &mut plan),
        _ => saturation(rng, &mut plan),
    };
    // Each workload has the length that its checks need, so `for_ms` can only shorten it.
    plan.heal_at_ms = plan.heal_at_ms.min(START_MS + for_ms);
    plan.work.retain(|work| work.at_ms < plan.heal_at_ms);
    unequal.slowdowns.iter_mut().for_each(|slow| slow.until_ms = slow.until_ms.min(plan.heal_at_ms));
    ExtendedPlan { plan, extensions: Extensions { unequal: Some(unequal), ..Extensions::default() } }
}

/// Sends to a topic or pushes to a list at a steady rate, singly or in bursts, while consumers keep up.
fn messages(rng: &mut Rng, list: bool, plan: &mut Plan) -> Unequal {
    let slowdowns = steady_slowdowns(rng, plan);
    let (burst, window) = *rng.pick(&[(1, None), (12, None), (12, Some(1)), (12, Some(4))]);
    let keyed = if list { 0 } else { *rng.pick(&[0, 150_000]) };
    let per_second = RATE * plan.brokers.len() as u64;
    for n in 0..(plan.heal_at_ms - START_MS) * per_second / 1000 {
        let at_ms = START_MS + (n - n % burst) * 1000 / per_second;
        let key = rng.chance(keyed).then(|| rng.below(32) as u8);
        plan.work.push(Work { at_ms, list, key, bytes: 16, ..Work::default() });
    }
    for _ in 0..rng.between(1, 2) {
        let (from_ms, in_flight) = (rng.between(1, 300), *rng.pick(&[4, 16, 64]));
        plan.services.push(consumer(list, from_ms, in_flight, 1_000));
    }
    Unequal { slowdowns, window }
}

/// Calls a service at a steady rate.
fn calls(rng: &mut Rng, plan: &mut Plan) -> Unequal {
    let slowdowns = steady_slowdowns(rng, plan);
    let window = *rng.pick(&[None, None, Some(1), Some(4)]);
    // A caller starts two calls at a time on average, if its window allows.
    let every_ms = u64::from(window.map_or(2, |window: u32| window.min(2))) * 1000 / (RATE * plan.brokers.len() as u64);
    let calls = Calls { service: 0, every_ms, timeout_ms: Calls::PATIENCE_MS, own_channels: rng.chance(200_000) };
    plan.services[0].calls.push(calls);
    for _ in 0..rng.between(1, 2) {
        let serves = vec![Serves { service: 0, in_flight: *rng.pick(&[16, 64]), handler_us: 1_000 }];
        plan.services.push(ServicePlan { from_ms: 1, serves, ..ServicePlan::default() });
    }
    Unequal { slowdowns, window }
}

/// Fills all brokers equally, starts a consumer, and slows some brokers down while it works through the backlog.
fn backlog(rng: &mut Rng, plan: &mut Plan) -> Unequal {
    /// How long the healthy brokers alone keep the consumer busy.
    const BUSY_US: u64 = 2_900_000;
    /// A long round trip limits the consumer's rate, and so the size of the backlog.
    const ROUND_TRIP_US: u64 = 20_000;
    plan.network.latency_us = ROUND_TRIP_US / 2;
    let (from_ms, at_ms) = (START_MS + 600, START_MS + 1_200);
    plan.heal_at_ms = at_ms + 4_000;
    let kind = SlowdownKind::Late(rng.between(150_000, 200_000));
    let slowdowns = slow_brokers(rng, plan).map(|broker| Slowdown::new(broker, at_ms, plan.heal_at_ms, kind));
    let slowdowns: Vec<Slowdown> = slowdowns.collect();
    // The model reports a whole list at each change, so the long lists of a fleet of two would be slow to simulate.
    let list = plan.brokers.len() > 2 && rng.chance(300_000);
    let in_flight = if list { 8 } else { 16 };
    // Quick handlers free their credit together, so one read can take all of it.
    let handler_us = *rng.pick(&[0, 0, 0, 5_000]);
    let brokers = plan.brokers.len() as u64;
    let healthy = u64::from(in_flight) * BUSY_US / (ROUND_TRIP_US + handler_us);
    let count = healthy * brokers / (brokers - slowdowns.len() as u64);
    plan.work = vec![Work { at_ms: START_MS, list, bytes: 16, ..Work::default() }; count as usize];
    plan.services.push(consumer(list, from_ms, in_flight, handler_us));
    Unequal { slowdowns, window: Some(256) }
}

/// Sends as fast as possible to brokers whose capacities differ by a factor of up to four.
fn saturation(rng: &mut Rng, plan: &mut Plan) -> Unequal {
    const BUSY_US: u64 = 500_000;
    plan.heal_at_ms = START_MS + 4 * BUSY_US / 1000;
    let brokers = plan.brokers.len() as u32;
    let mut slowdowns = Vec::new();
    for broker in 0..brokers {
        let command_us = *rng.pick(&[500, 1_000, 2_000]);
        slowdowns.push(Slowdown::new(broker, START_MS, plan.heal_at_ms, SlowdownKind::Capped(command_us)));
        let work = Work { at_ms: START_MS, bytes: 16, ..Work::default() };
        plan.work.extend(std::iter::repeat_n(work, (BUSY_US / command_us) as usize));
    }
    Unequal { slowdowns, window: Some(brokers * *rng.pick(&[32, 64])) }
}

/// Chooses the slowdowns of a steady load, sometimes none, and sets the duration of the workload.
fn steady_slowdowns(rng: &mut Rng, plan: &mut Plan) -> Vec<Slowdown> {
    let (at_ms, until_ms) = SLOW_MS;
    let kind = match rng.below(8) {
        0 => {
            plan.heal_at_ms = until_ms;
            return Vec::new();
        }
        1 => SlowdownKind::Capped(rng.between(25_000, 30_000)),
        _ => SlowdownKind::Late(rng.between(30_000, 100_000)),
    };
    plan.heal_at_ms = until_ms + crate::oracle::recovery_ms(kind) + RECOVERED_MS;
    slow_brokers(rng, plan).map(|broker| Slowdown::new(broker, at_ms, until_ms, kind)).collect()
}

/// Chooses one broker, or sometimes up to half of them.
fn slow_brokers(rng: &mut Rng, plan: &Plan) -> impl Iterator<Item = u32> + use<> {
    let mut brokers: Vec<u32> = (0..plan.brokers.len() as u32).collect();
    rng.shuffle(&mut brokers);
    let count = if rng.chance(300_000) { rng.between(1, brokers.len() as u64 / 2) } else { 1 };
    brokers.into_iter().take(count as usize)
}

fn consumer(list: bool, from_ms: u64, in_flight: u32, handler_us: u64) -> ServicePlan {
    let mut service = ServicePlan { from_ms, ..ServicePlan::default() };
    if list {
        service.takes.push(Takes { list: 0, in_flight, handler_us, at_most_once: false });
    } else {
        service.consumes.push(Consume { topic: 0, group: 0, in_flight, handler_us, exclusive: None });
    }
    service
}

//! Scenarios, which generate a [`Plan`] from a seed.
//!
//! The hosts, settings, messages and faults of a run are all chosen here, before the run begins. A change to a
//! generator gives a seed a different plan, so save the plan of a run that you want to keep.

mod any;
mod broadcast;
mod calls;
mod crowd;
mod crowd_queues;
mod episodes;
mod exclusive;
pub(crate) mod faults;
mod large_keyspace;
mod lists;
mod operator;
mod permanent;
mod planned;
mod replicated;
mod scale_in;
mod short_delays;
mod signed;
mod sometimes;
mod swarm;
mod unequal;
mod workers;

pub use any::AnyScenario;
pub use sometimes::{SEEDS, Seldom};

use crate::plan::{BrokerPlan, Consume, Fate, Knobs, Network, Persistence, Plan, ServicePlan, Work};
use crate::rng::Rng;

/// A generator of plans whose faults all heal. [`AnyScenario`] lists every scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// A random subset of all faults, each at its own rate, often an extreme one. Half of the runs have exclusive
    /// partitions.
    Swarm,
    /// Brokers join, leave, crash and restart.
    Churn,
    /// Consumers crash at every step of handling a message.
    Crash,
    /// Network partitions, one-way or two-way.
    Partition,
    /// Floods of malformed, forged and unknown announcements.
    Flood,
    /// Clocks drift and jump.
    Clocks,
    /// Poison messages that fail, hang or crash their handlers.
    Poison,
    /// Retries and scheduled messages for two groups, one of which fails often.
    Retries,
    /// A rolling restart of every broker and service.
    Rolling,
    /// Brokers run out of memory, refuse commands, freeze and are trimmed.
    Conditions,
    /// Connections close while replies are in transit.
    Answers,
    /// Most messages have a key, and brokers join and leave.
    Keys,
    /// Producers lose replies and resend, consumers deduplicate, and messages expire.
    Copies,
    /// List queues, while consumers crash and brokers restart.
    Lists,
    /// Request-reply with clock skew, while servers crash and brokers restart.
    Calls,
    /// Broadcast, while brokers join, leave, restart and lose data.
    Broadcast,
    /// An operator drains brokers, pauses groups and replays dead letters, and sometimes crashes.
    Operator,
    /// Bursts of messages to 8 to 16 brokers.
    Wide,
    /// Exclusive partitions, while group members join and leave.
    Rebalance,
    /// Exclusive partitions, while members freeze for about one lease TTL.
    Pause,
    /// Exclusive partitions, while members crash with many messages in flight.
    Takeover,
    /// Exclusive partitions with a random subset of all faults.
    Exclusive,
    /// Discovery and routing with 1,000 brokers and 2,000 services.
    Large,
    /// No faults.
    Calm,
    /// Ten brokers join and leave, and no messages are sent. Measures how fast simulated time can pass.
    Idle,
}

/// The interval between bursts, in scenarios that test ordering or fairness.
const BURST_MS: u64 = 2_000;

impl Scenario {
    /// Every variant.
    pub const ALL: [Self; 25] = [
        Self::Swarm,
        Self::Churn,
        Self::Crash,
        Self::Partition,
        Self::Flood,
        Self::Clocks,
        Self::Poison,
        Self::Retries,
        Self::Rolling,
        Self::Conditions,
        Self::Answers,
        Self::Keys,
        Self::Copies,
        Self::Lists,
        Self::Calls,
        Self::Broadcast,
        Self::Operator,
        Self::Wide,
        Self::Rebalance,
        Self::Pause,
        Self::Takeover,
        Self::Exclusive,
        Self::Large,
        Self::Calm,
        Self::Idle,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Churn => "churn",
            Self::Crash => "crash",
            Self::Partition => "partition",
            Self::Flood => "flood",
            Self::Clocks => "clocks",
            Self::Poison => "poison",
            Self::Retries => "retries",
            Self::Rolling => "rolling",
            Self::Conditions => "conditions",
            Self::Answers => "answers",
            Self::Keys => "keys",
            Self::Copies => "copies",
            Self::Lists => "lists",
            Self::Calls => "calls",
            Self::Broadcast => "broadcast",
            Self::Operator => "operator",
            Self::Wide => "wide",
            Self::Rebalance => "rebalance",
            Self::Pause => "pause",
            Self::Takeover => "takeover",
            Self::Exclusive => "exclusive",
            Self::Large => "large",
            Self::Calm => "calm",
            Self::Idle => "idle",
        }
    }

    /// Returns the scenario with this command-line name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scenario| scenario.name() == name)
    }

    /// Returns a one-line description.
    #[must_use]
    pub fn what(self) -> &'static str {
        match self {
            Self::Swarm => "a random subset of all faults, each at its own rate",
            Self::Churn => "brokers join, leave, crash and restart at the same address",
            Self::Crash => "consumers crash at every step of handling a message",
            Self::Partition => "network partitions, one-way or two-way",
            Self::Flood => "floods of malformed, forged and unknown announcements",
            Self::Clocks => "clocks drift and jump",
            Self::Poison => "poison messages that fail, hang or crash their handlers",
            Self::Retries => "retries and scheduled messages, with crashes and full brokers",
            Self::Rolling => "a rolling restart of every broker and service",
            Self::Conditions => "brokers run out of memory, refuse commands, freeze and are trimmed",
            Self::Answers => "connections close while replies are in transit",
            Self::Keys => "mostly keyed messages, while brokers join and leave",
            Self::Copies => "deduplication of resent messages, and message expiry",
            Self::Lists => "list queues: consumers crash and freeze, brokers restart and fill up",
            Self::Calls => "request-reply: crashes, freezes, full brokers, up to 1 min clock skew",
            Self::Broadcast => "broadcast: brokers join, leave, restart and lose data",
            Self::Operator => "drains, group pauses and dead-letter replays by an operator that crashes",
            Self::Wide => "bursts of messages to 8 to 16 brokers, some of which join and leave",
            Self::Rebalance => "exclusive partitions: group members join and leave under load",
            Self::Pause => "exclusive partitions: members freeze for about one lease TTL",
            Self::Takeover => "exclusive partitions: members crash with many messages in flight",
            Self::Exclusive => "exclusive partitions with a random subset of all faults",
            Self::Large => "1,000 brokers and 2,000 services: discovery and routing",
            Self::Calm => "no faults",
            Self::Idle => "ten brokers join and leave, and no messages are sent",
        }
    }

    /// Returns the default duration of the workload and faults, in simulated milliseconds.
    #[must_use]
    pub fn usual_ms(self) -> u64 {
        match self {
            // Long enough for two announcements from the brokers with the longest interval.
            Self::Large => 10_000,
            Self::Calm | Self::Wide => 20_000,
            // Calls continue for longer than this after the faults heal.
            Self::Calls => 30_000,
            Self::Rolling | Self::Idle | Self::Operator => 120_000,
            _ => 60_000,
        }
    }

    /// Whether the scenario's groups use exclusive partitions.
    fn is_exclusive(self) -> bool {
        matches!(self, Self::Rebalance | Self::Pause | Self::Takeover | Self::Exclusive)
    }

    /// Generates the plan of a seed, with a workload and faults that last `for_ms` milliseconds.
    #[must_use]
    pub fn draw(self, seed: u64, for_ms: u64) -> Plan {
        let mut rng = Rng::new(seed, self.name());
        let mut plan = Plan {
            scenario: self.name().to_string(),
            seed,
            knobs: knobs(&mut rng),
            network: network(&mut rng, self),
            warm_up_ms: 3_000,
            heal_at_ms: 3_000 + for_ms,
            shuffled: rng.chance(500_000),
            ..Plan::default()
        };
        if self == Self::Large {
            // The fleet limit must admit every broker.
            plan.knobs.fleet_max = plan.knobs.fleet_max.max(Knobs::default().fleet_max);
        }
        hosts(&mut rng, self, &mut plan);
        if self == Self::Copies {
            all_there(&mut plan);
        }
        work(&mut rng, self, &mut plan);
        if self == Self::Lists {
            lists::arrange(&mut rng, &mut plan);
        }
        if self == Self::Calls {
            calls::arrange(&mut rng, &mut plan);
        }
        if self == Self::Broadcast {
            broadcast::arrange(&mut rng, &mut plan);
        }
        if self == Self::Operator {
            operator::arrange(&mut rng, &mut plan);
        }
        // Half of these runs use exclusive partitions, so that both kinds of group meet the same faults.
        if self.is_exclusive() || (matches!(self, Self::Swarm | Self::Copies) && rng.chance(500_000)) {
            exclusive::arrange(&mut rng, self, &mut plan);
        }
        faults::draw(&mut rng, self, &mut plan);
        plan.knobs.cap = cap(&mut Rng::new(seed, "cap"), self);
        plan.knobs.per_key = per_key(&mut Rng::new(seed, "per key"), self);
        plan
    }
}

/// Generates client settings: mostly timeouts short enough to fire several times in a run, sometimes near the defaults.
fn knobs(rng: &mut Rng) -> Knobs {
    if rng.chance(200_000) {
        return Knobs { claim_idle_ms: 10_000, handler_timeout_ms: 8_000, retry_cap_ms: 20_000, ..Knobs::default() };
    }
    let claim_idle_ms = rng.between(2_000, 8_000);
    Knobs {
        block_ms: rng.between(200, 2_000),
        claim_idle_ms,
        claim_period_ms: rng.between(500, 3_000),
        max_deliveries: rng.between(2, 6) as u32,
        handler_timeout_ms: claim_idle_ms * 4 / 5,
        retry_base_ms: rng.between(50, 1_000),
        retry_cap_ms: rng.between(1_000, 8_000),
        send_init_ms: *rng.pick(&[500, 5_000, 30_000]),
        backoff_cap_ms: rng.between(1_000, 10_000),
        response_ms: rng.between(1_500, 5_000),
        pipeline: *rng.pick(&[4, 64, 16_384]),
        fleet_max: *rng.pick(&[16, 64, 10_000]),
        backlog_ops: *rng.pick(&[20, 65_536]),
        ..Knobs::default()
    }
}

/// Sometimes generates a retention cap low enough that a lagging group loses messages.
fn cap(rng: &mut Rng, scenario: Scenario) -> u64 {
    let often = match scenario {
        Scenario::Conditions => 500_000,
        Scenario::Swarm | Scenario::Churn | Scenario::Crash | Scenario::Poison => 150_000,
        _ => 0,
    };
    if rng.chance(often) { rng.between(3, 30) } else { 0 }
}

/// Sometimes generates a per-key limit, in the scenarios where a broker can return at another address, so that two
/// connections may read it.
fn per_key(rng: &mut Rng, scenario: Scenario) -> u32 {
    let often = if matches!(scenario, Scenario::Swarm | Scenario::Churn) { 300_000 } else { 0 };
    if rng.chance(often) { rng.between(1, 3) as u32 } else { 0 }
}

pub(crate) fn network(rng: &mut Rng, scenario: Scenario) -> Network {
    if matches!(scenario, Scenario::Large | Scenario::Idle) {
        return Network { batch: 0, at_once: scenario == Scenario::Large, ..Network::default() };
    }
    let calm = scenario == Scenario::Calm;
    let swarm = |rng: &mut Rng, parts: &[u32]| if calm || rng.chance(500_000) { 0 } else { *rng.pick(parts) };
    Network {
        latency_us: rng.between(20, 2_000),
        jitter_us: rng.between(10, 2_000),
        spike: swarm(rng, &[100, 10_000]),
        spike_us: rng.between(1_000, 300_000),
        cut: *rng.pick(&[0, 100_000, 900_000]),
        send_buffer: *rng.pick(&[300, 4_096, 64 << 10]),
        udp_loss: swarm(rng, &[10_000, 200_000]),
        udp_twice: swarm(rng, &[10_000, 300_000]),
        udp_damage: swarm(rng, &[1_000, 50_000]),
        batch: *rng.pick(&[0, 100_000, 700_000]),
        at_once: false,
    }
}

fn hosts(rng: &mut Rng, scenario: Scenario, plan: &mut Plan) {
    let (brokers, services) = match scenario {
        Scenario::Large => (1_000, 2_000),
        Scenario::Idle => (10, 3),
        Scenario::Wide => (rng.between(8, 16), rng.between(1, 3)),
        Scenario::Rolling => (rng.between(2, 4), rng.between(2, 4)),
        Scenario::Retries => (rng.between(1, 3), rng.between(2, 5)),
        Scenario::Operator => (rng.between(2, 4), rng.between(3, 5)),
        Scenario::Answers => (rng.between(1, 3), rng.between(2, 3)),
        Scenario::Keys => (rng.between(2, 4), rng.between(2, 3)),
        Scenario::Copies => (rng.between(2, 4), rng.between(3, 5)),
        _ if scenario.is_exclusive() => (rng.between(1, 3), rng.between(2, 5)),
        _ => (rng.between(1, 5), rng.between(1, 5)),
    };
    let keys = scenario == Scenario::Keys;
    let fixed = scenario != Scenario::Large && rng.chance(if keys { 500_000 } else { 100_000 });
    plan.knobs.strict = keys && fixed && rng.chance(700_000);
    // A large fleet announces rarely: 1,000 datagrams a second to each of 2,000 services would dominate the run.
    let intervals: &[u64] = if scenario == Scenario::Large { &[5_000, 10_000] } else { &[1_000, 1_000, 500, 3_000] };
    for _ in 0..brokers {
        plan.brokers.push(BrokerPlan {
            from_ms: if rng.chance(700_000) { rng.below(500) } else { rng.below(plan.heal_at_ms / 2) },
            interval_ms: if fixed { 0 } else { *rng.pick(intervals) },
            offset_ms: if rng.chance(300_000) { rng.between(0, 7_200_000) as i64 - 3_600_000 } else { 0 },
            service_us: rng.between(5, 100),
            persistence: *rng.pick(&[
                Persistence::Always,
                Persistence::Always,
                Persistence::EverySecond,
                Persistence::Never,
            ]),
            ..BrokerPlan::default()
        });
    }
    if let Some(first) = plan.brokers.first_mut() {
        first.from_ms = first.from_ms.min(500);
    }
    plan.knobs.dedupe = scenario == Scenario::Copies;
    for index in 0..services {
        let consumes = if scenario == Scenario::Copies && index < 2 {
            // These two services only send, and the faults hit them.
            Vec::new()
        } else if matches!(scenario, Scenario::Large | Scenario::Idle) || (index > 0 && rng.chance(200_000)) {
            Vec::new()
        } else if scenario == Scenario::Retries {
            // Each topic has two groups.
            let group = (index % 2) as u8;
            consumes(rng).into_iter().map(|consume| Consume { group, ..consume }).collect()
        } else {
            consumes(rng)
        };
        let clocks = scenario == Scenario::Clocks;
        plan.services.push(ServicePlan {
            from_ms: if rng.chance(700_000) { rng.below(500) } else { rng.below(10_000) },
            rate_ppm: if clocks { rng.between(0, 20_000) as i64 - 10_000 } else { rng.between(0, 400) as i64 - 200 },
            offset_ms: if clocks { rng.between(0, 7_200_000) as i64 - 3_600_000 } else { 0 },
            consumes,
            subscribe_loop_ms: if rng.chance(150_000) { rng.between(2_000, 10_000) } else { 0 },
            ..ServicePlan::default()
        });
    }
}

/// Lets every service discover every broker before the first fault, because a new process asks only the brokers that it
/// knows about duplicates. Also keeps links fast enough that a claim does not expire while its renewal is in transit.
fn all_there(plan: &mut Plan) {
    plan.network = Network { udp_loss: 0, udp_damage: 0, spike: 0, send_buffer: 64 << 10, ..plan.network.clone() };
    for broker in &mut plan.brokers {
        broker.from_ms = broker.from_ms.min(500);
        broker.interval_ms = broker.interval_ms.min(1_000);
    }
    plan.services.iter_mut().for_each(|service| service.from_ms = service.from_ms.min(500));
}

fn consumes(rng: &mut Rng) -> Vec<Consume> {
    let mut consume = |topic| Consume {
        topic,
        group: u8::from(rng.chance(200_000)),
        in_flight: *rng.pick(&[1, 3, 16, 64]),
        handler_us: *rng.pick(&[100, 5_000, 50_000, 400_000]),
        exclusive: None,
    };
    let mut all = vec![consume(0)];
    all.push(consume(1));
    all
}

fn work(rng: &mut Rng, scenario: Scenario, plan: &mut Plan) {
    let until = plan.heal_at_ms;
    let messages = match scenario {
        Scenario::Idle => 0,
        Scenario::Large => 2_000,
        Scenario::Calm => 200,
        Scenario::Conditions | Scenario::Answers | Scenario::Keys | Scenario::Copies | Scenario::Wide => 600,
        _ => *rng.pick(&[50, 200, 400]),
    };
    let (keys, copies) = (scenario == Scenario::Keys, scenario == Scenario::Copies);
    for _ in 0..messages {
        let fate = fate(rng, scenario);
        let delayed = match scenario {
            Scenario::Retries | Scenario::Operator => 400_000,
            Scenario::Swarm | Scenario::Crash | Scenario::Churn | Scenario::Calm | Scenario::Clocks => 60_000,
            _ => 0,
        };
        plan.work.push(Work {
            at_ms: match 500 + rng.below(until - 500) {
                // Bursts put several messages of one key in transit at once.
                at_ms if keys || scenario == Scenario::Wide => at_ms - at_ms % BURST_MS,
                at_ms => at_ms,
            },
            service: rng.below(if copies { 2 } else { plan.services.len() as u64 }) as u32,
            topic: u8::from(rng.chance(300_000)),
            key: rng.chance(if keys { 850_000 } else { 150_000 }).then(|| rng.below(if keys { 3 } else { 6 }) as u8),
            bytes: if rng.chance(20_000) { rng.between(1_000, 70_000) as u32 } else { rng.between(12, 300) as u32 },
            at_most_once: rng.chance(100_000),
            cancel_after_us: (scenario != Scenario::Calm && rng.chance(50_000)).then(|| rng.below(5_000)),
            delay_ms: rng.chance(delayed).then(|| rng.between(1, 10_000)),
            expires_ms: (copies && rng.chance(100_000)).then(|| rng.between(1, 10_000)),
            fate,
            ..Work::default()
        });
    }
    plan.work.sort_by_key(|work| work.at_ms);
}

fn fate(rng: &mut Rng, scenario: Scenario) -> Fate {
    let odd = match scenario {
        Scenario::Calm | Scenario::Large => 0,
        Scenario::Poison | Scenario::Conditions => 300_000,
        Scenario::Answers => 700_000,
        Scenario::Retries => 500_000,
        _ => 60_000,
    };
    if !rng.chance(odd) {
        return Fate::Done;
    }
    match scenario {
        // No handler crashes its process or outlasts a claim.
        Scenario::Copies => return *rng.pick(&[Fate::Retry(1), Fate::Slow(3), Fate::Release]),
        // No handler is slow, because an orphaned entry is detected only while the run is quiet.
        Scenario::Answers => {
            return *rng.pick(&[Fate::Retry(1), Fate::Retry(2), Fate::Retry(3), Fate::Twice, Fate::Release]);
        }
        Scenario::Retries => {
            let fails = rng.below(2) as u8;
            return *rng.pick(&[Fate::Fails(fails), Fate::Retry(1), Fate::Retry(7), Fate::Reject, Fate::Crash(1)]);
        }
        // No handler crashes its process, because this scenario tests the broker's condition.
        Scenario::Conditions => {
            return *rng.pick(&[
                Fate::Retry(1),
                Fate::Retry(4),
                Fate::Reject,
                Fate::Slow(3),
                Fate::Twice,
                Fate::Release,
            ]);
        }
        _ => {}
    }
    match rng.below(8) {
        0 | 1 => Fate::Retry(rng.between(1, 8) as u8),
        2 => Fate::Reject,
        3 => Fate::Crash(rng.between(1, 9) as u8),
        4 => Fate::Hang,
        5 => Fate::Slow(rng.between(3, 40) as u8),
        6 => Fate::Twice,
        _ => Fate::Release,
    }
}

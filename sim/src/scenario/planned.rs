//! The scenario `planned`: drains, failovers, group changes and restarts overlap.
//!
//! | Topic | Messages | Groups |
//! |---|---|---|
//! | 0 | unkeyed, some delayed or expiring; replicated in some runs | running, absent, created while a broker is down |
//! | 1 | keyed | paused, absent; running in some runs |
//! | 2 | keyed, some expiring | created after the drains |
//! | 3 | sent before and after the drains with one idempotency key | running, with deduplication |
//! | 4 | only at the start, so that no producer spreads its groups | absent, created while a broker is down |
//!
//! One list queue has some delayed messages, and a consumer that is running or starts after the drains.

use crate::plan::{
    BrokerPlan, Chore, Consume, Errand, Exclusive, ExtendedPlan, Extensions, Failover, Fate, Fault, Fidelity, Order,
    Pair, Persistence, Plan, Planned, Replication, ServicePlan, Takes, Trouble, Work,
};
use crate::rng::Rng;

pub(super) const NAME: &str = "planned";

/// The minimum hits of each mark in 200 seeds.
pub(super) const COVERAGE: &[(&str, u64)] = &[
    ("a broker was emptied", 250),
    ("a replica was promoted", 80),
    ("a failover lost a plain send", 5),
    ("a message outlived its broker's disk", 2_000),
    ("a moved message kept its attempt number", 20),
    ("a duplicate was skipped after a drain", 350),
    ("a key's order was checked after a drain", 2_500),
    ("a message expired", 350),
];

const WARM_UP_MS: u64 = 3_000;
/// Services 0 and 1 only send. These are the indices of the consumers.
const RUNNING: u32 = 2;
const ABSENT: u32 = 3;
const NEW: u32 = 4;
/// The topic that gets no messages after the warm-up.
const QUIET: u8 = 4;

/// A plan under construction.
struct Draft {
    rng: Rng,
    plan: Plan,
    planned: Planned,
    /// The brokers in the order in which they are drained. At least the last one stays.
    brokers: Vec<u32>,
    /// The start of the first drain.
    drains_ms: u64,
}

pub(super) fn draw(seed: u64, for_ms: u64) -> ExtendedPlan {
    let mut rng = Rng::new(seed, NAME);
    let mut plan = Plan {
        scenario: NAME.to_string(),
        seed,
        partitions: rng.between(1, 2) as u32,
        warm_up_ms: WARM_UP_MS,
        heal_at_ms: WARM_UP_MS + for_ms,
        shuffled: rng.chance(500_000),
        fidelity: Fidelity::Full,
        ..Plan::default()
    };
    plan.network.at_once = true;
    plan.network.latency_us = *rng.pick(&[200, 5_000]);
    (plan.knobs.backoff_cap_ms, plan.knobs.retry_cap_ms, plan.knobs.max_deliveries) = (2_000, 2_000, 20);
    // Idle polls are most of a run's cost.
    (plan.knobs.block_ms, plan.knobs.claim_period_ms) = (5_000, 10_000);
    let drains_ms = WARM_UP_MS + rng.between(for_ms / 5, for_ms / 4);
    let planned = Planned {
        lag_us: *rng.pick(&[300, 20_000, 400_000]),
        linger_ms: *rng.pick(&[0, 3_000, 13_000]),
        ..Planned::default()
    };
    let mut draft = Draft { rng, plan, planned, brokers: Vec::new(), drains_ms };
    draft.servers();
    draft.services();
    draft.group_changes();
    draft.drains();
    draft.messages();
    let other_faults = draft.plan.faults.len();
    draft.restarts();
    draft.producer_restarts();
    draft.omit_some(draft.plan.faults.len() > other_faults);
    let Draft { mut rng, mut plan, planned, brokers, .. } = draft;
    plan.work.sort_by_key(|work| work.at_ms);
    plan.faults.sort_by_key(|fault| fault.at_ms);
    let is_replicated = planned.pairs.len() == brokers.len() && rng.chance(700_000);
    let extensions = Extensions {
        shutdown_drain_ms: Some(*rng.pick(&[4_000, 12_000, 30_000])),
        replication: is_replicated.then(|| Replication { lag_us: planned.lag_us, freezes: Vec::new() }),
        planned: Some(planned),
        ..Extensions::default()
    };
    ExtendedPlan { plan, extensions }
}

impl Draft {
    fn servers(&mut self) {
        let Self { rng, plan, planned, brokers, .. } = self;
        let interval_ms = if rng.chance(300_000) { 0 } else { 1_000 };
        let with_replica = *rng.pick(&[0, 500_000, 1_000_000, 1_000_000]);
        for _ in 0..*rng.pick(&[2, 3, 3, 4]) {
            let broker = plan.brokers.len() as u32;
            let offset_ms = if rng.chance(300_000) { rng.below(120_000) as i64 - 60_000 } else { 0 };
            let server =
                BrokerPlan { interval_ms, offset_ms, persistence: Persistence::EverySecond, ..BrokerPlan::default() };
            if rng.chance(with_replica) {
                planned.pairs.push(Pair { broker, replica: broker + 1, has_second: rng.chance(300_000) });
                plan.brokers.push(server.clone());
            }
            plan.brokers.push(server);
            brokers.push(broker);
        }
        rng.shuffle(brokers);
    }

    fn services(&mut self) {
        let Self { rng, plan, .. } = self;
        let shared = |topic, group| Consume { topic, group, in_flight: 8, handler_us: 5_000, exclusive: None };
        let exclusive = Some(Exclusive { order: Order::Key, block: true, per_key: None });
        let ordered = |topic, group| Consume { exclusive, ..shared(topic, group) };
        let service = |from_ms, consumes| ServicePlan { from_ms, consumes, ..ServicePlan::default() };
        let mut running = service(100, vec![shared(0, 0), ordered(1, 2), shared(Planned::DEDUPLICATED, 0)]);
        running.consumes.extend(rng.chance(300_000).then(|| shared(1, 0)));
        // Slow handlers leave pending entries behind.
        let absent = service(
            100,
            vec![Consume { handler_us: 700_000, in_flight: 32, ..shared(0, 1) }, ordered(1, 1), shared(QUIET, 1)],
        );
        let mut late = service(plan.heal_at_ms, vec![ordered(2, 0)]);
        let takes = Takes { list: 0, in_flight: 4, handler_us: 5_000, at_most_once: false };
        if rng.chance(500_000) { &mut running } else { &mut late }.takes.push(takes);
        let producer = service(100, Vec::new());
        plan.services =
            vec![producer.clone(), producer, running, absent, service(0, vec![shared(0, 2), shared(QUIET, 2)]), late];
    }

    /// Before the drains, one group loses its consumer, one is paused, and one runs briefly while a broker is down.
    fn group_changes(&mut self) {
        let (early_ms, heal_ms) = (WARM_UP_MS.midpoint(self.drains_ms), self.plan.heal_at_ms);
        let what = match self.rng.below(3) {
            0 => Trouble::ServiceStop { service: ABSENT, grace_ms: 1_000 },
            kind => Trouble::ServiceCrash { service: ABSENT, machine: kind == 1 },
        };
        let at_ms = self.rng.between(early_ms, self.drains_ms);
        self.fault(at_ms, heal_ms, what);

        let from_ms = self.rng.between(WARM_UP_MS, early_ms);
        let until_ms = if self.rng.chance(800_000) { heal_ms } else { self.rng.between(self.drains_ms, heal_ms) };
        let pause = Errand { from_ms, what: Chore::Pause { topic: 1, group: 2, for_ms: until_ms - from_ms } };
        self.operator(pause);

        let at_ms = self.rng.between(WARM_UP_MS, self.drains_ms);
        if self.rng.chance(400_000) {
            self.fault(at_ms, 2_500, Trouble::BrokerStop { broker: self.brokers[0] });
        }
        self.plan.services[NEW as usize].from_ms = at_ms + 100;
        self.fault(at_ms + 2_000, heal_ms, Trouble::ServiceStop { service: NEW, grace_ms: 200 });
    }

    /// Drains some brokers, each by a process of its own, while sources and targets fail over.
    fn drains(&mut self) {
        let count = self.brokers.len() - 1 - usize::from(self.brokers.len() > 2 && self.rng.chance(300_000));
        for (turn, broker) in self.brokers.clone().into_iter().take(count).enumerate() {
            let spread_ms = if turn == 0 { 0 } else { *self.rng.pick(&[1, 1_000, 8_000]) };
            let from_ms = self.drains_ms + self.rng.below(spread_ms);
            let service = self.operator(Errand { from_ms, what: Chore::Empty { broker } });
            self.planned.by_hand.extend(self.rng.chance(400_000).then_some(broker));
            if self.rng.chance(150_000) {
                let (at_ms, for_ms) = (self.during_drains(), self.rng.between(100, 3_000));
                self.fault(at_ms, for_ms, Trouble::ServiceCrash { service, machine: false });
            }
        }
        for pair in self.planned.pairs.clone() {
            let for_ms = *self.rng.pick(&[500, 4_000, 10_000]);
            let ahead_ms = *self.rng.pick(&[0, 0, 1_000, for_ms]);
            let at_ms = self.during_drains().saturating_sub(self.rng.below(ahead_ms)).max(WARM_UP_MS);
            let second_stays_ms = self.rng.below(for_ms.min(2_000));
            if self.rng.chance(600_000) && at_ms + for_ms < self.plan.heal_at_ms {
                self.planned.failovers.push(Failover { broker: pair.broker, at_ms, second_stays_ms, for_ms });
            }
        }
    }

    /// Most messages are sent around a failover, or while producers notice the drains.
    fn messages(&mut self) {
        let until_ms = self.drains_ms.midpoint(self.plan.heal_at_ms);
        let mut periods = vec![(2_000, until_ms, 70), (self.drains_ms, until_ms.min(self.drains_ms + 13_000), 70)];
        periods.extend(self.planned.failovers.iter().map(|of| (of.at_ms - 500, of.at_ms + of.for_ms.min(4_000), 20)));
        for (from_ms, until_ms, count) in periods {
            for _ in 0..count {
                let at_ms = self.rng.between(from_ms, until_ms);
                self.plan.work.push(message(&mut self.rng, at_ms));
            }
        }
        for key in 0..6 {
            for at_ms in [self.rng.between(2_000, until_ms), self.plan.heal_at_ms - 1] {
                self.plan.work.push(Work { at_ms, topic: Planned::DEDUPLICATED, key: Some(key), ..Work::default() });
            }
            self.plan.work.push(Work { at_ms: 2_500, topic: QUIET, ..Work::default() });
        }
    }

    fn restarts(&mut self) {
        for _ in 0..*self.rng.pick(&[0, 0, 1, 2, 3]) {
            let broker = self.rng.below(self.plan.brokers.len() as u64) as u32;
            let service = self.rng.between(0, RUNNING.into()) as u32;
            let what = match self.rng.below(6) {
                0 => Trouble::BrokerStop { broker },
                1 => Trouble::BrokerCrash { broker, machine: false },
                2 => Trouble::BrokerFull { broker },
                3 => Trouble::KillClients { broker },
                4 => Trouble::ServiceStop { service, grace_ms: 500 },
                _ => Trouble::ServiceCrash { service, machine: false },
            };
            let (at_ms, for_ms) = (self.during_drains(), self.rng.between(200, 4_000));
            self.fault(at_ms, for_ms, what);
        }
    }

    /// A producer ends early in some failovers, before it can repeat the sends that only the old primary has.
    fn producer_restarts(&mut self) {
        let mut rng = Rng::new(self.plan.seed, "producer restarts");
        for failover in self.planned.failovers.clone() {
            let service = rng.below(RUNNING.into()) as u32;
            let what = match rng.below(4) {
                0 => Trouble::ServiceStop { service, grace_ms: 500 },
                1 => Trouble::ServiceCrash { service, machine: false },
                _ => continue,
            };
            let end_ms = failover.at_ms + rng.between(200, 1_000);
            self.fault(end_ms, rng.between(200, 1_000), what);
            for topic in [0, 0, 0, 0, 1, 1, 2, 2] {
                let (at_ms, key) = (rng.between(failover.at_ms, end_ms), (topic > 0).then_some(service as u8));
                self.plan.work.push(Work { at_ms, service, topic, key, bytes: 20, ..Work::default() });
            }
        }
    }

    /// Leaves out some topics, or the list queue. A run is then cheaper, and its traffic hides less.
    fn omit_some(&mut self, has_restarts: bool) {
        let (mut topics, has_list) = ([(); 5].map(|()| self.rng.chance(650_000)), self.rng.chance(400_000));
        // Most restarts exempt a run from the check of key order, so the other runs keep both ordered topics.
        if !has_restarts {
            topics[1..=2].fill(true);
        }
        self.plan.work.retain(|work| if work.list { has_list } else { topics[usize::from(work.topic)] });
        for service in &mut self.plan.services {
            service.consumes.retain(|consume| topics[usize::from(consume.topic)]);
            service.takes.retain(|_| has_list);
        }
    }

    /// A time during the drains, often near their start, when most messages move.
    fn during_drains(&mut self) -> u64 {
        let span_ms = *self.rng.pick(&[300, 3_000, 25_000]);
        self.drains_ms + self.rng.below(span_ms)
    }

    /// Adds a service that starts shortly before its errand, as a command does. Returns its index.
    fn operator(&mut self, errand: Errand) -> u32 {
        let from_ms = errand.from_ms - 1_200;
        self.plan.services.push(ServicePlan { from_ms, errands: vec![errand], ..ServicePlan::default() });
        self.plan.services.len() as u32 - 1
    }

    fn fault(&mut self, at_ms: u64, for_ms: u64, what: Trouble) {
        self.plan.faults.push(Fault { at_ms, for_ms, what });
    }
}

fn message(rng: &mut Rng, at_ms: u64) -> Work {
    let (topic, key, list) = (rng.below(3) as u8, rng.below(4) as u8, rng.chance(100_000));
    let work = Work { at_ms, service: u32::from(key % 2), bytes: 20, ..Work::default() };
    let delay_ms = rng.chance(200_000).then(|| rng.between(100, 40_000));
    let expires_ms = rng.chance(200_000).then(|| rng.between(10_000, 70_000));
    let fate = *rng.pick(&[Fate::Retry(1), Fate::Retry(2), Fate::Reject, Fate::Done, Fate::Done, Fate::Done]);
    match topic {
        _ if list => Work { list, delay_ms, ..work },
        0 if expires_ms.is_some() => Work { expires_ms, ..work },
        0 => Work { delay_ms, fate, ..work },
        1 => Work { topic, key: Some(key), ..work },
        _ => Work { topic, key: Some(key), expires_ms, ..work },
    }
}

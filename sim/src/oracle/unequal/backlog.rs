//! Invariant 71: a slow broker does not hold up consumption from the healthy ones, and its own backlog still drains.
//!
//! The oracle compares the rates of delivery before and during a slowdown, while every healthy broker has a backlog. It
//! expects one group or list, and one delivery per message. The minimum is also limited by the rate that the healthy
//! brokers would give without the slow ones, because fewer brokers use the same credit less well.

use super::{NOTICE_MS, clearly_slow};
use crate::oracle::track::seconds;
use crate::oracle::{Oracle, Scene, Verdict};
use crate::plan::{Plan, Slowdown, Unequal};
use crate::seen::{Host, Seen, What, Word};

/// The part of their rate that consumers must keep, in percent. One credit per slow broker is exempt.
const KEPT_PERCENT: u64 = 80;
/// The part of the healthy brokers' own rate that is always enough, in percent. A single healthy broker needs only
/// [`KEPT_PERCENT`], because no broker gets more than three quarters of the credit.
const ALONE_PERCENT: u64 = 90;
/// A rate is not measured over a shorter time, in microseconds.
const LEAST_US: u64 = 300_000;
/// How long a slow broker with a backlog may go without a delivery, in microseconds.
const STARVED_US: u64 = 1_500_000;

pub(super) struct Backlog {
    slow: Vec<Slowdown>,
    /// The sum of all consumers' `in_flight`.
    limit: u64,
    brokers: Vec<Broker>,
    /// The time of the first delivery.
    started_at: Option<u64>,
    /// The time of the last observation.
    seen_at: u64,
    before: Rate,
    during: Rate,
}

#[derive(Clone, Copy, Default)]
struct Broker {
    /// The messages that are stored and not delivered yet.
    waiting: u64,
    /// The time of the last delivery, or at which the broker was last empty.
    served_at: u64,
}

#[derive(Clone, Copy, Default)]
struct Rate {
    delivered: u64,
    us: u64,
}

impl Backlog {
    pub(super) fn new(unequal: &Unequal, plan: &Plan) -> Self {
        let topics = plan.services.iter().flat_map(|service| &service.consumes).map(|consume| consume.in_flight);
        let lists = plan.services.iter().flat_map(|service| &service.takes).map(|takes| takes.in_flight);
        let limit = topics.chain(lists).map(u64::from).sum();
        Self {
            slow: if limit == 0 { Vec::new() } else { clearly_slow(unequal, plan) },
            limit,
            brokers: vec![Broker::default(); plan.brokers.len()],
            started_at: None,
            seen_at: 0,
            before: Rate::default(),
            during: Rate::default(),
        }
    }

    /// The deliveries per second that `healthy` brokers give alone. Each has one read outstanding, so the credit that a
    /// verdict frees waits for the next reply: one round trip, divided by the number of brokers.
    fn rate_alone(&self, healthy: u64, plan: &Plan) -> u64 {
        let topics = plan.services.iter().flat_map(|service| &service.consumes).map(|consume| consume.handler_us);
        let lists = plan.services.iter().flat_map(|service| &service.takes).map(|takes| takes.handler_us);
        let round_trip_us = round_trip_us(plan);
        let cycle_us = round_trip_us + topics.chain(lists).max().unwrap_or(0) + round_trip_us / healthy;
        self.limit * 1_000_000 / cycle_us.max(1)
    }

    /// Accounts for the time since the last observation, in which `delivered` messages were delivered.
    fn advance(&mut self, at: u64, delivered: u64, verdict: &mut Verdict) {
        let passed = at - std::mem::replace(&mut self.seen_at, at);
        let Some(started_at) = self.started_at else { return };
        let is_before = self.slow.iter().all(|slow| at / 1000 < slow.at_ms);
        let is_noticed = self.slow.iter().all(|slow| (slow.at_ms + NOTICE_MS..slow.until_ms).contains(&(at / 1000)));
        let (mut healthy_waiting, mut all_have_work) = (0, true);
        for (broker, index) in self.brokers.iter().zip(0u32..) {
            let idle_us = at - broker.served_at.max(started_at);
            if self.slow.iter().all(|slow| slow.broker != index) {
                healthy_waiting += broker.waiting;
                all_have_work &= broker.waiting > 0;
            } else if is_noticed && broker.waiting > 0 && idle_us > STARVED_US {
                verdict.fail(71, at, Host::Broker(index), || {
                    format!("the broker has {} messages but delivered none for {}", broker.waiting, seconds(idle_us))
                });
            }
        }
        if all_have_work && healthy_waiting >= 2 * self.limit && (is_before || is_noticed) {
            let rate = if is_before { &mut self.before } else { &mut self.during };
            *rate = Rate { delivered: rate.delivered + delivered, us: rate.us + passed };
        }
    }
}

impl Oracle for Backlog {
    fn see(&mut self, seen: &Seen, _: &Scene<'_>, verdict: &mut Verdict) {
        if self.slow.is_empty() {
            return;
        }
        let from = match &seen.what {
            What::Delivered(delivered) => delivered.broker,
            What::Mail(mail) => mail.broker,
            _ => None,
        };
        self.advance(seen.at, u64::from(from.is_some()), verdict);
        if let Some(broker) = from.and_then(|broker| self.brokers.get_mut(broker as usize)) {
            *broker = Broker { waiting: broker.waiting.saturating_sub(1), served_at: seen.at };
            self.started_at.get_or_insert(seen.at);
        }
        if let (Host::Broker(broker), What::Executed { command: Word::Add(Some(_)), refused: None, .. }) =
            (seen.host, &seen.what)
            && let Some(broker) = self.brokers.get_mut(broker as usize)
        {
            if broker.waiting == 0 {
                broker.served_at = seen.at;
            }
            broker.waiting += 1;
        }
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let (Some(before), Some(during)) = (self.before.per_second(), self.during.per_second()) else { return };
        let healthy = self.brokers.len().saturating_sub(self.slow.len()).max(1) as u64;
        let least_of = |alone: u64| {
            let kept =
                (before * KEPT_PERCENT).min(alone * if healthy == 1 { KEPT_PERCENT } else { ALONE_PERCENT }) / 100;
            kept * self.limit.saturating_sub(self.slow.len() as u64) / self.limit
        };
        let least = least_of(self.rate_alone(healthy, scene.plan));
        if during >= least {
            return verdict.mark("a backlog was consumed beside a slow broker");
        }
        let is_scarce = scarce_rate(healthy, scene.plan).is_some_and(|rate| during >= least_of(rate));
        if verdict.exempts(is_scarce, "exempt from 71: less than two credits per stream") {
            return;
        }
        verdict.fail(71, scene.at, Host::World, || {
            format!(
                "consumers got {during} instead of {before} messages per second beside a slow broker, although the healthy \
                 brokers had a backlog; the minimum is {least}"
            )
        });
    }
}

/// The most deliveries per second from `healthy` brokers, if all consumers have less than two credits for each stream. After a
/// moment in which handlers hold most of those, such a consumer reads one entry of each stream at a time, slow broker or not.
fn scarce_rate(healthy: u64, plan: &Plan) -> Option<u64> {
    let (consumers, partitions) =
        (plan.services.iter().flat_map(|service| &service.consumes), u64::from(plan.partitions));
    let is_scarce = consumers.clone().all(|of| u64::from(of.in_flight) < 2 * partitions * plan.brokers.len() as u64);
    let reads = consumers.count() as u64 * healthy * partitions;
    (is_scarce && reads > 0).then(|| reads * 1_000_000 / round_trip_us(plan).max(1))
}

fn round_trip_us(plan: &Plan) -> u64 {
    2 * (plan.network.latency_us + plan.network.jitter_us)
}

impl Rate {
    fn per_second(self) -> Option<u64> {
        (self.us >= LEAST_US).then(|| self.delivered * 1_000_000 / self.us)
    }
}

//! The application and the changes of the fleet of one seed. Times are milliseconds since the start of the run.

use std::time::Duration;

use flota_sim::rng::Rng;

use super::super::SECOND;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Join(u32),
    Crash(u32, Duration),
    Deploy(u32),
    Kill(&'static str, u32, Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Drain {
    pub(super) at_ms: u64,
    pub(super) broker: u32,
    pub(super) how: How,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum How {
    /// `flota drain`
    Wait,
    /// `flota drain --move`
    Move,
    /// The same, but it is interrupted several times while it moves messages.
    Interrupted,
    /// `--drain-on-stop`
    OnStop,
}

/// The group beside the ordered one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Companion {
    None,
    Unordered,
    Ordered,
    /// It is ordered, and after the first seconds has no consumer until the last message has been sent.
    Late,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) brokers: u32,
    pub(super) workers: u32,
    pub(super) partitions: u32,
    /// A key gets a message every 1.2 s, so a slower handler falls behind.
    pub(super) handler_ms: u64,
    pub(super) in_flight: Option<u32>,
    pub(super) is_ordered: bool,
    pub(super) is_fair: bool,
    /// The group also tracks and deduplicates its jobs, and has a limit.
    pub(super) has_controls: bool,
    /// Some first attempts fail, and block their keys until their retries.
    pub(super) has_failures: bool,
    /// The first message after this time fails once, and blocks its key for 150 s.
    pub(super) stuck_ms: Option<u64>,
    pub(super) companion: Companion,
    pub(super) steps: Vec<(u64, Step)>,
    pub(super) drains: Vec<Drain>,
    /// When the producers stop.
    pub(super) end_ms: u64,
}

impl Plan {
    /// One broker, and a group that falls behind.
    pub(super) fn behind(seed: u64) -> Self {
        Self {
            seed,
            brokers: 1,
            workers: 2,
            partitions: 2,
            handler_ms: 2_000,
            in_flight: None,
            is_ordered: true,
            is_fair: false,
            has_controls: false,
            has_failures: false,
            stuck_ms: None,
            companion: Companion::None,
            steps: Vec::new(),
            drains: Vec::new(),
            end_ms: 50_000,
        }
    }

    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Rng::new(seed, "order");
        let mut plan = Self {
            brokers: *rng.pick(&[1, 2, 2, 3]),
            workers: *rng.pick(&[1, 2, 2, 3, 6]),
            partitions: *rng.pick(&[1, 2, 4]),
            handler_ms: *rng.pick(&[20, 700, 1_500, 1_500]),
            in_flight: rng.chance(300_000).then_some(32),
            is_fair: rng.chance(300_000),
            has_controls: rng.chance(200_000),
            has_failures: rng.chance(500_000),
            companion: *rng.pick(&[
                Companion::None,
                Companion::None,
                Companion::Unordered,
                Companion::Ordered,
                Companion::Late,
            ]),
            ..Self::behind(seed)
        };
        let mut at_ms = rng.between(12_000, 20_000);
        let joins = rng.between(u64::from(plan.brokers == 1), 3) as u32;
        for joiner in plan.brokers..plan.brokers + joins {
            plan.steps.push((at_ms, Step::Join(joiner)));
            let gap_ms = *rng.pick(&[1, 400, 1_500, 8_000]);
            at_ms += rng.below(gap_ms);
        }
        plan.end_ms = at_ms + 18_000;
        if joins == 0 || rng.chance(600_000) {
            // Before, during or after the joins, but never of the last broker.
            let at_ms = rng.between(if plan.brokers == 1 { at_ms + 2_000 } else { 8_000 }, at_ms + 15_000);
            plan.add_drain(rng, at_ms, plan.brokers);
        }
        for _ in 0..rng.below(4) {
            let (at_ms, worker) = (rng.between(5_000, plan.end_ms), rng.below(plan.workers.into()) as u32);
            let producer = Step::Kill("producer", rng.below(3) as u32, SECOND);
            plan.steps
                .push((at_ms, *rng.pick(&[Step::Deploy(worker), Step::Kill("worker", worker, SECOND), producer])));
        }
        plan.steps.sort_by_key(|(at_ms, _)| *at_ms);
        plan
    }

    /// Adds the drain of any other broker, which may have just joined, at about the time of the last change.
    pub(super) fn with_overlaps(mut self) -> Self {
        let rng = &mut Rng::new(self.seed, "overlaps");
        let last_join_ms = self.joiners().map(|(at_ms, _)| at_ms).max().unwrap_or(0);
        let brokers = self.brokers + self.joiners().count() as u32;
        if brokers == 2 {
            self.drains.clear();
        }
        let from_ms = self.drains.first().map_or(20_000, |first| first.at_ms).max(last_join_ms + 2_000);
        let at_ms = from_ms + rng.below(20_000);
        self.add_drain(rng, at_ms, brokers);
        self
    }

    /// The brokers that join, each with the time.
    pub(super) fn joiners(&self) -> impl Iterator<Item = (u64, u32)> {
        self.steps
            .iter()
            .filter_map(|&(at_ms, step)| if let Step::Join(broker) = step { Some((at_ms, broker)) } else { None })
    }

    pub(super) fn ordered_groups(&self) -> usize {
        1 + usize::from(matches!(self.companion, Companion::Ordered | Companion::Late))
    }

    fn add_drain(&mut self, rng: &mut Rng, at_ms: u64, brokers: u32) {
        let brokers: Vec<u32> =
            (0..brokers).filter(|broker| self.drains.iter().all(|of| of.broker != *broker)).collect();
        let how = *rng.pick(&[How::Move, How::Interrupted, How::OnStop]);
        self.drains.push(Drain { at_ms, broker: *rng.pick(&brokers), how });
        self.end_ms = self.end_ms.max(at_ms + 28_000);
    }
}

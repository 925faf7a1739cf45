//! The jobs and events of one seed. They are drawn in advance, so that runs with different options can be compared.

use std::ops::Range;

use flota_sim::rng::Rng;

/// By this time, the workers have shared the exclusive partitions.
const WARM_UP_MS: u64 = 10_000;
pub(super) const FIRST_ACT_MS: u64 = 35_000;
const SECOND_ACT: Range<u64> = 45_000..80_000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Queue {
    /// Mails, webhooks and exports together, as in a Django project.
    Tasks,
    /// Has one or two attempts.
    Charges,
    /// Is ordered by customer.
    Accounts,
    /// Is tracked and fair.
    Reports,
    Images,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fate {
    Succeeds,
    Fails,
    /// Fails, and chooses the delay of its retry.
    Defers,
    Crashes,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) queue: Queue,
    pub(super) customer: u64,
    pub(super) takes_ms: u64,
    pub(super) fate: Fate,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Step {
    Send(usize),
    Restart(u32),
    Drain,
    FailOver,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) brokers: u32,
    pub(super) workers: u32,
    pub(super) concurrency: u32,
    /// When worker 0 fails all tasks and charges.
    pub(super) broken_ms: Range<u64>,
    pub(super) jobs: Vec<Job>,
    pub(super) steps: Vec<(u64, Step)>,
}

impl Queue {
    pub(super) const ALL: [Self; 5] = [Self::Tasks, Self::Charges, Self::Accounts, Self::Reports, Self::Images];
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Rng::new(seed, "application");
        let mut plan = Self {
            seed,
            brokers: *rng.pick(&[1, 1, 2]),
            workers: *rng.pick(&[1, 1, 2, 2, 2, 2, 3, 3, 3, 6]),
            concurrency: *rng.pick(&[2, 4, 8]),
            ..Self::default()
        };
        plan.add_first_act(rng);
        plan.add_second_act(rng);
        plan.steps.sort_by_key(|(at_ms, _)| *at_ms);
        plan
    }

    /// `None` stands for the default.
    pub(super) fn max_deliveries(&self, queue: Queue) -> Option<u32> {
        (queue == Queue::Charges).then_some(1 + (self.seed % 2) as u32)
    }

    pub(super) fn time_of(&self, wanted: Step) -> Option<u64> {
        self.steps.iter().find(|(_, step)| *step == wanted).map(|(at_ms, _)| *at_ms)
    }

    pub(super) fn add(&mut self, at_ms: u64, job: Job) {
        self.steps.push((at_ms, Step::Send(self.jobs.len())));
        self.jobs.push(job);
    }

    fn add_first_act(&mut self, rng: &mut Rng) {
        let takes_ms = if self.seed % 16 == 7 { 600_000 } else { rng.between(20_000, 40_000) };
        self.add(WARM_UP_MS / 2, Job { queue: Queue::Tasks, customer: 0, takes_ms, fate: Fate::Succeeds });
        let has_deploy = rng.chance(300_000);
        if has_deploy {
            self.add_deploy(rng.between(WARM_UP_MS, 14_000));
        }
        for queue in [Queue::Tasks, Queue::Charges, Queue::Accounts] {
            let count = *rng.pick(&[5, 15, 50]);
            self.add_sound(rng, queue, count, WARM_UP_MS..FIRST_ACT_MS);
            for _ in 0..*rng.pick(&[0, 1, 1, 2]) {
                let at_ms = rng.between(WARM_UP_MS, FIRST_ACT_MS - 10_000);
                self.add_burst(rng, queue, at_ms);
            }
        }
    }

    fn add_second_act(&mut self, rng: &mut Rng) {
        let Range { start, end } = SECOND_ACT;
        let [broken_ms, crash_ms, deploy_ms, change_ms, burst_ms] = [(); 5].map(|()| rng.between(start, end - 20_000));
        if self.workers > 1 {
            self.broken_ms = broken_ms..broken_ms + 20_000;
        }
        for (queue, count) in [(Queue::Tasks, 120), (Queue::Charges, 10), (Queue::Accounts, 15), (Queue::Images, 10)] {
            self.add_sound(rng, queue, count, SECOND_ACT);
        }
        self.add_burst(rng, Queue::Accounts, burst_ms);
        for customer in 0..rng.between(1, 5) {
            let job =
                Job { queue: Queue::Reports, customer, takes_ms: rng.between(4_000, 12_000), fate: Fate::Succeeds };
            self.add(crash_ms - rng.below(2_000), job);
        }
        let queue = *rng.pick(&[Queue::Images, Queue::Images, Queue::Reports, Queue::Accounts]);
        self.add(crash_ms, Job { queue, customer: 1, takes_ms: *rng.pick(&[1, 1_500, 5_000]), fate: Fate::Crashes });
        self.add_deploy(deploy_ms + rng.below(2) * rng.below(50_000));
        match rng.below(4) {
            0 => self.steps.push((change_ms, Step::FailOver)),
            1 | 2 if self.brokers > 1 => self.steps.push((change_ms, Step::Drain)),
            _ => {}
        }
    }

    /// The jobs of one customer fail, and sound ones follow them.
    fn add_burst(&mut self, rng: &mut Rng, queue: Queue, at_ms: u64) {
        let fate = *rng.pick(&[Fate::Fails, Fate::Fails, Fate::Defers]);
        let job = Job { queue, customer: 100, takes_ms: *rng.pick(&[1, 10, 50]), fate };
        let gap_ms = *rng.pick(&[0, 0, 20]);
        let count = *rng.pick(&[10, 10, 20, 30, 100]);
        (0..count).for_each(|number| self.add(at_ms + number * gap_ms, job));
        self.add_sound(rng, queue, 5, at_ms + count * gap_ms..at_ms + count * gap_ms + 100);
    }

    fn add_sound(&mut self, rng: &mut Rng, queue: Queue, count: u32, during_ms: Range<u64>) {
        for _ in 0..count {
            let job = Job { queue, customer: rng.below(20), takes_ms: *rng.pick(&[1, 20, 200]), fate: Fate::Succeeds };
            self.add(rng.between(during_ms.start, during_ms.end - 1), job);
        }
    }

    /// Each worker is back before the next one stops.
    fn add_deploy(&mut self, at_ms: u64) {
        self.steps.extend((0..self.workers).map(|worker| (at_ms + u64::from(worker) * 4_000, Step::Restart(worker))));
    }
}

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
    /// A task of the set [`SET`].
    Task(Kind),
}

pub(super) const SET: &str = "shop";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// Has the 20 attempts of its set.
    Mail,
    /// Has two attempts.
    Payment,
    /// Has a short timeout.
    Export,
    /// Has a unique name, and is sent several times.
    Invoice,
    /// Is known only to the new release.
    Refund,
    /// A mail with an argument that only the new release knows.
    LocalMail,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fate {
    Succeeds,
    Fails,
    /// Fails, and chooses the delay of its retry.
    Defers,
    Crashes,
    TimesOut,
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
    /// When worker 0 fails all jobs that need the database.
    pub(super) broken_ms: Range<u64>,
    /// If the workers run tasks too: from when they start with the new release.
    pub(super) release_ms: Option<u64>,
    pub(super) jobs: Vec<Job>,
    pub(super) steps: Vec<(u64, Step)>,
}

impl Queue {
    pub(super) const ALL: [Self; 5] = [Self::Tasks, Self::Charges, Self::Accounts, Self::Reports, Self::Images];

    pub(super) fn needs_database(self) -> bool {
        matches!(self, Self::Tasks | Self::Charges | Self::Task(Kind::Mail | Kind::Payment))
    }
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

    /// Adds a set of tasks to the same workers. The second deploy brings a new task and a new argument.
    pub(super) fn with_tasks(mut self) -> Self {
        let rng = &mut Rng::new(self.seed, "tasks");
        self.release_ms = self.steps.iter().rfind(|(_, step)| *step == Step::Restart(0)).map(|(at_ms, _)| *at_ms);
        for during_ms in [WARM_UP_MS..FIRST_ACT_MS, SECOND_ACT] {
            let at_ms = rng.between(during_ms.start, during_ms.end - 10_000);
            self.add_burst(rng, Queue::Task(Kind::Payment), at_ms);
            self.add_sound(rng, Queue::Task(Kind::Mail), 20, during_ms.clone());
            self.add_sound(rng, Queue::Task(Kind::Export), 3, during_ms.clone());
            self.add(
                at_ms,
                Job { queue: Queue::Task(Kind::Export), customer: 0, takes_ms: 9_000, fate: Fate::TimesOut },
            );
            self.add_sound(rng, Queue::Task(Kind::Invoice), 4, during_ms.clone());
            for number in (self.jobs.len() - 4..self.jobs.len()).cycle().take(8) {
                self.steps.push((rng.between(during_ms.start, SECOND_ACT.end), Step::Send(number)));
            }
        }
        for kind in [Kind::Refund, Kind::LocalMail] {
            self.add_sound(rng, Queue::Task(kind), 4, SECOND_ACT);
        }
        if rng.chance(300_000) {
            let job = Job { queue: Queue::Task(Kind::Payment), customer: 1, takes_ms: 1, fate: Fate::Crashes };
            self.add(rng.between(SECOND_ACT.start, SECOND_ACT.end), job);
        }
        self.steps.sort_by_key(|(at_ms, _)| *at_ms);
        self
    }

    /// `None` stands for the default.
    pub(super) fn max_deliveries(&self, queue: Queue) -> Option<u32> {
        match queue {
            Queue::Charges => Some(1 + (self.seed % 2) as u32),
            Queue::Task(Kind::Payment) => Some(2),
            Queue::Task(Kind::Export | Kind::Refund) => Some(5),
            _ => None,
        }
    }

    pub(super) fn is_exclusive(&self, queue: Queue) -> bool {
        queue == Queue::Accounts || (matches!(queue, Queue::Task(_)) && self.seed % 7 == 4)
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

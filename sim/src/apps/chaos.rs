//! Faults, and their random choice.
//!
//! Most bugs need a fault within a short window, such as between an effect and its acknowledgement. A random fault therefore
//! has no time of its own: it follows a *turn*, in which the tasks of a process have run until they all wait.

use crate::plan::Network;
use crate::rng::Rng;

/// The duration of a fault that never ends.
pub(super) const FOREVER_MS: u64 = crate::plan::Fault::PERMANENT_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    /// The index of a process or of a broker, depending on the kind.
    pub(super) target: u32,
    /// The duration. That of a drain or a failover is not known in advance.
    pub(super) for_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// With `machine`, the brokers do not see the connections close.
    Kill {
        machine: bool,
    },
    Stop,
    Pause,
    /// Blocks the traffic to one broker, or to all.
    Partition {
        broker: Option<u32>,
    },
    CrashBroker {
        machine: bool,
    },
    PauseBroker,
    Drain,
    FailOver,
    Join,
}

impl Kind {
    pub(super) fn hits_process(self) -> bool {
        matches!(self, Self::Kill { .. } | Self::Stop | Self::Pause | Self::Partition { .. })
    }
}

impl Fault {
    /// Describes the fault, given the name of its target.
    pub(super) fn describe(self, name: &str) -> String {
        let duration = match self.for_ms {
            FOREVER_MS => "for good".to_string(),
            ms => format!("for {}.{:03} s", ms / 1_000, ms % 1_000),
        };
        match self.kind {
            Kind::Kill { machine: true } | Kind::CrashBroker { machine: true } => {
                format!("the machine of {name} crashes, and is down {duration}")
            }
            Kind::Kill { .. } => format!("{name} is killed, and is down {duration}"),
            Kind::CrashBroker { .. } => format!("{name} crashes, and is down {duration}"),
            Kind::Stop => format!("{name} is asked to stop, and is then down {duration}"),
            Kind::Pause | Kind::PauseBroker => format!("{name} is paused {duration}"),
            Kind::Partition { broker: Some(broker) } => format!("{name} cannot reach broker {broker} {duration}"),
            Kind::Partition { broker: None } => format!("{name} cannot reach any broker {duration}"),
            Kind::Drain => format!("{name} is drained"),
            Kind::Join => format!("{name} joins the fleet"),
            Kind::FailOver => format!("{name} fails over to its replica"),
        }
    }
}

/// A choice among a seed's random faults.
#[derive(Clone, Copy, Default)]
pub(super) struct Selection {
    /// Bit `n` stands for fault `n`.
    pub(super) faults: u32,
    /// The number of turns by which the faults are moved.
    pub(super) shift: i8,
}

impl Selection {
    pub(super) const ALL: Self = Self { faults: u32::MAX, shift: 0 };
}

/// The random faults of one run.
pub(super) struct Chaos {
    waiting: Vec<Random>,
    /// The turns of services so far, and those of all processes.
    turns: (u64, u64),
    injected: Selection,
}

struct Random {
    number: u32,
    /// The turn that the fault follows. Faults of a process count the turns of services, and hit the one that ran.
    turn: u64,
    delay_us: u64,
    fault: Fault,
}

impl Chaos {
    pub(super) fn new(seed: u64, brokers: u32, has_replicas: bool, selection: Selection) -> Self {
        let rng = &mut Rng::new(seed, "application faults");
        // The length of the test is not known, so seeds spread their faults over different numbers of turns, mostly few.
        let turns = 1 << rng.between(3, 12).min(rng.between(3, 12));
        // More faults of processes could use up the five default attempts of a message.
        let mut faults: Vec<Fault> = (0..3).map(|_| process_fault(rng, brokers)).collect();
        faults.extend((0..rng.below(3)).map(|_| broker_fault(rng, brokers, has_replicas)));
        let waiting = faults.into_iter().zip(0..).map(|(fault, number)| {
            let most_us = *rng.pick(&[0, 0, 5_000, 20_000, 100_000]);
            let turn = rng.between(1, turns).saturating_add_signed(selection.shift.into());
            Random { number, turn, delay_us: rng.below(most_us), fault }
        });
        let waiting = waiting.filter(|random| selection.faults >> random.number & 1 == 1).collect();
        Self { waiting, turns: (0, 0), injected: Selection { faults: 0, ..selection } }
    }

    /// Counts a turn of a service's process, or of the test. Returns the faults that follow it, each after its delay.
    pub(super) fn on_turn(&mut self, service: Option<u32>) -> Vec<(u64, Fault)> {
        self.turns = (self.turns.0 + u64::from(service.is_some()), self.turns.1 + 1);
        let (of_services, of_all) = self.turns;
        let is_due =
            |random: &mut Random| random.turn == if random.fault.kind.hits_process() { of_services } else { of_all };
        let due = self.waiting.extract_if(.., is_due).map(|Random { number, delay_us, fault, .. }| {
            self.injected.faults |= 1 << number;
            (delay_us, Fault { target: service.filter(|_| fault.kind.hits_process()).unwrap_or(fault.target), ..fault })
        });
        due.collect()
    }

    /// The faults whose turn has come.
    pub(super) fn injected(&self) -> Selection {
        self.injected
    }
}

fn process_fault(rng: &mut Rng, brokers: u32) -> Fault {
    let kind = match rng.below(10) {
        0..3 => Kind::Kill { machine: false },
        3 => Kind::Kill { machine: true },
        4 => Kind::Stop,
        5..8 => Kind::Pause,
        8 => Kind::Partition { broker: None },
        _ => Kind::Partition { broker: Some(rng.below(brokers.into()) as u32) },
    };
    // By default, other workers take over a partition after 15 s, and claim a message after 30 s.
    let is_long = matches!(kind, Kind::Pause | Kind::Partition { .. }) && rng.chance(700_000);
    Fault { kind, target: 0, for_ms: if is_long { rng.between(15_000, 60_000) } else { rng.between(100, 5_000) } }
}

fn broker_fault(rng: &mut Rng, brokers: u32, has_replicas: bool) -> Fault {
    let kind = match rng.below(6) {
        // A machine with a replica would lose confirmed writes, which no application can make up for.
        0 => Kind::CrashBroker { machine: !has_replicas },
        1 => Kind::PauseBroker,
        2 if brokers > 2 => Kind::Drain,
        3 | 4 if has_replicas => Kind::FailOver,
        _ => Kind::CrashBroker { machine: false },
    };
    // Two outages in a row must be shorter than the 30 s that a send waits for a broker.
    Fault { kind, target: rng.below(brokers.into()) as u32, for_ms: rng.between(100, 8_000) }
}

/// The network of a run. It never splits a write, so the length of a host name in a command changes nothing.
pub(super) fn network(seed: u64, is_chaotic: bool) -> Network {
    let calm = Network { batch: 0, at_once: true, ..Network::default() };
    let rng = &mut Rng::new(seed, "application network");
    let chaotic = Network {
        latency_us: rng.between(50, 2_000),
        jitter_us: rng.between(10, 2_000),
        spike: *rng.pick(&[0, 1_000, 10_000]),
        spike_us: rng.between(1_000, 50_000),
        batch: *rng.pick(&[0, 100_000, 700_000]),
        ..calm.clone()
    };
    if is_chaotic { chaotic } else { calm }
}

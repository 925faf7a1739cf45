//! Begins and ends the scripted and the random faults of a run.

use std::mem::discriminant;

use super::super::chaos::{FOREVER_MS, Fault, Kind};
use super::super::failure::{Cause, seconds};
use super::super::history::Target;
use super::super::lock;
use super::{Action, End, Simulation};
use crate::plan::{Trouble, Way};
use crate::world::hosting::{LINGER_MS, TWO_PRIMARIES_MS};

/// How long a process may run after its stop signal, as in Kubernetes, in microseconds.
const GRACE_US: u64 = 30_000_000;
/// The interval at which a drain or failover that cannot begin yet is tried again, in microseconds.
const POSTPONE_US: u64 = 500_000;

/// For how long after its end a fault can still make a service fail, in microseconds.
const AFTERMATH_US: u64 = 60_000_000;

/// All faults of a run, in the order in which they were requested.
#[derive(Default)]
pub(super) struct Faults(Vec<Injected>);

struct Injected {
    fault: Fault,
    is_random: bool,
    state: State,
    begun: Option<Begun>,
}

struct Begun {
    at: u64,
    /// The index in the world's plan.
    recorded: u32,
    /// The affected process or server.
    host: u32,
    text: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    /// A process is stopping or a broker is draining. The end is not known yet.
    Leaving,
    Timed,
    Permanent,
    /// The fault ended at this time, or was dropped.
    Ended(u64),
}

impl Injected {
    fn ended_at(&self) -> Option<u64> {
        if let State::Ended(at) = self.state { Some(at) } else { None }
    }
}

impl Faults {
    /// Whether a fault may have caused an error of a process. A stop signal is no reason to fail.
    pub(super) fn may_explain_error(&self, process: u32, now: u64) -> bool {
        let is_own_stop = |fault: Fault| fault.kind == Kind::Stop && fault.target == process;
        let mut faults = self.0.iter().filter(|injected| injected.begun.is_some() && !is_own_stop(injected.fault));
        faults.any(|injected| injected.ended_at().is_none_or(|at| now - at < AFTERMATH_US))
    }

    /// When the last fault ended.
    pub(super) fn ended_at(&self) -> Option<u64> {
        self.0.iter().filter_map(Injected::ended_at).max()
    }

    /// Whether a broker or a connection to it has failed for good.
    pub(super) fn has_lasting_outage(&self) -> bool {
        let is_outage = |kind| matches!(kind, Kind::Partition { .. } | Kind::CrashBroker { .. });
        self.0.iter().any(|injected| injected.state == State::Permanent && is_outage(injected.fault.kind))
    }

    pub(super) fn has_drained(&self) -> bool {
        self.0.iter().any(|injected| injected.fault.kind == Kind::Drain && injected.begun.is_some())
    }

    /// Whether a fault is still to begin or to end.
    pub(super) fn are_changing(&self) -> bool {
        self.0.iter().any(|injected| !matches!(injected.state, State::Permanent | State::Ended(_)))
    }

    pub(super) fn keeps_down(&self, process: u32) -> bool {
        self.is_active(process, |kind| matches!(kind, Kind::Kill { .. } | Kind::Stop))
    }

    pub(super) fn cuts_off(&self, process: u32) -> bool {
        self.is_active(process, |kind| matches!(kind, Kind::Partition { .. }))
    }

    fn is_active(&self, host: u32, is_kind: impl Fn(Kind) -> bool) -> bool {
        let hits = |injected: &Injected| injected.begun.as_ref().is_some_and(|begun| begun.host == host);
        self.0.iter().any(|injected| injected.ended_at().is_none() && hits(injected) && is_kind(injected.fault.kind))
    }

    /// The faults that have begun, in order of time, which is also their order in the plan.
    fn begun(&self) -> impl Iterator<Item = (&Begun, bool)> {
        let mut all: Vec<_> = self.0.iter().filter_map(|of| Some((of.begun.as_ref()?, of.is_random))).collect();
        all.sort_by_key(|(begun, _)| begun.recorded);
        all.into_iter()
    }

    pub(super) fn labels(&self) -> Vec<String> {
        self.begun().map(|(begun, _)| begun.text.clone()).collect()
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let origin = |is_random| if is_random { "" } else { " (scripted)" };
        self.begun()
            .map(|(begun, is_random)| format!("{}  {}{}", seconds(begun.at), begun.text, origin(is_random)))
            .collect()
    }
}

impl Simulation<'_> {
    pub(super) fn inject(&mut self, fault: Fault, delay_us: u64, is_random: bool) {
        self.agenda.insert((self.world.now() + delay_us, Action::BeginFault(self.faults.0.len())));
        self.faults.0.push(Injected { fault, is_random, state: State::Waiting, begun: None });
    }

    pub(super) fn begin_fault(&mut self, index: usize) -> Result<(), End> {
        self.end_skip();
        let Injected { fault, is_random, .. } = self.faults.0[index];
        let Fault { kind, target, for_ms } = fault;
        if kind == Kind::Join {
            if self.world.start_spare(target) {
                self.note(fault.describe(&format!("broker {target}")));
            }
            self.faults.0[index].state = State::Ended(self.world.now());
            return Ok(());
        }
        let brokers = (0..self.shared.fleet.brokers + self.shared.fleet.spares)
            .filter(|broker| self.world.primary(*broker).is_some())
            .count();
        let host = if kind.hits_process() { Some(target) } else { self.world.primary(target) };
        // A random drain leaves two brokers, so that the test can still drain or crash one.
        let Some(host) = host.filter(|_| !(kind == Kind::Drain && is_random && brokers < 3)) else {
            self.faults.0[index].state = State::Ended(self.world.now());
            return Ok(());
        };
        let must_wait = match kind {
            Kind::Drain if brokers < 2 => {
                return Err(Some(Cause::new(format!("broker {target} cannot be drained, because it is the last one"))));
            }
            Kind::Drain => self.faults.0.iter().any(|other| other.fault.kind == kind && other.state == State::Leaving),
            Kind::FailOver => !self.world.fail_over(target),
            _ => false,
        };
        if must_wait {
            self.agenda.insert((self.world.now() + POSTPONE_US, Action::BeginFault(index)));
            return Ok(());
        }
        let text = fault.describe(&if kind.hits_process() { self.name(target) } else { format!("broker {target}") });
        self.note(text.clone());
        lock(&self.shared.history).on_fault(index, text.clone(), target_of(fault));
        let is_open = matches!(kind, Kind::Stop | Kind::Drain);
        let for_ms = if kind == Kind::FailOver { TWO_PRIMARIES_MS } else { for_ms };
        let recorded = self.world.record(self.trouble(kind, host), if is_open { FOREVER_MS } else { for_ms });
        let injected = &mut self.faults.0[index];
        (injected.state, injected.begun) = (State::Leaving, Some(Begun { at: self.world.now(), recorded, host, text }));
        if !is_open {
            self.end_after(index, for_ms);
        }
        match kind {
            Kind::Kill { machine } => self.kill(host, machine),
            Kind::Stop if self.processes[host as usize].signal(&mut self.world, GRACE_US) => {
                self.agenda.insert((self.world.now() + GRACE_US, Action::Kill(host)));
            }
            Kind::Stop => self.kill(host, false),
            Kind::Pause => {
                lock(&self.shared.history).on_interrupt(host);
                self.processes[host as usize].set_paused(&mut self.world, true);
            }
            Kind::Partition { .. } | Kind::CrashBroker { .. } | Kind::PauseBroker => self.world.apply(recorded),
            Kind::Drain => self.world.drain(target),
            Kind::FailOver | Kind::Join => {}
        }
        Ok(())
    }

    /// The closest fault of a plan.
    fn trouble(&self, kind: Kind, host: u32) -> Trouble {
        match kind {
            Kind::Kill { machine } => Trouble::ServiceCrash { service: host, machine },
            Kind::Stop => Trouble::ServiceStop { service: host, grace_ms: GRACE_US / 1_000 },
            Kind::Pause => Trouble::ServicePause { service: host },
            Kind::Partition { broker } => {
                let is_cut = |server: &u32| broker.is_none_or(|broker| self.world.broker_of(*server) == broker);
                let brokers = (0..self.world.plan().brokers.len() as u32).filter(is_cut).collect();
                Trouble::Partition { services: vec![host], brokers, way: Way::Both }
            }
            Kind::CrashBroker { machine } => Trouble::BrokerCrash { broker: host, machine },
            Kind::PauseBroker => Trouble::BrokerPause { broker: host },
            Kind::Drain => Trouble::BrokerDrain { broker: host },
            Kind::FailOver | Kind::Join => Trouble::BrokerReplica { broker: host },
        }
    }

    fn end_after(&mut self, index: usize, ms: u64) {
        self.faults.0[index].state = if ms == FOREVER_MS { State::Permanent } else { State::Timed };
        if ms != FOREVER_MS {
            self.idle.excuse(self.world.now(), ms * 1_000);
            self.agenda.insert((self.world.now() + ms * 1_000, Action::EndFault(index)));
        }
    }

    /// Starts the downtime of the stops that a process has followed.
    pub(super) fn on_exit(&mut self, process: u32) {
        for index in 0..self.faults.0.len() {
            let Injected { fault, state, .. } = self.faults.0[index];
            if state == State::Leaving && fault.kind == Kind::Stop && fault.target == process {
                self.end_after(index, fault.for_ms);
            }
        }
    }

    pub(super) fn on_drained(&mut self) {
        self.world.kill(self.test() + 1, false);
        let is_running = |injected: &Injected| injected.fault.kind == Kind::Drain && injected.state == State::Leaving;
        if let Some(index) = self.faults.0.iter().position(is_running) {
            self.end_after(index, LINGER_MS);
        }
    }

    pub(super) fn end_fault(&mut self, index: usize) -> Result<(), End> {
        let injected = &mut self.faults.0[index];
        injected.state = State::Ended(self.world.now());
        let (Fault { kind, target, .. }, Some(&Begun { recorded, host, .. })) =
            (injected.fault, injected.begun.as_ref())
        else {
            return Ok(());
        };
        self.world.record_end(recorded);
        lock(&self.shared.history).on_fault_end(index);
        // Of overlapping faults of one kind, the last one to end restores the host.
        let is_last = !self.faults.is_active(host, |other| discriminant(&other) == discriminant(&kind));
        let text = match kind {
            Kind::Kill { .. } | Kind::Stop => {
                if self.faults.keeps_down(host) || self.processes[host as usize].is_running() {
                    return Ok(());
                }
                self.start(host)?;
                format!("{} starts again", self.name(host))
            }
            Kind::Pause if is_last => {
                self.processes[host as usize].set_paused(&mut self.world, false);
                self.schedule_run(host, self.world.now());
                format!("{} resumes", self.name(host))
            }
            Kind::Partition { .. } => {
                self.world.undo(recorded);
                format!("the partition of {} ends", self.name(host))
            }
            Kind::CrashBroker { .. } | Kind::PauseBroker if is_last => {
                self.world.undo(recorded);
                format!("broker {target} is back")
            }
            Kind::Drain => format!("broker {target} is empty, and is deleted"),
            Kind::FailOver => format!("the old primary of broker {target} becomes a replica"),
            _ => return Ok(()),
        };
        self.note(text);
        Ok(())
    }
}

fn target_of(Fault { kind, target, .. }: Fault) -> Target {
    match kind {
        Kind::Partition { broker } => Target { process: Some(target), broker },
        _ if kind.hits_process() => Target { process: Some(target), broker: None },
        _ => Target { process: None, broker: Some(target) },
    }
}

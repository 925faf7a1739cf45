//! The event loop of one run. It merges the world's events with the timers of each process and with the faults.
//!
//! The test's clock moves first, and stops at its next timer, so the test's timers are exact. Only one runtime can lead
//! like that, because a clock cannot go back. The services are asked for due timers at growing intervals.

mod faults;
mod idle;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flota_core::driver::Activity;

use super::chaos::{self, Chaos, Selection};
use super::env::{Request, Shared};
use super::failure::{Cause, Ending};
use super::guard::{Progress, take_panic};
use super::history::History;
use super::process::{Process, Program};
use super::runtime::Turn;
use super::trace::Trace;
use super::{Apps, Configure, lock};
use crate::draw::Labels;
use crate::seen::{Operated, What};
use crate::world::hosting::{Hosting, Layout};
use faults::Faults;
use idle::Idle;

/// When the processes start, in microseconds. Replicas have synchronised by then, and brokers announce themselves at 1 s.
const START_US: u64 = 500_000;
/// When the test and the random faults begin, in microseconds.
const TEST_US: u64 = 2_000_000;
/// How long a supervisor waits before it restarts a service that has failed, in microseconds.
const RESTART_US: u64 = 1_000_000;
/// How long the tasks of a process may stay ready without a break, in milliseconds.
const BUSY_MS: u64 = 2_000;

/// A scheduled action. The numbers are those of processes or of faults.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    BeginFault(usize),
    EndFault(usize),
    Start(u32),
    /// The grace period after a stop signal is over.
    Kill(u32),
    Run(u32),
    CheckIdle,
    EndSkip,
}

/// The end of a run: `None` if the test has passed.
type End = Option<Cause>;

struct Simulation<'a> {
    world: Hosting,
    shared: Arc<Shared>,
    configure: Configure,
    /// The instances of the services, then the test.
    processes: Vec<Process>,
    /// The time of each process's scheduled `Action::Run`.
    runs: Vec<u64>,
    /// The process that is running its tasks.
    current: Option<u32>,
    agenda: BTreeSet<(u64, Action)>,
    chaos: Chaos,
    faults: Faults,
    idle: Idle,
    trace: Trace,
    progress: &'a Progress,
}

/// Runs the test once, with a selection of its random faults.
pub(super) fn simulate(apps: Apps, selection: Selection, progress: &Progress) -> Ending {
    let seed = apps.seed;
    let mut simulation = Simulation::new(apps, selection, progress);
    let cause = catch_unwind(AssertUnwindSafe(|| simulation.drive())).unwrap_or_else(|panic| {
        let unseen = || Some(Cause::new(crate::trial::text_of(&*panic)));
        simulation.check_panic().err().unwrap_or_else(unseen)
    });
    simulation.finish(seed, cause)
}

impl<'a> Simulation<'a> {
    fn new(apps: Apps, selection: Selection, progress: &'a Progress) -> Self {
        let Apps { seed, fleet, programs, test, configure, has_chaos, time_limit, .. } = apps;
        let (mut processes, names) = (Vec::new(), fleet.names());
        for ((service, instances), program) in fleet.services.iter().zip(programs) {
            let program: Program = Rc::from(program as Box<dyn Fn(_, _) -> _>);
            for instance in 0..*instances {
                processes.push(Process::new(processes.len() as u32, service, instance, Rc::clone(&program)));
            }
        }
        let test = Cell::new(test);
        let program: Program = Rc::new(move |client, env| {
            let test = test.take();
            Box::pin(async move {
                tokio::time::sleep(Duration::from_micros(TEST_US - START_US)).await;
                match test {
                    Some(test) => return test(client, env).await,
                    None => env.settle().await,
                }
                Ok(())
            })
        });
        processes.push(Process::new(processes.len() as u32, "test", 0, program));
        let (brokers, has_replicas, hosts) = (fleet.brokers, fleet.has_replicas, processes.len() as u32);
        let network = chaos::network(seed, has_chaos);
        let world = Hosting::new(Layout { seed, network, brokers, spares: fleet.spares, has_replicas, hosts });
        Self {
            trace: Trace::new(&world),
            world,
            shared: Shared::new(fleet, History::new(names), seed),
            configure,
            runs: vec![0; processes.len()],
            processes,
            current: None,
            agenda: (0..hosts).map(Action::Start).chain([Action::CheckIdle]).map(|action| (START_US, action)).collect(),
            chaos: Chaos::new(seed, brokers, has_replicas, if has_chaos { selection } else { Selection::default() }),
            faults: Faults::default(),
            idle: Idle::new(time_limit),
            progress,
        }
    }

    fn drive(&mut self) -> End {
        loop {
            if let Err(end) = self.step().and_then(|()| self.observe()).and_then(|()| self.check_time()) {
                return end;
            }
            self.progress.step();
        }
    }

    fn step(&mut self) -> Result<(), End> {
        let (event_at, action) = (self.world.next_at(), self.agenda.first().copied());
        let action = action.filter(|(at, _)| *at <= event_at);
        let (next_at, test) = (action.map_or(event_at, |(at, _)| at), self.test());
        if let Some(now_ms) = self.processes[test as usize].wait(next_at / 1_000) {
            self.world.advance_to(now_ms * 1_000);
            return self.run(test);
        }
        let Some((at, action)) = action else {
            if let Some(polled) = self.world.step().filter(|host| *host <= test)
                && self.processes[polled as usize].is_woken()
            {
                // The reply to a poll is no activity.
                if !self.processes[polled as usize].activity().is_some_and(Activity::is_polling) {
                    self.idle.on_activity(self.world.now());
                }
                self.schedule_run(polled, self.world.now());
            }
            return Ok(());
        };
        self.agenda.pop_first();
        self.world.advance_to(at);
        match action {
            Action::Run(process) => return self.run(process),
            Action::Start(process) => self.start(process)?,
            Action::Kill(process) => {
                self.note(format!("{} has not stopped in time, and is killed", self.name(process)));
                self.kill(process, false);
            }
            Action::BeginFault(fault) => self.begin_fault(fault)?,
            Action::EndFault(fault) => self.end_fault(fault)?,
            Action::CheckIdle => self.check_idle(),
            Action::EndSkip => self.end_skip(),
        }
        self.schedule_woken();
        Ok(())
    }

    fn observe(&mut self) -> Result<(), End> {
        let notable = self.trace.read(&mut self.world, &mut lock(&self.shared.history));
        for what in notable {
            match what {
                What::Gap(gap) => {
                    return Err(Some(Cause::new(format!("the simulated broker does not implement {gap}"))));
                }
                What::Operated(Operated::Emptied(_)) => self.on_drained(),
                _ => {}
            }
        }
        Ok(())
    }

    // ---- processes ----

    fn test(&self) -> u32 {
        self.processes.len() as u32 - 1
    }

    fn start(&mut self, process: u32) -> Result<(), End> {
        self.end_skip();
        let started = self.processes[process as usize].start(&mut self.world, &self.shared, &*self.configure);
        started.map_err(|reason| Some(Cause::new(reason)))
    }

    fn kill(&mut self, process: u32, machine: bool) {
        self.processes[process as usize].kill(&mut self.world, machine);
        if self.faults.keeps_down(process) {
            lock(&self.shared.history).on_interrupt(process);
        }
        // After a real crash, no destructor would have run.
        drop(take_panic());
        self.agenda.retain(|(_, action)| ![Action::Start(process), Action::Kill(process)].contains(action));
        self.on_exit(process);
    }

    fn run(&mut self, process: u32) -> Result<(), End> {
        let (now, is_test) = (self.world.now(), process == self.test());
        self.progress.enter(process, now);
        self.shared.set_time(now / 1_000);
        let wakes = self.world.schedule_driver(process);
        self.current = Some(process);
        let turn = self.processes[process as usize].run(now / 1_000);
        self.check_panic()?;
        self.current = None;
        let (next_ms, busy_ms) =
            (self.processes[process as usize].next_look_ms(), self.processes[process as usize].busy_ms());
        if let Some(next_ms) = next_ms.filter(|_| !is_test || busy_ms.is_some()) {
            self.schedule_run(process, next_ms * 1_000);
        }
        match turn {
            Turn::Idle => return Ok(()),
            Turn::Exited(result) => self.exit(process, result.err())?,
            Turn::Busy if busy_ms > Some(BUSY_MS) => {
                let text =
                    format!("a task of {} loops without ever waiting for a timer or a message", self.name(process));
                return Err(Some(Cause::new(text)));
            }
            Turn::Ran | Turn::Busy => {}
        }
        self.trace.on_turn(now, process);
        self.idle.on_turn(now);
        let requests = self.shared.take_requests();
        if self.world.schedule_driver(process) != wakes || !requests.is_empty() {
            self.end_skip();
        }
        if self.processes[process as usize].activity().is_some_and(Activity::has_requests) || !requests.is_empty() {
            self.idle.on_activity(now);
        }
        for request in requests {
            match request {
                Request::Inject(fault) => self.inject(fault, 0, false),
                Request::Settle(settled) => self.idle.on_settle(now, settled),
            }
        }
        if now >= TEST_US {
            for (delay_us, fault) in self.chaos.on_turn((!is_test).then_some(process)) {
                self.inject(fault, delay_us, true);
            }
        }
        self.schedule_woken();
        Ok(())
    }

    /// Handles the return of a main future. A service that fails because of a fault is restarted, as a supervisor would.
    fn exit(&mut self, process: u32, error: Option<Box<dyn Error + Send + Sync>>) -> Result<(), End> {
        let (name, is_test) = (self.name(process), process == self.test());
        let Some(error) = error else {
            if is_test {
                return Err(None);
            }
            if self.world.now() < TEST_US && self.processes[process as usize].has_tasks() {
                let remedy = "a process ends with its main function, so await the tasks that it spawns";
                return Err(Some(Cause::with_message(format!("{name} returned before the test began"), remedy.into())));
            }
            self.note(format!("{name} exits"));
            self.kill(process, false);
            return Ok(());
        };
        let causes = std::iter::successors(Some(&*error as &dyn Error), |error| (*error).source());
        let error = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
        if is_test || !self.faults.may_explain_error(process, self.world.now()) {
            return Err(Some(Cause::with_message(format!("{name} returned an error"), error)));
        }
        self.note(format!("{name} exits with the error {error:?}"));
        self.kill(process, false);
        if !self.faults.keeps_down(process) {
            self.agenda.insert((self.world.now() + RESTART_US, Action::Start(process)));
        }
        Ok(())
    }

    fn check_panic(&self) -> Result<(), End> {
        let Some(panic) = take_panic() else { return Ok(()) };
        let name = self.current.map_or_else(|| "the simulator".to_string(), |process| self.name(process));
        if let Some(process) = self.current.filter(|process| *process != self.test()) {
            lock(&self.shared.history).on_panic(process);
        }
        let is_socket = panic.message.contains("`enable_io`");
        let message =
            if is_socket { "a simulated process has no sockets; use a fake".to_string() } else { panic.message };
        Err(Some(Cause::with_message(format!("{name} panicked at {}", panic.location), message)))
    }

    /// Schedules the processes that another one has woken, for example through a shared channel.
    fn schedule_woken(&mut self) {
        for process in 0..=self.test() {
            let of = &self.processes[process as usize];
            if of.is_woken() && of.busy_ms().is_none() {
                self.schedule_run(process, self.world.now());
            }
        }
    }

    fn schedule_run(&mut self, process: u32, at: u64) {
        let before = std::mem::replace(&mut self.runs[process as usize], at);
        self.agenda.remove(&(before, Action::Run(process)));
        self.agenda.insert((at, Action::Run(process)));
    }

    fn name(&self, process: u32) -> String {
        lock(&self.shared.history).name(process).to_string()
    }

    fn note(&self, text: String) {
        lock(&self.shared.history).note(self.world.now(), text);
    }

    // ---- the end ----

    fn finish(mut self, seed: u64, cause: End) -> Ending {
        let (at, fleet) = (self.world.now(), &self.shared.fleet);
        let history = std::mem::take(&mut *lock(&self.shared.history));
        let replicas = (0..fleet.brokers).map(|broker| format!("replica {broker}"));
        let labels = Labels {
            brokers: (0..fleet.brokers).map(|broker| format!("broker {broker}")).chain(replicas).collect(),
            services: (0..=self.test() + u32::from(self.faults.has_drained()))
                .map(|at| history.name(at).into())
                .collect(),
            faults: self.faults.labels(),
        };
        let plan = self.world.plan().clone();
        self.processes.iter_mut().for_each(|process| process.kill(&mut self.world, false));
        let (hash, checkpoints, mut film) = self.trace.into_parts();
        film.finish(at, labels, self.idle.skips(at), history.marks());
        let (faults, injected) = (self.faults.lines(), self.chaos.injected());
        Ending { seed, cause, at, hash, checkpoints, history, faults, injected, film, plan }
    }
}

//! Test your own message handlers in a simulated fleet, under crashes, network partitions and duplicate deliveries.
//!
//! [`Sim`] starts brokers, runs your handlers in simulated services, sends your messages, injects faults and runs your
//! checks. It also checks Flota's own invariants. The same seed always produces the same run. [`search`] tries many
//! seeds until one fails, and then removes the faults that the failure does not depend on.
//!
//! A handler has two kinds of state. Confusing them is a common cause of bugs:
//!
//! | State | Represents | After a crash |
//! |---|---|---|
//! | The state `S` passed to [`Sim::new`] | External systems: your database, a payment provider | Kept |
//! | Variables captured by the handler's closure | Process memory | Lost: each process starts with a fresh clone |
//!
//! The simulator calls a handler at a random moment between the start of its simulated work and its verdict. A crash
//! before the call leaves no effects. A crash after the call leaves all of the handler's effects, but the message is
//! not acknowledged. A crash never interrupts a handler call: to crash between two steps, return [`Verdict::Crash`] there.
//!
//! Handlers are synchronous, and only consume topics. One that uses real clocks, randomness or I/O cannot be replayed.
//! `cargo run -p flota-sim --example planted_bug` finds a handler that charges twice.

mod application;
mod notes;
mod planning;
mod run;
mod search;
mod service;

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

pub use run::{Message, Run};
pub use search::{Found, search};
pub use service::{Job, Service, Verdict};

use crate::invariants::CHECK;
use crate::oracle::Violation;
use crate::plan::{Fault, Knobs, Persistence, Trouble, Way};
use crate::seen::Host;
use crate::trial::{Trial, text_of};
use application::Hosted;
use notes::Notes;

/// A check of the external state that runs after each handler call.
type Always<S> = Box<dyn Fn(&S) -> Result<(), String>>;
/// A check of the external state and the message outcomes that runs at the end.
type Check<S> = Box<dyn FnOnce(&S, &[Message]) -> Result<(), String>>;

/// A builder for one simulation of your handlers; see the [module documentation](self). `S` is the external state,
/// which survives crashes.
///
/// Messages are sent by a separate producer service that is never killed. All times are simulated, so a run of [30
/// seconds](Sim::lasts) takes milliseconds. After that time all faults end, and the run continues until every message
/// is handled or dead-lettered. Then all services shut down gracefully.
pub struct Sim<S> {
    seed: u64,
    state: S,
    brokers: u32,
    persistence: Persistence,
    services: Vec<Service<S>>,
    sends: Vec<(String, Bytes)>,
    faults: Vec<Fault>,
    chaos: bool,
    only: Option<Vec<Fault>>,
    lasts: Duration,
    knobs: Knobs,
    always: Vec<Always<S>>,
    checks: Vec<Check<S>>,
}

impl<S: 'static> Sim<S> {
    /// Creates a simulation with three fully persistent brokers and no services. The same `seed` always produces the
    /// same run. `state` is the external state that handlers share, such as a model of your database.
    #[must_use]
    pub fn new(seed: u64, state: S) -> Self {
        Self {
            seed,
            state,
            brokers: 3,
            persistence: Persistence::Always,
            services: Vec::new(),
            sends: Vec::new(),
            faults: Vec::new(),
            chaos: false,
            only: None,
            lasts: Duration::from_secs(30),
            knobs: planning::knobs(),
            always: Vec::new(),
            checks: Vec::new(),
        }
    }

    // ---- brokers, services and messages ----

    /// Sets the number of brokers; at least 1. Default 3.
    #[must_use]
    pub fn brokers(mut self, brokers: u32) -> Self {
        self.brokers = brokers.max(1);
        self
    }

    /// Sets how much data brokers keep when they crash. Default [`Persistence::Always`]; other settings can lose stored
    /// messages.
    #[must_use]
    pub fn persistence(mut self, persistence: Persistence) -> Self {
        self.persistence = persistence;
        self
    }

    /// Adds a service. Services are numbered from 0, in the order in which they are added.
    #[must_use]
    pub fn service(self, build: impl FnOnce(Service<S>) -> Service<S>) -> Self {
        self.services(1, build)
    }

    /// Adds `services` identical services. Each is a separate process with its own clones of the handlers.
    #[must_use]
    pub fn services(mut self, services: u32, build: impl FnOnce(Service<S>) -> Service<S>) -> Self {
        let service = build(Service::default());
        self.services.extend((0..services).map(|_| service.clone()));
        self
    }

    /// Sends `messages` messages to `topic`, at random times during the run. `body` is called with 0, 1, 2, … to create
    /// each body.
    #[must_use]
    pub fn send<B: Into<Vec<u8>>>(mut self, topic: &str, messages: u32, body: impl FnMut(u32) -> B) -> Self {
        let bodies = (0..messages).map(body).map(|body| (topic.to_string(), Bytes::from(body.into())));
        self.sends.extend(bodies);
        self
    }

    /// Sets how long messages are sent and faults are injected, in simulated time. Default 30 s. The period is at least
    /// 2 s, and is extended to cover every fault that you schedule.
    #[must_use]
    pub fn lasts(mut self, lasts: Duration) -> Self {
        self.lasts = lasts;
        self
    }

    /// Changes client settings such as timeouts, retry delays and the delivery limit. The initial timeouts and delays
    /// are shorter than Flota's defaults, so that they expire several times in a run, and the delivery limit is 10.
    #[must_use]
    pub fn knobs(mut self, change: impl FnOnce(&mut Knobs)) -> Self {
        change(&mut self.knobs);
        self
    }

    // ---- faults ----

    /// Kills a service's process at time `at`, and restarts it `off` later.
    #[must_use]
    pub fn kill_service(self, service: u32, at: Duration, off: Duration) -> Self {
        self.fault(at, off, Trouble::ServiceCrash { service, machine: false })
    }

    /// Shuts a service down at time `at`, with a grace period of 1 s, and restarts it `off` later.
    #[must_use]
    pub fn stop_service(self, service: u32, at: Duration, off: Duration) -> Self {
        self.fault(at, off, Trouble::ServiceStop { service, grace_ms: 1_000 })
    }

    /// Suspends a service's process at time `at` for the duration `off`. Other consumers may claim its messages
    /// meanwhile.
    #[must_use]
    pub fn pause_service(self, service: u32, at: Duration, off: Duration) -> Self {
        self.fault(at, off, Trouble::ServicePause { service })
    }

    /// Kills a broker's process at time `at`, and restarts it `off` later. Its machine stays up, so it loses data only
    /// with [`Persistence::Never`].
    #[must_use]
    pub fn crash_broker(self, broker: u32, at: Duration, off: Duration) -> Self {
        self.fault(at, off, Trouble::BrokerCrash { broker, machine: false })
    }

    /// Blocks all traffic between a service and a broker at time `at`, for the duration `off`.
    #[must_use]
    pub fn cut(self, service: u32, broker: u32, at: Duration, off: Duration) -> Self {
        self.fault(at, off, Trouble::Partition { services: vec![service], brokers: vec![broker], way: Way::Both })
    }

    /// Injects any [`Trouble`] at time `at`, for the duration `off`.
    #[must_use]
    pub fn fault(mut self, at: Duration, off: Duration, what: Trouble) -> Self {
        self.faults.push(Fault { at_ms: planning::ms(at), for_ms: planning::ms(off), what });
        self
    }

    /// Adds random faults and an unreliable network, both generated from the seed. Faults that no client can recover
    /// from, such as an operator deleting data, are excluded.
    #[must_use]
    pub fn chaos(mut self) -> Self {
        self.chaos = true;
        self
    }

    /// Replaces all faults, scheduled or random, with `faults`. Use it to find out which faults a failure depends on.
    #[must_use]
    pub fn only_faults(mut self, faults: Vec<Fault>) -> Self {
        self.only = Some(faults);
        self
    }

    // ---- checks ----

    /// Adds a check that runs after each handler call. The run fails as soon as the check returns an error or panics.
    #[must_use]
    pub fn always(mut self, holds: impl Fn(&S) -> Result<(), String> + 'static) -> Self {
        self.always.push(Box::new(holds));
        self
    }

    /// Adds a check that runs at the end, with the final state and the outcome of every message. The run fails if the
    /// check returns an error or panics, so it may use `assert!`. A panic in a handler also fails the run.
    #[must_use]
    pub fn check(mut self, holds: impl FnOnce(&S, &[Message]) -> Result<(), String> + 'static) -> Self {
        self.checks.push(Box::new(holds));
        self
    }

    /// Runs the simulation to its end, or until one of your checks or one of Flota's invariants fails.
    ///
    /// # Panics
    ///
    /// If a fault refers to a service or broker that does not exist, or there are more than 256 topics or groups.
    #[must_use]
    pub fn run(self) -> Run<S> {
        let (plan, bodies, topics) = planning::plan(&self);
        let notes = Rc::new(RefCell::new(Notes::new(&plan, &bodies)));
        let hosted = Hosted::new(self.state, self.services, bodies, self.always, Rc::clone(&notes));
        let hosted = Rc::new(RefCell::new(hosted));
        let trial = Trial::with(plan, |world| {
            world.host(hosted.clone());
            let notes = Rc::clone(&notes);
            world.watch(move |seen| notes.borrow_mut().see(seen));
        });
        let hosted = Rc::into_inner(hosted).expect("the world is gone").into_inner();
        let (state, bodies) = hosted.into_parts();
        let notes = Rc::into_inner(notes).expect("the world is gone").into_inner();
        let (messages, story) = notes.into_parts(&trial.report.plan, &topics, &bodies);
        let mut report = trial.report;
        for check in self.checks {
            if !report.is_ok() {
                break;
            }
            if let Err(text) = outcome(|| check(&state, &messages)) {
                let at = report.simulated_us;
                report.violations.push(Violation { invariant: CHECK, at, host: Host::World, text });
            }
        }
        Run { state, messages, report, story }
    }
}

/// Runs a check, treating a panic as a failure.
fn outcome(check: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|panic| Err(text_of(&*panic)))
}

#[cfg(test)]
mod tests;

//! Runs your async application code in the simulator, on virtual time. Needs the feature `apps`.
//!
//! Code that takes a [`Client`] runs unchanged, with `tokio::spawn`, timers and channels. [`test()`] is the simple case:
//!
//! ```
//! use std::time::Duration;
//! use flota_core::driver::app::{Job, Message}; // or `flota_tokio`
//!
//! flota_sim::apps::test(async |client, env| {
//!     let reminders = client.topic("reminders");
//!     tokio::spawn(reminders.group("mail").run(|_: Job| async { Err::<(), _>(std::io::Error::other("bounced")) }));
//!     reminders.send(Message::new("trial ends").delay(Duration::from_secs(3_600))).await?;
//!     env.settle().await;
//!     assert_eq!(env.dead_letters("reminders")[0].reason(), Some("bounced"));
//!     Ok(())
//! });
//! ```
//!
//! [`Apps`] adds services, which are separate processes that [faults](Env) can hit, and [`check`] tries many seeds. The
//! manual's page `docs/simulating.md` has an example, and lists what the simulator does not control.
//!
//! # Time
//!
//! Each process has a single-threaded tokio runtime with a paused clock and no I/O. Code takes no simulated time. The
//! test's timers fire in the exact millisecond. A service's timers are never early, and at most 5% late.
//!
//! Blocking work takes no simulated time either. The tasks of `spawn_blocking` and the handlers of `run_blocking` run one at a
//! time, while all other tasks wait, so they must not wait for another task.
//!
//! When no application has used its client for 10 s, no message is waiting and the last fault ended 35 s ago, the simulator *skips*: it suspends the
//! clients until an application uses one, or until 20 s before a message is due. Tasks and their timers keep running.
//! Leases expire during a skip, so exclusive partitions get new fencing tokens. After more than a week, that takes 15 s.
//!
//! A recurring job or a `Group::wait` does not count as use of the client, and does not poll during a skip. The skip ends 1 s
//! before the next tick or the wait's timeout.

mod backlog;
mod blocking;
mod chaos;
mod env;
mod failure;
mod guard;
mod history;
mod process;
mod run;
mod runtime;
mod search;
mod sent;
mod trace;

use std::error::Error;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flota_core::driver::{Client, HandlerResult};
use flota_core::options::Options;

pub use env::Env;
pub use failure::Failure;
pub use search::check;
pub use sent::Sent;

use chaos::Selection;
use failure::Ending;
use runtime::Main;

type Configure = Box<dyn Fn(Options) -> Options + Send>;

/// Runs `test` on virtual time, with one broker and a connected client.
///
/// # Panics
///
/// With the report, if the test fails; see [`Apps::run`].
#[track_caller]
pub fn test<F: Future<Output = HandlerResult> + 'static>(test: impl FnOnce(Client, Env) -> F + Send + 'static) {
    if let Err(failure) = Apps::new(0).test(test).run() {
        panic!("{failure}");
    }
}

/// A simulation of brokers, services and a test. The same seed produces the same run.
#[must_use = "a simulation does nothing until you call `run`, or return it to `check`"]
pub struct Apps {
    seed: u64,
    fleet: Fleet,
    /// The program of each service in `fleet`.
    programs: Vec<Box<dyn Fn(Client, Env) -> Main + Send>>,
    test: Option<Box<dyn FnOnce(Client, Env) -> Main + Send>>,
    configure: Configure,
    has_chaos: bool,
    time_limit: Duration,
    yield_limit: Duration,
}

impl Apps {
    /// Creates a simulation with one broker, no services and no faults. Its test only waits for [`Env::settle`].
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            fleet: Fleet { brokers: 1, spares: 0, has_replicas: false, services: Vec::new() },
            programs: Vec::new(),
            test: None,
            configure: Box::new(|options| options),
            has_chaos: false,
            time_limit: Duration::from_secs(30 * 60),
            yield_limit: Duration::from_secs(30),
        }
    }

    /// Sets the number of brokers. Clients discover them, and each keeps all its data in a crash.
    ///
    /// # Panics
    ///
    /// Unless `brokers` is between 1 and 1,000.
    #[track_caller]
    pub fn brokers(mut self, brokers: u32) -> Self {
        assert!((1..=1_000).contains(&brokers), "a simulation needs 1 to 1,000 brokers, not {brokers}");
        self.fleet.brokers = brokers;
        self
    }

    /// Adds brokers that join the fleet only when the test [starts](Env::start_broker) them. They are numbered after the
    /// others.
    ///
    /// # Panics
    ///
    /// Above 1,000.
    #[track_caller]
    pub fn spare_brokers(mut self, brokers: u32) -> Self {
        assert!(brokers <= 1_000, "a simulation has at most 1,000 spare brokers, not {brokers}");
        self.fleet.spares = brokers;
        self
    }

    /// Gives each broker a replica, so that it can [fail over](Env::fail_over).
    pub fn replicas(mut self) -> Self {
        self.fleet.has_replicas = true;
        self
    }

    /// Changes the options of every client, for example to set a namespace. Leave the brokers and discovery as they are.
    pub fn options(mut self, change: impl Fn(Options) -> Options + Send + 'static) -> Self {
        self.configure = Box::new(change);
        self
    }

    /// Adds a service with this many instances. Each is a process with its own client, and runs a clone of `main` at every
    /// start. Captures that the clones share, such as an `Arc`, survive a crash, so keep a fake database there.
    ///
    /// The process exits when `main` returns, which drops its tasks. An error fails the test, unless a fault may have caused
    /// it: one that is active or ended in the last minute, other than the process's own stop. The process then restarts
    /// after 1 s. If `main` is a closure that uses `?`, name its error type with `HandlerResult::Ok(())`.
    ///
    /// # Panics
    ///
    /// If another service has this name.
    #[track_caller]
    pub fn service<F, E>(
        mut self,
        name: &str,
        instances: u32,
        main: impl FnOnce(Client, Env) -> F + Clone + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), E>> + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        assert!(self.fleet.services.iter().all(|(other, _)| other != name), "two services are named {name:?}");
        self.fleet.services.push((name.to_string(), instances));
        self.programs.push(Box::new(move |client, env| {
            let main = main.clone();
            Box::pin(async move { main(client, env).await.map_err(Into::into) })
        }));
        self
    }

    /// Sets the test, which starts after the services have had 1 s to subscribe. No fault hits its process, and the run ends
    /// when it returns.
    ///
    /// # Panics
    ///
    /// If the simulation has a test already.
    #[track_caller]
    pub fn test<F>(mut self, test: impl FnOnce(Client, Env) -> F + Send + 'static) -> Self
    where
        F: Future<Output = HandlerResult> + 'static,
    {
        assert!(self.test.is_none(), "a simulation has only one test");
        self.test = Some(Box::new(move |client, env| Box::pin(test(client, env))));
        self
    }

    /// Adds network delays, and up to five random faults that follow closely on the applications' own steps.
    ///
    /// Three kill, stop, pause or partition an instance for up to 60 s. The others crash or pause a broker for up to 8 s,
    /// drain one of three or more, or fail one over if it has a [replica](Self::replicas).
    pub fn chaos(mut self) -> Self {
        self.has_chaos = true;
        self
    }

    /// Sets the simulated time after which the test fails. Default 30 minutes.
    ///
    /// The duration of faults does not count. Nor does skipped time, except for up to 100 ms whenever a timer fires in it.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }

    /// Sets the real time for which a task may run without yielding. Raise it to use a debugger. Default 30 s.
    pub fn yield_limit(mut self, limit: Duration) -> Self {
        self.yield_limit = limit;
        self
    }

    /// Runs the simulation once, on a new thread, and returns its trace hash. Identical runs have the same hash.
    ///
    /// # Errors
    ///
    /// If the test returns an error, any task or handler panics, a service fails on its own, or a limit is exceeded.
    pub fn run(self) -> Result<u64, Failure> {
        let ending = self.simulate(Selection::ALL, true, "")?;
        let hash = ending.hash;
        ending.failure("faults:", "").map_or(Ok(hash), Err)
    }

    /// Makes one run. Returns an error only if a task never yields.
    fn simulate(self, selection: Selection, prints_panics: bool, replay: &str) -> Result<Ending, Failure> {
        let (seed, limit, names) = (self.seed, self.yield_limit, self.fleet.names());
        let ending = guard::watch(limit, prints_panics, move |progress| run::simulate(self, selection, progress));
        ending.map_err(|(process, at)| Failure::stuck(seed, &names[process as usize], at, limit, replay))
    }
}

impl fmt::Debug for Apps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Apps").field("seed", &self.seed).field("fleet", &self.fleet).finish_non_exhaustive()
    }
}

/// The brokers and services that a test has declared.
#[derive(Debug)]
struct Fleet {
    /// The brokers that run from the start. The spare ones are numbered after them.
    brokers: u32,
    spares: u32,
    has_replicas: bool,
    /// The name of each service, and its number of instances.
    services: Vec<(String, u32)>,
}

impl Fleet {
    /// The name of each process: the instances in order, the test, and the operator that runs drains.
    fn names(&self) -> Vec<String> {
        let instances =
            self.services.iter().flat_map(|(name, count)| (0..*count).map(move |at| format!("{name} {at}")));
        instances.chain(["the test", "the drain"].map(String::from)).collect()
    }

    #[track_caller]
    fn process(&self, service: &str, instance: u32) -> u32 {
        let Some(at) = self.services.iter().position(|(name, _)| name == service) else {
            let names: Vec<&String> = self.services.iter().map(|(name, _)| name).collect();
            panic!("no service is named {service:?}; the services are {names:?}");
        };
        let count = self.services[at].1;
        assert!(instance < count, "{service} has no instance {instance}; it has {count}, numbered from 0");
        self.services[..at].iter().map(|(_, count)| count).sum::<u32>() + instance
    }

    #[track_caller]
    fn broker(&self, broker: u32) -> u32 {
        let all = self.brokers + self.spares;
        assert!(broker < all, "there is no broker {broker}; the fleet has {all}, numbered from 0");
        broker
    }
}

/// Locks a mutex even after a panic, because the report needs the state.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

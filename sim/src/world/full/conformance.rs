//! Runs the runtime conformance suite on the simulated network, in simulated time and through its sockets only.
//!
//! Each client is a separate process. The suite is polled between simulation events. It queues its requests to the
//! simulation, which executes them after the poll. Deliberately flawed networks show that the checks can fail.

mod logins;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::BufMut;
use flota_core::config::{Config, Endpoint};
use flota_core::driver::conformance::{Failure, Host, conformance};
use flota_core::driver::{Client, ConnectError, Driver, Setup, net};
use flota_core::options::Options;
use flota_core::time::{Mono, Now};

use super::super::World;
use super::super::kernel::Event;
use super::super::net::broker_address;
use super::super::service::Process;
use super::FullService;
use super::net::{SimAlarm, SimDial, SimNet, SimSocket, SimStream};
use super::outside::Task;
use crate::plan::{BrokerPlan, Fidelity, Network, Plan, ServicePlan};

#[test]
fn the_simulated_network_passes_the_conformance_suite() {
    for seed in 0..10 {
        assert_eq!(run(seed, None, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_suite_passes_in_a_namespace_and_stores_no_key_outside_it() {
    for seed in 0..3 {
        assert_eq!(run(seed, None, Some("shop:prod")), Ok(()), "seed {seed}");
    }
}

/// A typical bug in an implementation of [`net::Net`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// A pending read is not woken when bytes arrive.
    DeafStream,
    /// A pending write is not woken when the send buffer has space again.
    StuckStream,
    /// A pending receive on the announcement socket is not woken when a datagram arrives.
    DeafSocket,
    /// The alarm never wakes the driver.
    SilentAlarm,
    /// The alarm fires 1 ms early.
    EarlyAlarm,
    /// Dropping a dial does not cancel it.
    EndlessDial,
}

#[test]
fn each_flaw_of_a_network_fails_a_check() {
    let flaws = [
        (Flaw::DeafStream, "every message is stored once and handled once"),
        // Any check may fail: the first one that fills a stream's send buffer.
        (Flaw::StuckStream, ""),
        (Flaw::DeafSocket, "an announced broker is used"),
        (Flaw::SilentAlarm, "messages of a key are handled in order"),
        (Flaw::EarlyAlarm, "an idle client sleeps"),
        (Flaw::EndlessDial, "a closed client rejects sends"),
    ];
    let failures = flaws.map(|(flaw, check)| (flaw, check, run(1, Some(flaw), None).expect_err("a flaw")));
    failures.iter().for_each(|(flaw, _, failure)| println!("{flaw:?}: {failure}"));
    for (flaw, check, failure) in failures {
        assert!(failure.check.starts_with(check), "{flaw:?} has failed another check: {failure}");
    }
}

/// Turns a livelock into a test failure.
const EVENTS_MAX: u64 = 20_000_000;

/// Runs the suite in a new simulation.
fn run(seed: u64, flaw: Option<Flaw>, namespace: Option<&str>) -> Result<(), Failure> {
    let options = |config| namespace.into_iter().fold(Options::from(config), Options::namespace);
    let check = |world: &World| check_keys(world, namespace);
    simulate(&mut World::new(plan(seed)), flaw, &options, check, async |host| conformance(host).await)
}

/// Runs `scenario` to its end. `check` sees the world before each crash and at the end.
fn simulate<T>(
    world: &mut World,
    flaw: Option<Flaw>,
    options: &dyn Fn(Config) -> Options,
    check: impl Fn(&World),
    scenario: impl AsyncFnOnce(&mut Simulated) -> T,
) -> T {
    let desk = Rc::new(RefCell::new(Desk::default()));
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(Arc::clone(&woken));
    let mut host = Simulated(Rc::clone(&desk));
    let mut suite = pin!(scenario(&mut host));
    let mut clients = 0;
    for _ in 0..EVENTS_MAX {
        while woken.0.swap(false, Ordering::Relaxed) {
            if let Poll::Ready(result) = suite.as_mut().poll(&mut Context::from_waker(&waker)) {
                check(world);
                return result;
            }
            let wishes = std::mem::take(&mut desk.borrow_mut().wishes);
            for wish in wishes {
                woken.0.store(true, Ordering::Relaxed);
                match wish {
                    Wish::Connect(config, slot) => {
                        *slot.borrow_mut() = Some(connect(world, clients, *config, flaw, options));
                        clients += 1;
                    }
                    Wish::Crash => {
                        check(world);
                        world.with_broker(0, |host, k| host.crash(k, false));
                    }
                    Wish::Restart => world.with_broker(0, |host, k| host.start(k)),
                    // This event wakes no service. It only advances the simulation to that time.
                    Wish::Time(at) => world.k.at(at, Event::Wake { service: u32::MAX, life: 0, at }),
                }
            }
            for host in &mut world.services {
                if let Some(Process::Full(process)) = &mut host.process {
                    process.look(&mut world.k);
                }
            }
        }
        let event = world.k.next().expect("a world with brokers goes on");
        world.dispatch(event);
        // The oracles check a run against its plan, which does not describe the suite.
        world.k.seen.clear();
        desk.borrow_mut().ring(world.k.at);
    }
    panic!("the scenario has not ended after {EVENTS_MAX} events");
}

/// Asserts that the brokers hold keys, and that all of them are in the namespace.
fn check_keys(world: &World, namespace: Option<&str>) {
    let Some(prefix) = namespace.map(|name| format!("{name}:")) else { return };
    for host in &world.brokers {
        let (inside, outside): (Vec<_>, Vec<_>) =
            host.model.db().items().map(|(key, _)| key).partition(|key| key.starts_with(prefix.as_bytes()));
        assert!(!inside.is_empty() && outside.is_empty(), "keys outside the namespace: {outside:?}");
    }
}

/// Starts the process of service `index` and returns its client.
fn connect(
    world: &mut World,
    index: u32,
    config: Config,
    flaw: Option<Flaw>,
    options: &dyn Fn(Config) -> Options,
) -> Result<Client, ConnectError> {
    config.validate().map_err(ConnectError::Config)?;
    let make = |Setup { config, net, socket, gauge, alarm, incarnation, seed }: Setup<SimNet>| {
        let (net, socket, alarm) =
            (FlawedNet(net, flaw), socket.map(|socket| Flawed(socket, flaw)), Flawed(alarm, flaw));
        let (driver, client) = Driver::with_options(options(config), net, socket, gauge, alarm, (incarnation, seed))
            .expect("it was validated");
        Ok::<_, Infallible>((Box::pin(driver) as Task, client))
    };
    let host = world.services.get_mut(index as usize).expect("more clients than the plan has services");
    host.lives = 1;
    let Ok((process, client)) = FullService::launch(index, 1, &host.clock, &mut world.k, config, make);
    host.process = Some(Process::Full(Box::new(process)));
    Ok(client)
}

/// A plan with two brokers and more hosts than the suite has clients. Its services and later phases never start.
fn plan(seed: u64) -> Plan {
    const NEVER_MS: u64 = u64::MAX / 2_000;
    let broker = BrokerPlan { interval_ms: 0, offset_ms: 250, ..BrokerPlan::default() };
    let service = ServicePlan { from_ms: NEVER_MS, rate_ppm: 50, offset_ms: -100, ..ServicePlan::default() };
    Plan {
        scenario: "conformance".to_string(),
        seed,
        network: Network { cut: 200_000, ..Network::default() },
        brokers: vec![broker; 2],
        services: vec![service; 64],
        warm_up_ms: NEVER_MS,
        heal_at_ms: NEVER_MS,
        shuffled: true,
        fidelity: Fidelity::Full,
        ..Plan::default()
    }
}

// ---- the suite's host ----

/// The suite's queued requests to the simulation, and its timers.
#[derive(Default)]
struct Desk {
    at: u64,
    wishes: Vec<Wish>,
    timers: BTreeMap<(u64, u64), Waker>,
    next: u64,
}

enum Wish {
    Connect(Box<Config>, Rc<RefCell<Option<Result<Client, ConnectError>>>>),
    Crash,
    Restart,
    Time(u64),
}

impl Desk {
    fn ring(&mut self, at: u64) {
        self.at = at;
        while let Some(timer) = self.timers.first_entry().filter(|timer| timer.key().0 <= at) {
            timer.remove().wake();
        }
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Simulated(Rc<RefCell<Desk>>);

impl Host for Simulated {
    fn connect(&self, config: Config) -> impl Future<Output = Result<Client, ConnectError>> {
        let slot = Rc::default();
        self.0.borrow_mut().wishes.push(Wish::Connect(Box::new(config), Rc::clone(&slot)));
        // No waker is needed: the suite is polled again after each request is executed.
        poll_fn(move |_| slot.take().map_or(Poll::Pending, Poll::Ready))
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        let mut timer = None;
        poll_fn(move |cx| {
            let mut desk = self.0.borrow_mut();
            let timer = *timer.get_or_insert_with(|| {
                let at = desk.at + time.as_micros() as u64;
                desk.next += 1;
                desk.wishes.push(Wish::Time(at));
                (at, desk.next)
            });
            if timer.0 <= desk.at {
                return Poll::Ready(());
            }
            desk.timers.insert(timer, cx.waker().clone());
            Poll::Pending
        })
    }

    /// Does nothing: there is no thread to block, and other scenarios pause whole processes.
    fn hold_up(&self, _: Duration) {}

    fn brokers(&self) -> [Endpoint; 2] {
        [0, 1].map(|broker| Endpoint::Ip(broker_address(broker, false)))
    }

    fn announcements(&self) -> SocketAddr {
        // Any address works: the simulation delivers every datagram to every service.
        ([10, 255, 255, 255], 63_000).into()
    }

    fn crash(&mut self) {
        self.0.borrow_mut().wishes.push(Wish::Crash);
    }

    fn restart(&mut self) {
        self.0.borrow_mut().wishes.push(Wish::Restart);
    }
}

// ---- flawed networks ----

struct FlawedNet(SimNet, Option<Flaw>);

struct Flawed<T>(T, Option<Flaw>);

impl<T> Flawed<T> {
    /// The context to pass to the wrapped value. Its waker does nothing if this network has the flaw `forgets`.
    fn context<'a>(&self, cx: &'a mut Context<'_>, forgets: Flaw) -> Context<'a> {
        Context::from_waker(if self.1 == Some(forgets) { Waker::noop() } else { cx.waker() })
    }
}

impl net::Net for FlawedNet {
    type Stream = Flawed<SimStream>;
    type Dial = FlawedDial;
    type Socket = Flawed<SimSocket>;
    type Alarm = Flawed<SimAlarm>;

    fn now(&self) -> Now {
        self.0.now()
    }

    fn dial(&mut self, to: &Endpoint) -> Self::Dial {
        FlawedDial(Some(self.0.dial(to)), self.1)
    }
}

/// A dial on a flawed network. The inner dial is `None` once it has completed.
struct FlawedDial(Option<SimDial>, Option<Flaw>);

impl Future for FlawedDial {
    type Output = io::Result<Flawed<SimStream>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let flaw = self.1;
        let dial = self.0.as_mut().expect("it was not ready");
        let result = std::task::ready!(Pin::new(dial).poll(cx));
        self.0 = None;
        Poll::Ready(result.map(|stream| Flawed(stream, flaw)))
    }
}

impl Drop for FlawedDial {
    fn drop(&mut self) {
        if self.1 == Some(Flaw::EndlessDial) {
            std::mem::forget(self.0.take());
        }
    }
}

impl net::Stream for Flawed<SimStream> {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        let mut cx = self.context(cx, Flaw::DeafStream);
        self.0.poll_read(&mut cx, into)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let mut cx = self.context(cx, Flaw::StuckStream);
        self.0.poll_write(&mut cx, from)
    }
}

impl net::Socket for Flawed<SimSocket> {
    fn poll_recv(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut cx = self.context(cx, Flaw::DeafSocket);
        self.0.poll_recv(&mut cx, into)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, payload: &[u8], to: SocketAddr) -> Poll<io::Result<usize>> {
        self.0.poll_send(cx, payload, to)
    }
}

impl net::Alarm for Flawed<SimAlarm> {
    fn poll_at(&mut self, cx: &mut Context<'_>, at: Mono, now: Mono) -> Poll<()> {
        let at = if self.1 == Some(Flaw::EarlyAlarm) { Mono(at.0 - 1_000) } else { at };
        let mut cx = self.context(cx, Flaw::SilentAlarm);
        self.0.poll_at(&mut cx, at, now)
    }
}

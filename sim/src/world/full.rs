//! A service in full fidelity: the real driver and client run as tasks on a seeded random executor, over sockets that
//! split reads and writes at random.
//!
//! Simulation events deliver bytes, advance time and wake tasks. The tasks are polled in a separate, later event.

mod app;
mod calling;
#[cfg(test)]
mod conformance;
mod executor;
mod listening;
mod net;
mod operating;
mod outside;
mod runner;
mod taking;

use std::net::SocketAddr;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use flota_core::config::{Config, ConfigError};
use flota_core::driver::{Client, Driver, Setup};
use flota_core::engine::Incarnation;
use flota_core::options::Options;
use flota_core::output::ClosedReason;
use flota_core::rng::Seed;

use super::fast::close_client_end;
use super::kernel::{AppEvent, Event, Kernel};
use crate::clock::HostClock;
use crate::seen::{Host, Item, Line, What};
use app::App;
use executor::Executor;
use net::{Dialling, Ending, SimAlarm, SimNet, SimSocket};
use outside::{Outside, Task};

/// One incarnation of a service's process.
pub(crate) struct FullService {
    index: u32,
    life: u32,
    outside: Outside,
    executor: Executor,
    /// `None` if a test or an application owns the client instead of the plan.
    client: Option<Client>,
    /// The driver's task.
    driver: u64,
    /// The driver was polled since the last recorded turn.
    driver_polled: bool,
    /// An event that polls the tasks is scheduled.
    polls_soon: bool,
    burst: Option<Burst>,
    pub(crate) stopped: bool,
}

/// Consecutive rounds of polls, which share one scheduling delay.
struct Burst {
    /// The true time by which all runnable tasks are polled.
    until: u64,
    polls: usize,
}

impl FullService {
    /// Starts a process: its driver and the plan's application tasks.
    pub(crate) fn start(index: u32, life: u32, clock: &HostClock, k: &mut Kernel) -> Self {
        let config = super::config::engine_config(&k.plan, index);
        let keys = k.signing.as_ref().map(super::signing::Signing::keys);
        let slows = k.extensions.slow_when_failing || k.extensions.workers.is_some();
        let options = super::config::options(config, k.extensions.namespace.as_deref()).slow_when_failing(slows);
        let options = keys.into_iter().fold(options, Options::announce_keys);
        let (mut service, client) = Self::connect(index, life, clock, k, options).expect("a plan's configuration");
        if k.judges_diagnostics() {
            service.watch_diagnostics(&client);
        }
        service.work(&client);
        service.client = Some(client);
        service.look(k);
        service
    }

    /// Creates a process that runs only a driver, and returns the client to the caller.
    pub(super) fn connect(
        index: u32,
        life: u32,
        clock: &HostClock,
        k: &mut Kernel,
        options: Options,
    ) -> Result<(Self, Client), ConfigError> {
        let config = options.config().clone();
        Self::launch(index, life, clock, k, config, |Setup { net, socket, gauge, alarm, incarnation, seed, .. }| {
            let made = Driver::with_options(options, net, socket, gauge, alarm, (incarnation, seed));
            made.map(|(driver, client)| (Box::pin(driver) as Task, client))
        })
    }

    /// Creates a process with the driver that `make` builds, and returns the client to the caller.
    fn launch<E>(
        index: u32,
        life: u32,
        clock: &HostClock,
        k: &mut Kernel,
        config: Config,
        make: impl FnOnce(Setup<SimNet>) -> Result<(Task, Client), E>,
    ) -> Result<(Self, Client), E> {
        let plan = k.plan.services.get(index as usize).cloned().expect("a service of the plan");
        k.see(Host::Service(index), What::Born(life));
        let outside = Outside::new(index, life, clock, k, plan);
        let setup = Setup {
            socket: (config.discovery.is_some() || config.announce.is_some()).then(|| SimSocket(outside.clone())),
            config,
            net: SimNet(outside.clone()),
            gauge: None,
            alarm: SimAlarm(outside.clone()),
            incarnation: Incarnation(u64::from(index) << 32 | u64::from(life)),
            seed: Seed::from_u64(k.plan.seed ^ (u64::from(index) << 20 | u64::from(life)).wrapping_mul(0x9e37)),
        };
        let (driver, client) = outside.lend(k, clock, || make(setup))?;
        outside.state().events = Some(client.events());
        let mut executor = Executor::default();
        let driver = executor.spawn(driver);
        let service = Self {
            index,
            life,
            outside,
            executor,
            client: None,
            driver,
            driver_polled: false,
            polls_soon: false,
            burst: None,
            stopped: false,
        };
        Ok((service, client))
    }

    /// Passes the client's diagnostics to the oracles.
    pub(super) fn watch_diagnostics(&mut self, client: &Client) {
        let (outside, index, mut diagnostics) = (self.outside.clone(), self.index, client.diagnostics());
        self.executor.spawn(Box::pin(async move {
            while let Some(diagnostic) = diagnostics.next().await {
                outside.state().k.diagnostics.push((index, diagnostic));
            }
        }));
    }

    /// Spawns the plan's consumers, servers, callers, listeners and operator.
    fn work(&mut self, client: &Client) {
        let Self { outside, executor, .. } = self;
        let plan = outside.state().plan.clone();
        for (consume, sub) in plan.consumes.into_iter().zip(0u32..) {
            let app = App { outside: outside.clone(), client: client.clone() };
            executor.spawn(Box::pin(app.consume(sub, consume)));
        }
        for (takes, taker) in plan.takes.into_iter().zip(0u32..) {
            let app = App { outside: outside.clone(), client: client.clone() };
            executor.spawn(Box::pin(app.take_from(taker, takes)));
        }
        for serves in plan.serves {
            let app = App { outside: outside.clone(), client: client.clone() };
            executor.spawn(Box::pin(app.serve(serves)));
        }
        for (calls, at) in plan.calls.into_iter().zip(0u32..) {
            let app = App { outside: outside.clone(), client: client.clone() };
            executor.spawn(Box::pin(app.call_all(at, calls)));
        }
        for (listens, ear) in plan.listens.into_iter().zip(0u32..) {
            let app = App { outside: outside.clone(), client: client.clone() };
            executor.spawn(Box::pin(app.listen(ear, listens)));
        }
        if !plan.errands.is_empty() {
            outside.state().under_way += 1;
            let app = App { outside: outside.clone(), client: client.clone() };
            executor.spawn(Box::pin(app.operate(plan.errands)));
        }
    }

    // ---- simulation events ----

    pub(crate) fn datagram(&mut self, k: &mut Kernel, from: SocketAddr, payload: Bytes) {
        let mut state = self.outside.state();
        // Like a real socket, drop datagrams when the receive buffer is full.
        if state.datagrams.len() < DATAGRAMS {
            state.datagrams.push_back((from, payload));
        }
        let waker = state.port.take();
        drop(state);
        self.wake_by(k, [waker]);
    }

    pub(crate) fn dialled(&mut self, k: &mut Kernel, line: Line, refused: bool) {
        let mut state = self.outside.state();
        let Some(end) = state.ends.get_mut(&line) else { return };
        end.dial = if refused { Dialling::Refused } else { Dialling::Connected };
        let wakers = end.wakers();
        drop(state);
        self.wake_by(k, wakers);
    }

    /// Makes a connection's bytes readable up to stream offset `upto`, and wakes its reader.
    pub(crate) fn receive(&mut self, k: &mut Kernel, line: Line, upto: u64) {
        if let Some(conn) = k.net.get_mut(line) {
            conn.down.arrived = conn.down.arrived.max(upto);
        }
        let waker = self.outside.state().ends.get_mut(&line).and_then(|end| end.reader.take());
        self.wake_by(k, [waker]);
    }

    /// Wakes the writer when a socket's send buffer has space again.
    pub(crate) fn writable(&mut self, k: &mut Kernel, line: Line) {
        let waker = self.outside.state().ends.get_mut(&line).and_then(|end| end.writer.take());
        self.wake_by(k, [waker]);
    }

    /// Records that the peer closed or reset a connection, and wakes its reader and writer.
    pub(crate) fn closed(&mut self, k: &mut Kernel, line: Line, reason: ClosedReason) {
        let mut state = self.outside.state();
        let Some(end) = state.ends.get_mut(&line) else { return };
        end.ended = Some(if reason == ClosedReason::Eof { Ending::Eof } else { Ending::Reset });
        let wakers = end.wakers();
        drop(state);
        self.wake_by(k, wakers);
    }

    pub(crate) fn wake(&mut self, k: &mut Kernel, at: u64) {
        let mut state = self.outside.state();
        if state.alarm_at != Some(at) {
            return;
        }
        let waker = state.alarm.take();
        drop(state);
        self.wake_by(k, [waker]);
    }

    /// Postpones the next wake-up to `at`.
    pub(crate) fn wake_anew(&mut self, at: u64) {
        self.outside.state().alarm_at = Some(at);
    }

    fn wake_by<const N: usize>(&mut self, k: &mut Kernel, wakers: [Option<Waker>; N]) {
        wakers.into_iter().flatten().for_each(Waker::wake);
        self.look(k);
    }

    // ---- application ----

    pub(crate) fn submit(&mut self, k: &mut Kernel, item: Item) {
        let Some(client) = self.client.clone() else { return };
        self.outside.state().under_way += 1;
        let app = App { outside: self.outside.clone(), client };
        self.executor.spawn(Box::pin(app.send(item)));
        self.look(k);
    }

    pub(crate) fn app(&mut self, k: &mut Kernel, event: &AppEvent) {
        if let AppEvent::Timer(number) = event {
            let waker = self.outside.state().ring(*number);
            self.wake_by(k, [waker]);
        }
    }

    pub(crate) fn shutdown(&mut self, k: &mut Kernel, grace_us: u64) {
        let Some(client) = self.client.clone() else { return };
        self.outside.state().stopping = true;
        k.see(self.host(), What::Stopping { grace_us });
        self.executor.spawn(Box::pin(async move {
            let _ = client.close(Duration::from_micros(grace_us)).await;
        }));
        self.look(k);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.outside.state().stopping
    }

    /// Whether the application has no unfinished send, handler, call or operator task.
    pub(crate) fn is_settled(&self) -> bool {
        self.outside.state().under_way == 0
    }

    /// Closes the sockets of a dead process and drops its tasks. If `machine` fails too, the brokers are not notified.
    pub(crate) fn die(&mut self, k: &mut Kernel, machine: bool) {
        k.see(self.host(), What::Died(self.life));
        let lines = {
            let mut state = self.outside.state();
            state.dead = true;
            std::mem::take(&mut state.ends)
        };
        for line in lines.keys() {
            close_client_end(k, *line, machine);
        }
        self.executor = Executor::default();
    }

    // ---- polling ----

    /// How often a task has been woken.
    #[cfg(feature = "apps")]
    pub(super) fn wakes(&self) -> u64 {
        self.executor.wakes()
    }

    /// Schedules a poll if any task is woken.
    pub(super) fn look(&mut self, k: &mut Kernel) {
        if self.polls_soon || !self.executor.has_work() {
            return;
        }
        self.polls_soon = true;
        let us = if k.hosts.chance(k.plan.network.batch) { k.hosts.below(POLL_DELAY_US) } else { 0 };
        let burst = self.burst.get_or_insert(Burst { until: k.at + POLL_DELAY_US, polls: 0 });
        let us = us.min(burst.until.saturating_sub(k.at));
        burst.polls += POLLS as usize;
        k.after(us, Event::EndTurn { service: self.index, life: self.life });
    }

    /// Polls the woken tasks in random order. Returns `false` if a handler crashes the process.
    pub(crate) fn poll(&mut self, k: &mut Kernel, clock: &HostClock) -> bool {
        self.polls_soon = false;
        let outside = self.outside.clone();
        outside.lend(k, clock, || self.poll_woken());
        if self.outside.state().crashed {
            return false;
        }
        if self.outside.state().driver_ended && !self.stopped {
            self.stopped = true;
            k.see(self.host(), What::Stopped);
        }
        self.see_turn(k, clock);
        self.burst
            .take_if(|burst| !self.executor.has_work() || burst.polls > self.executor.len() * BURST_POLLS_PER_TASK);
        self.look(k);
        true
    }

    /// Records a turn once the driver is idle: its engine has received all inputs, and the application has been
    /// notified. The inputs and outputs of the turn are visible only to the driver.
    fn see_turn(&mut self, k: &mut Kernel, clock: &HostClock) {
        if self.stopped || !self.driver_polled || self.executor.is_woken(self.driver) {
            return;
        }
        self.driver_polled = false;
        let mut state = self.outside.state();
        let time_passed = std::mem::take(&mut state.time_passed);
        drop(state);
        let now = clock.now(k.at);
        k.see(self.host(), What::Turn { now, inputs: 0, time_passed, outputs: 0, wait: None });
    }

    fn poll_woken(&mut self) {
        let mut left = POLLS;
        self.wake_for_no_reason();
        while let Some(number) = self.pick() {
            if number == self.driver {
                self.driver_polled = true;
            }
            let finished = self.executor.poll(number);
            if number == self.driver {
                self.outside.state().driver_ended |= finished;
                self.outside.tell_fleet();
            }
            let mut state = self.outside.state();
            let spawned = std::mem::take(&mut state.spawned);
            let (crashed, ended) = (state.crashed, state.driver_ended);
            drop(state);
            for task in spawned {
                self.executor.spawn(task);
            }
            left = left.saturating_sub(1);
            // Once the driver has ended, ignore the poll budget so that all tasks see the end at the same instant.
            if crashed || (left == 0 && !ended) {
                return;
            }
        }
    }

    fn pick(&self) -> Option<u64> {
        self.executor.pick(&mut self.outside.state().k.hosts)
    }

    fn wake_for_no_reason(&mut self) {
        let mut guard = self.outside.state();
        let state = &mut *guard;
        if !state.k.hosts.chance(state.whims) {
            return;
        }
        self.executor.wake_any(&mut state.k.hosts);
        let at = state.k.hosts.below(state.ends.len() as u64) as usize;
        let waker = state.ends.values().nth(at).and_then(|end| end.reader.clone());
        drop(guard);
        waker.into_iter().for_each(Waker::wake);
    }

    fn host(&self) -> Host {
        Host::Service(self.index)
    }
}

impl Drop for FullService {
    fn drop(&mut self) {
        // Destructors of the remaining futures must not use the kernel, which is not lent to them now.
        self.outside.state().dead = true;
    }
}

/// The capacity of a socket's receive buffer, in datagrams.
const DATAGRAMS: usize = 4_096;
/// The maximum delay between waking a task and polling it, in microseconds.
const POLL_DELAY_US: u64 = 200;
/// The poll budget of one event.
const POLLS: u32 = 64;
/// Ends a burst. Without a limit, a task that always wakes itself would stop the simulated clock.
const BURST_POLLS_PER_TASK: usize = 16;

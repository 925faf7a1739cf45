//! The simulation itself: hosts, a network and time, driven by one event queue.
//!
//! Start with [`World::run`]. Hosts never call each other; all their communication passes through events.

pub(crate) mod app;
mod broker;
mod config;
mod failover;
mod fast;
mod faults;
mod flood;
mod full;
#[cfg(feature = "apps")]
pub(crate) mod hosting;
mod kernel;
pub(crate) mod managed;
mod namespace;
mod net;
mod permanent;
mod record;
mod replica;
mod service;
mod signing;

use std::cell::RefCell;
use std::rc::Rc;

use flota_core::output::ClosedReason;

pub use app::{body, item_in, item_of};
pub(crate) use app::{call_of, item_pushed};
pub use net::{broker_address, broker_at, service_address};

use crate::oracle::Judge;
use crate::plan::{Fidelity, Plan};
use crate::report::{Report, Tail};
use crate::seen::{Host, Line, Phase, Seen, TraceHash, What};
use broker::BrokerHost;
use kernel::{Event, Kernel, Letter};
use service::ServiceHost;

type Watcher = dyn FnMut(&Seen);

/// The state of a simulation that executes one [`Plan`].
pub struct World {
    k: Kernel,
    pub(crate) brokers: Vec<BrokerHost>,
    pub(crate) services: Vec<ServiceHost>,
    judge: Judge,
    hash: TraceHash,
    tail: Tail,
    phase: Phase,
    /// Whether the run continues after a violation, to find further ones.
    exhaustive: bool,
    /// An invariant whose violation ends even an exhaustive run.
    until: Option<u8>,
    most_events: u64,
    watcher: Option<Box<Watcher>>,
    /// The true time by which the current phase must end.
    bound: u64,
}

impl World {
    /// Creates the simulation of `plan`, at time zero.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let brokers = plan.brokers.iter().zip(0u32..).map(|(broker, index)| BrokerHost::new(index, broker)).collect();
        let services = (0..plan.services.len() as u32).map(|index| ServiceHost::new(index, &plan)).collect();
        let judge = Judge::new(&plan);
        let mut world = Self {
            k: Kernel::new(plan),
            brokers,
            services,
            judge,
            hash: TraceHash::default(),
            tail: Tail::default(),
            phase: Phase::WarmUp,
            exhaustive: false,
            until: None,
            most_events: u64::MAX,
            watcher: None,
            bound: u64::MAX,
        };
        world.begin();
        world
    }

    /// Calls `watcher` with every observation, for example to draw the run. Replaces any earlier watcher.
    pub fn watch(&mut self, watcher: impl FnMut(&Seen) + 'static) {
        self.watcher = Some(Box::new(watcher));
    }

    /// Replaces the plan's application with a user-supplied one.
    pub(crate) fn host(&mut self, application: Rc<RefCell<dyn app::Application>>) {
        self.k.application = Some(application);
    }

    /// Makes the run continue to its end after an invariant is violated.
    pub fn exhaust(&mut self) {
        self.exhaustive = true;
    }

    /// Makes the run continue after other violations, and end when `invariant` is violated.
    pub fn exhaust_until(&mut self, invariant: u8) {
        self.exhaustive = true;
        self.until = Some(invariant);
    }

    /// Ends the run after `events` events, even if it is unfinished. This stops a mutant that loops forever.
    pub fn limit_events(&mut self, events: u64) {
        self.most_events = events;
    }

    /// Runs the simulation to its end or to the first violated invariant, and returns the report.
    #[must_use]
    pub fn run(mut self) -> Report {
        self.drive();
        self.report()
    }

    /// Processes events until the run ends. After a panic, the observations so far can still be reported.
    pub(crate) fn drive(&mut self) {
        while self.phase != Phase::End
            && self.k.events < self.most_events
            && (self.exhaustive || self.judge.violations().is_empty())
            && self.until.is_none_or(|until| self.judge.violations().iter().all(|found| found.invariant != until))
        {
            let Some(event) = self.k.next() else { break };
            self.dispatch(event);
            self.look_at_seen();
        }
        if self.phase == Phase::End {
            self.judge.end(self.k.at, &self.k.plan);
        }
    }

    pub(crate) fn report(self) -> Report {
        Report {
            scenario: self.k.plan.scenario.clone(),
            seed: self.k.plan.seed,
            violations: self.judge.violations().to_vec(),
            hash: self.hash.value(),
            events: self.k.events,
            simulated_us: self.k.at,
            marks: self.judge.marks().clone(),
            outcomes: self.judge.outcomes(),
            tail: self.tail.lines(),
            plan: self.k.plan,
        }
    }

    fn begin(&mut self) {
        let plan = self.k.plan.clone();
        self.k.see(Host::World, What::Phase(Phase::WarmUp));
        for (broker, index) in plan.brokers.iter().zip(0u32..) {
            self.k.at(broker.from_ms * 1000, Event::BrokerStart(index));
        }
        for (service, index) in plan.services.iter().zip(0u32..) {
            self.k.at(service.from_ms * 1000, Event::ServiceStart(index));
            if let Some(at) = self.services.get(index as usize).and_then(|host| host.next_work(&plan)) {
                self.k.at(at, Event::Work(index));
            }
        }
        for (fault, index) in plan.faults.iter().zip(0u32..) {
            if fault.at_ms < plan.heal_at_ms {
                self.k.at(fault.at_ms.max(plan.warm_up_ms) * 1000, Event::FaultBegins(index));
                self.k.at(fault.until_ms().min(plan.heal_at_ms) * 1000, Event::FaultEnds(index));
            }
        }
        self.k.at(plan.warm_up_ms * 1000, Event::Look);
    }

    fn dispatch(&mut self, event: Event) {
        if let Some(service) = self.held_back(&event) {
            service.hold(event);
            return;
        }
        match event {
            Event::ServiceStart(service) => self.with_service(service, |host, k| host.start(k)),
            Event::Work(service) => self.with_service(service, |host, k| host.work(k)),
            Event::App(service, life, event) => self.with_service(service, |host, k| host.app(k, life, event)),
            Event::Datagram { service, letter } => {
                self.with_service(service, |host, k| host.datagram(k, letter.from, letter.payload.clone()));
            }
            Event::Broadcast { letter, broker } => self.broadcast(&letter, broker),
            Event::Dial { line, tries } => self.dial(line, tries),
            Event::ToBroker { line, upto } => self.arrives_at_broker(line, upto),
            Event::ToService { line, upto } => self.for_line(line, |host, k, line| host.receive(k, line, upto)),
            Event::BrokerLearns(line) => {
                let broker = self.k.net.get(line).and_then(|conn| conn.broker);
                if let Some(broker) = broker {
                    self.with_broker(broker, |host, k| host.learn_closed(k, line));
                }
            }
            Event::ServiceLearns { line, reset } => {
                let (reason, detail) = if reset {
                    (ClosedReason::Io, "connection reset by peer")
                } else {
                    (ClosedReason::Eof, "the peer closed the connection")
                };
                self.for_line(line, |host, k, line| host.closed(k, line, reason, detail));
            }
            Event::Wake { service, life, at } => self.with_service(service, |host, k| host.wake(k, life, at)),
            Event::EndTurn { service, life } => self.with_service(service, |host, k| host.end_turn(k, life)),
            Event::BrokerStart(broker) => self.with_broker(broker, BrokerHost::start),
            Event::BrokerStep { broker, life } => {
                self.follow(broker);
                self.with_broker(broker, |host, k| host.step(k, life));
            }
            Event::BrokerTick { broker, life } => self.with_broker(broker, |host, k| host.tick(k, life)),
            Event::Announce { broker, voice } => self.with_broker(broker, |host, k| host.announce(k, voice)),
            Event::FaultBegins(fault) => self.fault_begins(fault),
            Event::FaultEnds(fault) => self.fault_ends(fault),
            Event::PermanentFault(fault) => self.permanent_fault_begins(fault),
            Event::Planned(step) => self.planned_step(step),
            Event::CloseIdle => self.close_idle(),
            Event::Flood(fault) => self.flood(fault),
            Event::Attack => self.attack(),
            Event::Look => self.look(),
        }
    }

    /// The service that must defer this event because it is paused, if any.
    fn held_back(&mut self, event: &Event) -> Option<&mut ServiceHost> {
        let service = match event {
            Event::Work(service)
            | Event::App(service, ..)
            | Event::Datagram { service, .. }
            | Event::Wake { service, .. }
            | Event::EndTurn { service, .. } => *service,
            Event::ToService { line, .. } | Event::ServiceLearns { line, .. } => self.k.net.get(*line)?.service,
            Event::ServiceStart(_)
            | Event::Broadcast { .. }
            | Event::Dial { .. }
            | Event::ToBroker { .. }
            | Event::BrokerLearns(_)
            | Event::BrokerStart(_)
            | Event::BrokerStep { .. }
            | Event::BrokerTick { .. }
            | Event::Announce { .. }
            | Event::FaultBegins(_)
            | Event::FaultEnds(_)
            | Event::PermanentFault(_)
            | Event::Planned(_)
            | Event::CloseIdle
            | Event::Flood(_)
            | Event::Attack
            | Event::Look => return None,
        };
        self.services.get_mut(service as usize).filter(|host| host.holds(event))
    }

    fn with_service(&mut self, service: u32, act: impl FnOnce(&mut ServiceHost, &mut Kernel)) {
        if let Some(host) = self.services.get_mut(service as usize) {
            act(host, &mut self.k);
        }
    }

    fn with_broker(&mut self, broker: u32, act: impl FnOnce(&mut BrokerHost, &mut Kernel)) {
        if let Some(host) = self.brokers.get_mut(broker as usize) {
            act(host, &mut self.k);
        }
    }

    fn for_line(&mut self, line: Line, act: impl FnOnce(&mut ServiceHost, &mut Kernel, Line)) {
        let service = self.k.net.get(line).map(|conn| conn.service);
        if let Some(host) = service.and_then(|service| self.services.get_mut(service as usize)) {
            act(host, &mut self.k, line);
        }
    }

    // ---- datagrams ----

    /// Delivers a datagram to every service, with independent loss, duplication and corruption for each.
    fn broadcast(&mut self, letter: &Rc<Letter>, broker: Option<u32>) {
        let net = self.k.plan.network.clone();
        let loss = net.udp_loss.saturating_add(self.k.net.extra_loss);
        for service in 0..self.services.len() as u32 {
            let barred =
                broker.is_some_and(|broker| self.k.net.cut_until(service, broker, net::Toward::Service).is_some());
            if barred || self.k.network.chance(loss) {
                continue;
            }
            let times = 1 + u32::from(self.k.network.chance(net.udp_twice));
            for _ in 0..times {
                let letter = self.damage(letter, net.udp_damage);
                let us = self.k.latency();
                self.k.after(us, Event::Datagram { service, letter });
            }
        }
    }

    fn damage(&mut self, letter: &Rc<Letter>, chance: u32) -> Rc<Letter> {
        let Letter { from, payload } = &**letter;
        if payload.is_empty() || !self.k.network.chance(chance) {
            return Rc::clone(letter);
        }
        let damaged = |payload| Rc::new(Letter { from: *from, payload });
        let at = self.k.network.below(payload.len() as u64) as usize;
        if self.k.network.chance(500_000) {
            return damaged(payload.slice(..at));
        }
        let mut bytes = payload.to_vec();
        bytes[at] ^= 1 << self.k.network.below(8);
        damaged(bytes.into())
    }

    // ---- connections ----

    /// Completes a connection attempt: it is accepted, refused, or repeated if the broker is unreachable.
    fn dial(&mut self, line: Line, tries: u32) {
        let Some(conn) = self.k.net.get(line) else { return };
        if !conn.client_open {
            self.k.net.sweep(line);
            return;
        }
        let Some(broker) = conn.broker else {
            // The address belongs to no broker: half of these dials are refused, and half get no response.
            if line.0.is_multiple_of(2) {
                self.for_line(line, |host, k, line| host.dialled(k, line, true));
            }
            return;
        };
        let service = conn.service;
        let cut = [net::Toward::Broker, net::Toward::Service]
            .into_iter()
            .any(|toward| self.k.net.cut_until(service, broker, toward).is_some());
        let Some(host) = self.brokers.get_mut(broker as usize) else { return };
        if cut || host.machine_down {
            // TCP retransmits the SYN after 1 s, 3 s, 7 s, and so on.
            if tries < 6 {
                self.k.after(1_000_000 << tries, Event::Dial { line, tries: tries + 1 });
            }
            return;
        }
        let refused = !host.up;
        if !refused {
            if let Some(conn) = self.k.net.get_mut(line) {
                conn.server_open = true;
                conn.broker_life = host.life;
            }
            host.accept(&mut self.k, line);
        }
        self.for_line(line, |host, k, line| host.dialled(k, line, refused));
    }

    fn arrives_at_broker(&mut self, line: Line, upto: u64) {
        let Some(broker) = self.k.net.get(line).and_then(|conn| conn.broker) else { return };
        if let Some(host) = self.brokers.get_mut(broker as usize) {
            host.receive(&mut self.k, line, upto);
        }
        self.for_line(line, |host, k, line| host.writable(k, line));
    }

    // ---- phases ----

    fn look(&mut self) {
        match self.phase {
            Phase::WarmUp => {
                self.enter(Phase::Safety);
                self.k.at(self.k.plan.heal_at_ms * 1000, Event::Look);
            }
            Phase::Safety => {
                self.enter(Phase::Liveness);
                self.heal();
                self.bound = self.k.at + self.k.plan.liveness_ms() * 1000;
                self.k.after(if self.k.extensions.planned.is_some() { SUBSCRIBE_US } else { LOOK_US }, Event::Look);
            }
            Phase::Liveness => {
                let nobody_calls = !(self.k.is_calling() && self.k.plan.has_calls_at(self.k.at));
                // Only a driver bounds the wait for a receipt. A bare engine keeps it open until the broker returns.
                let receipts_stay_open = self.k.has_permanent_faults() && self.k.plan.fidelity == Fidelity::Fast;
                let settled = nobody_calls
                    && self.judge.is_settled()
                    && (receipts_stay_open || self.services.iter().all(|host| host.is_settled(&self.k.plan)));
                if settled || self.k.at >= self.bound {
                    if !settled {
                        self.judge.late(self.k.at, &self.k.plan);
                    }
                    self.enter(Phase::Quiesce);
                    for service in 0..self.services.len() as u32 {
                        self.with_service(service, |host, k| host.shutdown(k, GRACE_US));
                        // Drain after each service: thousands of disconnects are too many observations to buffer.
                        self.look_at_seen();
                    }
                    self.bound = self.k.at + GRACE_US + 10_000_000;
                }
                self.k.after(LOOK_US, Event::Look);
            }
            Phase::Quiesce => {
                if self.services.iter().all(ServiceHost::is_stopped) || self.k.at >= self.bound {
                    for service in &mut self.services {
                        service.rerun(&mut self.k);
                    }
                    self.enter(Phase::End);
                } else {
                    self.k.after(LOOK_US, Event::Look);
                }
            }
            Phase::End => {}
        }
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.k.see(Host::World, What::Phase(phase));
    }

    /// Starts every broker and service that is down, so that the system has all it needs to recover.
    fn heal(&mut self) {
        for broker in &mut self.brokers {
            broker.start(&mut self.k);
        }
        for service in &mut self.services {
            service.start(&mut self.k);
        }
    }

    fn look_at_seen(&mut self) {
        if let Some(signing) = &mut self.k.signing {
            signing.take_new().iter().for_each(|signed| self.judge.on_signed(signed));
        }
        let mut seen = std::mem::take(&mut self.k.seen);
        if let Some(name) = &self.k.extensions.namespace {
            seen.iter_mut().for_each(|one| namespace::strip(name, &mut one.what));
        }
        for one in &seen {
            self.hash.seen(one);
            self.tail.push(one);
            if let Some(watcher) = &mut self.watcher {
                watcher(one);
            }
            self.judge.see(one, &self.k.plan);
            self.supervise(one);
            if let (Host::Service(service), Some(_)) = (one.host, self.k.extensions.window()) {
                self.with_service(service, |host, k| host.refill_window(k, &one.what));
            }
        }
        self.k.seen = seen;
        self.k.seen.clear();
        for (name, commands) in self.k.costs.drain(..) {
            self.judge.on_cost(self.k.at, &name, commands);
        }
        for (service, diagnostic) in self.k.diagnostics.drain(..) {
            self.hash.bytes(diagnostic.code().as_bytes());
            self.judge.on_diagnostic(self.k.at, service, &diagnostic, &self.k.plan);
        }
        if let Some(text) = self.k.application.as_ref().and_then(|application| application.borrow_mut().complaint()) {
            self.judge.complain(self.k.at, text);
        }
    }
}

/// The interval between checks whether the run has settled or stopped, in microseconds.
const LOOK_US: u64 = 100_000;
/// The time in which a service that starts when the faults heal creates its groups, in microseconds.
const SUBSCRIBE_US: u64 = 3_000_000;
/// The grace period of the final shutdown, in microseconds.
const GRACE_US: u64 = 5_000_000;

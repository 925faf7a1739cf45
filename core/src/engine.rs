//! The engine: its public methods, and the routing of effects between machines. Nothing clever happens here.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

mod access;
#[cfg(any(test, feature = "mutants"))]
mod audit;
#[cfg(test)]
mod conversation;
mod identity;
mod lend;
mod monitor;
mod placing;
#[cfg(any(test, fuzzing))]
pub(crate) mod property;
mod routing;
mod shutdown;
mod subscriptions;
mod timing;
#[cfg(any(test, fuzzing))]
mod watched;

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::net::SocketAddr;
use core::time::Duration;

#[cfg(any(test, feature = "mutants"))]
#[doc(hidden)]
pub use audit::Footprint;

use crate::access::AccessTable;
use crate::announce::Guid;
use crate::call::{Ask, Serve};
use crate::config::{self, Config, ConfigError, Endpoint};
use crate::diagnostic;
use crate::effect::{Effect, Route, Timer};
use crate::id::{BrokerId, CallId, ConnId, DeliveryId, ListenerId, OpId, SubId};
use crate::list::ListSub;
use crate::machine::announcer::Announcer;
use crate::machine::broadcast::Broadcasts;
use crate::machine::call::caller::Caller;
use crate::machine::call::server::Servers;
use crate::machine::consumer::Consumers;
use crate::machine::departure::Departures;
use crate::machine::draining::Draining;
use crate::machine::duplicates::Duplicates;
use crate::machine::fleet::Fleet;
#[cfg(feature = "std")]
pub(crate) use crate::machine::link::DialStage;
use crate::machine::link::{Links, client_name};
use crate::machine::list::consumer::Lists;
use crate::machine::placement::Placement;
use crate::machine::producer::Producer;
use crate::machine::stalls::Stalls;
use crate::mutant::Mutant;
use crate::namespace::Namespace;
use crate::op::{Listen, Op, Reject, Rejected, Stale, Sub, Verdict};
use crate::options::Options;
#[cfg(doc)]
use crate::output::Event;
use crate::output::{Closed, Output, Unready, WaitReason};
use crate::reply::Reply;
use crate::rng::Seed;
use crate::stats::Stats;
use crate::time::{Mono, Now};
use crate::timers::{TimerSlot, Timers};

/// One process start: part of connection and consumer names, so that no two lives are ever taken for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnation(pub u64);

/// The state machine. See the [crate docs](crate) for the contract.
pub struct Engine {
    config: Config,
    key_prefix: Option<Arc<str>>,
    access: AccessTable,
    now: Now,
    timers: Timers<Timer>,
    out: VecDeque<Output>,
    effects: VecDeque<Effect>,
    stats: Stats,
    brokers: Brokers,
    producer: Producer,
    consumers: Consumers,
    lists: Lists,
    caller: Caller,
    servers: Servers,
    broadcasts: Broadcasts,
    announcer: Option<Announcer>,
    stalls: Stalls,
    diagnostics: diagnostic::Queue,
    life: Life,
    /// Something was put in since the last flush.
    unflushed: bool,
}

/// The machines that track brokers: membership, connections and the choice of a broker for each send.
struct Brokers {
    fleet: Fleet,
    links: Links,
    placement: Placement,
    departures: Departures,
    draining: Draining,
    duplicates: Duplicates,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Running,
    /// Until the grace ends.
    Stopping(TimerSlot),
    Stopped,
}

/// A member of the fleet, for looking at.
#[derive(Clone, Copy, Debug)]
pub struct BrokerView<'a> {
    /// Its id.
    pub id: BrokerId,
    /// Its newest GUID; none for a configured broker that nobody announces.
    pub guid: Option<Guid>,
    /// The address it is dialled at.
    pub address: &'a Endpoint,
    /// Whether it can be used.
    pub ready: bool,
    /// Why it cannot be used, as far as is known.
    pub unready: Option<&'a Unready>,
    /// It has left: no sends there, its messages are still read.
    pub leaving: bool,
    /// Accepted announcements.
    pub announcements: u64,
    /// Since when it is a member.
    pub joined: Mono,
    /// Configured: it never expires.
    pub is_static: bool,
}

impl Engine {
    /// An engine for this configuration.
    ///
    /// # Errors
    ///
    /// The first field of the configuration that cannot work.
    pub fn new(config: Config, who: Incarnation, seed: Seed, now: Now) -> Result<Self, ConfigError> {
        Self::with_options(config, who, seed, now)
    }

    /// Like [`new`](Self::new), but accepts [`Options`] as well as a [`Config`].
    ///
    /// # Errors
    ///
    /// The first setting that is invalid.
    pub fn with_options(
        options: impl Into<Options>,
        who: Incarnation,
        seed: Seed,
        now: Now,
    ) -> Result<Self, ConfigError> {
        Self::build(options.into(), who, seed, now)
    }

    fn build(options: Options, who: Incarnation, seed: Seed, now: Now) -> Result<Self, ConfigError> {
        let stalls = Stalls::new(options.settings().stall_after);
        let namespace = options.settings().namespace.as_deref().map(Namespace::new).transpose()?;
        let access = options.settings().access.clone();
        let announce_port = options.settings().announce_port;
        let config = options.into_config();
        config.validate()?;
        let service = config.service.as_deref().unwrap_or("flota");
        let consumer_name: Arc<str> = alloc::format!("{service}.{:016x}", who.0).into();
        let mut timers = Timers::new();
        let is_strict = config.placement == config::Placement::Strict;
        let one_of_a_key = is_strict && !config.is_mutant(Mutant::StrictPipelined);
        let announcer = config.announce.clone().map(|what| Announcer::new(what, announce_port, &mut timers));
        let mut engine = Self {
            key_prefix: namespace.as_ref().map(Namespace::prefix),
            now,
            out: VecDeque::new(),
            effects: VecDeque::new(),
            stats: Stats::default(),
            brokers: Brokers {
                fleet: Fleet::new(&config, seed),
                links: Links::new(seed, client_name(service, who.0).into()).in_namespace(namespace),
                placement: Placement::default(),
                departures: Departures::default(),
                draining: Draining::default(),
                duplicates: Duplicates::new(client_name(service, who.0).into()),
            },
            caller: Caller::new(seed, &client_name(service, who.0), &mut timers),
            servers: Servers::new(consumer_name.clone()),
            producer: Producer::new(seed, one_of_a_key, &mut timers),
            broadcasts: Broadcasts::new(seed, &consumer_name),
            lists: Lists::new(seed, &consumer_name),
            consumers: Consumers::new(seed, consumer_name),
            announcer,
            stalls,
            diagnostics: diagnostic::Queue::default(),
            life: Life::Running,
            unflushed: false,
            timers,
            access,
            config,
        };
        engine.with(now, |engine, _| {
            let (fleet, mut cx) = engine.lend_fleet();
            fleet.start(&mut cx);
        });
        Ok(engine)
    }

    // ---- the world speaks ----

    /// A datagram arrived on the announcement socket.
    pub fn handle_datagram(&mut self, now: Now, from: SocketAddr, datagram: &[u8]) {
        self.with(now, |engine, _| {
            let (fleet, mut cx) = engine.lend_fleet();
            fleet.on_datagram(from, datagram, &mut cx);
        });
    }

    /// A dial succeeded, TLS included.
    pub fn handle_connected(&mut self, now: Now, conn: ConnId) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_connected(conn, &mut cx);
        });
    }

    /// The stream accepted this many more commands whole; 0 if it has taken only a part of a large one: the connection is
    /// alive, however long the rest takes.
    pub fn handle_sent(&mut self, now: Now, conn: ConnId, commands: u64) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            if let Some(broker) = links.on_sent(conn, commands, &mut cx) {
                engine.brokers.placement.on_written(broker);
            }
        });
    }

    /// A reply arrived.
    pub fn handle_reply(&mut self, now: Now, conn: ConnId, reply: Reply) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            if let Some(answer) = links.on_reply(conn, reply, &mut cx) {
                engine.on_answer(answer);
            }
        });
    }

    /// A part of a reply arrived: the connection is alive, however long the rest takes.
    pub fn handle_partial(&mut self, now: Now, conn: ConnId) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_partial(conn, &mut cx);
        });
    }

    /// A connection failed, ended, or never came about.
    pub fn handle_closed(&mut self, now: Now, conn: ConnId, why: Closed) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_closed(conn, &why, &mut cx);
        });
    }

    /// Time has passed. Early, late or twice is harmless.
    pub fn handle_timeout(&mut self, now: Now) {
        self.with(now, |engine, _| {
            if engine.life != Life::Stopped {
                engine.fire_due();
            }
        });
    }

    // ---- the application speaks ----

    /// Accepts an operation; [`Event::Done`] follows exactly once.
    ///
    /// # Errors
    ///
    /// Why it cannot be accepted, with the operation.
    pub fn submit(&mut self, now: Now, op: impl Into<Op>) -> Result<OpId, Rejected<Op>> {
        self.with(now, |engine, _| match op.into() {
            Op::Send(send) => {
                let (producer, mut cx) = engine.lend_producer();
                producer.submit_send(send, &mut cx)
            }
            Op::Push(push) => {
                let (producer, mut cx) = engine.lend_producer();
                producer.submit_push(push, &mut cx)
            }
            Op::Call(call) if !call.is_answered_once() => {
                Err(Rejected { why: Reject::NotOneAnswer, given: Op::Call(call) })
            }
            Op::Call(call) if !engine.brokers.links.is_ready(call.broker) => {
                Err(Rejected { why: Reject::NotReady, given: Op::Call(call) })
            }
            Op::Call(call) => {
                let (producer, mut cx) = engine.lend_producer();
                producer.submit_call(call, &mut cx)
            }
        })
    }

    /// Resolves an operation at once: not sent if it still waits, else ambiguous, and its answer is ignored.
    ///
    /// # Errors
    ///
    /// It is finished already.
    pub fn cancel(&mut self, now: Now, op: OpId) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            if engine.config.is_mutant(Mutant::CancelRemovesSlot) {
                engine.brokers.links.forget_route(Route::Op(op));
            }
            let (producer, mut cx) = engine.lend_producer();
            producer.cancel(op, &mut cx)
        })
    }

    /// Starts a consumer; deliveries follow.
    ///
    /// # Errors
    ///
    /// Why it cannot be accepted, with the subscription.
    pub fn subscribe(&mut self, now: Now, sub: Sub) -> Result<SubId, Rejected<Sub>> {
        self.with(now, |engine, _| {
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.subscribe(sub, &mut cx)
        })
    }

    /// Starts a consumer of a list queue; deliveries follow. Everything else about it is said as of other subscriptions.
    ///
    /// # Errors
    ///
    /// Why it cannot be accepted, with the subscription.
    pub fn subscribe_list(&mut self, now: Now, sub: ListSub) -> Result<SubId, Rejected<ListSub>> {
        self.with(now, |engine, _| {
            let (lists, mut cx) = engine.lend_lists();
            lists.subscribe(sub, &mut cx)
        })
    }

    /// Calls a service; [`Event::Answered`] follows exactly once.
    ///
    /// # Errors
    ///
    /// Why it cannot be accepted, with the call.
    pub fn ask(&mut self, now: Now, ask: Ask) -> Result<CallId, Rejected<Ask>> {
        self.with(now, |engine, _| {
            let (caller, mut cx) = engine.lend_caller();
            caller.submit(ask, &mut cx)
        })
    }

    /// Starts to serve a service; requests follow as deliveries. Everything else about it is said as of other subscriptions.
    ///
    /// # Errors
    ///
    /// Why it cannot be accepted, with the subscription.
    pub fn serve(&mut self, now: Now, serve: Serve) -> Result<SubId, Rejected<Serve>> {
        self.with(now, |engine, _| {
            let (servers, mut cx) = engine.lend_servers();
            servers.subscribe(serve, &mut cx)
        })
    }

    /// Ends a consumer: running handlers have `grace`, then their messages are given back.
    /// [`Event::Unsubscribed`] follows.
    ///
    /// # Errors
    ///
    /// It has ended already.
    pub fn unsubscribe(&mut self, now: Now, sub: SubId, grace: Duration) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            if engine.lists.has(sub) {
                let (lists, mut cx) = engine.lend_lists();
                return lists.unsubscribe(sub, grace, &mut cx);
            }
            if engine.servers.has(sub) {
                let (servers, mut cx) = engine.lend_servers();
                return servers.unsubscribe(sub, grace, &mut cx);
            }
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.unsubscribe(sub, grace, &mut cx)
        })
    }

    /// A handler started on a delivery: its time runs from now.
    ///
    /// # Errors
    ///
    /// The delivery is settled, or was taken back.
    pub fn started(&mut self, now: Now, delivery: DeliveryId) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            if engine.lists.holds(delivery) {
                let (lists, mut cx) = engine.lend_lists();
                return lists.started(delivery, &mut cx);
            }
            if engine.servers.holds(delivery) {
                let (servers, mut cx) = engine.lend_servers();
                return servers.started(delivery, &mut cx);
            }
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.started(delivery, &mut cx)
        })
    }

    /// Everything in hand of a subscription counts as started: for a caller that hands messages out without knowing what
    /// becomes of them. Their time does not run. What no handler has seen is to be given back before.
    pub fn all_started(&mut self, now: Now, sub: SubId) {
        self.with(now, |engine, _| engine.consumers.all_started(sub));
    }

    /// What became of a delivery. With `tell`, [`Event::Settled`] says what the broker made of it.
    ///
    /// # Errors
    ///
    /// The delivery is settled, or was taken back.
    pub fn settle(&mut self, now: Now, delivery: DeliveryId, verdict: Verdict, tell: bool) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            if engine.lists.holds(delivery) {
                let (lists, mut cx) = engine.lend_lists();
                return lists.settle(delivery, verdict, tell, &mut cx);
            }
            if engine.servers.holds(delivery) {
                let (servers, mut cx) = engine.lend_servers();
                return servers.settle(delivery, &verdict, tell, &mut cx);
            }
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.settle(delivery, verdict, tell, &mut cx)
        })
    }

    /// Listens to a channel: [`Event::Heard`] brings what is published from now on, by anybody, and [`Event::Listening`] says
    /// from when on that is certain.
    ///
    /// # Errors
    ///
    /// Why it cannot be accepted, with the subscription.
    pub fn listen(&mut self, now: Now, listen: Listen) -> Result<ListenerId, Rejected<Listen>> {
        self.with(now, |engine, _| {
            let (broadcasts, mut cx) = engine.lend_broadcasts();
            broadcasts.listen(listen, &mut cx)
        })
    }

    /// Ends a listener, at once: nothing of it is left anywhere.
    ///
    /// # Errors
    ///
    /// It has ended already.
    pub fn unlisten(&mut self, now: Now, listener: ListenerId) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            let (broadcasts, mut cx) = engine.lend_broadcasts();
            broadcasts.unlisten(listener, &mut cx)
        })
    }

    /// The application has taken so many more of the messages that a listener has brought: there is room for others (see
    /// [`Listen::most`]).
    pub fn taken(&mut self, now: Now, listener: ListenerId, messages: u32) {
        self.with(now, |engine, _| engine.broadcasts.taken(listener, messages));
    }

    // ---- the engine speaks ----

    /// The next thing to do. Drain it until [`Output::Wait`].
    pub fn poll_output(&mut self) -> Output {
        if let Some(output) = self.out.pop_front() {
            return output;
        }
        if core::mem::take(&mut self.unflushed) {
            self.flush();
            if let Some(output) = self.out.pop_front() {
                return output;
            }
        }
        let is_over = self.life == Life::Stopped && !self.config.is_mutant(Mutant::WaitAfterStop);
        Output::Wait(if is_over { None } else { self.timers.next() })
    }

    /// What is to be done because of the inputs so far, without deciding what follows from them all: for a driver that may
    /// have more of them at once. [`poll_output`](Self::poll_output) has to be drained all the same.
    pub fn poll_said(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// Why [`Output::Wait`] names the time it names.
    #[must_use]
    pub fn wait_reason(&self) -> WaitReason {
        match self.timers.next_what() {
            None => WaitReason::Idle,
            Some(Timer::Liveness(_) | Timer::AdmissionReport) => WaitReason::Liveness,
            Some(Timer::Conn(_)) => WaitReason::Connection,
            Some(Timer::Link(_) | Timer::ReaderDial(..)) => WaitReason::Backoff,
            Some(Timer::Backlog | Timer::Calls | Timer::Memory(_) | Timer::Home(_)) => WaitReason::Backlog,
            Some(
                Timer::Renew(_)
                | Timer::Claim(_)
                | Timer::Handler(_)
                | Timer::Agenda(_)
                | Timer::Stop(_)
                | Timer::List(_)
                | Timer::Serve(_)
                | Timer::Broadcast(_),
            ) => WaitReason::Consumer,
            Some(Timer::Announce) => WaitReason::Announcement,
            Some(Timer::Departure(_) | Timer::Draining(_) | Timer::Duplicates | Timer::Stalls | Timer::Shutdown) => {
                WaitReason::Housekeeping
            }
        }
    }

    // ---- looking without touching ----

    /// The members, departed ones included, in no particular order.
    pub fn fleet(&self) -> impl Iterator<Item = BrokerView<'_>> {
        self.brokers.fleet.iter().map(|(id, member)| BrokerView {
            id,
            guid: member.guid(),
            address: member.address(),
            ready: self.brokers.links.is_ready(id),
            unready: member.unready(),
            leaving: member.is_leaving(),
            announcements: member.announcements(),
            joined: member.joined(),
            is_static: member.is_static(),
        })
    }

    /// What it has done so far.
    #[must_use]
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Whether this fault is planted: the driver asks for its own.
    #[cfg(feature = "std")]
    #[inline(always)]
    pub(crate) fn is_mutant(&self, mutant: Mutant) -> bool {
        self.config.is_mutant(mutant)
    }

    /// Whether messages go to so many brokers that few leave together.
    #[cfg(feature = "std")]
    pub(crate) fn has_many_brokers(&self) -> bool {
        self.brokers.placement.has_many_brokers()
    }

    // ---- one input ----

    /// Runs one input and what it causes. What is due stays due: only `handle_timeout` lets time pass.
    fn with<T>(&mut self, now: Now, input: impl FnOnce(&mut Self, Now) -> T) -> T {
        let result = self.take_in(now, input);
        if let Life::Stopping(_) = self.life {
            self.finish_if_idle();
        }
        result
    }

    fn take_in<T>(&mut self, now: Now, input: impl FnOnce(&mut Self, Now) -> T) -> T {
        let now = self.clamp(now);
        self.now = now;
        if self.life == Life::Stopped {
            // The machines refuse what an application asks for; whatever else they say is for nobody.
            let said = self.out.len();
            let result = input(self, now);
            self.out.truncate(said);
            self.effects.clear();
            return result;
        }
        self.unflushed = true;
        let result = input(self, now);
        self.route();
        result
    }

    fn fire_due(&mut self) {
        if self.config.is_mutant(Mutant::FiresEarly)
            && let Some((_, timer)) = self.timers.pop_due(self.now.mono + Duration::from_millis(200))
        {
            self.on_timer(timer);
            self.route();
        }
        while let Some((_, timer)) = self.timers.pop_due(self.now.mono) {
            self.on_timer(timer);
            self.route();
            if self.config.is_mutant(Mutant::OneTimerPerTimeout) {
                break;
            }
        }
    }

    /// A monotonic clock that goes back is held where it was, and counted.
    fn clamp(&mut self, now: Now) -> Now {
        if now.mono < self.now.mono {
            self.stats.clock_reversals += 1;
            return Now { mono: self.now.mono, wall: now.wall };
        }
        now
    }

    /// Decides what a burst of inputs has made possible: placements, then acknowledgements, claims and reads.
    fn flush(&mut self) {
        if self.config.is_mutant(Mutant::RotationRestarts) {
            self.brokers.placement.restart();
        }
        self.place_waiting();
        self.place_calls();
        self.monitor_fleet();
        while self.consumers.has_dirty()
            || self.lists.has_dirty()
            || self.caller.has_dirty()
            || self.servers.has_dirty()
        {
            let (consumers, mut cx) = self.lend_consumers();
            consumers.flush(&mut cx);
            let (lists, mut cx) = self.lend_lists();
            lists.flush(&mut cx);
            let (servers, mut cx) = self.lend_servers();
            servers.flush(&mut cx);
            let (caller, mut cx) = self.lend_caller();
            caller.flush(&mut cx);
            self.route();
        }
        while self.broadcasts.has_dirty() {
            let (broadcasts, mut cx) = self.lend_broadcasts();
            broadcasts.flush(&mut cx);
            self.route();
        }
        if let Life::Stopping(_) = self.life {
            self.finish_if_idle();
        }
    }
}

impl core::fmt::Debug for Engine {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Engine")
            .field("now", &self.now)
            .field("life", &self.life)
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}

//! The [`Engine`]: Flota's protocol logic as a state machine without I/O.
//!
//! The engine owns one smaller state machine for each concern, such as the fleet, the connections and the consumers. It
//! passes each input to one of them and routes the resulting effects to the others.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

mod access;
mod admission;
mod announcing;
#[cfg(any(test, feature = "mutants"))]
mod audit;
mod bootstrap;
#[cfg(feature = "std")]
mod controls;
#[cfg(test)]
mod conversation;
mod failover;
mod identity;
mod ignored;
mod lend;
mod monitor;
#[cfg(feature = "std")]
mod obstacles;
mod placing;
#[cfg(any(test, fuzzing))]
pub(crate) mod property;
mod replicated;
mod retirement;
mod routing;
mod shutdown;
mod signatures;
mod subscriptions;
#[cfg(feature = "std")]
mod telemetry;
mod timing;
#[cfg(any(test, fuzzing))]
mod watched;

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::Arc;
use core::net::SocketAddr;
use core::time::Duration;

#[cfg(any(test, feature = "mutants"))]
#[doc(hidden)]
pub use audit::Footprint;
#[cfg(feature = "std")]
pub(crate) use obstacles::Obstacles;

use crate::access::AccessTable;
use crate::announce::Guid;
use crate::call::{Ask, Serve};
use crate::config::{self, Config, ConfigError, Endpoint};
use crate::diagnostic;
use crate::effect::{Effect, Route, Timer};
use crate::id::{BrokerId, CallId, ConnId, DeliveryId, ListenerId, OpId, SubId, Table};
use crate::list::ListSub;
use crate::machine::announcer::Announcer;
use crate::machine::bootstrap::Bootstrap;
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
use crate::op::{Listen, Op, RejectReason, Rejected, Stale, Start, Sub, Verdict};
use crate::options::{KeySource, Options};
#[cfg(doc)]
use crate::output::Event;
use crate::output::{Closed, Output, Unready, WaitReason};
use crate::reply::Reply;
use crate::rng::Seed;
use crate::session::discovered_at;
use crate::stats::Stats;
use crate::time::{Mono, Now};
use crate::timers::Timers;

/// A number that identifies one run of a process. It is part of connection and consumer names, so choose a random value
/// at every start: two runs with the same value would be mistaken for one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnation(pub u64);

/// The protocol state machine. It performs no I/O.
///
/// Pass it inputs through the `handle_*` methods and the application's operations. After every call that takes `now`,
/// call [`poll_output`](Self::poll_output) until it returns [`Output::Wait`]. The [crate docs](crate#the-contract) give
/// the full contract and an example loop.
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
    bootstrap: Option<Box<Bootstrap>>,
    stalls: Stalls,
    diagnostics: diagnostic::Queue,
    /// The hashes of the topics for which `debounce_without_key` was reported.
    keyless_topics: BTreeSet<u64>,
    life: Life,
    /// Whether an input has arrived since the last flush.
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
    /// Since when each unavailable broker has been so.
    down_since: Table<BrokerId, Mono>,
    retirements: Table<BrokerId, retirement::Retirement>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Running,
    /// Shutting down until the time is up or all work has finished.
    Stopping(shutdown::Shutdown),
    Stopped,
}

/// A read-only view of one broker, from [`Engine::fleet`].
#[derive(Clone, Copy, Debug)]
pub struct BrokerView<'a> {
    /// The broker's id.
    pub id: BrokerId,
    /// The GUID of the broker's latest announcement. `None` for a configured broker that is not announced.
    pub guid: Option<Guid>,
    /// The address that the engine connects to.
    pub address: &'a Endpoint,
    /// Whether the broker is connected and usable.
    pub ready: bool,
    /// The reason why the broker is not ready, if it is known.
    pub unready: Option<&'a Unready>,
    /// Whether the broker has left the fleet. It then gets no sends, but its messages are still read.
    pub leaving: bool,
    /// The number of announcements accepted for the broker.
    pub announcements: u64,
    /// The time at which the broker joined the fleet.
    pub joined: Mono,
    /// Whether the broker is configured rather than discovered. A configured broker never expires.
    pub is_static: bool,
}

impl Engine {
    /// Creates an engine. In production, take `who` and `seed` from a secure random source.
    ///
    /// The engine starts connecting to configured brokers immediately, so drain [`poll_output`](Self::poll_output)
    /// next.
    ///
    /// # Errors
    ///
    /// Returns the first invalid field of the configuration.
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
        let (announce_port, accepts_replicas) = (options.settings().announce_port, options.settings().accepts_replicas);
        let announce_keys = options.key_source().map(KeySource::for_engine).transpose()?;
        options.validate()?;
        let (key_prefix, mut timers) = (namespace.as_ref().map(Namespace::prefix), Timers::new());
        let bootstrap =
            options.bootstraps().then(|| Bootstrap::new(&options, key_prefix.as_deref(), seed, &mut timers));
        let process = options.settings().process.as_ref().map(|name| alloc::format!(".{name}")).unwrap_or_default();
        let config = options.into_config();
        let service = &alloc::format!("{}{process}", config.service.as_deref().unwrap_or("flota"));
        let consumer_name: Arc<str> = alloc::format!("{service}.{:016x}", who.0).into();
        let is_strict = config.placement == config::Placement::Strict;
        let one_of_a_key = is_strict && !config.is_mutant(Mutant::StrictPipelined);
        let announcer = config.announce.clone().map(|what| Announcer::new(what, announce_port, &mut timers));
        let discovered_at = discovered_at(&config, now.mono);
        let mut engine = Self {
            key_prefix,
            now,
            out: VecDeque::new(),
            effects: VecDeque::new(),
            stats: Stats::default(),
            brokers: Brokers {
                fleet: Fleet::new(&config, seed),
                links: Links::new(seed, client_name(service, who.0).into(), now.mono)
                    .in_namespace(namespace)
                    .accepting_replicas(accepts_replicas),
                placement: Placement::new(&config, now.mono),
                departures: Departures::default(),
                draining: Draining::default(),
                duplicates: Duplicates::new(client_name(service, who.0).into()),
                down_since: Table::default(),
                retirements: Table::default(),
            },
            caller: Caller::new(seed, &client_name(service, who.0), &mut timers),
            servers: Servers::new(seed, consumer_name.clone()),
            producer: Producer::new(seed, &client_name(service, who.0), one_of_a_key, &mut timers),
            broadcasts: Broadcasts::new(seed, &consumer_name),
            lists: Lists::new(seed, &consumer_name),
            consumers: Consumers::new(seed, consumer_name, discovered_at),
            announcer,
            bootstrap: bootstrap.map(Box::new),
            stalls,
            diagnostics: diagnostic::Queue::default(),
            keyless_topics: BTreeSet::new(),
            life: Life::Running,
            unflushed: false,
            timers,
            access,
            config,
        };
        if let Some(keys) = announce_keys {
            engine.set_announce_keys(keys);
        }
        engine.with(now, |engine, _| engine.start_fleet());
        Ok(engine)
    }

    // ---- inputs from the network and the clock ----

    /// Handles a datagram. Call it for each datagram that arrives on the [discovery
    /// socket](crate::config::Discovery::listen).
    pub fn handle_datagram(&mut self, now: Now, from: SocketAddr, datagram: &[u8]) {
        self.with(now, |engine, _| {
            let (fleet, mut cx) = engine.lend_fleet();
            fleet.on_datagram(from, datagram, &mut cx);
        });
    }

    /// Reports that an [`Output::Dial`] succeeded. If the connection uses TLS, call it after the TLS handshake.
    pub fn handle_connected(&mut self, now: Now, conn: ConnId) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_connected(conn, &mut cx);
        });
    }

    /// Reports that the socket has accepted `commands` more whole commands.
    ///
    /// The engine uses the count to tell unsent commands from ambiguous ones if the connection is lost. Pass 0 if the
    /// socket has accepted only part of a command of 4 KiB or more; this postpones the response timeout.
    pub fn handle_sent(&mut self, now: Now, conn: ConnId, commands: u64) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_sent(conn, commands, &mut cx);
        });
    }

    /// Handles a complete reply or push message. Pass those of one connection in the order in which they arrived.
    pub fn handle_reply(&mut self, now: Now, conn: ConnId, reply: Reply) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            if let Some(answer) = links.on_reply(conn, reply, &mut cx) {
                engine.on_answer(answer);
            }
        });
    }

    /// Reports that bytes of an incomplete reply have arrived. This postpones the response timeout, so that a large
    /// reply on a slow network does not time out.
    pub fn handle_partial(&mut self, now: Now, conn: ConnId) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_partial(conn, &mut cx);
        });
    }

    /// Reports that a connection closed or that an [`Output::Dial`] failed.
    ///
    /// First report the commands that were written with [`handle_sent`](Self::handle_sent). Otherwise the engine treats
    /// them as unsent and may send them again.
    pub fn handle_closed(&mut self, now: Now, conn: ConnId, why: Closed) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_closed(conn, &why, &mut cx);
        });
    }

    /// Fires the timers that are due at `now`. Call it at the deadline of [`Output::Wait`], after passing in the
    /// replies and datagrams that have already arrived. Calling it early, late or twice is harmless.
    pub fn handle_timeout(&mut self, now: Now) {
        self.with(now, |engine, _| {
            if engine.life != Life::Stopped {
                engine.fire_due();
            }
        });
    }

    // ---- inputs from the application ----

    /// Starts an operation. Exactly one [`Event::Done`] with the returned id follows.
    ///
    /// # Errors
    ///
    /// Returns the reason and the operation if the engine cannot accept it.
    pub fn submit(&mut self, now: Now, op: impl Into<Op>) -> Result<OpId, Rejected<Op>> {
        self.with(now, |engine, _| match op.into() {
            Op::Send(send) => {
                if send.topic.debounce().is_some() {
                    engine.check_debounced(&send);
                }
                let (producer, mut cx) = engine.lend_producer();
                producer.submit_send(send, &mut cx)
            }
            Op::Push(push) => {
                let (producer, mut cx) = engine.lend_producer();
                producer.submit_push(push, &mut cx)
            }
            Op::Call(call) if !call.is_answered_once() => {
                Err(Rejected { why: RejectReason::NotOneAnswer, given: Op::Call(call) })
            }
            Op::Call(call) if !engine.brokers.links.is_ready(call.broker) => {
                Err(Rejected { why: RejectReason::NotReady, given: Op::Call(call) })
            }
            Op::Call(call) => {
                let (producer, mut cx) = engine.lend_producer();
                producer.submit_call(call, &mut cx)
            }
        })
    }

    /// Finishes an operation immediately. Its [`Event::Done`] reports it as not sent if it was still waiting for a
    /// broker, and as ambiguous otherwise. A later reply is ignored.
    ///
    /// # Errors
    ///
    /// The operation has already finished.
    pub fn cancel(&mut self, now: Now, op: OpId) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            if engine.config.is_mutant(Mutant::CancelRemovesSlot) {
                engine.brokers.links.forget_route(Route::Op(op));
            }
            let (producer, mut cx) = engine.lend_producer();
            producer.cancel(op, &mut cx)
        })
    }

    /// Starts a consumer of a topic. Its messages arrive as [`Event::Delivery`], and the caller must
    /// [`settle`](Self::settle) each one.
    ///
    /// # Errors
    ///
    /// Returns the reason and the subscription if the engine cannot accept it.
    pub fn subscribe(&mut self, now: Now, sub: Sub) -> Result<SubId, Rejected<Sub>> {
        self.with(now, |engine, _| {
            engine.check_dedupe(&sub);
            let confirmed = (sub.start == Start::Now).then(|| engine.producer.confirmed(&sub.topic));
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.subscribe(sub, confirmed.unwrap_or_default(), &mut cx)
        })
    }

    /// Starts a consumer of a list queue. Deliveries, settling and unsubscribing work as for
    /// [`subscribe`](Self::subscribe).
    ///
    /// # Errors
    ///
    /// Returns the reason and the subscription if the engine cannot accept it.
    pub fn subscribe_list(&mut self, now: Now, sub: ListSub) -> Result<SubId, Rejected<ListSub>> {
        self.with(now, |engine, _| {
            let (lists, mut cx) = engine.lend_lists();
            lists.subscribe(sub, &mut cx)
        })
    }

    /// Calls a service. Exactly one [`Event::Answered`] with the returned id follows.
    ///
    /// # Errors
    ///
    /// Returns the reason and the call if the engine cannot accept it.
    pub fn ask(&mut self, now: Now, ask: Ask) -> Result<CallId, Rejected<Ask>> {
        self.with(now, |engine, _| {
            let (caller, mut cx) = engine.lend_caller();
            caller.submit(ask, &mut cx)
        })
    }

    /// Starts serving a service. Requests arrive as [`Event::Delivery`]; reply by settling with [`Verdict::Answer`].
    /// Unsubscribing works as for [`subscribe`](Self::subscribe).
    ///
    /// # Errors
    ///
    /// Returns the reason and the subscription if the engine cannot accept it.
    pub fn serve(&mut self, now: Now, serve: Serve) -> Result<SubId, Rejected<Serve>> {
        self.with(now, |engine, _| {
            let (servers, mut cx) = engine.lend_servers();
            servers.subscribe(serve, &mut cx)
        })
    }

    /// Stops a consumer or server. Running handlers have `grace` to finish, after which their messages are released. That
    /// uses no attempt, unless the handler is [overdue](Event::Overdue).
    ///
    /// Keep driving the engine until [`Event::Unsubscribed`] arrives.
    ///
    /// # Errors
    ///
    /// The subscription has already ended.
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

    /// Reports that a handler has started on a delivery. This starts its `handler_timeout`.
    ///
    /// # Errors
    ///
    /// The delivery is already settled, or the engine has released it.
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

    /// Makes all unsettled deliveries of a topic subscription use an attempt if [`unsubscribe`](Self::unsubscribe)
    /// interrupts them.
    ///
    /// Use it if your handlers have no timeout, so that a message whose handler never returns counts towards the delivery
    /// limit. First release the deliveries that no handler has seen.
    pub fn all_started(&mut self, now: Now, sub: SubId) {
        self.with(now, |engine, _| engine.consumers.all_started(sub));
    }

    /// Applies the application's verdict to a delivery. Settle every delivery: it counts against `in_flight` until
    /// then.
    ///
    /// If `confirm` is `true`, an [`Event::Settled`] later reports the result on the broker.
    ///
    /// # Errors
    ///
    /// The delivery is already settled, or the engine has released it.
    pub fn settle(&mut self, now: Now, delivery: DeliveryId, verdict: Verdict, confirm: bool) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            if engine.lists.holds(delivery) {
                let (lists, mut cx) = engine.lend_lists();
                return lists.settle(delivery, verdict, confirm, &mut cx);
            }
            if engine.servers.holds(delivery) {
                let (servers, mut cx) = engine.lend_servers();
                return servers.settle(delivery, &verdict, confirm, &mut cx);
            }
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.settle(delivery, verdict, confirm, &mut cx)
        })
    }

    /// Starts a listener on a broadcast channel. Its messages arrive as [`Event::Heard`]. Delivery is guaranteed for
    /// messages published after [`Event::Listening`].
    ///
    /// # Errors
    ///
    /// Returns the reason and the subscription if the engine cannot accept it.
    pub fn listen(&mut self, now: Now, listen: Listen) -> Result<ListenerId, Rejected<Listen>> {
        self.with(now, |engine, _| {
            let (broadcasts, mut cx) = engine.lend_broadcasts();
            broadcasts.listen(listen, &mut cx)
        })
    }

    /// Stops a listener immediately. It leaves no state on the brokers.
    ///
    /// # Errors
    ///
    /// The listener has already ended.
    pub fn unlisten(&mut self, now: Now, listener: ListenerId) -> Result<(), Stale> {
        self.with(now, |engine, _| {
            let (broadcasts, mut cx) = engine.lend_broadcasts();
            broadcasts.unlisten(listener, &mut cx)
        })
    }

    /// Reports that the application has consumed this many more of a listener's messages, which frees capacity. A
    /// listener with [`Listen::most`] stops receiving messages without this call.
    pub fn taken(&mut self, now: Now, listener: ListenerId, messages: u32) {
        self.with(now, |engine, _| engine.broadcasts.taken(listener, messages));
    }

    // ---- outputs ----

    /// Returns the next output, in constant time if one is queued. Call it after every input, until it returns
    /// [`Output::Wait`].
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

    /// Returns the next output that is already queued, without planning new sends, acknowledgements or reads.
    ///
    /// A driver can use it to deliver a message and pass in its verdict first, so that the acknowledgement and the next
    /// read are written together. It must still drain [`poll_output`](Self::poll_output) afterwards.
    pub fn poll_said(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// Returns the purpose of the deadline in [`Output::Wait`].
    #[must_use]
    pub fn wait_reason(&self) -> WaitReason {
        match self.timers.next_what() {
            None => WaitReason::Idle,
            Some(Timer::Liveness(_) | Timer::AdmissionReport | Timer::Roster) => WaitReason::Liveness,
            Some(Timer::Conn(_)) => WaitReason::Connection,
            Some(Timer::Link(_) | Timer::ReaderDial(..)) => WaitReason::Backoff,
            Some(Timer::Backlog | Timer::Replication | Timer::Calls | Timer::Memory(_) | Timer::Home(_)) => {
                WaitReason::Backlog
            }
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
            Some(
                Timer::Journal(_)
                | Timer::SendReports
                | Timer::IdleTopics
                | Timer::Departure(_)
                | Timer::Draining(_)
                | Timer::Duplicates
                | Timer::Stalls
                | Timer::Shutdown,
            ) => WaitReason::Housekeeping,
        }
    }

    // ---- read-only accessors ----

    /// Returns the brokers in no particular order, including those that have left but are still read.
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

    /// Returns the engine's counters.
    #[must_use]
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Whether this mutant is enabled. The driver has mutants of its own.
    #[cfg(feature = "std")]
    #[inline(always)]
    pub(crate) fn is_mutant(&self, mutant: Mutant) -> bool {
        self.config.is_mutant(mutant)
    }

    /// Whether the fleet is large enough for the router to batch consecutive messages onto one broker.
    #[cfg(feature = "std")]
    pub(crate) fn has_many_brokers(&self) -> bool {
        self.brokers.placement.has_many_brokers()
    }

    // ---- processing one input ----

    /// Processes one input and routes its effects. It fires no timers; only `handle_timeout` does.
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
            // The stopped machines reject the application's requests. Any other output is discarded.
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

    /// Keeps the monotonic time from going backwards, and counts each attempt.
    fn clamp(&mut self, now: Now) -> Now {
        if now.mono < self.now.mono {
            self.stats.clock_reversals += 1;
            return Now { mono: self.now.mono, wall: now.wall };
        }
        now
    }

    /// Plans the work that the inputs since the last flush allow: sends, then acknowledgements, claims and reads.
    ///
    /// This runs just before `Wait`, so a batch of acknowledgements holds exactly what one burst of inputs settled,
    /// without a timer or a size threshold.
    fn flush(&mut self) {
        if self.config.is_mutant(Mutant::RotationRestarts) {
            self.producer.balancer().restart();
        }
        self.place_waiting();
        if self.producer.has_replicated_work() {
            self.flush_replicated();
        }
        self.place_calls();
        if self.brokers.links.may_hurry() {
            self.hurry_dials();
        }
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

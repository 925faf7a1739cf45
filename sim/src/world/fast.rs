//! A service in fast fidelity: the simulator calls its engine directly, and commands and replies travel as values.

mod application;
mod calling;
mod listening;
mod taking;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flota_core::Engine;
use flota_core::command::{Arg, Command, Eval};
use flota_core::engine::Incarnation;
use flota_core::id::{BrokerId, ConnId, DeliveryId, Id, ListenerId, OpId, SubId};
use flota_core::list::OnList;
use flota_core::output::{Closed, ClosedReason, Output};
use flota_core::rng::Seed;
use flota_core::script::{Lua, Script};
use flota_core::time::Now;
use flota_core::topic::TopicSpec;

use super::app;
use super::kernel::{AppEvent, Event, Kernel};
use super::net::{self, Cargo, Conn, Pipe, Toward};
use super::record::{Input, Recorder};
use crate::broker::convert;
use crate::clock::HostClock;
use crate::dense::Dense;
use crate::fleeting::Fleeting;
use crate::plan::{Plan, ServicePlan, Work};
use crate::seen::{Hand, Host, Item, Line, What, Word};
use application::Held;

/// One incarnation of a service's process.
pub(crate) struct FastService {
    index: u32,
    life: u32,
    plan: ServicePlan,
    pub(crate) engine: Engine,
    /// The outbox of each connection, by the index of its `ConnId`.
    lines: Dense<Outbox>,
    /// Connections with bytes that the socket has not accepted yet.
    unwritten: BTreeSet<ConnId>,
    subs: BTreeMap<SubId, u32>,
    sub_ids: BTreeMap<u32, SubId>,
    ops: BTreeMap<OpId, Item>,
    items: BTreeMap<Item, OpId>,
    hands: BTreeMap<u64, Held>,
    numbers: BTreeMap<DeliveryId, u64>,
    next_hand: u64,
    /// The plan's broker index of each fleet member, derived from its address.
    places: BTreeMap<BrokerId, u32>,
    topics: BTreeMap<(bool, u8), Arc<TopicSpec>>,
    taking: taking::Taking,
    calling: calling::Calling,
    ears: BTreeMap<ListenerId, u32>,
    wake_at: Option<u64>,
    /// The number of inputs in the current turn, if a turn is open.
    open_turn: Option<u32>,
    /// An `EndTurn` event is scheduled to end the current turn.
    ends_later: bool,
    time_passed: bool,
    pub(crate) stopping: bool,
    pub(crate) stopped: bool,
    pub(crate) recorder: Recorder,
    turns: u64,
    next_audit: u64,
    datagrams: u64,
}

/// The commands queued on a connection that its socket has not fully accepted.
struct Outbox {
    conn: ConnId,
    line: Line,
    /// The total number of bytes queued so far.
    given: u64,
    /// The start offset of the first command that is not fully written.
    begin: u64,
    /// The end offset of each command that is not fully written.
    ends: Fleeting<u64>,
}

impl FastService {
    /// Starts a process: creates its engine and subscriptions.
    pub(crate) fn start(index: u32, life: u32, clock: &HostClock, k: &mut Kernel) -> Self {
        let plan = k.plan.services.get(index as usize).cloned().expect("a service of the plan");
        let now = clock.now(k.at);
        let config = super::config::engine_config(&k.plan, index);
        let options = super::config::options(config, k.extensions.namespace.as_deref());
        let who = Incarnation(u64::from(index) << 32 | u64::from(life));
        let seed = Seed::from_u64(k.plan.seed ^ (u64::from(index) << 20 | u64::from(life)).wrapping_mul(0x9e37));
        let mut engine =
            Engine::with_options(options.clone(), who, seed, now).expect("a plan's configuration is valid");
        if let Some(signing) = &k.signing {
            engine.set_announce_keys(signing.keys());
        }
        // A recording holds only the `Options`, so its replay would run without the keys.
        let is_recorded = k.hosts.chance(200_000) && index < RECORDED && k.signing.is_none();
        k.see(Host::Service(index), What::Born(life));
        let mut service = Self {
            index,
            life,
            engine,
            lines: Dense::default(),
            unwritten: BTreeSet::new(),
            subs: BTreeMap::new(),
            sub_ids: BTreeMap::new(),
            ops: BTreeMap::new(),
            items: BTreeMap::new(),
            hands: BTreeMap::new(),
            numbers: BTreeMap::new(),
            next_hand: 0,
            places: BTreeMap::new(),
            topics: BTreeMap::new(),
            taking: taking::Taking::default(),
            calling: calling::Calling::default(),
            ears: BTreeMap::new(),
            wake_at: None,
            open_turn: None,
            ends_later: false,
            time_passed: false,
            stopping: false,
            stopped: false,
            recorder: Recorder::new(is_recorded, options, who, seed, now),
            turns: 0,
            next_audit: AUDIT_EVERY,
            datagrams: 0,
            plan,
        };
        for sub in 0..service.plan.consumes.len() {
            service.subscribe(k, now, sub as u32);
        }
        if service.plan.subscribe_loop_ms > 0 {
            let us = service.plan.subscribe_loop_ms * 1000;
            for sub in 0..service.plan.consumes.len() {
                k.after(us, Event::App(index, life, AppEvent::Resubscribe(sub as u32)));
            }
        }
        service.take_from_all(k, now);
        service.serve_all(k, now);
        service.listen_to_all(k, now);
        service.turn(k, clock, now);
        service
    }

    // ---- simulation events ----

    pub(crate) fn datagram(&mut self, k: &mut Kernel, clock: &HostClock, from: std::net::SocketAddr, payload: Bytes) {
        let now = clock.now(k.at);
        k.see(self.host(), What::Heard { from, datagram: payload.clone() });
        let stranger = net::broker_at(&from.into(), k.plan.brokers.len()).is_none();
        self.datagrams += 1;
        let looks = k.plan.brokers.len() <= FLEET_LOOKED_AT && (stranger || self.datagrams.is_multiple_of(LOOK_EVERY));
        let before = looks.then(|| super::config::fleet_digest(&self.engine));
        self.input(now, Input::Datagram(from, payload));
        if let Some(before) = before {
            k.see(self.host(), What::Looked { before, after: super::config::fleet_digest(&self.engine) });
        }
        self.end_turn(k, clock, now);
    }

    pub(crate) fn dialled(&mut self, k: &mut Kernel, clock: &HostClock, line: Line, refused: bool) {
        let now = clock.now(k.at);
        let Some(conn) = k.net.get(line).and_then(|conn| conn.client) else { return };
        if refused {
            self.closed(k, clock, line, ClosedReason::Refused, "connection refused");
            return;
        }
        k.see(self.host(), What::Connected(line));
        self.input(now, Input::Connected(conn));
        self.end_turn(k, clock, now);
    }

    /// Receives a connection's bytes up to stream offset `upto`, and passes the complete replies to the engine.
    pub(crate) fn receive(&mut self, k: &mut Kernel, clock: &HostClock, line: Line, upto: u64) {
        let now = clock.now(k.at);
        let Some(conn) = k.net.get_mut(line) else { return };
        let Some(id) = conn.client else { return };
        conn.down.arrived = conn.down.arrived.max(upto);
        let arrived = conn.down.arrived;
        let mut ready = Vec::new();
        let mut begun = false;
        if let Cargo::Values { replies, .. } = &mut conn.cargo {
            while replies.front().is_some_and(|(end, _)| *end <= arrived) {
                ready.extend(replies.pop_front().map(|(_, reply)| reply));
            }
            begun = !replies.is_empty() && ready.is_empty();
        }
        if begun {
            self.input(now, Input::Partial(id));
        }
        for reply in ready {
            if !reply.is_push() {
                k.see(self.host(), What::Replied(line));
            } else if self.is_bell(&reply) {
                k.see(self.host(), What::Rung(line));
            }
            self.input(now, Input::Reply(id, reply));
        }
        self.end_turn(k, clock, now);
    }

    /// Resumes writing when a socket's send buffer has space again.
    pub(crate) fn writable(&mut self, k: &mut Kernel, clock: &HostClock, line: Line) {
        let Some(id) = k.net.get(line).and_then(|conn| conn.client) else { return };
        if self.outbox(id).is_some_and(|outbox| !outbox.ends.is_empty()) {
            let now = clock.now(k.at);
            self.end_turn(k, clock, now);
        }
    }

    pub(crate) fn closed(&mut self, k: &mut Kernel, clock: &HostClock, line: Line, reason: ClosedReason, detail: &str) {
        let Some(conn) = k.net.get_mut(line) else { return };
        let Some(id) = conn.client.take() else { return };
        conn.client_open = false;
        let now = clock.now(k.at);
        self.lines.remove(id.index());
        k.net.sweep(line);
        let why = Closed { reason, detail: detail.to_string() };
        k.see(self.host(), What::Closed { line, why: why.clone() });
        self.input(now, Input::Closed(id, why));
        self.end_turn(k, clock, now);
    }

    pub(crate) fn wake(&mut self, k: &mut Kernel, clock: &HostClock, at: u64) {
        if self.wake_at != Some(at) {
            return;
        }
        self.wake_at = None;
        let now = clock.now(k.at);
        self.time_passed = true;
        self.input(now, Input::Timeout);
        self.turn(k, clock, now);
    }

    pub(crate) fn end_open_turn(&mut self, k: &mut Kernel, clock: &HostClock) {
        if self.open_turn.is_some() {
            let now = clock.now(k.at);
            self.turn(k, clock, now);
        }
    }

    pub(crate) fn shutdown(&mut self, k: &mut Kernel, clock: &HostClock, grace_us: u64) {
        let now = clock.now(k.at);
        self.stopping = true;
        k.see(self.host(), What::Stopping { grace_us });
        self.input(now, Input::Shutdown(Duration::from_micros(grace_us)));
        self.turn(k, clock, now);
    }

    // ---- turns ----

    fn input(&mut self, now: Now, input: Input) {
        if let Some(inputs) = &mut self.open_turn {
            *inputs += 1;
        } else {
            self.open_turn = Some(1);
        }
        self.recorder.input(&mut self.engine, now, input);
    }

    /// Ends the turn now or, at random, up to 200 µs later, so that it batches further inputs.
    fn end_turn(&mut self, k: &mut Kernel, clock: &HostClock, now: Now) {
        if self.ends_later {
            return;
        }
        if k.hosts.chance(k.plan.network.batch) {
            self.open_turn.get_or_insert(0);
            self.ends_later = true;
            let us = k.hosts.below(200);
            k.after(us, Event::EndTurn { service: self.index, life: self.life });
        } else {
            self.turn(k, clock, now);
        }
    }

    /// Drains the engine's outputs and writes to the sockets, repeating until no write is left to report.
    fn turn(&mut self, k: &mut Kernel, clock: &HostClock, now: Now) {
        let (inputs, before_writes) = (self.open_turn.take().unwrap_or(0), self.recorder.last());
        let time_passed = std::mem::take(&mut self.time_passed);
        let mut outputs = 0;
        let wait = loop {
            let wait = loop {
                match self.recorder.output(&mut self.engine) {
                    Output::Wait(until) => break until,
                    output => {
                        outputs += 1;
                        self.carry_out(k, now, output);
                    }
                }
                assert!(outputs < OUTPUTS_MAX, "one turn of an engine gives outputs without end");
            };
            if !self.write(k, now) {
                break wait;
            }
        };
        while k.judges_diagnostics()
            && let Some(diagnostic) = self.engine.poll_diagnostic()
        {
            k.diagnostics.push((self.index, diagnostic));
        }
        (self.open_turn, self.ends_later) = (None, false);
        // The turn may end a moment after its last input. The report of a write is then a later input.
        let last = self.recorder.last();
        let inputs = inputs + u32::from(last != before_writes);
        k.see(self.host(), What::Turn { now: last, inputs, time_passed, outputs, wait });
        self.turns += 1;
        if let Some(until) = wait {
            let at = clock.when(until).max(k.at);
            if self.wake_at != Some(at) {
                self.wake_at = Some(at);
                k.at(at, Event::Wake { service: self.index, life: self.life, at });
            }
        } else {
            self.wake_at = None;
        }
        if self.turns.is_multiple_of(EARLY_EVERY) && wait.is_some_and(|until| until > now.mono) {
            self.call_early(k, now, wait);
        }
        if self.turns == self.next_audit {
            // An audit visits all state, so it runs less often in a larger fleet.
            self.next_audit += AUDIT_EVERY.max(4 * self.lines.len() as u64);
            super::config::audit(&self.engine, self.index, k);
        }
    }

    /// Calls `handle_timeout` before any timer is due, which must have no effect.
    fn call_early(&mut self, k: &mut Kernel, now: Now, wait: Option<flota_core::time::Mono>) {
        self.recorder.input(&mut self.engine, now, Input::Timeout);
        let mut outputs = 0;
        let after = loop {
            match self.recorder.output(&mut self.engine) {
                Output::Wait(until) => break until,
                output => {
                    outputs += 1;
                    self.carry_out(k, now, output);
                }
            }
        };
        k.see(self.host(), What::Early { wait, after, outputs });
    }

    fn carry_out(&mut self, k: &mut Kernel, now: Now, output: Output) {
        match output {
            Output::Dial { conn, to } => self.dial(k, conn, &to),
            Output::Send { conn, command } => self.give(k, conn, command),
            Output::Hangup(conn) => self.hang_up(k, conn),
            // Only announcers send datagrams, and these engines run none.
            Output::Datagram { .. } => {}
            Output::Event(event) => self.hear(k, now, event),
            Output::Wait(_) => {}
        }
    }

    fn dial(&mut self, k: &mut Kernel, id: ConnId, to: &flota_core::config::Endpoint) {
        let broker = net::broker_at(to, k.plan.brokers.len());
        let line = k.net.open(Conn {
            service: self.index,
            client: Some(id),
            broker,
            broker_life: 0,
            client_open: true,
            server_open: false,
            up: Pipe::default(),
            down: Pipe::default(),
            cargo: Cargo::Values { commands: Fleeting::default(), replies: Fleeting::default() },
            inbox: Fleeting::default(),
        });
        self.lines.insert(id.index(), Outbox { conn: id, line, given: 0, begin: 0, ends: Fleeting::default() });
        k.see(self.host(), What::Dialled { conn: id, line, to: to.clone() });
        let us = k.latency() + k.latency();
        k.after(us, Event::Dial { line, tries: 0 });
    }

    fn give(&mut self, k: &mut Kernel, id: ConnId, command: Command) {
        let Some(outbox) = self.outbox(id) else { return };
        let bytes = convert::encoded_len(&command) as u64;
        outbox.given += bytes;
        outbox.ends.push_back(outbox.given);
        let (line, given) = (outbox.line, outbox.given);
        self.unwritten.insert(id);
        k.see(Host::Service(self.index), What::Wrote { line, command: word(&command), bytes });
        if let Some(Conn { cargo: Cargo::Values { commands, .. }, .. }) = k.net.get_mut(line) {
            commands.push_back((given, command));
        }
    }

    fn hang_up(&mut self, k: &mut Kernel, id: ConnId) {
        let Some(line) = self.outbox(id).map(|outbox| outbox.line) else { return };
        self.lines.remove(id.index());
        k.see(self.host(), What::HungUp(line));
        close_client_end(k, line, false);
    }

    fn outbox(&mut self, conn: ConnId) -> Option<&mut Outbox> {
        self.lines.get_mut(conn.index()).filter(|outbox| outbox.conn == conn)
    }

    /// Writes as much as the sockets accept and reports it to the engine. Returns whether anything was reported.
    fn write(&mut self, k: &mut Kernel, now: Now) -> bool {
        if self.unwritten.is_empty() {
            return false;
        }
        let buffer = k.plan.network.send_buffer;
        let mut sent = Vec::new();
        for id in self.unwritten.iter().copied().collect::<Vec<_>>() {
            let Some(outbox) = self.outbox(id) else {
                self.unwritten.remove(&id);
                continue;
            };
            let Some(conn) = k.net.get(outbox.line) else { continue };
            let bytes = (outbox.given - conn.up.written).min(conn.room(buffer));
            k.ship(outbox.line, Toward::Broker, bytes);
            let written = k.net.get(outbox.line).map_or(0, |conn| conn.up.written);
            let mut whole = 0;
            while let Some(end) = outbox.ends.front().copied().filter(|end| *end <= written) {
                outbox.ends.pop_front();
                outbox.begin = end;
                whole += 1;
            }
            let is_large = outbox.ends.front().is_some_and(|end| end - outbox.begin >= LARGE_COMMAND_BYTES);
            if whole > 0 || (bytes > 0 && is_large) {
                sent.push((id, outbox.line, whole));
            }
            if outbox.ends.is_empty() {
                self.unwritten.remove(&id);
            }
        }
        let any = !sent.is_empty();
        for (id, line, whole) in sent {
            if whole > 0 {
                k.see(self.host(), What::Sent(line, whole));
            }
            self.recorder.input(&mut self.engine, now, Input::Sent(id, whole));
        }
        any
    }

    /// Whether the application has no send, delivery or call in flight.
    pub(crate) fn is_settled(&self) -> bool {
        self.ops.is_empty() && self.hands.is_empty() && self.taking.is_settled() && self.calling.is_settled()
    }

    /// Postpones the next wake-up to `at`.
    pub(crate) fn wake_anew(&mut self, at: u64) {
        self.wake_at = Some(at);
    }

    /// Closes the sockets of a dead process. If `machine` fails too, the brokers are not notified.
    pub(crate) fn die(&mut self, k: &mut Kernel, machine: bool) {
        k.see(self.host(), What::Died(self.life));
        let mut lines: Vec<Line> = self.lines.iter().map(|(_, outbox)| outbox.line).collect();
        lines.sort_unstable();
        for line in lines {
            close_client_end(k, line, machine);
        }
    }

    fn topic(&mut self, plan: &Plan, number: u8) -> Arc<TopicSpec> {
        Arc::clone(self.topics.entry((false, number)).or_insert_with(|| plan.topic_spec(number)))
    }

    fn destination(&mut self, plan: &Plan, work: &Work) -> Arc<TopicSpec> {
        let known = self.topics.entry((work.broadcast, work.topic));
        Arc::clone(known.or_insert_with(|| plan.destination(work)))
    }

    fn hand(&self, number: u64) -> Hand {
        Hand { life: self.life, number }
    }

    fn host(&self) -> Host {
        Host::Service(self.index)
    }
}

/// A partial write of a command of at least this size is reported to the engine, as rule 3 of its contract requires.
const LARGE_COMMAND_BYTES: u64 = 4 * 1024;
/// More outputs than any turn needs. An engine that reaches this limit is in an endless loop.
const OUTPUTS_MAX: u32 = 1_000_000;
/// In fleets up to this size, the engine's view of the fleet is hashed before and after every datagram from a
/// non-broker address, and one in `LOOK_EVERY` of the others.
const FLEET_LOOKED_AT: usize = 16;
const LOOK_EVERY: u64 = 4;
/// The number of turns between early calls of `handle_timeout`.
const EARLY_EVERY: u64 = 17;
/// Only services with a lower index may be recorded: a thousand recordings would exhaust memory.
const RECORDED: u32 = 32;
/// The minimum number of turns between audits of the engine.
const AUDIT_EVERY: u64 = 97;

/// Closes the service's end of a connection. With `silently` (a machine failure), the broker is not notified.
pub(super) fn close_client_end(k: &mut Kernel, line: Line, silently: bool) {
    let Some(conn) = k.net.get_mut(line) else { return };
    conn.client_open = false;
    conn.client = None;
    let server = conn.server_open;
    if server && !silently {
        k.part(line, Toward::Broker, false);
    }
    if server && silently {
        // TCP keepalive eventually detects the dead peer.
        k.after(KEEPALIVE_US, Event::BrokerLearns(line));
    }
    k.net.sweep(line);
}

/// Redis' `tcp-keepalive` of 300 s.
const KEEPALIVE_US: u64 = 300_000_000;

/// Identifies the message in the arguments of a script that stores it for later delivery.
fn scheduled(eval: &Eval) -> Option<Item> {
    let bodies = eval.args.iter().filter_map(|arg| if let Arg::Bytes(body) = arg { Some(body) } else { None });
    bodies.filter_map(|body| app::item_of(body)).next()
}

/// Whether a script call is a producer's delayed push to a list queue.
fn is_push(eval: &Eval) -> bool {
    eval.script == Script::ListDelay && eval.args.get(1) == Some(&Arg::Word(""))
}

fn word(command: &Command) -> Word {
    match command {
        Command::Add(add) => Word::Add(app::item_of(&add.body)),
        Command::Ack(ack) => Word::Ack(u32::try_from(ack.ids.len()).unwrap_or(u32::MAX)),
        Command::ReadGroup(_) => Word::ReadGroup,
        Command::Read(_) => Word::Read,
        Command::Eval(eval, _) if eval.script == Script::Schedule => Word::Add(scheduled(eval)),
        Command::Eval(eval, _) if is_push(eval) => Word::Add(scheduled(eval)),
        Command::Eval(eval, _) => Word::Script(eval.script),
        Command::List(OnList::Push(_, body)) => Word::Add(app::item_pushed(body)),
        Command::List(_) => Word::Other("list"),
        Command::Auth(_) => Word::Auth,
        Command::Hello(hello) if hello.credentials.is_some() => Word::Auth,
        Command::Hello(_) => Word::Other("HELLO"),
        Command::Ping => Word::Other("PING"),
        Command::Info => Word::Other("INFO"),
        Command::SetName(_) | Command::ClientId | Command::Unblock(_) | Command::Kill(_) => Word::Other("CLIENT"),
        Command::Time => Word::Other("TIME"),
        Command::NameStore(_) => Word::Other("SET"),
        Command::ReadStore => Word::Other("GET"),
        Command::Consumers(..) => Word::Other("XINFO"),
        Command::Raw(words) if words.first().is_some_and(|word| word == "EXISTS") => Word::Other("EXISTS"),
        Command::Raw(words) => Word::Other(Lua::run_by(words).map_or("other", Lua::name)),
    }
}

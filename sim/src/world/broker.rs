//! A simulated broker host: the Redis model with its process, clock, disk and announcer.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use flota_core::announce::{Address, Announcement, Guid, Host as AddressHost, Interval, Status, Transport};
use flota_core::mutant::Mutant;
use flota_core::script::{Lua, Script};

use super::app;
use super::failover::Peer;
use super::kernel::{Event, Kernel, Letter};
use super::net::{Cargo, Stream, Toward, broker_address};
use super::replica::{self, Replica};
use crate::broker::{Broker, Change, ClientId, Condition, Logged, Object, Out, Profile, ServerTime, Value, convert};
use crate::clock::EPOCH_MS;
use crate::plan::{BrokerPlan, Persistence};
use crate::seen::{Host, Line, What, Word};
use crate::wire::ProtocolError;

/// One broker's machine and process.
pub(crate) struct BrokerHost {
    pub(crate) index: u32,
    pub(crate) model: Broker,
    pub(crate) up: bool,
    /// The incarnation: how many times the process has started.
    pub(crate) life: u32,
    /// The machine is down, so connection attempts get no response, not even a refusal.
    pub(crate) machine_down: bool,
    /// The broker refuses new connections.
    pub(crate) crowded: bool,
    /// The broker refuses read connections at their handshake.
    pub(crate) refuses_reads: bool,
    /// The broker stays down when the other faults heal.
    pub(crate) never_restarts: bool,
    /// Whether the operator wants the broker marked as draining. `None` if no drain was ever requested.
    drains: Option<bool>,
    /// The process is suspended. Incoming commands are queued.
    pub(crate) paused: bool,
    /// The factor by which commands are slowed down.
    pub(crate) slow: u32,
    /// The offset of the broker's clock from true time.
    pub(crate) offset_us: i64,
    pub(crate) announcer: Announcer,
    /// The write log, with the true time of each write. A crash can lose its tail.
    pub(super) disk: Vec<(u64, Logged)>,
    pub(super) replica: Replica,
    pub(super) peer: Peer,
    /// Connections with commands to execute, in order of arrival.
    waiting: VecDeque<Line>,
    stepping: bool,
    ticking_at: Option<u64>,
    out: Vec<Out>,
    /// The connection being served and the bytes of its buffered replies, if replies are sent in one write.
    unsent: Option<(Line, u64)>,
    gaps: usize,
}

/// The state of a broker's announcer.
pub(crate) struct Announcer {
    /// The announcer sends nothing.
    pub(crate) silent: bool,
    /// A second announcer runs, with its own GUID.
    pub(crate) twice: bool,
    /// The announced interval, in milliseconds.
    pub(crate) interval_ms: u64,
    /// The announcer advertises the broker's second address.
    pub(crate) moved: bool,
    /// The generation of the announcement timer. Events of older generations are ignored.
    pub(crate) voice: u32,
}

impl BrokerHost {
    pub(crate) fn new(index: u32, plan: &BrokerPlan) -> Self {
        Self {
            index,
            model: Broker::new(profile(plan), &run_id(index, 0)),
            up: false,
            life: 0,
            machine_down: false,
            crowded: false,
            refuses_reads: false,
            never_restarts: false,
            drains: None,
            paused: false,
            slow: 1,
            offset_us: plan.offset_ms * 1000,
            announcer: Announcer { silent: false, twice: false, interval_ms: plan.interval_ms, moved: false, voice: 0 },
            disk: Vec::new(),
            replica: Replica::default(),
            peer: Peer::default(),
            waiting: VecDeque::new(),
            stepping: false,
            ticking_at: None,
            out: Vec::new(),
            unsent: None,
            gaps: 0,
        }
    }

    /// The broker's clock.
    pub(crate) fn clock(&self, at: u64) -> ServerTime {
        let us = i128::from(EPOCH_MS) * 1000 + i128::from(at) + i128::from(self.offset_us);
        ServerTime(u64::try_from(us).unwrap_or(0))
    }

    // ---- process ----

    /// Starts the process with the data on its disk.
    pub(crate) fn start(&mut self, k: &mut Kernel) {
        if self.up || self.never_restarts {
            return;
        }
        self.life += 1;
        self.up = true;
        self.machine_down = false;
        self.model.restart(&run_id(self.index, self.life));
        self.model.watch_changes();
        self.model.keep_log(self.persistence(k) == Persistence::EverySecond);
        k.see(Host::Broker(self.index), What::Up(self.life));
        if self.announcer.interval_ms > 0 {
            self.speak_anew(k);
        }
        // The restored data may predate the last change of the draining mark.
        self.mark_again(k);
    }

    /// Sets or clears the draining mark, as an operator would.
    pub(crate) fn mark(&mut self, k: &mut Kernel, drains: bool) {
        self.drains = Some(drains);
        let key = super::namespace::prefixed(&k.extensions, flota_core::key::DRAINING);
        let key = key.as_bytes();
        if drains {
            self.operate(k, &[b"SET", key, b"1"]);
        } else {
            self.operate(k, &[b"DEL", key]);
        }
    }

    /// Repeats the operator's last change of the draining mark, which the broker may have refused or lost.
    pub(crate) fn mark_again(&mut self, k: &mut Kernel) {
        if let Some(drains) = self.drains {
            self.mark(k, drains);
        }
    }

    /// Kills the process and loses unpersisted writes. If `machine` fails too, clients are not notified.
    pub(crate) fn crash(&mut self, k: &mut Kernel, machine: bool) {
        if !self.up {
            return;
        }
        self.up = false;
        self.machine_down = machine;
        self.announcer.voice += 1;
        k.see(Host::Broker(self.index), What::Down);
        self.lose_connections(k, machine);
        self.forget(k, machine);
    }

    /// Shuts down gracefully: announces `down` and keeps all data.
    pub(crate) fn stop(&mut self, k: &mut Kernel) {
        if !self.up {
            return;
        }
        if self.announcer.interval_ms > 0 && !self.announcer.silent {
            for _ in 0..3 {
                self.say(k, Status::Down, self.guid());
            }
        }
        self.up = false;
        self.announcer.voice += 1;
        k.see(Host::Broker(self.index), What::Down);
        self.lose_connections(k, false);
    }

    fn lose_connections(&mut self, k: &mut Kernel, silently: bool) {
        self.waiting.clear();
        self.stepping = false;
        self.ticking_at = None;
        let mine: Vec<Line> = k
            .net
            .lines()
            .filter(|(_, conn)| conn.broker == Some(self.index) && conn.server_open)
            .map(|(line, _)| line)
            .collect();
        for line in mine {
            if let Some(conn) = k.net.get_mut(line) {
                conn.server_open = false;
                conn.inbox.clear();
            }
            if !silently {
                let reset = k.network.chance(500_000);
                k.part(line, Toward::Service, reset);
            }
            k.net.sweep(line);
        }
    }

    fn forget(&mut self, k: &mut Kernel, machine: bool) {
        let lost = match self.persistence(k) {
            Persistence::Always => return,
            Persistence::Never => {
                let forgotten = Broker::new(self.model.profile().clone(), &run_id(self.index, self.life));
                self.replace(k, forgotten, u64::MAX);
                return;
            }
            // If only the process dies, its writes survive in the operating system's cache.
            Persistence::EverySecond if !machine => return,
            Persistence::EverySecond => k.hosts.below(2_000_000),
        };
        let log = self.model.take_log();
        self.keep(k.at, log);
        let until = k.at.saturating_sub(lost);
        let kept = match &k.extensions.replication {
            Some(plan) => self.disk.partition_point(|(at, _)| replica::arrival(plan, self.index, *at) <= k.at),
            None => self.disk.partition_point(|(at, _)| *at <= until),
        };
        let forgotten = self.disk.len() - kept;
        if forgotten == 0 {
            return;
        }
        self.disk.truncate(kept);
        let mut rebuilt = Broker::new(self.model.profile().clone(), &run_id(self.index, self.life));
        for (_, logged) in &self.disk {
            rebuilt.apply(logged);
        }
        self.replace(k, rebuilt, forgotten as u64);
    }

    pub(super) fn replace(&mut self, k: &mut Kernel, by: Broker, forgotten: u64) {
        self.change_data(k, forgotten, |model| *model = by);
    }

    /// Changes the store. Observers see the old streams and hashes deleted, then the new contents created.
    pub(super) fn change_data(&mut self, k: &mut Kernel, forgotten: u64, change: impl FnOnce(&mut Broker)) {
        let host = Host::Broker(self.index);
        k.see(host, What::Forgot(forgotten));
        for (key, item) in self.model.db().items() {
            let gone = match item.object {
                Object::Stream(_) => Change::StreamGone { key: key.clone() },
                Object::Hash(_) => Change::HashGone { key: key.clone() },
                _ => continue,
            };
            k.see(host, What::Changed(Box::new(gone)));
        }
        change(&mut self.model);
        for change in self.model.retell() {
            k.see(host, What::Changed(Box::new(change)));
        }
    }

    fn persistence(&self, k: &Kernel) -> Persistence {
        k.plan.brokers.get(self.index as usize).map_or(Persistence::Always, |plan| plan.persistence)
    }

    fn keep(&mut self, at: u64, log: Vec<Logged>) {
        self.disk.extend(log.into_iter().map(|logged| (at, logged)));
    }

    pub(crate) fn set_condition(&mut self, change: impl FnOnce(&mut Condition)) {
        let mut condition = self.model.condition();
        change(&mut condition);
        self.model.set_condition(condition);
    }

    // ---- connections ----

    /// Accepts a connection, or sends an error and closes it if the broker refuses the client.
    pub(crate) fn accept(&mut self, k: &mut Kernel, line: Line) {
        k.see(Host::Broker(self.index), What::Accepted(line));
        let at = self.clock(k.at);
        let address = format!("10.0.0.1:{}", 20_000 + line.0 % 40_000);
        let refusal = if self.crowded {
            Some(Value::error(TOO_MANY_CLIENTS))
        } else {
            self.model.connect(at, ClientId(u64::from(line.0)), &address)
        };
        let Some(refusal) = refusal else { return };
        let Some(conn) = k.net.get_mut(line) else { return };
        conn.server_open = false;
        let bytes = load(conn, &refusal, 2, 0);
        k.ship(line, Toward::Service, bytes);
        k.part(line, Toward::Service, false);
    }

    /// Closes the broker's end of a connection and discards its queued commands.
    pub(crate) fn learn_closed(&mut self, k: &mut Kernel, line: Line) {
        let Some(conn) = k.net.get_mut(line) else { return };
        if !conn.server_open {
            return;
        }
        conn.server_open = false;
        conn.inbox.clear();
        k.see(Host::Broker(self.index), What::Dropped(line));
        k.net.sweep(line);
        let at = self.clock(k.at);
        self.model.disconnect(at, ClientId(u64::from(line.0)));
        self.waiting.retain(|waits| *waits != line);
    }

    /// Receives a connection's bytes up to stream offset `upto`, and queues the complete commands.
    pub(crate) fn receive(&mut self, k: &mut Kernel, line: Line, upto: u64) {
        let Some(conn) = k.net.get_mut(line) else { return };
        let before = conn.up.arrived;
        conn.up.arrived = before.max(upto);
        if !conn.server_open {
            // The broker's end is closed. A client that still writes gets a reset, unless the machine is down.
            if !self.machine_down && conn.client_open {
                k.part(line, Toward::Service, true);
            }
            return;
        }
        let had = conn.inbox.len();
        if let Err(error) = take_commands(conn, before) {
            self.refuse_bytes(k, line, error);
            return;
        }
        let Some(conn) = k.net.get_mut(line) else { return };
        if conn.inbox.len() > had && !self.waiting.contains(&line) {
            self.waiting.push_back(line);
        }
        self.wake(k);
    }

    /// Closes a connection after a protocol error and reports it: a driver must never write invalid RESP.
    fn refuse_bytes(&mut self, k: &mut Kernel, line: Line, error: ProtocolError) {
        k.see(Host::Broker(self.index), What::Gap(format!("patience for what is no command: {error}")));
        let Some(conn) = k.net.get_mut(line) else { return };
        let bytes = load(conn, &Value::error(error), 2, 0);
        k.ship(line, Toward::Service, bytes);
        self.learn_closed(k, line);
        k.part(line, Toward::Service, false);
    }

    /// Schedules the next step if commands are queued and the broker is running.
    pub(crate) fn wake(&mut self, k: &mut Kernel) {
        if k.capped_us(self.index).is_some() {
            // A connection can be queued more often than it has commands. A step that began without a command would
            // execute the next one in less than the capped time.
            self.waiting.retain(|line| k.net.get(*line).is_some_and(|conn| !conn.inbox.is_empty()));
        }
        if self.stepping || self.waiting.is_empty() || !self.up || self.paused {
            return;
        }
        self.stepping = true;
        let typical = k.plan.brokers.get(self.index as usize).map_or(10, |plan| plan.service_us);
        let us = k.capped_us(self.index).unwrap_or_else(|| 1 + k.hosts.exponential(typical * u64::from(self.slow)));
        k.after(us, Event::BrokerStep { broker: self.index, life: self.life });
    }

    /// Executes a batch of commands from the next waiting connection.
    pub(crate) fn step(&mut self, k: &mut Kernel, life: u32) {
        if life != self.life || !self.up || self.paused {
            self.stepping = false;
            return;
        }
        self.stepping = false;
        let Some(line) = self.waiting.pop_front() else { return };
        let client = ClientId(u64::from(line.0));
        self.unsent = k.plan.network.at_once.then_some((line, 0));
        let commands = if k.capped_us(self.index).is_some() { 1 } else { COMMANDS_PER_STEP };
        for _ in 0..commands {
            if self.model.is_blocked(client) {
                break;
            }
            let Some(words) = k.net.get_mut(line).and_then(|conn| conn.inbox.pop_front()) else { break };
            self.execute(k, line, &words);
        }
        self.send_rest(k);
        let more = k.net.get(line).is_some_and(|conn| conn.server_open && !conn.inbox.is_empty());
        if more && !self.model.is_blocked(client) {
            self.waiting.push_back(line);
        }
        self.look_after_blocked(k);
        self.wake(k);
    }

    /// Times out the blocked commands whose deadline has passed.
    pub(crate) fn tick(&mut self, k: &mut Kernel, life: u32) {
        if life != self.life || !self.up {
            return;
        }
        self.ticking_at = None;
        if self.paused {
            return;
        }
        let at = self.clock(k.at);
        let mut out = std::mem::take(&mut self.out);
        self.model.tick(at, &mut out);
        self.carry(k, &mut out);
        self.out = out;
        self.look_after_blocked(k);
        self.wake(k);
    }

    /// Executes an operator's command directly on the broker, bypassing the network.
    pub(crate) fn operate(&mut self, k: &mut Kernel, words: &[&[u8]]) {
        if !self.up {
            return;
        }
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let at = self.clock(k.at);
        let operator = ClientId(u64::MAX);
        self.model.connect(at, operator, "127.0.0.1:1");
        self.execute(k, Line::OPERATOR, &words);
        self.model.disconnect(at, operator);
        self.look_after_blocked(k);
        self.wake(k);
    }

    /// Trims every partition stream to `keep` entries, as an operator's tool would, even if consumers still need them.
    pub(crate) fn trim(&mut self, k: &mut Kernel, keep: u32) {
        let is_partition =
            |key: &[u8]| std::str::from_utf8(key).is_ok_and(|key| flota_core::key::parse_partition(key).is_some());
        let streams: Vec<Bytes> =
            self.model.db().items().map(|(key, _)| key).filter(|key| is_partition(key)).cloned().collect();
        let keep = keep.to_string();
        for key in streams {
            self.operate(k, &[b"XTRIM", &key, b"MAXLEN", keep.as_bytes()]);
        }
    }

    fn execute(&mut self, k: &mut Kernel, line: Line, words: &[Bytes]) {
        let client = if line == Line::OPERATOR { ClientId(u64::MAX) } else { ClientId(u64::from(line.0)) };
        let at = self.clock(k.at);
        let mut out = std::mem::take(&mut self.out);
        let patched = patched(k.plan.knobs.mutant.as_deref(), words);
        let processed = self.model.commands_processed();
        if self.refuses_reads && super::permanent::opens_read_connection(words) {
            out.extend([Out::Reply(client, Value::error(TOO_MANY_CLIENTS)), Out::Close(client)]);
        } else if line != Line::OPERATOR && super::managed::is_denied(&k.extensions, words) {
            out.push(Out::Reply(client, Value::error("NOPERM this user has no permissions to run the command")));
        } else if k.extensions.replication.is_some() || k.extensions.planned.is_some() {
            if let Some(planned) = k.extensions.planned.as_ref().filter(|of| of.pair_of(self.index).is_some()) {
                self.model.set_replication(self.peer.info(&self.disk, planned.lag_us, k.at));
            }
            let arrivals = |written: Option<u64>| match (&k.extensions.planned, &k.extensions.replication) {
                (Some(planned), _) => self.peer.arrivals(written.unwrap_or(0), planned.lag_us, k.at),
                (None, plan) => plan.iter().flat_map(|plan| replica::arrivals(plan, self.index, written)).collect(),
            };
            match self.replica.wait(line, words, k.at, arrivals) {
                Some((blocks_us, count)) => self.model.wait_for_replicas(at, client, blocks_us, count, &mut out),
                None => {
                    let before = self.model.write_count();
                    self.model.execute(at, client, patched.as_deref().unwrap_or(words), &mut out);
                    if self.model.write_count() != before {
                        self.replica.on_write(line, k.at);
                    }
                }
            }
        } else if let Some(page) = super::managed::unrelated_page(&k.extensions, words) {
            out.push(Out::Reply(client, page));
        } else {
            self.model.execute(at, client, patched.as_deref().unwrap_or(words), &mut out);
        }
        super::namespace::check(&k.extensions, self.model.db());
        if k.extensions.crowd.is_some() {
            // The model does not count the commands that this host answers for it.
            k.costs.push((name_of(words), (self.model.commands_processed() - processed).max(1)));
        }
        let refused = out.iter().find_map(|out| match out {
            Out::Reply(to, Value::Error(text)) if *to == client => {
                Some(text.split(' ').next().unwrap_or_default().to_string())
            }
            // Scripts report full memory with an `oom` reply instead of an error.
            Out::Reply(to, Value::Array(items)) if *to == client && is_oom(items) => Some("OOM".to_string()),
            _ => None,
        });
        k.see(Host::Broker(self.index), What::Executed { line, command: classify(words), refused });
        self.carry(k, &mut out);
        self.out = out;
    }

    /// Records the model's changes, and sends its replies and connection closes.
    fn carry(&mut self, k: &mut Kernel, out: &mut Vec<Out>) {
        for change in self.model.take_changes() {
            k.see(Host::Broker(self.index), What::Changed(Box::new(change)));
        }
        for key in self.model.take_lasting() {
            k.see(Host::Broker(self.index), What::Keeps(key));
        }
        let log = self.model.take_log();
        self.keep(k.at, log);
        if let Some(gap) = self.model.gaps().get(self.gaps) {
            self.gaps += 1;
            k.see(Host::Broker(self.index), What::Gap(gap.clone()));
        }
        for out in out.drain(..) {
            match out {
                Out::Reply(client, value) => {
                    let Some(line) = line_of(client) else { continue };
                    let resp = self.model.resp(client);
                    if k.extensions.idle_timeout_s.is_some() {
                        self.model.touch(self.clock(k.at), client);
                    }
                    let Some(conn) = k.net.get_mut(line) else { continue };
                    let unsent = self.unsent.as_mut().filter(|(to, _)| *to == line).map(|(_, bytes)| bytes);
                    let bytes = load(conn, &value, resp, unsent.as_deref().copied().unwrap_or(0));
                    let gone = !conn.client_open;
                    let service = conn.service;
                    match unsent {
                        Some(unsent) => *unsent += bytes,
                        None => k.ship(line, Toward::Service, bytes),
                    }
                    if gone {
                        self.answer_to_nobody(k, line, service);
                    }
                    // A client that was blocked may have more commands queued.
                    if k.net.get(line).is_some_and(|conn| !conn.inbox.is_empty()) && !self.waiting.contains(&line) {
                        self.waiting.push_back(line);
                    }
                }
                Out::Close(client) => {
                    let Some(line) = line_of(client) else { continue };
                    self.send_rest(k);
                    self.learn_closed(k, line);
                    k.part(line, Toward::Service, false);
                }
            }
        }
    }

    /// Sends the buffered replies in one write.
    fn send_rest(&mut self, k: &mut Kernel) {
        if let Some((line, bytes)) = self.unsent.take() {
            k.ship(line, Toward::Service, bytes);
        }
    }

    /// Schedules the reset that answers a reply to a closed client end. It arrives once the network allows it.
    fn answer_to_nobody(&mut self, k: &mut Kernel, line: Line, service: u32) {
        let barred = k.net.cut_until(service, self.index, Toward::Service).unwrap_or(k.at);
        let latency = k.latency();
        k.at(barred + 2 * latency, Event::BrokerLearns(line));
    }

    fn look_after_blocked(&mut self, k: &mut Kernel) {
        // A broker that is down has no blocked clients, even if its model still lists some.
        let Some(next) = self.model.next_tick().filter(|_| self.up) else { return };
        let clock = self.clock(k.at);
        let at = k.at + next.0.saturating_sub(clock.0);
        if self.ticking_at.is_none_or(|ticking| at < ticking) {
            self.ticking_at = Some(at);
            k.at(at, Event::BrokerTick { broker: self.index, life: self.life });
        }
    }

    /// Resumes the process after a pause.
    pub(crate) fn resume(&mut self, k: &mut Kernel) {
        self.paused = false;
        self.look_after_blocked(k);
        self.wake(k);
    }

    // ---- announcer ----

    pub(crate) fn guid(&self) -> Guid {
        guid(self.index, self.life, 0)
    }

    /// Starts or restarts the announcer, which sends its first datagram immediately.
    pub(crate) fn speak_anew(&mut self, k: &mut Kernel) {
        self.announcer.voice += 1;
        k.after(0, Event::Announce { broker: self.index, voice: self.announcer.voice });
    }

    pub(crate) fn announce(&mut self, k: &mut Kernel, voice: u32) {
        if voice != self.announcer.voice || self.announcer.interval_ms == 0 {
            return;
        }
        let condition = self.model.condition();
        if self.up && !self.paused && !self.announcer.silent && !condition.loading {
            let status =
                Status::Up { interval: Interval::from_millis(self.announcer.interval_ms), transport: Transport::Plain };
            self.say(k, status, self.guid());
            if self.announcer.twice {
                self.say(k, status, guid(self.index, self.life, 1));
            }
        }
        // The announcer is a separate process, so its timer varies by up to 1%.
        let us = self.announcer.interval_ms * 1000;
        let next = us - us / 100 + k.hosts.below(us / 50 + 1);
        k.after(next, Event::Announce { broker: self.index, voice });
    }

    pub(crate) fn say(&self, k: &mut Kernel, status: Status, guid: Guid) {
        let address = broker_address(self.index, self.announcer.moved);
        let std::net::SocketAddr::V4(v4) = address else { return };
        let Ok(port) = std::num::NonZeroU16::try_from(v4.port()) else { return };
        let address = Address { host: AddressHost::V4(*v4.ip()), port };
        let announcement = Announcement { name: "imq-broker", guid, address, status };
        let mut payload = Vec::new();
        if announcement.encode(&mut payload).is_ok() {
            let from = std::net::SocketAddr::V4(v4);
            if let Some(signing) = &mut k.signing {
                signing.sign(self.index, from, self.clock(k.at).0, &mut payload);
            }
            let letter = Rc::new(Letter { from, payload: payload.into() });
            k.after(0, Event::Broadcast { letter, broker: Some(self.index) });
        }
    }
}

const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";
/// How many commands of one connection a server executes before it looks at another.
const COMMANDS_PER_STEP: usize = 16;

/// Returns the command with the mutant's patch applied, if it runs the script that the mutant changes.
fn patched(mutant: Option<&str>, words: &[Bytes]) -> Option<Vec<Bytes>> {
    let name = mutant?;
    let mutant = Mutant::ALL.iter().chain(Mutant::CONTROLS).find(|mutant| mutant.name() == name)?;
    let patch = mutant.patch().filter(|patch| Lua::run_by(words) == Some(patch.script))?;
    let mut patched = words.to_vec();
    patched[0] = Bytes::from_static(b"EVAL");
    patched[1] = patch.script.text().replace(patch.from, patch.to).into();
    Some(patched)
}

fn line_of(client: ClientId) -> Option<Line> {
    u32::try_from(client.0).ok().map(Line)
}

/// Moves the commands that have arrived completely to the connection's inbox.
fn take_commands(conn: &mut super::net::Conn, before: u64) -> Result<(), ProtocolError> {
    let arrived = conn.up.arrived;
    match &mut conn.cargo {
        Cargo::Values { commands, .. } => {
            while commands.front().is_some_and(|(end, _)| *end <= arrived) {
                if let Some((_, command)) = commands.pop_front() {
                    conn.inbox.push_back(convert::words(&command));
                }
            }
        }
        Cargo::Bytes(stream) => {
            let Stream { up, requests, .. } = &mut **stream;
            let new = usize::try_from(arrived - before).unwrap_or(usize::MAX).min(up.len());
            let bytes: Vec<u8> = up.drain(..new).collect();
            requests.feed(&bytes);
            while let Some(words) = requests.next()? {
                conn.inbox.push_back(words);
            }
        }
    }
    Ok(())
}

/// Queues a reply after the bytes already written and `before` buffered bytes. Returns its encoded length.
fn load(conn: &mut super::net::Conn, value: &Value, resp: u8, before: u64) -> u64 {
    match &mut conn.cargo {
        Cargo::Values { replies, .. } => {
            let bytes = convert::encoded_len_value(value, resp) as u64;
            replies.push_back((conn.down.written + before + bytes, convert::reply(value, resp)));
            bytes
        }
        Cargo::Bytes(stream) => {
            let mut bytes = Vec::new();
            crate::wire::encode(value, resp, &mut bytes);
            stream.down.extend(&bytes);
            stream.ends.push_back(conn.down.written + before + bytes.len() as u64);
            bytes.len() as u64
        }
    }
}

fn is_oom(items: &[Value]) -> bool {
    matches!(items, [Value::Bulk(word)] if word.as_ref() == b"oom")
}

/// Classifies a command for the oracles.
pub(crate) fn classify(words: &[Bytes]) -> Word {
    let Some(name) = words.first() else { return Word::Other("") };
    match name.as_ref() {
        b"XADD" => Word::Add(app::item_in(words)),
        b"LPUSH" => Word::Add(words.last().and_then(|body| app::item_pushed(body))),
        b"XACK" => Word::Ack(u32::try_from(words.len().saturating_sub(3)).unwrap_or(u32::MAX)),
        b"XREADGROUP" => Word::ReadGroup,
        b"XREAD" => Word::Read,
        b"EVALSHA" => classify_script(words).unwrap_or(Word::Other("EVALSHA")),
        b"EVAL" => classify_script(words).unwrap_or(Word::Other("EVAL")),
        b"HELLO" if words.iter().any(|word| word.as_ref() == b"AUTH") => Word::Auth,
        b"AUTH" => Word::Auth,
        b"HELLO" => Word::Other("HELLO"),
        b"PING" => Word::Other("PING"),
        b"INFO" => Word::Other("INFO"),
        b"CLIENT" => Word::Other("CLIENT"),
        b"WAIT" => Word::Other("WAIT"),
        b"TIME" => Word::Other("TIME"),
        b"GET" => Word::Other("GET"),
        b"SET" => Word::Other("SET"),
        b"DEL" => Word::Other("DEL"),
        b"XINFO" => Word::Other("XINFO"),
        b"EXISTS" => Word::Other("EXISTS"),
        _ => Word::Other("other"),
    }
}

/// Classifies a call of one of Flota's scripts. Storing a scheduled message counts as a send.
fn classify_script(words: &[Bytes]) -> Option<Word> {
    Some(match Lua::run_by(words)? {
        Lua::Schedule => Word::Add(app::item_in(words)),
        // Consumers use the same script to delay messages that were already stored.
        Lua::ListDelay if words.len() == 8 && words[6].is_empty() => Word::Add(app::item_pushed(&words[7])),
        row => {
            Script::ALL.into_iter().find(|script| row == (*script).into()).map_or(Word::Other(row.name()), Word::Script)
        }
    })
}

/// The name of a command or of its script, for a report.
fn name_of(words: &[Bytes]) -> String {
    match Lua::run_by(words) {
        Some(script) => format!("script {script:?}"),
        None => words.first().map(|name| String::from_utf8_lossy(name).into_owned()).unwrap_or_default(),
    }
}

fn profile(plan: &BrokerPlan) -> Profile {
    let mut profile = Profile::redis_7_0();
    profile.memory.max = plan.memory_max;
    profile.notify = plan.notifies;
    profile
}

fn run_id(broker: u32, life: u32) -> String {
    format!("{broker:08x}{life:08x}{:024x}", u64::from(broker) << 20 | u64::from(life))
}

fn guid(broker: u32, life: u32, voice: u8) -> Guid {
    let mut bytes = [0x40 | voice; 16];
    bytes[..4].copy_from_slice(&broker.to_be_bytes());
    bytes[4..8].copy_from_slice(&life.to_be_bytes());
    bytes[8] = 0x80;
    Guid::from_bytes(bytes)
}

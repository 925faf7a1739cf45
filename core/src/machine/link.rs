//! Manages the connections to each broker.
//!
//! A broker has one pipelined command connection, plus one read connection for each subscription that makes blocking
//! reads there. Replicated sends use a read connection too, because `WAIT` blocks.
//!
//! This state machine dials, performs handshakes, detects timeouts, backs off and matches replies with
//! commands. When a connection is lost, its unanswered commands become *orphans*: their owners learn that no reply will
//! come, and whether the command may have reached the server.

mod abandoned;
mod admission;
#[cfg(any(test, feature = "mutants"))]
mod audit;
mod backoff;
mod capability;
mod clock;
mod conn;
mod dialling;
mod handshake;
mod keepalive;
mod login;
mod losing;
mod replies;
mod scripts;
mod succession;
#[cfg(test)]
mod tests;
mod verify;
mod visit;
mod wake;

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use backoff::Backoff;
#[cfg(feature = "std")]
pub(crate) use conn::DialStage;
pub(crate) use handshake::client_name;

use self::conn::{Conn, Facts, Phase, Role, risks};
use self::scripts::{ScriptCall, Scripts};
use crate::access::Access;
use crate::command::Command;
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Own, Route, Timer};
use crate::id::{BrokerId, ConnId, Slab, SubId, Table};
use crate::mutant::{Mutant, global_count};
use crate::namespace::{Namespace, redirect};
use crate::output::{Closed, ClosedReason, Event, Output, Unready, UnreadyReason, Warning};
use crate::rng::{Purpose, Rng, Seed};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// How often a refusing server is polled. Also the shortest interval between dials that skip the backoff.
const POLL: Duration = Duration::from_secs(1);

/// All connections.
#[derive(Debug)]
pub(crate) struct Links {
    conns: Slab<ConnId, Conn>,
    links: Table<BrokerId, Link>,
    visits: BTreeMap<ConnId, visit::Visit>,
    rng: Rng,
    client_name: Arc<str>,
    namespace: Option<Namespace>,
    /// A broker has rejected credentials since the driver last asked.
    auth_failed: bool,
    credentials_changed: Option<Mono>,
    started: Mono,
    /// Some server has been seen to have or to be a replica.
    has_replicas: bool,
    accepts_replicas: bool,
    /// Whether store ids are read again periodically. Scripted tests turn this off.
    rechecks_stores: bool,
    /// The brokers whose hold may end at the next handshake or loss; see [`succession`].
    held: Vec<BrokerId>,
    /// When each broker with a long backoff is dialled if a send waits for it.
    sooner_dials: BTreeMap<BrokerId, Mono>,
}

/// The connections to one broker.
#[derive(Debug)]
struct Link {
    endpoint: Endpoint,
    access: Access,
    command: Option<ConnId>,
    state: State,
    readers: Vec<Reader>,
    abandoned: abandoned::Abandoned,
    admission: admission::Admission,
    backoff: Backoff,
    /// Fires for the next dial, the next poll of a refusing server, the end of a hold, or the deadline of an identity check.
    timer: TimerSlot,
    facts: Facts,
    clock: clock::ServerClock,
    /// The last warning reported for each of the server's [`risks`].
    reported_risks: [Option<String>; 2],
    /// The scripts that this server process is assumed to have cached.
    loaded: Scripts,
    /// The deadline of the pending identity check.
    identity_deadline: Option<Mono>,
    /// When a dial last skipped the backoff.
    last_early_dial: Option<Mono>,
    full: bool,
    mismatch_reported: bool,
    keepalive: keepalive::Keepalive,
    logins: login::History,
    succession: succession::Succession,
    /// Whether `CLIENT UNBLOCK` works; `None` until the command connection has tried it.
    allows_unblock: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Ready,
    /// Connected, but the server currently refuses commands.
    Refusing,
}

/// One subscription's connection to one broker.
#[derive(Debug)]
struct Reader {
    sub: SubId,
    name: Arc<str>,
    conn: Option<ConnId>,
    ready: bool,
    /// Consecutive connections that reached the wrong server.
    mismatches: u32,
    backoff: Backoff,
    timer: TimerSlot,
}

impl Link {
    /// Arms the timer for the next poll or the deadline of the identity check, whichever is earlier.
    fn wait(&self, poll: Option<Mono>, cx: &mut Cx<'_>) {
        match poll.into_iter().chain(self.identity_deadline).min() {
            Some(at) => cx.timers.arm(self.timer, at),
            None => cx.timers.disarm(self.timer),
        };
    }
}

impl Links {
    pub(crate) fn new(seed: Seed, client_name: Arc<str>, started: Mono) -> Self {
        Self {
            conns: Slab::new(),
            links: Table::default(),
            visits: BTreeMap::new(),
            rng: Rng::new(seed, Purpose::Backoff),
            client_name,
            namespace: None,
            auth_failed: false,
            credentials_changed: None,
            started,
            has_replicas: false,
            accepts_replicas: false,
            rechecks_stores: true,
            held: Vec::new(),
            sooner_dials: BTreeMap::new(),
        }
    }

    /// Applies a namespace to every command and reply.
    pub(crate) fn in_namespace(self, namespace: Option<Namespace>) -> Self {
        Self { namespace, ..self }
    }

    /// Sets whether a replica becomes ready like a primary.
    pub(crate) fn accepting_replicas(self, accepts_replicas: bool) -> Self {
        Self { accepts_replicas, ..self }
    }

    #[cfg(test)]
    pub(crate) fn skip_store_rechecks(&mut self) {
        self.rechecks_stores = false;
    }

    /// Connects to a new member.
    pub(crate) fn open(&mut self, broker: BrokerId, endpoint: Endpoint, access: Access, cx: &mut Cx<'_>) {
        let link = Link {
            endpoint,
            access,
            command: None,
            state: State::Down,
            readers: Vec::new(),
            abandoned: abandoned::Abandoned::default(),
            admission: admission::Admission::default(),
            backoff: Backoff::default(),
            timer: cx.timers.register(Timer::Link(broker)),
            facts: Facts::default(),
            clock: clock::ServerClock::default(),
            reported_risks: [None, None],
            loaded: Scripts::default(),
            identity_deadline: None,
            last_early_dial: None,
            full: false,
            mismatch_reported: false,
            keepalive: keepalive::Keepalive::default(),
            logins: login::History::default(),
            succession: succession::Succession::default(),
            allows_unblock: None,
        };
        self.links.insert(broker, link);
        self.dial(broker, Role::Command, cx);
    }

    /// Reconnects to a member at another address, with a fresh backoff.
    pub(crate) fn move_to(&mut self, broker: BrokerId, endpoint: Endpoint, access: Access, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        link.endpoint = endpoint;
        link.access = access;
        self.restart(broker, cx);
    }

    /// Dials a member's waiting connections now, because it has shown a new sign of life. The backoff state is kept, so
    /// that announcements alone cannot cause a tight loop.
    pub(crate) fn redial_early(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        let Some(link) = self.links.get_mut(broker) else { return };
        if link.last_early_dial.is_some_and(|last| now.since(last) < POLL) {
            // Forged announcements can trigger this, so it is rate-limited.
            return;
        }
        link.last_early_dial = Some(now);
        self.redial(broker, cx);
    }

    fn redial(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get(broker) else { return };
        let mut waiting = Vec::new();
        if link.command.is_none() {
            waiting.push((link.timer, Role::Command));
        }
        waiting.extend(link.readers.iter().filter(|r| r.conn.is_none()).map(|r| (r.timer, Role::Reader(r.sub))));
        for (timer, role) in waiting {
            cx.timers.disarm(timer);
            self.dial(broker, role, cx);
        }
    }

    /// Closes all connections to a member for good and orphans their unanswered commands.
    pub(crate) fn close(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let detail = || Unready { reason: UnreadyReason::Closed, detail: "the broker left the fleet".to_string() };
        self.hang_up_all(broker, &detail(), cx);
        self.sooner_dials.remove(&broker);
        if let Some(link) = self.links.remove(broker) {
            cx.timers.remove(link.timer);
            for reader in link.readers {
                cx.timers.remove(reader.timer);
            }
        }
    }

    /// Whether a broker's command connection is ready. Its pipeline may still be full.
    pub(crate) fn is_ready(&self, broker: BrokerId) -> bool {
        self.links.get(broker).is_some_and(|link| link.state == State::Ready)
    }

    /// Whether a broker's command connection has no unanswered commands.
    pub(crate) fn is_quiet(&self, broker: BrokerId) -> bool {
        let conn = self.links.get(broker).and_then(|link| link.command).and_then(|conn| self.conns.get(conn));
        conn.is_none_or(|conn| conn.unanswered() == 0)
    }

    /// Whether a broker's command connection is established, even if the server refuses commands.
    pub(crate) fn is_connected(&self, broker: BrokerId) -> bool {
        self.links.get(broker).is_some_and(|link| link.state != State::Down)
    }

    pub(crate) fn facts(&self, broker: BrokerId) -> Option<&Facts> {
        self.links.get(broker).map(|link| &link.facts)
    }

    pub(crate) fn endpoint(&self, broker: BrokerId) -> Option<&Endpoint> {
        self.links.get(broker).map(|link| &link.endpoint)
    }

    /// The client name of a subscription's read connection, from `open_reader` until `close_reader`.
    pub(crate) fn reader_name(&self, broker: BrokerId, sub: SubId) -> Option<&str> {
        self.reader(broker, sub).map(|reader| &*reader.name)
    }

    /// Starts an identity check, which tests whether the server still has the run id from the handshake.
    pub(crate) fn ask_identity(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        let (State::Ready | State::Refusing, Some(conn), None) = (link.state, link.command, link.identity_deadline)
        else {
            return;
        };
        let until = cx.now.mono + cx.config.timing.identity;
        link.identity_deadline = Some(until);
        cx.timers.arm_no_later(link.timer, until);
        self.emit(conn, Command::Info, Route::Own(Own::Identity), cx);
    }

    /// Sends a command on a broker's command connection. If that is down, the command is orphaned as not sent.
    pub(crate) fn send(&mut self, broker: BrokerId, command: Command, route: Route, cx: &mut Cx<'_>) {
        match self.links.get(broker) {
            Some(Link { command: Some(conn), state: State::Ready | State::Refusing, .. }) => {
                let conn = *conn;
                self.emit(conn, command, route, cx);
                self.update_capacity(broker, cx);
            }
            _ => cx.effect(Effect::Orphan { broker, route, sent: false }),
        }
    }

    /// Sends a command on a subscription's read connection. If that is not ready, the command is orphaned as not sent.
    pub(crate) fn send_reader(
        &mut self,
        sub: SubId,
        broker: BrokerId,
        mut command: Command,
        route: Route,
        cx: &mut Cx<'_>,
    ) {
        match self.reader(broker, sub) {
            Some(Reader { conn: Some(conn), ready: true, .. }) => {
                let conn = *conn;
                self.limit_block(conn, &mut command);
                self.emit(conn, command, route, cx);
                if route == Route::Replies {
                    self.keep_alive_for_call(broker, cx);
                }
            }
            _ => cx.effect(Effect::Orphan { broker, route, sent: false }),
        }
    }

    /// Opens a subscription's read connection to a broker, and redials it whenever it is lost.
    pub(crate) fn open_reader(&mut self, sub: SubId, broker: BrokerId, name: Arc<str>, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        if link.readers.iter().any(|reader| reader.sub == sub) && !cx.mutant(Mutant::ReaderDoubled) {
            return;
        }
        let timer = cx.timers.register(Timer::ReaderDial(broker, sub));
        link.readers.push(Reader {
            sub,
            name,
            conn: None,
            ready: false,
            mismatches: 0,
            backoff: Backoff::default(),
            timer,
        });
        self.dial(broker, Role::Reader(sub), cx);
    }

    /// Closes a subscription's read connection for good. This aborts a blocked read, so the caller must ensure that the
    /// read cannot have fetched messages.
    pub(crate) fn close_reader(&mut self, sub: SubId, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        let Some(at) = link.readers.iter().position(|reader| reader.sub == sub) else { return };
        let reader = link.readers.swap_remove(at);
        cx.timers.remove(reader.timer);
        if let Some(id) = reader.conn {
            cx.out.push_back(Output::Hangup(id));
            self.remove_conn(id, cx);
        }
    }

    /// Removes the reply slots of a route. Only a mutant uses this.
    pub(crate) fn forget_route(&mut self, route: Route) {
        self.conns.iter_mut().for_each(|(_, conn)| conn.forget_route(route));
    }

    // ---- socket events ----

    pub(crate) fn on_connected(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return stale(cx) };
        if conn.phase == Phase::ExpectConnect {
            conn.enter(Phase::ExpectHello, cx.now.mono);
            self.send_hello(id, self.newest_credentials(id, cx), cx);
        }
    }

    /// Records that `commands` more commands were fully written; 0 means that part of a large command was.
    pub(crate) fn on_sent(&mut self, id: ConnId, commands: u64, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return stale(cx) };
        if commands == 0 {
            return conn.accept_part(&cx.config.timing, cx.now.mono);
        }
        let commands = commands.saturating_sub(u64::from(cx.mutant(Mutant::SentShort)));
        conn.accept(commands, &cx.config.timing, cx.now.mono);
    }

    pub(crate) fn on_partial(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        match self.conns.get_mut(id) {
            Some(conn) => conn.note_progress(cx.now.mono),
            None => stale(cx),
        }
    }

    pub(crate) fn on_closed(&mut self, id: ConnId, why: &Closed, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get(id) else { return stale(cx) };
        let detail = dialling::closed_detail(conn, why);
        let reason = match why.reason {
            ClosedReason::Refused | ClosedReason::Unresolved => UnreadyReason::Refused,
            ClosedReason::Tls => UnreadyReason::Tls,
            ClosedReason::Protocol => UnreadyReason::NotRedis,
            ClosedReason::Eof | ClosedReason::Io | ClosedReason::Hangup => UnreadyReason::Closed,
        };
        let (broker, idle) = (conn.broker, keepalive::idle_time(conn, why, cx.now.mono));
        self.lose(id, Unready { reason, detail }, cx);
        if let Some(idle) = idle {
            self.suspect_idle_timeout(broker, idle);
        }
    }

    // ---- timers ----

    /// With `checks_store`, an idle command connection also reads the store id if that is due.
    pub(crate) fn on_conn_timer(&mut self, id: ConnId, checks_store: bool, cx: &mut Cx<'_>) {
        let was_idle = self.conns.get(id).is_some_and(|conn| conn.unanswered() == 0);
        self.check_deadline(id, cx);
        self.keep_alive(id, cx);
        self.renew_login(id, cx);
        if was_idle && checks_store {
            self.recheck_store(id, cx);
        }
    }

    /// Closes a connection whose deadline has passed, or sends `PING` if it is an idle command connection.
    fn check_deadline(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        let deadline = conn.deadline(&cx.config.timing);
        if cx.now.mono < deadline {
            cx.timers.arm(conn.timer, deadline);
            return;
        }
        match (conn.phase, conn.unanswered()) {
            (Phase::Ready | Phase::ExpectProof, 0) => {
                if conn.role == Role::Command {
                    self.emit(id, Command::Ping, Route::Own(Own::Ping), cx);
                } else {
                    // An idle read connection has nothing to lose. Its next read detects any failure.
                    cx.timers.disarm(conn.timer);
                }
            }
            (Phase::ExpectConnect, _) => {
                let detail = dialling::timeout_detail(conn.stage());
                self.fail(id, UnreadyReason::Timeout, detail, cx);
            }
            (Phase::ExpectHello | Phase::ExpectAdmission | Phase::ExpectFacts, _) => {
                self.fail(id, UnreadyReason::Timeout, "connected, but the handshake timed out", cx);
            }
            (Phase::Ready | Phase::ExpectProof, _) => {
                self.fail(id, UnreadyReason::Timeout, "timed out waiting for a reply", cx)
            }
        }
    }

    /// Handles a broker's timer: dials, polls a refusing server, or fails an overdue identity check.
    pub(crate) fn on_link_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        match (link.state, link.command) {
            (State::Down, None) => self.dial(broker, Role::Command, cx),
            (State::Down, Some(_)) => self.review(broker, cx),
            (State::Ready | State::Refusing, _) if link.identity_deadline.is_some_and(|until| cx.now.mono >= until) => {
                self.identity_answer(broker, false, cx);
            }
            (State::Refusing, Some(conn)) => {
                link.wait(Some(cx.now.mono + POLL), cx);
                // Poll with a write, because a server that replies `NOREPLICAS` to writes still answers `PING`.
                let probe = Command::NameStore(self.random_store_id().into());
                self.emit(conn, probe, Route::Own(Own::Poll), cx);
            }
            (State::Ready | State::Refusing, _) => link.wait(None, cx),
        }
    }

    pub(crate) fn on_reader_dial(&mut self, broker: BrokerId, sub: SubId, cx: &mut Cx<'_>) {
        if self.reader(broker, sub).is_some_and(|reader| reader.conn.is_none()) {
            self.dial(broker, Role::Reader(sub), cx);
        }
    }

    // ---- internals ----

    fn reader(&self, broker: BrokerId, sub: SubId) -> Option<&Reader> {
        self.links.get(broker)?.readers.iter().find(|reader| reader.sub == sub)
    }

    fn reader_mut(&mut self, broker: BrokerId, sub: SubId) -> Option<&mut Reader> {
        self.links.get_mut(broker)?.readers.iter_mut().find(|reader| reader.sub == sub)
    }

    fn dial(&mut self, broker: BrokerId, role: Role, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        let now = cx.now.mono;
        let conn = self.conns.insert_with(|id| Conn::new(broker, role, cx.timers.register(Timer::Conn(id)), now));
        match role {
            Role::Command => {
                link.command = Some(conn);
                self.sooner_dials.remove(&broker);
            }
            Role::Visit => unreachable!("a visit has no broker"),
            Role::Reader(sub) => {
                if let Some(reader) = link.readers.iter_mut().find(|reader| reader.sub == sub) {
                    reader.conn = Some(conn);
                }
            }
        }
        if let Some(opened) = self.conns.get(conn) {
            let more = if cx.mutant(Mutant::GlobalCounter) { global_count() } else { 0 };
            cx.timers.arm(opened.timer, opened.deadline(&cx.config.timing) + Duration::from_micros(more));
        }
        cx.stats.dials += 1;
        cx.out.push_back(Output::Dial { conn, to: link.endpoint.clone() });
    }

    fn emit(&mut self, id: ConnId, mut command: Command, route: Route, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        let script = ScriptCall::prepare(&mut command, |script| {
            conn.is_uploading(script) || self.links.get(conn.broker).is_some_and(|link| link.loaded.contains(script))
        });
        if let Command::Add(add) = &mut command
            && let Some(link) = self.links.get_mut(conn.broker)
        {
            link.clock.stamp(add, cx.now.mono);
        }
        let first = conn.unanswered() == 0;
        conn.push(&command, script, route, cx.now.mono);
        // After `prepare`, so that a script that is sent again after `NOSCRIPT` is not prefixed twice.
        if let Some(namespace) = &mut self.namespace
            && !matches!(route, Route::Roster(_) | Route::Admission(_) | Route::Own(Own::Visit))
        {
            conn.expect_names(namespace.add_prefix(&mut command));
        }
        redirect(&mut command, self.namespace.as_ref().map_or(0, Namespace::len));
        if first && matches!(conn.phase, Phase::Ready | Phase::ExpectProof) {
            cx.timers.arm_no_later(conn.timer, conn.deadline(&cx.config.timing));
        }
        cx.stats.commands += 1;
        cx.out.push_back(Output::Send { conn: id, command });
    }

    /// Shortens the command connection's reply deadline, because a read connection dialled at `dialled` has shown that
    /// the server is responsive.
    ///
    /// If the command connection has been waiting since before that dial, it may have died silently with the previous
    /// read connection. It is needed to reclaim the entries that the lost read fetched.
    fn suspect_command_conn(&mut self, broker: BrokerId, dialled: Mono, cx: &mut Cx<'_>) {
        let Some(command) = self.links.get(broker).and_then(|link| link.command) else { return };
        let Some(conn) = self.conns.get_mut(command) else { return };
        if conn.suspect_dead(dialled, cx.now.mono + cx.config.timing.identity) {
            cx.timers.arm_no_later(conn.timer, conn.deadline(&cx.config.timing));
        }
    }

    /// Emits [`Effect::Room`] when the command pipeline becomes full, and again when it has drained to half.
    fn update_capacity(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        let Some(conn) = link.command.and_then(|conn| self.conns.get(conn)) else { return };
        let most = cx.config.limits.pipeline as usize;
        let full = if link.full { conn.unanswered() > most / 2 } else { conn.unanswered() >= most };
        if full != link.full {
            link.full = full;
            if full || !cx.mutant(Mutant::RoomForgotten) {
                cx.effect(Effect::Room(broker, !full));
            }
        }
    }

    fn identity_answer(&mut self, broker: BrokerId, same: bool, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        if link.identity_deadline.take().is_some() {
            cx.effect(Effect::Identity(broker, same));
        }
    }

    fn random_store_id(&mut self) -> [u8; 16] {
        let mut store = [0; 16];
        self.rng.fill(&mut store);
        store
    }

    /// Returns a connection's client name.
    fn name_of(&self, id: ConnId) -> Arc<str> {
        let reader = self.conns.get(id).and_then(|conn| match conn.role {
            Role::Reader(sub) => self.reader(conn.broker, sub),
            Role::Command | Role::Visit => None,
        });
        reader.map_or(&self.client_name, |reader| &reader.name).clone()
    }

    /// Warns about server settings that can lose messages. A reconnect does not repeat an unchanged warning.
    fn warn_risky(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        for (what, reported_risks) in risks(&link.facts).into_iter().zip(&mut link.reported_risks) {
            if what != *reported_risks
                && let Some(what) = what
            {
                *reported_risks = Some(what.clone());
                cx.event(Event::Warning(Warning::Risky { broker: link.endpoint.clone(), what }.into()));
            }
        }
    }
}

fn stale(cx: &mut Cx<'_>) {
    cx.stats.stale_inputs += 1;
}

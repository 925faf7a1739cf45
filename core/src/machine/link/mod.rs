//! The connections to each broker: when to dial, which is ready, what a lost one leaves behind.
//!
//! A broker has one pipelined command lane and one connection for each subscription that blocks there. This machine
//! dials, shakes hands, notices silence, backs off, and correlates answers with whoever asked.

#[cfg(any(test, feature = "mutants"))]
mod audit;
mod backoff;
mod conn;
mod dialling;
mod handshake;
mod keepalive;
mod losing;
mod replies;
#[cfg(test)]
mod tests;
mod verify;
mod wake;

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use backoff::Backoff;
#[cfg(feature = "std")]
pub(crate) use conn::DialStage;
pub(crate) use handshake::client_name;

use self::conn::{Conn, Facts, Lane, Phase, risks};
use crate::access::Access;
use crate::command::{By, Command};
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Own, Route, Timer};
use crate::id::{BrokerId, ConnId, Slab, SubId, Table};
use crate::mutant::{Mutant, global_count};
use crate::namespace::Namespace;
use crate::output::{Closed, ClosedReason, Event, Output, Unready, UnreadyReason, Warning};
use crate::rng::{Purpose, Rng, Seed};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// How often a server that refuses everything is asked whether it still does.
const POLL: Duration = Duration::from_secs(1);

/// All connections.
#[derive(Debug)]
pub(crate) struct Links {
    conns: Slab<ConnId, Conn>,
    links: Table<BrokerId, Link>,
    rng: Rng,
    client_name: Arc<str>,
    namespace: Option<Namespace>,
    /// A broker has rejected credentials since the driver last asked.
    auth_failed: bool,
    credentials_changed: Option<Mono>,
}

/// The connections to one broker.
#[derive(Debug)]
struct Link {
    endpoint: Endpoint,
    access: Access,
    command: Option<ConnId>,
    state: State,
    readers: Vec<Reader>,
    backoff: Backoff,
    /// The next dial, or the next question whether a refusing server still refuses, or the end of an identity question.
    timer: TimerSlot,
    facts: Facts,
    /// What was last said of what endangers messages there.
    told: [Option<String>; 2],
    /// Scripts that this server process is believed to have.
    loaded: u64,
    /// The time by which an identity question must be answered.
    asked: Option<Mono>,
    /// When it was last dialled out of turn.
    hurried: Option<Mono>,
    full: bool,
    mismatch_reported: bool,
    keepalive: keepalive::Keepalive,
    /// Whether `CLIENT UNBLOCK` works; `None` until the command connection has tried it.
    allows_unblock: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Ready,
    /// Connected, and the server refuses everything for now.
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
    /// Arms the timer for the next poll or the end of an identity question, whichever is first.
    fn wait(&self, poll: Option<Mono>, cx: &mut Cx<'_>) {
        match poll.into_iter().chain(self.asked).min() {
            Some(at) => cx.timers.arm(self.timer, at),
            None => cx.timers.disarm(self.timer),
        };
    }
}

impl Links {
    pub(crate) fn new(seed: Seed, client_name: Arc<str>) -> Self {
        Self {
            conns: Slab::new(),
            links: Table::default(),
            rng: Rng::new(seed, Purpose::Backoff),
            client_name,
            namespace: None,
            auth_failed: false,
            credentials_changed: None,
        }
    }

    /// Applies a namespace to every command and reply.
    pub(crate) fn in_namespace(self, namespace: Option<Namespace>) -> Self {
        Self { namespace, ..self }
    }

    /// Connects to a new member.
    pub(crate) fn open(&mut self, broker: BrokerId, endpoint: Endpoint, access: Access, cx: &mut Cx<'_>) {
        let link = Link {
            endpoint,
            access,
            command: None,
            state: State::Down,
            readers: Vec::new(),
            backoff: Backoff::default(),
            timer: cx.timers.register(Timer::Link(broker)),
            facts: Facts::default(),
            told: [None, None],
            loaded: 0,
            asked: None,
            hurried: None,
            full: false,
            mismatch_reported: false,
            keepalive: keepalive::Keepalive::default(),
            allows_unblock: None,
        };
        self.links.insert(broker, link);
        self.dial(broker, Lane::Command, cx);
    }

    /// Dials another address of the same member, from the start.
    pub(crate) fn move_to(&mut self, broker: BrokerId, endpoint: Endpoint, access: Access, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        link.endpoint = endpoint;
        link.access = access;
        self.restart(broker, cx);
    }

    /// There is a fresh sign of life of a member: what waits out its backoff is dialled now. What was learned about its
    /// connections is kept, so that signs of life alone do not lead to a tight loop.
    pub(crate) fn hurry(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        let Some(link) = self.links.get_mut(broker) else { return };
        if link.hurried.is_some_and(|last| now.since(last) < POLL) {
            // A stranger can bring this about: not more often than that.
            return;
        }
        link.hurried = Some(now);
        self.redial(broker, cx);
    }

    fn redial(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get(broker) else { return };
        let mut waiting = Vec::new();
        if link.command.is_none() {
            waiting.push((link.timer, Lane::Command));
        }
        waiting.extend(link.readers.iter().filter(|r| r.conn.is_none()).map(|r| (r.timer, Lane::Reader(r.sub))));
        for (timer, lane) in waiting {
            cx.timers.disarm(timer);
            self.dial(broker, lane, cx);
        }
    }

    /// Gives a member up: its connections close, what was asked there has no answer.
    pub(crate) fn close(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let detail = || Unready { reason: UnreadyReason::Closed, detail: "the broker left the fleet".to_string() };
        self.hang_up_all(broker, &detail(), cx);
        if let Some(link) = self.links.remove(broker) {
            cx.timers.remove(link.timer);
            for reader in link.readers {
                cx.timers.remove(reader.timer);
            }
        }
    }

    /// Whether a broker's command lane is up; sends may go there unless it has no room.
    pub(crate) fn is_ready(&self, broker: BrokerId) -> bool {
        self.links.get(broker).is_some_and(|link| link.state == State::Ready)
    }

    /// Whether nothing is unanswered on a broker's command lane.
    pub(crate) fn is_quiet(&self, broker: BrokerId) -> bool {
        let conn = self.links.get(broker).and_then(|link| link.command).and_then(|conn| self.conns.get(conn));
        conn.is_none_or(|conn| conn.unanswered() == 0)
    }

    /// Whether the command lane is connected at all, ready or not.
    pub(crate) fn is_connected(&self, broker: BrokerId) -> bool {
        self.links.get(broker).is_some_and(|link| link.state != State::Down)
    }

    pub(crate) fn facts(&self, broker: BrokerId) -> Option<&Facts> {
        self.links.get(broker).map(|link| &link.facts)
    }

    pub(crate) fn endpoint(&self, broker: BrokerId) -> Option<&Endpoint> {
        self.links.get(broker).map(|link| &link.endpoint)
    }

    /// The client name of a subscription's read connection, while the subscription wants one.
    pub(crate) fn reader_name(&self, broker: BrokerId, sub: SubId) -> Option<&str> {
        self.reader(broker, sub).map(|reader| &*reader.name)
    }

    /// Asks whether the server process is still the one from the handshake.
    pub(crate) fn ask_identity(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        let (State::Ready | State::Refusing, Some(conn), None) = (link.state, link.command, link.asked) else { return };
        let until = cx.now.mono + cx.config.timing.identity;
        link.asked = Some(until);
        cx.timers.arm_no_later(link.timer, until);
        self.emit(conn, Command::Info, Route::Own(Own::Identity), cx);
    }

    /// Sends on a broker's command lane; without one the route is orphaned at once, as never sent.
    pub(crate) fn send(&mut self, broker: BrokerId, command: Command, route: Route, cx: &mut Cx<'_>) {
        match self.links.get(broker) {
            Some(Link { command: Some(conn), state: State::Ready | State::Refusing, .. }) => {
                let conn = *conn;
                self.emit(conn, command, route, cx);
                self.note_room(broker, cx);
            }
            _ => cx.effect(Effect::Orphan { broker, route, sent: false }),
        }
    }

    /// Sends on a subscription's own connection.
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

    /// Opens a subscription's own connection to a broker and keeps it open.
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
        self.dial(broker, Lane::Reader(sub), cx);
    }

    /// Closes it for good. A blocked read dies with it: the caller has made sure that it holds nothing.
    pub(crate) fn close_reader(&mut self, sub: SubId, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        let Some(at) = link.readers.iter().position(|reader| reader.sub == sub) else { return };
        let reader = link.readers.swap_remove(at);
        cx.timers.remove(reader.timer);
        if let Some(id) = reader.conn {
            cx.out.push_back(Output::Hangup(id));
            self.bury(id, cx);
        }
    }

    /// Removes the place of an answer: only a planted fault asks for it.
    pub(crate) fn forget_route(&mut self, route: Route) {
        self.conns.iter_mut().for_each(|(_, conn)| conn.forget_route(route));
    }

    // ---- what sockets report ----

    pub(crate) fn on_connected(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return stale(cx) };
        if conn.phase == Phase::ExpectConnect {
            conn.enter(Phase::ExpectHello, cx.now.mono);
            let hello = self.hello(id, cx);
            self.emit(id, hello, Route::Own(Own::Hello), cx);
        }
    }

    /// Says to which broker they went, if they were no reader's. None at all is a part of a large one.
    pub(crate) fn on_sent(&mut self, id: ConnId, commands: u64, cx: &mut Cx<'_>) -> Option<BrokerId> {
        let Some(conn) = self.conns.get_mut(id) else {
            stale(cx);
            return None;
        };
        if commands == 0 {
            conn.accept_part(&cx.config.timing, cx.now.mono);
            return None;
        }
        let commands = commands.saturating_sub(u64::from(cx.mutant(Mutant::SentShort)));
        conn.accept(commands, &cx.config.timing, cx.now.mono);
        (conn.lane == Lane::Command).then_some(conn.broker)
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

    pub(crate) fn on_conn_timer(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        self.check_deadline(id, cx);
        self.keep_alive(id, cx);
    }

    /// A connection has been silent: for too long, or just until the next sign of life is due.
    fn check_deadline(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        let deadline = conn.deadline(&cx.config.timing);
        if cx.now.mono < deadline {
            cx.timers.arm(conn.timer, deadline);
            return;
        }
        match (conn.phase, conn.unanswered()) {
            (Phase::Ready | Phase::ExpectProof, 0) => {
                if conn.lane == Lane::Command {
                    self.emit(id, Command::Ping, Route::Own(Own::Ping), cx);
                } else {
                    // A reader without a read outstanding has nothing to lose; its next read will find out.
                    cx.timers.disarm(conn.timer);
                }
            }
            (Phase::ExpectConnect, _) => {
                let detail = dialling::timeout_detail(conn.stage());
                self.fail(id, UnreadyReason::Timeout, detail, cx);
            }
            (Phase::ExpectHello | Phase::ExpectFacts, _) => {
                self.fail(id, UnreadyReason::Timeout, "connected, but the handshake timed out", cx);
            }
            (Phase::Ready | Phase::ExpectProof, _) => {
                self.fail(id, UnreadyReason::Timeout, "timed out waiting for a reply", cx)
            }
        }
    }

    /// A broker's own timer: dial, ask again, or give an identity question up.
    pub(crate) fn on_link_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        match (link.state, link.command) {
            (State::Down, None) => self.dial(broker, Lane::Command, cx),
            (State::Down, Some(_)) => {}
            (State::Ready | State::Refusing, _) if link.asked.is_some_and(|until| cx.now.mono >= until) => {
                self.identity_answer(broker, false, cx);
            }
            (State::Refusing, Some(conn)) => {
                link.wait(Some(cx.now.mono + POLL), cx);
                // A write, because a server without its replicas answers PING.
                let probe = self.name_store();
                self.emit(conn, probe, Route::Own(Own::Poll), cx);
            }
            (State::Ready | State::Refusing, _) => link.wait(None, cx),
        }
    }

    pub(crate) fn on_reader_dial(&mut self, broker: BrokerId, sub: SubId, cx: &mut Cx<'_>) {
        if self.reader(broker, sub).is_some_and(|reader| reader.conn.is_none()) {
            self.dial(broker, Lane::Reader(sub), cx);
        }
    }

    // ---- inside ----

    fn reader(&self, broker: BrokerId, sub: SubId) -> Option<&Reader> {
        self.links.get(broker)?.readers.iter().find(|reader| reader.sub == sub)
    }

    fn reader_mut(&mut self, broker: BrokerId, sub: SubId) -> Option<&mut Reader> {
        self.links.get_mut(broker)?.readers.iter_mut().find(|reader| reader.sub == sub)
    }

    fn dial(&mut self, broker: BrokerId, lane: Lane, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        let now = cx.now.mono;
        let conn = self.conns.insert_with(|id| Conn::new(broker, lane, cx.timers.register(Timer::Conn(id)), now));
        match lane {
            Lane::Command => link.command = Some(conn),
            Lane::Reader(sub) => {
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
        // A script goes by text where the server is not known to have it, which also loads it.
        if let Command::Eval(eval, by) = &mut command
            && self.links.get(conn.broker).is_none_or(|link| link.loaded & eval.script.bit() == 0)
        {
            *by = By::Text;
        }
        let first = conn.unanswered() == 0;
        conn.push(&command, route, cx.now.mono);
        // After the push, so that a script that is sent again after `NOSCRIPT` is not prefixed twice.
        if let Some(namespace) = &mut self.namespace {
            conn.expect_names(namespace.add_prefix(&mut command));
        }
        if first && matches!(conn.phase, Phase::Ready | Phase::ExpectProof) {
            cx.timers.arm_no_later(conn.timer, conn.deadline(&cx.config.timing));
        }
        cx.stats.commands += 1;
        cx.out.push_back(Output::Send { conn: id, command });
    }

    /// A reader that was dialled then has been answered: the server is well. If the command lane has been waiting since
    /// before, it is given little more time: it may have died silently together with that reader's predecessor, and what
    /// the predecessor held is claimed back on it.
    fn doubt_command_lane(&mut self, broker: BrokerId, dialled: Mono, cx: &mut Cx<'_>) {
        let Some(command) = self.links.get(broker).and_then(|link| link.command) else { return };
        let Some(conn) = self.conns.get_mut(command) else { return };
        if conn.doubt(dialled, cx.now.mono + cx.config.timing.identity) {
            cx.timers.arm_no_later(conn.timer, conn.deadline(&cx.config.timing));
        }
    }

    /// Says when a lane fills up and when it has drained to half.
    fn note_room(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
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
        if link.asked.take().is_some() {
            cx.effect(Effect::Identity(broker, same));
        }
    }

    /// Names the data set, unless it has a name.
    fn name_store(&mut self) -> Command {
        let mut store = [0; 16];
        self.rng.fill(&mut store);
        Command::NameStore(store.into())
    }

    fn hello(&self, id: ConnId, cx: &Cx<'_>) -> Command {
        let hello = crate::command::Hello { credentials: self.credentials(id, cx), name: self.name_of(id) };
        Command::Hello(hello.into())
    }

    /// What a connection is called on the server.
    fn name_of(&self, id: ConnId) -> Arc<str> {
        let reader = self.conns.get(id).and_then(|conn| match conn.lane {
            Lane::Reader(sub) => self.reader(conn.broker, sub),
            Lane::Command => None,
        });
        reader.map_or(&self.client_name, |reader| &reader.name).clone()
    }

    /// Says what endangers messages there, each thing once however often the connection is lost.
    fn warn_risky(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        for (what, told) in risks(&link.facts).into_iter().zip(&mut link.told) {
            if what != *told
                && let Some(what) = what
            {
                *told = Some(what.clone());
                cx.event(Event::Warning(Warning::Risky { broker: link.endpoint.clone(), what }.into()));
            }
        }
    }
}

fn stale(cx: &mut Cx<'_>) {
    cx.stats.stale_inputs += 1;
}

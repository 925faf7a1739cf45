//! One connection: its unanswered commands, and which of them may have reached the server.
//!
//! Redis replies in order, so a queue of plain data is enough to match replies with commands. A cancelled command keeps
//! its slot and its reply is ignored. Removing the slot would give every later command its predecessor's reply.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use core::time::Duration;

use super::login::Login;
use super::scripts::{ScriptCall, Scripts};
use crate::command::Command;
use crate::command::list::OnList;
use crate::config::Timing;
use crate::effect::{Lineage, Replica, Route};
use crate::id::{BrokerId, SubId};
use crate::namespace::Names;
use crate::output::{Unready, UnreadyReason};
use crate::reply::{Info, Reply};
use crate::script::{Lua, Script};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// The role of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The pipelined connection for all non-blocking commands. Each broker has one.
    Command,
    /// The blocking reads of one subscription.
    Reader(SubId),
    /// A [visit](super::visit), which belongs to no broker.
    Visit,
}

/// The progress of a connection's handshake. Each phase is named after the event that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    ExpectConnect,
    ExpectHello,
    /// A command connection waits for the [admission](super::admission) of its server.
    ExpectAdmission,
    ExpectFacts,
    /// A read connection is not yet known to reach the command connection's server.
    ExpectProof,
    Ready,
}

/// The driver's progress with a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "std"), allow(dead_code, reason = "only the driver reports stages"))]
pub(crate) enum DialStage {
    /// The host name or the first credentials are being looked up. This time does not count towards `Timing::connect`.
    Resolving,
    Connecting,
    /// The TCP connection is open and uses TLS.
    Tls,
}

/// The limit for a lookup. The system resolver waits 5 s for each name server that is down.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection, from the dial to the close.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) broker: BrokerId,
    pub(crate) role: Role,
    pub(crate) phase: Phase,
    /// The connection uses RESP3, so the server can send push messages.
    pub(crate) pushes: bool,
    /// The server's client id for this connection, for `CLIENT UNBLOCK` and `CLIENT KILL`.
    pub(crate) client: Option<i64>,
    /// The server details collected so far. They are taken when the handshake completes.
    pub(crate) facts: Option<Box<Facts>>,
    /// The server's run id. Only set on read connections.
    pub(crate) run: Arc<str>,
    pub(crate) timer: TimerSlot,
    pub(super) login: Login,
    slots: VecDeque<Slot>,
    answered: u64,
    accepted: u64,
    /// The next command has been partly written.
    partly_written: bool,
    dialled: Mono,
    stage: DialStage,
    /// The time of the last progress: a command on an idle connection, a reply, or part of a large command or reply.
    progress: Mono,
    /// A shortened deadline for the next reply, set when the connection is suspected to be dead.
    suspect_deadline: Option<Mono>,
    /// The scripts whose text awaits its reply.
    uploading: Scripts,
}

/// What the handshake learned about the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    /// Identifies the server process. Empty if `INFO` is forbidden.
    pub(crate) run_id: Arc<str>,
    /// The store id. Empty until it could be written.
    pub(crate) store: Arc<str>,
    /// This handshake wrote the store id.
    pub(crate) is_newly_named: bool,
    pub(crate) lineage: Lineage,
    pub(crate) version: String,
    pub(crate) replica: bool,
    /// `master_host` and `master_port` of a replica.
    primary: (String, u16),
    is_connected_to_primary: bool,
    /// The write of the store id was refused because of `min-replicas-to-write`.
    pub(crate) lacks_replicas: bool,
    pub(crate) loading: bool,
    pub(crate) cluster: bool,
    /// The eviction policy, if memory is limited and the policy can remove messages.
    pub(crate) evicts: Option<String>,
    /// Server time minus local monotonic time at the handshake, in milliseconds.
    pub(crate) clock_offset_ms: i64,
    /// The server's uptime at the handshake, in seconds.
    pub(crate) uptime_s: i64,
    /// When the server process started, in Unix milliseconds on the server's clock.
    pub(crate) started_ms: i64,
    /// Whether the append-only file is enabled, so that a crash loses little data.
    pub(crate) aof_enabled: bool,
    /// `rdb_last_save_time`, if reported: the Unix time in seconds of the last snapshot, or of the start if there is
    /// none.
    pub(crate) saved_s: Option<i64>,
}

impl Facts {
    /// How long the server has been running at `now`, unless `INFO` is forbidden.
    pub(crate) fn uptime(&self, now: Mono) -> Option<Duration> {
        let server_ms = self.clock_offset_ms.saturating_add(i64::try_from(now.0 / 1_000).ok()?);
        let uptime_ms = u64::try_from(server_ms.saturating_sub(self.started_ms)).ok()?;
        (!self.run_id.is_empty()).then(|| Duration::from_millis(uptime_ms))
    }
}

#[derive(Debug)]
struct Slot {
    route: Route,
    expect: Expect,
    names: Option<Names>,
    block_ms: u32,
    /// How many more times a `CLIENT UNBLOCK` that misses this read is repeated.
    unblock_retries: u8,
    script: Option<ScriptCall>,
}

/// The details of the command that a reply belongs to.
pub(crate) struct Matched {
    pub(crate) route: Route,
    pub(super) script: Option<ScriptCall>,
    /// Where the reply has names that start with the namespace.
    pub(crate) names: Option<Names>,
    /// Whether the reply has a type that this command can return.
    pub(crate) fits: bool,
}

impl Conn {
    pub(crate) fn new(broker: BrokerId, role: Role, timer: TimerSlot, now: Mono) -> Self {
        Self {
            broker,
            role,
            phase: Phase::ExpectConnect,
            pushes: false,
            client: None,
            facts: None,
            run: Arc::default(),
            timer,
            login: Login::default(),
            slots: VecDeque::new(),
            answered: 0,
            accepted: 0,
            partly_written: false,
            dialled: now,
            stage: DialStage::Connecting,
            progress: now,
            suspect_deadline: None,
            uploading: Scripts::default(),
        }
    }

    /// Records a command about to be sent.
    pub(super) fn push(&mut self, command: &Command, script: Option<ScriptCall>, route: Route, now: Mono) {
        if self.slots.is_empty() {
            self.progress = now;
        }
        if let Some(ScriptCall::Text(script)) = script {
            self.uploading.set(script, true);
        }
        let block_ms = command.block_ms().unwrap_or(0);
        let expect = Expect::of(command);
        self.slots.push_back(Slot { route, expect, names: None, block_ms, unblock_retries: 0, script });
    }

    /// Whether an unanswered command has the script's text, so that the server will have cached it for the next command.
    pub(super) fn is_uploading(&self, script: Lua) -> bool {
        self.uploading.contains(script)
    }

    /// Allows `retries` for the unanswered blocking read. A later read does not inherit them.
    pub(super) fn allow_unblock_retries(&mut self, retries: u8) {
        if let Some(read) = self.slots.iter_mut().find(|slot| slot.block_ms > 0) {
            read.unblock_retries = retries;
        }
    }

    /// Uses up one of those retries. Returns false if none is left, or the read has been answered.
    pub(super) fn take_unblock_retry(&mut self) -> bool {
        let Some(read) = self.slots.iter_mut().find(|slot| slot.unblock_retries > 0) else { return false };
        read.unblock_retries -= 1;
        true
    }

    /// Records where the reply to the last pushed command will have names that start with the namespace.
    pub(crate) fn expect_names(&mut self, names: Option<Names>) {
        if let Some(slot) = self.slots.back_mut() {
            slot.names = names;
        }
    }

    /// Records that the socket accepted part of a large command, which counts as progress. After the deadline only a
    /// reply counts, so that a stream that never signals writability cannot extend it forever.
    pub(crate) fn accept_part(&mut self, timing: &Timing, now: Mono) {
        self.partly_written = true;
        self.note_acceptance(timing, now);
    }

    /// Records that the socket accepted `commands` more whole commands. This counts as progress only if it completes a
    /// partly written command, because the kernel also buffers small writes on a dead connection.
    pub(crate) fn accept(&mut self, commands: u64, timing: &Timing, now: Mono) {
        if core::mem::take(&mut self.partly_written) {
            self.note_acceptance(timing, now);
        }
        let emitted = self.answered + self.slots.len() as u64;
        self.accepted = self.accepted.saturating_add(commands).min(emitted);
    }

    fn note_acceptance(&mut self, timing: &Timing, now: Mono) {
        if now < self.deadline(timing) {
            self.note_progress(now);
        }
    }

    /// Records that part of a reply arrived or part of a command was written, so the connection is alive.
    pub(crate) fn note_progress(&mut self, now: Mono) {
        self.progress = now;
        self.suspect_deadline = None;
    }

    /// Removes the slot that a reply belongs to. Returns `None` if no command is unanswered.
    pub(crate) fn pop(&mut self, reply: &Reply, now: Mono) -> Option<Matched> {
        let slot = self.slots.pop_front()?;
        self.answered += 1;
        if let Some(ScriptCall::Text(script)) = slot.script {
            self.uploading.set(script, false);
        }
        // A reply proves that the command was written, even if the driver has not reported that yet.
        self.accepted = self.accepted.max(self.answered);
        self.progress = now;
        self.suspect_deadline = None;
        Some(Matched { route: slot.route, script: slot.script, names: slot.names, fits: slot.expect.fits(reply) })
    }

    /// Like [`pop`](Self::pop), but keeps the slot. Only a mutant uses this.
    pub(crate) fn peek(&mut self, reply: &Reply, now: Mono) -> Option<Matched> {
        let slot = self.slots.front()?;
        self.progress = now;
        Some(Matched {
            route: slot.route,
            script: slot.script.clone(),
            names: slot.names,
            fits: slot.expect.fits(reply),
        })
    }

    /// Removes the slots of a route. Only a mutant uses this.
    pub(crate) fn forget_route(&mut self, route: Route) {
        self.slots.retain(|slot| slot.route != route);
    }

    /// Checks that the count of written commands lies between the counts of answered and emitted commands.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn audit(&self) -> Result<(), String> {
        let (answered, accepted) = (crate::audit::size(self.answered), crate::audit::size(self.accepted));
        crate::audit::within("slots", "answered, of those accepted", answered, accepted)?;
        crate::audit::within("slots", "accepted, of those sent", accepted, answered + self.slots.len())
    }

    /// Removes all unanswered commands, oldest first, each with whether it may have reached the server.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = (Route, bool)> + '_ {
        let sent = self.accepted.saturating_sub(self.answered);
        self.slots.drain(..).zip(0u64..).map(move |(slot, n)| (slot.route, n < sent))
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.slots.len()
    }

    /// Shortens the reply deadline to `until` if this connection has been waiting since before `dialled`, when another
    /// connection was dialled that has since been answered. Returns whether that is the case.
    ///
    /// Redis serves its clients in turn, so a slow server cannot explain the silence.
    pub(crate) fn suspect_dead(&mut self, dialled: Mono, until: Mono) -> bool {
        let silent = self.phase == Phase::Ready && !self.slots.is_empty() && self.progress < dialled;
        if silent && self.suspect_deadline.is_none() {
            self.suspect_deadline = Some(until);
        }
        silent
    }

    pub(crate) fn dialled(&self) -> Mono {
        self.dialled
    }

    pub(crate) fn stage(&self) -> DialStage {
        self.stage
    }

    #[cfg(feature = "std")]
    pub(crate) fn set_stage(&mut self, stage: DialStage, now: Mono) {
        if core::mem::replace(&mut self.stage, stage) == DialStage::Resolving {
            self.dialled = now;
        }
    }

    /// When the handshake or the next reply times out, or when an idle connection is due for a `PING`.
    pub(crate) fn deadline(&self, timing: &Timing) -> Mono {
        let usual = match (self.phase, self.slots.front()) {
            (Phase::Ready, None) => self.progress + timing.idle_ping,
            (Phase::Ready, Some(slot)) if slot.block_ms > 0 => {
                self.progress + Duration::from_millis(u64::from(slot.block_ms)) + timing.block_margin
            }
            (Phase::Ready, Some(_)) | (Phase::ExpectProof, _) => self.progress + timing.response,
            (Phase::ExpectConnect, _) if self.stage == DialStage::Resolving => self.dialled + LOOKUP_TIMEOUT,
            (Phase::ExpectConnect | Phase::ExpectHello | Phase::ExpectAdmission | Phase::ExpectFacts, _) => {
                self.dialled + timing.connect
            }
        };
        self.suspect_deadline.map_or(usual, |suspect_deadline| suspect_deadline.min(usual))
    }

    /// When the current silence began. The time for which a read is allowed to block does not count.
    pub(crate) fn silent_since(&self) -> Mono {
        match (self.phase, self.slots.front()) {
            (Phase::Ready, Some(slot)) => self.progress + Duration::from_millis(u64::from(slot.block_ms)),
            (Phase::Ready, None) => self.progress,
            _ => self.dialled,
        }
    }

    /// Frees the queue's buffer if it is empty. A process may have thousands of connections, most of them idle.
    pub(crate) fn shrink_if_idle(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
        }
    }

    /// Moves to the next phase.
    pub(crate) fn enter(&mut self, phase: Phase, now: Mono) {
        self.phase = phase;
        if phase == Phase::Ready {
            self.progress = now;
        }
    }
}

/// The reply types that a command can return, apart from errors. Any other type means that replies and commands are out
/// of step, so all later replies would go to the wrong commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expect {
    Any,
    Int,
    Line,
    Bulk,
    BulkOrNil,
    Tree,
    TreeOrNil,
}

impl Expect {
    fn of(command: &Command) -> Self {
        match command {
            Command::Hello(_) | Command::Time | Command::Consumers(..) => Self::Tree,
            Command::Auth(_) | Command::SetName(_) | Command::Ping => Self::Line,
            Command::ClientId | Command::Unblock(_) | Command::Kill(_) | Command::Ack(_) => Self::Int,
            Command::Info | Command::Add(_) => Self::Bulk,
            Command::ReadGroup(_) | Command::Read(_) => Self::TreeOrNil,
            Command::List(OnList::Push(..) | OnList::Delete(_)) => Self::Int,
            Command::List(OnList::Pop { .. } | OnList::Left { .. } | OnList::LeftMany(..)) => Self::TreeOrNil,
            Command::List(OnList::Take { .. } | OnList::TakeLeft { .. }) => Self::BulkOrNil,
            Command::Eval(eval, _) => match eval.script {
                Script::CallAnswer
                | Script::CallAsk
                | Script::CallRecover
                | Script::Cancel
                | Script::Note
                | Script::Release
                | Script::Leave
                | Script::ListBack
                | Script::Reap
                | Script::Rejoin => Self::Int,
                _ => Self::Tree,
            },
            Command::NameStore(_) | Command::ReadStore | Command::Raw(_) => Self::Any,
        }
    }

    fn fits(self, reply: &Reply) -> bool {
        match (self, reply) {
            (Self::Any, _)
            | (_, Reply::Error(_))
            | (Self::Int, Reply::Int(_))
            | (Self::Line, Reply::Status(_))
            | (Self::Bulk | Self::BulkOrNil, Reply::Bulk(_))
            | (Self::Tree | Self::TreeOrNil, Reply::Tree(_))
            | (Self::BulkOrNil | Self::TreeOrNil, Reply::Nil) => true,
            (Self::Int | Self::Line | Self::Bulk | Self::BulkOrNil | Self::Tree | Self::TreeOrNil, _) => false,
        }
    }
}

/// Parses an `INFO` reply into `facts`.
pub(crate) fn read_info(info: &str, facts: &mut Facts) {
    let mut limited = false;
    let mut policy = "";
    for (name, value) in Info::new(info).fields() {
        match name {
            "run_id" => facts.run_id = value.into(),
            // Valkey reports the Redis version it is compatible with under this name.
            "redis_version" => facts.version = value.into(),
            "role" => facts.replica = value == "slave",
            "master_host" => facts.primary.0 = value.into(),
            "master_port" => facts.primary.1 = value.parse().unwrap_or(0),
            "master_link_status" => facts.is_connected_to_primary = value == "up",
            "loading" => facts.loading = value == "1",
            "cluster_enabled" => facts.cluster = value == "1",
            "uptime_in_seconds" => facts.uptime_s = value.parse().unwrap_or(0),
            "aof_enabled" => facts.aof_enabled = value == "1",
            "rdb_last_save_time" => facts.saved_s = value.parse().ok(),
            "maxmemory" => limited = value != "0",
            "maxmemory_policy" => policy = value,
            _ => {}
        }
    }
    facts.lineage = Lineage::parse(info);
    facts.evicts = (limited && policy != "noeviction" && !policy.is_empty()).then(|| policy.into());
}

/// Returns warnings, with remedies, about settings that can lose messages: eviction and missing persistence.
pub(crate) fn risks(facts: &Facts) -> [Option<String>; 2] {
    let evicts = facts.evicts.as_ref().map(|policy| {
        alloc::format!(
            "maxmemory-policy is {policy}: under memory pressure the server deletes whole streams; set noeviction"
        )
    });
    // The start time is only accurate to a second, so allow a margin.
    let saved = |saved_s: i64| saved_s.saturating_mul(1_000) > facts.started_ms.saturating_add(2_000);
    let forgets = !facts.aof_enabled && facts.saved_s.is_some_and(|at| !saved(at));
    let forgets = forgets.then(|| {
        "the server has no append-only file and has written no snapshot since it started: a crash loses every message \
         sent since then; set appendonly yes"
            .into()
    });
    [evicts, forgets]
}

const CLUSTER_MODE: &str = "the server runs in cluster mode, which is not supported; set cluster-enabled no";

/// Why a server cannot be used in the `mode` that its `HELLO` reply reports.
pub(crate) fn unsupported_mode(mode: &str) -> Option<&'static str> {
    match mode {
        "cluster" => Some(CLUSTER_MODE),
        "sentinel" => Some("the server is a Sentinel, which stores no messages; use the address of the primary"),
        _ => None,
    }
}

/// Describes the server if it is a replica.
pub(crate) fn as_replica(facts: &Facts) -> Option<Replica> {
    let (host, port) = facts.replica.then_some(&facts.primary)?;
    let primary = if host.contains(':') { alloc::format!("[{host}]:{port}") } else { alloc::format!("{host}:{port}") };
    Some(Replica::new(facts.store.clone(), primary.parse().ok(), facts.is_connected_to_primary))
}

/// Why a server that completed the handshake still cannot be used, if there is a reason.
pub(crate) fn unusable_reason(facts: &Facts) -> Option<Unready> {
    let no = |reason, detail: String| Some(Unready { reason, detail });
    if facts.cluster {
        return no(UnreadyReason::NotRedis, CLUSTER_MODE.into());
    }
    if let Some(replica) = as_replica(facts) {
        return no(UnreadyReason::Replica, replica.describe());
    }
    if facts.loading {
        return no(UnreadyReason::Loading, "the server is loading its data".into());
    }
    // Clients that connect later would write a store id that this one does not know, and place keys differently.
    if facts.lacks_replicas && facts.store.is_empty() {
        return no(UnreadyReason::Refusing, "the server has fewer replicas than min-replicas-to-write".into());
    }
    let mut parts = facts.version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    let version = (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
    if !facts.version.is_empty() && version < (6, 2) {
        let detail = alloc::format!("the server is version {}; 6.2 or later is needed", facts.version);
        return no(UnreadyReason::NotRedis, detail);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effect::Own;
    use crate::id::{ConnId, Id};
    use crate::reply::Short;
    use crate::timers::Timers;
    use alloc::vec::Vec;

    fn conn() -> Conn {
        let timer = Timers::<ConnId>::new().register(ConnId::from_parts(0, 0));
        let mut conn = Conn::new(BrokerId::from_parts(0, 0), Role::Command, timer, Mono(0));
        conn.enter(Phase::Ready, Mono(0));
        conn
    }

    fn pong() -> Reply {
        Reply::Status(Short::new(b"PONG"))
    }

    #[test]
    fn commands_beyond_the_watermark_count_as_unsent() {
        let mut conn = conn();
        for _ in 0..4 {
            conn.push(&Command::Ping, None, Route::Announcer, Mono(1));
        }
        conn.accept(2, &Timing::default(), Mono(0));
        assert!(conn.pop(&pong(), Mono(2)).is_some());
        let left: Vec<_> = conn.drain().map(|(_, sent)| sent).collect();
        assert_eq!(left, [true, false, false]);
    }

    #[test]
    fn the_watermark_never_passes_the_emitted_commands() {
        let mut conn = conn();
        conn.push(&Command::Ping, None, Route::Announcer, Mono(1));
        conn.accept(u64::MAX, &Timing::default(), Mono(0));
        conn.push(&Command::Ping, None, Route::Announcer, Mono(1));
        assert_eq!(conn.drain().map(|(_, sent)| sent).collect::<Vec<_>>(), [true, false]);
    }

    #[test]
    fn replies_match_commands_in_order() {
        let mut conn = conn();
        conn.push(&Command::Ping, None, Route::Announcer, Mono(1));
        conn.push(&Command::Ping, None, Route::Own(Own::Ping), Mono(1));
        assert_eq!(conn.pop(&pong(), Mono(2)).map(|m| m.route), Some(Route::Announcer));
        assert_eq!(conn.pop(&pong(), Mono(2)).map(|m| m.route), Some(Route::Own(Own::Ping)));
        assert!(conn.pop(&pong(), Mono(2)).is_none());
    }

    #[test]
    fn answers_during_the_handshake_do_not_extend_its_deadline() {
        let timer = Timers::<ConnId>::new().register(ConnId::from_parts(0, 0));
        let mut conn = Conn::new(BrokerId::from_parts(0, 0), Role::Command, timer, Mono(0));
        conn.enter(Phase::ExpectHello, Mono(1));
        conn.push(&Command::Ping, None, Route::Own(Own::Ping), Mono(1));
        assert!(conn.pop(&pong(), Mono(1_900_000)).is_some());
        assert_eq!(conn.deadline(&Timing::default()), Mono(2_000_000));
    }

    #[test]
    fn a_reply_on_another_connection_makes_only_older_commands_suspect() {
        let timing = Timing::default();
        let mut conn = conn();
        assert!(!conn.suspect_dead(Mono(5), Mono(10)), "nothing was asked");
        conn.push(&Command::Ping, None, Route::Announcer, Mono(7));
        assert!(!conn.suspect_dead(Mono(7), Mono(10)), "it was asked no earlier");
        assert_eq!(conn.deadline(&timing), Mono(7) + timing.response);
        assert!(conn.suspect_dead(Mono(8), Mono(10)));
        assert!(conn.suspect_dead(Mono(9), Mono(20)), "and more of it does not put the end off");
        assert_eq!(conn.deadline(&timing), Mono(10));
        assert!(conn.pop(&pong(), Mono(9)).is_some());
        assert_eq!(conn.deadline(&timing), Mono(9) + timing.idle_ping, "an answer dispels it");
    }

    #[test]
    fn a_reply_of_the_wrong_type_is_flagged() {
        let mut conn = conn();
        conn.push(&Command::ClientId, None, Route::Announcer, Mono(1));
        assert!(!conn.pop(&pong(), Mono(2)).unwrap().fits);
    }

    #[test]
    fn eviction_and_no_persistence_are_risks_only_if_info_reports_them() {
        let flagged = |info: &str| {
            let mut facts = Facts { started_ms: 1_000_500, ..Facts::default() };
            read_info(info, &mut facts);
            risks(&facts).map(|risk| risk.is_some())
        };
        assert_eq!(flagged("aof_enabled:0\r\nrdb_last_save_time:1001"), [false, true]);
        assert_eq!(flagged("aof_enabled:0\r\nrdb_last_save_time:1300"), [false, false], "snapshots");
        assert_eq!(flagged("aof_enabled:1\r\nrdb_last_save_time:1001"), [false, false]);
        assert_eq!(flagged("maxmemory:5\r\nmaxmemory_policy:volatile-lru"), [true, false]);
        assert_eq!(flagged(""), [false, false]);
    }

    #[test]
    fn info_fields_are_parsed_by_name() {
        let mut facts = Facts::default();
        read_info(
            "# Server\r\nredis_version:7.0.15\r\nrun_id:abc\r\nrole:slave\r\nloading:0\r\nmaxmemory:100\r\nmaxmemory_policy:allkeys-lru\r\n",
            &mut facts,
        );
        assert_eq!((&*facts.run_id, facts.version.as_str()), ("abc", "7.0.15"));
        assert_eq!(facts.evicts.as_deref(), Some("allkeys-lru"));
        assert_eq!(unusable_reason(&facts).unwrap().reason, UnreadyReason::Replica);
        let old = Facts { version: "6.0.16".into(), ..Facts::default() };
        assert!(unusable_reason(&old).unwrap().detail.contains("6.2"));
        assert_eq!(unusable_reason(&Facts::default()), None);
    }
}

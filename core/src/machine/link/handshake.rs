//! The connection handshake.
//!
//! The first round trip is `HELLO 3 [AUTH …] SETNAME …`. If the server does not support it, the connection uses RESP2
//! with `AUTH` and `CLIENT SETNAME`. `SELECT` follows if the broker has a database number, and then the [`admission`].
//! The last round trip reads the client id, `INFO` and the store id, checks the [`capability`] to run scripts, and reads
//! the server's time. It ends with `PING`, because `HELLO` succeeds even while a server is loading.

use alloc::string::{String, ToString};

use super::clock::{ServerClock, time_ms};
use super::conn::{Phase, Role, as_replica, read_info, unsupported_mode, unusable_reason};
use super::{Links, State, admission, capability};
use crate::command::Command;
use crate::diagnostic::remedy;
use crate::effect::{Cx, Effect, Own, Route};
use crate::id::ConnId;
use crate::output::UnreadyReason;
use crate::reply::{ErrorClass, ErrorReply, Reply, View};
use crate::text::unquoted;

/// Replaces the server's reply, which is a page long.
const PROTECTED_MODE: &str = "DENIED: the server is in protected mode, and accepts connections only from its own host";

impl Links {
    /// Handles the reply to a command that the connection layer sent for its own purposes.
    pub(super) fn on_own(&mut self, id: ConnId, own: Own, reply: &Reply, cx: &mut Cx<'_>) {
        match own {
            Own::Hello => self.on_hello(id, reply, cx),
            Own::Auth => {
                if let Reply::Error(error) = reply {
                    self.on_login_refused(id, error.class(), error.text(), cx);
                }
            }
            Own::Renewal => self.on_login_renewed(id, reply, cx),
            // The server is usable even if it refuses the client name.
            Own::SetName => self.select_database(id, cx),
            Own::Select => self.on_selected(id, reply, cx),
            Own::ClientId => self.on_client_id(id, reply, cx),
            Own::Unblock(reader) => {
                self.on_unblocked(id, reader, reply, cx);
                if let Reply::Error(error) = reply {
                    self.on_refusal(id, error.class(), error.text().to_string(), cx);
                }
            }
            Own::Kill => self.on_killed(id),
            Own::Info => {
                self.on_info(id, reply, cx);
                self.on_reader_facts(id, cx);
            }
            Own::NameStore => self.on_store_named(id, reply),
            Own::ProbeWritten => self.on_probe_written(id, reply, cx),
            Own::ReaderStore => self.on_reader_store(id, reply, cx),
            Own::Verify(reader) => self.on_verified(reader, reply, cx),
            Own::Poll => self.on_poll(id, reply, cx),
            Own::Store => {
                if let (Some(conn), Some(store)) = (self.conns.get_mut(id), reply.view().as_str()) {
                    conn.facts.get_or_insert_default().store = store.into();
                }
            }
            Own::Capability => self.on_capability(id, reply, cx),
            Own::Time => self.on_time(id, reply, cx),
            Own::Clock => self.on_clock(id, reply, cx.now.mono),
            Own::Ping => self.on_pong(id, reply, cx),
            Own::Identity => self.on_identity(id, reply, cx),
            Own::Visit => self.on_visit_reply(id, reply, cx),
            Own::Lineage => self.on_lineage(id, reply, cx),
            Own::StoreAgain => self.on_store_again(id, reply, cx),
            Own::SameStore => self.on_same_store(id, reply, cx),
            Own::StoreCheck => self.on_store_checked(id, reply, cx),
        }
    }

    fn on_hello(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Reply::Error(error) = reply else {
            // Checked here because the next round trip writes the store id.
            if let Some(detail) = reply.view().value_of(b"mode").and_then(View::as_str).and_then(unsupported_mode) {
                return self.fail(id, UnreadyReason::NotRedis, detail, cx);
            }
            self.conns.get_mut(id).into_iter().for_each(|conn| conn.pushes = true);
            self.on_login_accepted(id);
            return self.select_database(id, cx);
        };
        match error.class() {
            ErrorClass::UnknownCommand | ErrorClass::NoProto => {
                if let Some(credentials) = self.credentials(id) {
                    self.emit(id, Command::Auth(credentials), Route::Own(Own::Auth), cx);
                }
                let name = self.name_of(id);
                self.emit(id, Command::SetName(name), Route::Own(Own::SetName), cx);
            }
            ErrorClass::WrongPass if self.fall_back(id, cx) => {}
            _ if remedy::is_maxclients(error.text()) => self.fail(id, UnreadyReason::Closed, error.text(), cx),
            _ if remedy::is_protected_mode(error.text()) => self.fail(id, UnreadyReason::Auth, PROTECTED_MODE, cx),
            class => self.on_login_refused(id, class, error.text(), cx),
        }
    }

    /// Points out white space or quotes around a rejected password. They are not removed, because they may belong to it.
    fn on_login_refused(&mut self, id: ConnId, class: ErrorClass, error: &str, cx: &mut Cx<'_>) {
        let note = match self.credentials(id).filter(|_| class == ErrorClass::WrongPass) {
            Some(login) if login.password.is_empty() => " (the password is empty)",
            Some(login) if login.password.trim() != login.password => " (the password starts or ends with white space)",
            Some(login) if unquoted(&login.password) != login.password => {
                " (the password includes the quotes around it)"
            }
            _ => "",
        };
        self.fail(id, refusal_reason(class), &[without_arguments(error), note].concat(), cx);
    }

    /// `SELECT` has a round trip of its own: if it failed, pipelined commands would write to database 0.
    fn select_database(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        if conn.role == Role::Visit {
            return self.on_visit_login(id, cx);
        }
        conn.enter(Phase::ExpectFacts, cx.now.mono);
        let broker = conn.broker;
        match self.database(broker) {
            0 => self.on_logged_in(id, cx),
            database => {
                let select = Command::Raw(["SELECT".into(), database.to_string().into()].into());
                self.emit(id, select, Route::Own(Own::Select), cx);
            }
        }
    }

    fn on_selected(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Reply::Error(error) = reply else { return self.on_logged_in(id, cx) };
        let database = self.conns.get(id).map_or(0, |conn| self.database(conn.broker));
        let detail = alloc::format!("cannot select database {database}: {error}");
        self.fail(id, refusal_reason(error.class()), &detail, cx);
    }

    fn on_logged_in(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id).filter(|conn| conn.role == Role::Command) else {
            return self.ask_facts(id, cx);
        };
        conn.enter(Phase::ExpectAdmission, cx.now.mono);
        cx.effect(Effect::LoggedIn(conn.broker));
    }

    /// Sends the last round trip of the handshake. A read connection needs only its client id and the run id.
    pub(super) fn ask_facts(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(role) = self.conns.get(id).map(|conn| conn.role) else { return };
        self.emit(id, Command::ClientId, Route::Own(Own::ClientId), cx);
        self.emit(id, Command::Info, Route::Own(Own::Info), cx);
        if role == Role::Command {
            let random = self.random_store_id();
            self.emit(id, capability::check(&random), Route::Own(Own::Capability), cx);
            // This names the store if scripts are forbidden, and its refusal shows why a server accepts no writes.
            self.emit(id, Command::NameStore(random.into()), Route::Own(Own::NameStore), cx);
            self.emit(id, Command::ReadStore, Route::Own(Own::Store), cx);
            // The replies arrive together, so a slow command after `TIME` would set the known clock back.
            self.emit(id, Command::Time, Route::Own(Own::Time), cx);
            self.emit(id, Command::Ping, Route::Own(Own::Ping), cx);
        }
    }

    fn on_client_id(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        conn.client = reply.view().as_int();
        // Without a client id, blocked reads cannot be woken and end at their timeout.
        if let (Role::Reader(_), Reply::Error(error)) = (conn.role, reply)
            && !is_unavailable(error.class())
        {
            self.fail(id, refusal_reason(error.class()), error.text(), cx);
        }
    }

    fn on_info(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        match reply {
            Reply::Error(error) => match error.class() {
                // Without `INFO`, restarts cannot be detected by run id. Everything else works.
                class if is_unavailable(class) => {}
                class => self.fail(id, refusal_reason(class), error.text(), cx),
            },
            other => {
                if let (Some(conn), Some(info)) = (self.conns.get_mut(id), other.view().as_str()) {
                    read_info(info, conn.facts.get_or_insert_default());
                }
            }
        }
    }

    fn on_store_named(&mut self, id: ConnId, reply: &Reply) {
        let Some(facts) = self.conns.get_mut(id).map(|conn| conn.facts.get_or_insert_default()) else { return };
        let refusal = reply.error().map(ErrorReply::class);
        // Where `INFO` is forbidden, this is the only sign of a replica.
        facts.replica |= matches!(refusal, Some(ErrorClass::ReadOnly | ErrorClass::MasterDown));
        facts.lacks_replicas = refusal == Some(ErrorClass::NoReplicas);
        facts.is_newly_named |= matches!(reply, Reply::Status(_));
    }

    fn on_time(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        if let Some(server_ms) = time_ms(reply) {
            let local_ms = i64::try_from(cx.now.mono.0 / 1_000).unwrap_or(i64::MAX);
            let facts = conn.facts.get_or_insert_default();
            facts.clock_offset_ms = server_ms.saturating_sub(local_ms);
            facts.started_ms = server_ms.saturating_sub(facts.uptime_s.saturating_mul(1_000));
        }
    }

    /// Handles the reply to `PING`, which completes the handshake, proves liveness or ends a period of refusals.
    fn on_pong(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        conn.shrink_if_idle();
        let (broker, phase) = (conn.broker, conn.phase);
        let is_replica = conn.facts.as_ref().is_some_and(|facts| facts.replica);
        let refused = if let Reply::Error(error) = reply { Some(error) } else { None };
        match (phase, refused) {
            (Phase::Ready, None) => self.end_refusal(broker, cx),
            (Phase::Ready, Some(error)) => self.on_refusal(id, error.class(), error.text().to_string(), cx),
            // A replica may answer `MASTERDOWN` or `LOADING`, and is still only a replica.
            (_, Some(error)) if !is_replica => self.fail(id, refusal_reason(error.class()), error.text(), cx),
            _ => self.finish(id, cx),
        }
    }

    /// Handles the reply to the write that polls a refusing server. `OOM` counts as recovery here, because full memory
    /// is detected and tracked through sends.
    fn on_poll(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        match reply {
            Reply::Error(error) if !matches!(error.class(), ErrorClass::Oom | ErrorClass::NoPerm) => {
                self.on_refusal(id, error.class(), error.text().to_string(), cx);
            }
            _ => self.end_refusal(broker, cx),
        }
    }

    /// Completes the handshake: closes the command connection if the server is unusable.
    fn finish(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        let facts = conn.facts.take().map(|facts| *facts).unwrap_or_default();
        let broker = conn.broker;
        if self.accepts_replicas {
            conn.enter(Phase::Ready, cx.now.mono);
            conn.facts = Some(facts.into());
            return self.make_ready(id, cx);
        }
        if let Some(replica) = as_replica(&facts) {
            self.on_replica(broker, replica, cx);
        }
        match unusable_reason(&facts) {
            Some(why) => self.fail(id, why.reason, &why.detail, cx),
            None => self.on_primary(id, broker, facts, cx),
        }
    }

    /// Marks the command connection of a primary as ready.
    pub(super) fn make_ready(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        let facts = conn.facts.take().map(|facts| *facts).unwrap_or_default();
        let broker = conn.broker;
        let Some(link) = self.links.get_mut(broker) else { return };
        if link.facts.run_id != facts.run_id || facts.run_id.is_empty() {
            link.loaded = super::Scripts::default();
        }
        if let Some(warning) = admission::store_replaced(&link.endpoint, &link.facts.store, &facts.store) {
            cx.report(warning);
        }
        link.admission.on_ready(cx.now.mono);
        link.clock = ServerClock::new(facts.clock_offset_ms);
        link.facts = facts;
        link.state = State::Ready;
        link.allows_unblock = None;
        link.backoff.on_ready(cx.now.mono);
        cx.timers.disarm(link.timer);
        self.kill_abandoned(id, cx);
        self.start_keepalive(id, broker, cx);
        self.renew_login(id, cx);
        self.close_stale_readers(broker, cx);
        cx.effect(Effect::Ready(broker));
        self.resume_readers(broker, cx);
        self.warn_risky(broker, cx);
    }

    fn end_refusal(&mut self, broker: crate::id::BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker) else { return };
        if link.state == State::Refusing {
            link.state = State::Ready;
            link.wait(None, cx);
            cx.effect(Effect::Ready(broker));
        }
    }

    fn on_identity(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        let Some(link) = self.links.get(broker) else { return };
        if let Reply::Error(error) = reply {
            // `INFO` will never be available. The reply came on the existing connection, so the process is the same.
            if is_unavailable(error.class()) {
                self.identity_answer(broker, true, cx);
            }
            // Other errors, such as `BUSY` during a script, are inconclusive. Wait for the deadline.
            return;
        }
        let mut facts = super::conn::Facts::default();
        if let Some(info) = reply.view().as_str() {
            read_info(info, &mut facts);
        }
        let same = facts.run_id == link.facts.run_id;
        self.identity_answer(broker, same, cx);
    }
}

/// Strips the arguments that a server quotes in an unknown-command error, because they may include the password.
pub(super) fn without_arguments(error: &str) -> &str {
    error.split_once(", with args beginning with").map_or(error, |(start, _)| start)
}

/// Whether the operator has forbidden, renamed or removed the command.
pub(super) fn is_unavailable(class: ErrorClass) -> bool {
    matches!(class, ErrorClass::NoPerm | ErrorClass::UnknownCommand)
}

/// Maps an error during the handshake to the reason why the server is not ready.
pub(super) fn refusal_reason(class: ErrorClass) -> UnreadyReason {
    match class {
        ErrorClass::NoAuth | ErrorClass::WrongPass | ErrorClass::NoPerm => UnreadyReason::Auth,
        ErrorClass::Loading => UnreadyReason::Loading,
        ErrorClass::ReadOnly | ErrorClass::MasterDown => UnreadyReason::Replica,
        ErrorClass::Misconf | ErrorClass::NoReplicas | ErrorClass::Busy => UnreadyReason::Refusing,
        ErrorClass::Oom
        | ErrorClass::NoScript
        | ErrorClass::NoGroup
        | ErrorClass::WrongType
        | ErrorClass::BusyGroup
        | ErrorClass::Unblocked
        | ErrorClass::ExecAbort
        | ErrorClass::NoProto
        | ErrorClass::UnknownCommand
        | ErrorClass::Other => UnreadyReason::NotRedis,
    }
}

/// Returns the client name that identifies this process in `CLIENT LIST`.
pub(crate) fn client_name(service: &str, incarnation: u64) -> String {
    alloc::format!("flota.{service}.{incarnation:016x}")
}

//! Verifies that a read connection reaches the same server process as its broker's command connection.
//!
//! Entry ids and client ids are only meaningful on one server. Behind a load balancer, an unverified consumer would read
//! on one server and acknowledge unrelated entries on another. Equal run ids are the proof; without `INFO`, a [`Probe`] is.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::backoff::Backoff;
use super::conn::{Phase, Role};
use super::handshake::refusal_reason;
use super::{Links, State};
use crate::command::Command;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Effect, Own, Route, is_same_process};
use crate::id::{BrokerId, ConnId, Id};
use crate::output::UnreadyReason;
use crate::reply::{ErrorClass, ErrorReply, Reply};
use crate::session::Probe;

/// Consecutive mismatches that are redialled without backoff. After that the command connection is replaced, because the
/// address probably no longer leads to its server.
const MISMATCHES: u32 = 16;
/// The longest remaining backoff of a read connection once the command connection is ready.
const REDIAL_WITHIN: Duration = Duration::from_millis(500);

const MISMATCH: &str = "a read connection reached a different server than the command connection";

impl Links {
    /// Starts verifying a read connection that has reported its client id and, if permitted, its run id.
    pub(super) fn on_reader_facts(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id).filter(|conn| conn.role != Role::Command) else { return };
        conn.run = conn.facts.take().map(|facts| facts.run_id).unwrap_or_default();
        conn.enter(Phase::ExpectProof, cx.now.mono);
        cx.timers.disarm(conn.timer);
        let (broker, dialled) = (conn.broker, conn.dialled());
        self.suspect_command_conn(broker, dialled, cx);
        self.verify(id, cx);
    }

    /// Closes the read connections that are not known to reach the same server as a new command connection.
    pub(super) fn close_stale_readers(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        for id in self.readers_in(broker, Phase::Ready) {
            if !self.has_same_run_id(id) {
                self.fail(id, UnreadyReason::Closed, "the command connection may reach a different server now", cx);
            }
        }
    }

    /// Resumes the read connections that wait for verification or a redial, once a new command connection is ready.
    pub(super) fn resume_readers(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        for id in self.readers_in(broker, Phase::ExpectProof) {
            if self.conns.get(id).is_some_and(|conn| conn.unanswered() == 0) {
                self.verify(id, cx);
            }
        }
        let Some(link) = self.links.get(broker) else { return };
        for reader in link.readers.iter().filter(|reader| reader.conn.is_none()) {
            if !cx.mutant(crate::mutant::Mutant::ReaderNotRedialled) {
                cx.timers.arm_no_later(reader.timer, cx.now.mono + REDIAL_WITHIN);
            }
        }
    }

    fn verify(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        if self.has_same_run_id(id) {
            return self.accept(id, cx);
        }
        let Some(conn) = self.conns.get(id) else { return };
        let Some(link) = self.links.get(conn.broker).filter(|link| link.state != State::Down) else { return };
        if conn.run.is_empty() || link.facts.run_id.is_empty() {
            self.emit(id, self.probe(id).write(), Route::Own(Own::ProbeWritten), cx);
        } else {
            // The server may just have restarted. It is a mismatch only if the command connection is still alive.
            self.ask_command_connection(id, Command::Ping, cx);
        }
    }

    pub(super) fn on_probe_written(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        match reply {
            // For a read-only user, the store id is the only evidence.
            Reply::Error(error) if is_denied(error) => {
                self.emit(id, Command::ReadStore, Route::Own(Own::ReaderStore), cx);
            }
            Reply::Error(error) => self.fail(id, refusal_reason(error.class()), error.text(), cx),
            _ => self.ask_command_connection(id, self.probe(id).find(), cx),
        }
    }

    pub(super) fn on_reader_store(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(link) = self.conns.get(id).and_then(|conn| self.links.get(conn.broker)) else { return };
        let store = if let Reply::Bulk(_) = reply { reply.view().as_str() } else { None };
        if link.facts.store.is_empty() || store == Some(&link.facts.store) {
            self.accept(id, cx);
        } else {
            self.ask_command_connection(id, Command::Ping, cx);
        }
    }

    /// Sends a verification command on the command connection. If that is down, verification restarts when it is ready.
    fn ask_command_connection(&mut self, id: ConnId, command: Command, cx: &mut Cx<'_>) {
        let link = self.conns.get(id).and_then(|conn| self.links.get(conn.broker));
        if let Some(conn) = link.filter(|link| link.state != State::Down).and_then(|link| link.command) {
            self.emit(conn, command, Route::Own(Own::Verify(id)), cx);
        }
    }

    /// Handles the command connection's reply to the verification of read connection `id`.
    pub(super) fn on_verified(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        if !self.conns.contains(id) {
            return;
        }
        match reply {
            Reply::Int(1) => self.accept(id, cx),
            Reply::Error(error) => self.fail(id, refusal_reason(error.class()), error.text(), cx),
            _ => self.reject(id, cx),
        }
    }

    fn accept(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        let (Role::Reader(sub), broker, pushes) = (conn.role, conn.broker, conn.pushes) else { return };
        conn.enter(Phase::Ready, cx.now.mono);
        cx.timers.disarm(conn.timer);
        if let Some(reader) = self.reader_mut(broker, sub) {
            reader.ready = true;
            reader.mismatches = 0;
            reader.backoff.on_ready(cx.now.mono);
            cx.effect(Effect::ReaderReady { sub, broker, pushes });
        }
        self.kill_abandoned(id, cx);
        self.start_keepalive(id, broker, cx);
        self.renew_login(id, cx);
    }

    fn reject(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some((Role::Reader(sub), broker)) = self.conns.get(id).map(|conn| (conn.role, conn.broker)) else { return };
        let Some(reader) = self.reader_mut(broker, sub) else { return };
        reader.mismatches = reader.mismatches.saturating_add(1);
        if reader.mismatches <= MISMATCHES {
            reader.backoff = Backoff::default();
        }
        let gives_up = reader.mismatches.is_multiple_of(MISMATCHES);
        self.fail(id, UnreadyReason::Closed, MISMATCH, cx);
        let Some(link) = self.links.get_mut(broker) else { return };
        if !core::mem::replace(&mut link.mismatch_reported, true) {
            let message = format!("{MISMATCH}; only one of the servers behind this address is read");
            let remedy =
                "configure each server's own address, or a DNS name that lists them all, instead of a load balancer";
            cx.report(
                Diagnostic::warning("server_mismatch", message).with_broker(link.endpoint.clone()).with_remedy(remedy),
            );
        }
        if let Some(command) = link.command.filter(|_| gives_up) {
            self.fail(command, UnreadyReason::Closed, "new connections reach a different server", cx);
        }
    }

    fn has_same_run_id(&self, id: ConnId) -> bool {
        let Some(conn) = self.conns.get(id) else { return false };
        self.links.get(conn.broker).is_some_and(|link| is_same_process(&conn.run, &link.facts.run_id))
    }

    fn readers_in(&self, broker: BrokerId, phase: Phase) -> Vec<ConnId> {
        let readers = self.links.get(broker).into_iter().flat_map(|link| &link.readers);
        let is_in_phase = |id: &ConnId| self.conns.get(*id).is_some_and(|conn| conn.phase == phase);
        readers.filter_map(|reader| reader.conn).filter(is_in_phase).collect()
    }

    fn probe(&self, id: ConnId) -> Probe {
        Probe::new(&self.client_name, format_args!("{}.{}", id.index(), id.generation()))
    }
}

/// Whether an ACL refused a script or a command inside it. The second is a plain `ERR` whose wording varies by version.
fn is_denied(error: &ErrorReply) -> bool {
    error.class() == ErrorClass::NoPerm
        || ["user executing the script", "ACL failure"].iter().any(|text| error.text().contains(text))
}

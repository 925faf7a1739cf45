//! Handles the replies and the connection events of replicated sends.
//!
//! A `WAIT` confirms exactly the messages whose replies arrived before its own on the same connection. This also holds
//! for a script that was sent again after `NOSCRIPT`. When the connection is lost, its messages become ambiguous, so a
//! `WAIT` on the next connection cannot confirm them.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::{Pending, Producer, SessionId, State, Written};
use crate::effect::{Cx, ReplicatedTag, Route};
use crate::id::OpId;
use crate::machine::producer::outcome::{already_scheduled, is_oom, placed, status, unknown_endpoint};
use crate::mutant::Mutant;
use crate::op::{OpError, Outcome, Stored};
use crate::output::{Event, Warning};
use crate::reply::{ErrorClass, ErrorReply, Reply};
use crate::send::Policy;

impl Producer {
    pub(crate) fn on_session_ready(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        self.enter(id, State::Unchecked, cx);
    }

    /// Handles a lost connection or a failed dial. The unanswered commands have already been orphaned.
    pub(crate) fn on_session_lost(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        if !cx.mutant(Mutant::WaitOutlivesConnection) {
            self.orphan_written(id, cx);
        }
        self.enter(id, State::Down, cx);
    }

    /// Handles a command of a session that will get no reply.
    pub(crate) fn on_session_orphan(&mut self, id: SessionId, tag: ReplicatedTag, sent: bool, cx: &mut Cx<'_>) {
        let Some(session) = self.replication.sessions.get_mut(&id) else { return };
        match tag {
            ReplicatedTag::Message(op) => {
                session.unanswered = session.unanswered.saturating_sub(1);
                self.on_orphan(op, id.broker, sent, cx);
            }
            ReplicatedTag::Marker => {
                if let Some(written) = session.marking.pop_front() {
                    self.on_orphan(written.op, id.broker, true, cx);
                }
            }
            ReplicatedTag::Wait => session.is_waiting = false,
        }
    }

    /// Handles the reply to a message's `XADD` or scheduling script. Returns whether the primary stored the message.
    pub(crate) fn on_written(&mut self, id: SessionId, op: OpId, reply: Reply, cx: &mut Cx<'_>) -> bool {
        let Some(session) = self.replication.touch(id) else { return false };
        session.unanswered = session.unanswered.saturating_sub(1);
        let Some(Pending::Send(sending)) = self.ops.get(op) else { return false };
        let Some((entry, due)) = placed(&reply).filter(|_| !is_oom(&reply)) else {
            return self.on_reply(op, id.broker, reply, cx);
        };
        let stored = Stored { id: sending.id, broker: id.broker, partition: sending.partition, entry, due };
        let written = Written { op, stored, is_requeued: false };
        if due.is_none() || status(&reply) != Some("known") {
            session.written.push(written);
            if cx.mutant(Mutant::WaitSkipped) {
                self.confirm_written(id, cx);
            }
            return true;
        }
        // The script wrote nothing, because another connection has scheduled the message. `WAIT` covers that earlier
        // write only after a later one on this connection.
        session.marking.push_back(written);
        if sending.ambiguous.is_none() {
            cx.report(already_scheduled(stored.id).with_broker(self.at(id.broker)));
        }
        self.write_marker(id, Route::Replicated(id.replicas, ReplicatedTag::Marker), cx);
        true
    }

    /// Handles the reply to the marker write for a message that was already scheduled.
    pub(crate) fn on_marked(&mut self, id: SessionId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(session) = self.replication.touch(id) else { return };
        let Some(written) = session.marking.pop_front() else { return };
        match reply.error() {
            None => session.written.push(written),
            Some(error) if is_transient(error) => self.on_orphan(written.op, id.broker, true, cx),
            Some(_) => self.fail_unconfirmed(id, written.op, cx),
        }
    }

    /// Handles the reply to `WAIT`. Returns the number of replicas that confirmed, unless the reply is an error.
    pub(crate) fn on_waited(&mut self, id: SessionId, reply: &Reply, cx: &mut Cx<'_>) -> Option<u32> {
        self.replication.touch(id)?.is_waiting = false;
        if let Some(error) = reply.error() {
            self.on_wait_refused(id, error, cx);
            return None;
        }
        let confirmed = reply.view().as_int().and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
        if confirmed >= id.replicas || cx.mutant(Mutant::WaitCountIgnored) {
            self.confirm_written(id, cx);
            self.enter(id, State::Open, cx);
        } else {
            self.on_wait_timeout(id, cx);
            let state = if cx.mutant(Mutant::WaitTimeoutRewrites) { State::Open } else { State::Lacking };
            self.enter(id, state, cx);
        }
        Some(confirmed)
    }

    /// Treats the stored and unconfirmed messages of a session like messages whose reply was lost.
    pub(super) fn orphan_written(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        for written in self.take_written(id).into_iter().filter(|written| !written.is_requeued) {
            self.on_orphan(written.op, id.broker, true, cx);
        }
    }

    fn confirm_written(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        for Written { op, stored, is_requeued } in self.take_written(id) {
            if self.ops.contains(op) {
                if is_requeued {
                    // The confirmation says nothing about the speed of the broker that has the message now.
                    self.unassign(op);
                }
                cx.stats.stored += 1;
                self.finish(op, Ok(Outcome::Stored(stored)), cx);
            }
        }
    }

    /// Applies the send policy to the messages of a `WAIT` that timed out. None is written to this broker again: the
    /// next `WAIT` covers those that have not failed.
    fn on_wait_timeout(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        let mut all = self.take_written(id);
        for written in all.iter_mut().filter(|written| !written.is_requeued) {
            let Some(Pending::Send(sending)) = self.ops.get(written.op) else { continue };
            if sending.policy == Policy::AtMostOnce || sending.deadline <= cx.now.mono {
                self.fail_unconfirmed(id, written.op, cx);
            } else if !sending.has_key() && !self.is_grace_over {
                self.unpin_name(written.op);
                written.is_requeued = true;
                self.on_orphan(written.op, id.broker, true, cx);
            }
        }
        all.retain(|written| self.ops.contains(written.op));
        if let Some(session) = self.replication.sessions.get_mut(&id) {
            session.written = all;
        }
    }

    /// Handles an error reply to `WAIT`. If the error is permanent, the session's messages fail. The next message checks
    /// again.
    fn on_wait_refused(&mut self, id: SessionId, error: &ErrorReply, cx: &mut Cx<'_>) {
        if is_transient(error) {
            self.orphan_written(id, cx);
            return self.enter(id, State::Lacking, cx);
        }
        let Some(session) = self.replication.sessions.get_mut(&id) else { return };
        session.state = State::Unchecked;
        if !core::mem::replace(&mut session.refusal_reported, true) {
            let broker = self.at(id.broker).unwrap_or_else(unknown_endpoint);
            let what = "to confirm replicated sends (WAIT)";
            cx.event(Event::Warning(Warning::Refused { broker, what, error: error.text().to_string() }.into()));
        }
        for written in self.take_written(id).into_iter().filter(|written| !written.is_requeued) {
            self.fail_unconfirmed(id, written.op, cx);
        }
        for (op, _) in self.take_queue(id) {
            self.on_refused(op, id.broker, error.clone(), cx);
        }
    }

    /// Changes a session's state. If it becomes or stops being blocked, its unwritten messages are placed again: they may
    /// go to another broker, and the topic's registration may have expired while they waited.
    fn enter(&mut self, id: SessionId, state: State, cx: &mut Cx<'_>) {
        let Some(session) = self.replication.touch(id) else { return };
        let was_blocked = session.is_blocked();
        session.state = state;
        session.refusal_reported &= state != State::Open;
        if session.is_blocked() != was_blocked {
            // This includes the messages that wait for a registration, which must not overtake the session's.
            self.unpark(id.broker, cx);
        }
    }

    fn fail_unconfirmed(&mut self, id: SessionId, op: OpId, cx: &mut Cx<'_>) {
        if self.ops.contains(op) {
            let at = self.at(id.broker).unwrap_or_else(unknown_endpoint);
            self.finish(op, Err(OpError::Ambiguous(at)), cx);
        }
    }

    fn take_written(&mut self, id: SessionId) -> Vec<Written> {
        self.replication.sessions.get_mut(&id).map(|session| core::mem::take(&mut session.written)).unwrap_or_default()
    }
}

/// Whether an error describes the server's current state, such as a failover, rather than its configuration.
fn is_transient(error: &ErrorReply) -> bool {
    error.class().is_transient_or_oom() || error.class() == ErrorClass::Unblocked || error.is_wait_on_replica()
}

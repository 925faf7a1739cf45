//! Emits the commands of replicated sends: the queued messages, then one `WAIT` for all that are not confirmed.
//!
//! Messages are written even while a `WAIT` is pending. The server runs them as soon as that `WAIT` returns, so it does
//! not sit idle for the round trip to the client.

use alloc::string::ToString;
use core::time::Duration;

use super::{Pending, Producer, SessionId, State};
use crate::command::Command;
use crate::effect::{Cx, Effect, ReplicatedTag, Route, Timer};
use crate::session::Probe;

/// The timeout of `WAIT`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a connection's first `WAIT`. It is short because the messages behind it could go to another broker.
const CHECK_TIMEOUT: Duration = Duration::from_millis(100);

impl Producer {
    /// Emits the commands of all sessions that have changed.
    pub(crate) fn flush_sessions(&mut self, cx: &mut Cx<'_>) {
        while let Some(id) = self.replication.dirty.pop() {
            let Some(session) = self.replication.sessions.get_mut(&id) else { continue };
            session.is_dirty = false;
            if session.state == State::Open {
                self.write_queue(id, cx);
            }
            self.write_wait(id, cx);
        }
    }

    /// Ends the pause of the sessions that repeat a `WAIT`.
    pub(crate) fn on_replication_timer(&mut self) {
        for (id, session) in &mut self.replication.sessions {
            if session.state == State::Lacking && !core::mem::replace(&mut session.is_dirty, true) {
                self.replication.dirty.push(*id);
            }
        }
    }

    /// Writes a short-lived key. `WAIT` waits for its connection's last write, so without one it would succeed at once,
    /// even if the replicas were frozen.
    pub(super) fn write_marker(&self, id: SessionId, route: Route, cx: &mut Cx<'_>) {
        let command = Probe::new(&self.replication.client_name, "replicas").write();
        cx.effect(Effect::ReaderCommand { sub: id.sub(), broker: id.broker, command, route });
    }

    fn write_queue(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        let Some(session) = self.replication.sessions.get_mut(&id) else { return };
        let room = (cx.config.limits.pipeline as usize).saturating_sub(session.unconfirmed());
        let mut queue = core::mem::take(&mut session.queue);
        let mut count = 0;
        while count < room
            && let Some((op, partitions)) = queue.pop_front()
        {
            if self.fail_if_expired(op, cx) {
                continue;
            }
            if let Some(command) = self.send::<true>(op, id.broker, partitions, cx) {
                let route = Route::Replicated(id.replicas, ReplicatedTag::Message(op));
                cx.effect(Effect::ReaderCommand { sub: id.sub(), broker: id.broker, command, route });
                self.on_sent(op, id.broker, cx);
                count += 1;
            }
        }
        if let Some(session) = self.replication.sessions.get_mut(&id) {
            session.queue = queue;
            session.unanswered += count;
        }
    }

    fn write_wait(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        let Some(session) = self.replication.sessions.get_mut(&id).filter(|session| !session.is_waiting) else {
            return;
        };
        let is_queued = |(op, _): &(_, u32)| matches!(self.ops.get(*op), Some(Pending::Send(_)));
        let timeout = match session.state {
            State::Unchecked if session.unconfirmed() > 0 || session.queue.iter().any(is_queued) => CHECK_TIMEOUT,
            State::Open if session.unconfirmed() > 0 => WAIT_TIMEOUT,
            State::Lacking if cx.now.mono < session.repeat_at => {
                let timer = *self.replication.timer.get_or_insert_with(|| cx.timers.register(Timer::Replication));
                cx.timers.arm_no_later(timer, session.repeat_at);
                return;
            }
            State::Lacking => WAIT_TIMEOUT,
            State::Dialling | State::Down | State::Unchecked | State::Open => return,
        };
        // The reply must arrive before the connection's reply deadline, and `WAIT` takes 0 to mean no timeout.
        let timeout = timeout.min(cx.config.timing.response / 2).max(Duration::from_millis(1));
        session.is_waiting = true;
        // A proxy may answer `WAIT` without waiting, which must not cause a busy loop.
        session.repeat_at = cx.now.mono + timeout / 2;
        if session.state == State::Unchecked {
            self.write_marker(id, Route::Discard, cx);
        }
        let words = ["WAIT".into(), id.replicas.to_string().into(), timeout.as_millis().to_string().into()];
        let route = Route::Replicated(id.replicas, ReplicatedTag::Wait);
        cx.effect(Effect::ReaderCommand {
            sub: id.sub(),
            broker: id.broker,
            command: Command::Raw(words.into()),
            route,
        });
    }
}

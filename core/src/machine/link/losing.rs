//! Handles closed and failed connections: orphans their unanswered commands and schedules the next dial.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use super::backoff::{Backoff, hurried};
use super::conn::{Phase, Role};
use super::{Links, POLL, State};
use crate::diagnostic::remedy;
use crate::effect::{Client, Cx, Effect, Route};
use crate::id::{BrokerId, ConnId};
use crate::mutant::Mutant;
use crate::output::{Output, Unready, UnreadyReason};
use crate::reply::ErrorClass;

impl Links {
    /// Handles an error reply that describes the state of the server rather than the command.
    pub(super) fn on_refusal(&mut self, id: ConnId, class: ErrorClass, text: String, cx: &mut Cx<'_>) {
        match class {
            ErrorClass::ReadOnly => self.on_read_only(id, &text, cx),
            ErrorClass::NoAuth | ErrorClass::WrongPass => self.fail(id, UnreadyReason::Auth, &text, cx),
            ErrorClass::Loading => self.refuse(id, UnreadyReason::Loading, text, cx),
            ErrorClass::Misconf | ErrorClass::NoReplicas | ErrorClass::Busy | ErrorClass::MasterDown => {
                self.refuse(id, UnreadyReason::Refusing, text, cx);
            }
            ErrorClass::Oom
            | ErrorClass::NoPerm
            | ErrorClass::NoScript
            | ErrorClass::NoGroup
            | ErrorClass::WrongType
            | ErrorClass::BusyGroup
            | ErrorClass::Unblocked
            | ErrorClass::ExecAbort
            | ErrorClass::NoProto
            | ErrorClass::UnknownCommand
            | ErrorClass::Other => {}
        }
    }

    /// Closes a connection to a server that has become a replica. If the connection carries replicated sends, the
    /// command connection is closed too: it may have no write of its own that would reveal the failover.
    fn on_read_only(&mut self, id: ConnId, text: &str, cx: &mut Cx<'_>) {
        let sends =
            self.conns.get(id).filter(|conn| matches!(conn.role, Role::Reader(sub) if sub.replicas().is_some()));
        let command = sends.and_then(|conn| self.links.get(conn.broker)?.command);
        for id in [id].into_iter().chain(command) {
            self.fail(id, UnreadyReason::Replica, text, cx);
        }
    }

    /// Marks a server as refusing commands. The connection stays open and is polled until the server recovers.
    pub(super) fn refuse(&mut self, id: ConnId, reason: UnreadyReason, detail: String, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        let Some(link) = self.links.get_mut(broker) else { return };
        if link.state == State::Ready {
            link.state = State::Refusing;
            link.wait(Some(cx.now.mono + POLL), cx);
            cx.effect(Effect::Unready(broker, Unready { reason, detail }));
        }
    }

    /// Closes a connection because of an error and schedules the next dial.
    pub(super) fn fail(&mut self, id: ConnId, reason: UnreadyReason, detail: &str, cx: &mut Cx<'_>) {
        cx.out.push_back(Output::Hangup(id));
        self.lose(id, Unready { reason, detail: detail.to_string() }, cx);
    }

    /// Handles a lost connection: orphans its unanswered commands and schedules the next dial.
    pub(super) fn lose(&mut self, id: ConnId, why: Unready, cx: &mut Cx<'_>) {
        if let Some(visit) = self.visits.remove(&id) {
            return self.lose_visit(id, visit, why, cx);
        }
        let now = cx.now.mono;
        let timed_out = self.conns.get(id).filter(|_| why.reason == UnreadyReason::Timeout);
        let since = timed_out.map_or(now, |conn| conn.silent_since().min(now));
        let has_new_password = why.reason == UnreadyReason::Auth && self.has_old_credentials(id);
        let Some((broker, role, client, phase)) = self.remove_conn(id, cx) else { return };
        self.auth_failed |= why.reason == UnreadyReason::Auth;
        let sub = if let Role::Reader(sub) = role { Some(sub) } else { None };
        cx.effect(Effect::ConnectionFailed { broker, sub, why: why.clone().into(), since });
        // A server that may be promoted at any moment is dialled as often as a replica, also while it is down.
        let is_urgent = role == Role::Command && why.reason != UnreadyReason::Auth && self.may_be_promoted(broker);
        // A dial that got no descriptor has cost the server nothing, so it is repeated at the same pace.
        let is_local = remedy::for_descriptors(&why.detail).is_some();
        let pace = if is_urgent || is_local { UnreadyReason::Replica } else { why.reason };
        if role == Role::Command {
            self.on_command_lost(broker, why.reason, cx);
        }
        let Some(link) = self.links.get_mut(broker) else { return };
        link.keepalive.on_failure();
        link.logins.on_loss(why.reason);
        let most = if cx.mutant(Mutant::BackoffSkipped) { Duration::from_millis(1) } else { Duration::MAX };
        let most = if has_new_password { cx.config.timing.backoff_base } else { most };
        match role {
            Role::Command => {
                let delay = link.backoff.after_loss(pace, now, &cx.config.timing, &mut self.rng).min(most);
                match hurried(delay, &why) {
                    Some(sooner) => self.sooner_dials.insert(broker, now + sooner),
                    None => self.sooner_dials.remove(&broker),
                };
                link.admission.set_restart(false);
                link.command = None;
                link.state = State::Down;
                link.identity_deadline = None;
                link.full = false;
                cx.timers.arm(link.timer, now + delay);
                cx.effect(Effect::Unready(broker, why));
            }
            Role::Visit => unreachable!("a visit has no broker"),
            Role::Reader(sub) => {
                let Some(reader) = link.readers.iter_mut().find(|reader| reader.sub == sub) else { return };
                let at = now + reader.backoff.after_loss(pace, now, &cx.config.timing, &mut self.rng).min(most);
                reader.conn = None;
                reader.ready = false;
                if !cx.mutant(Mutant::ReaderNotRedialled) {
                    cx.timers.arm(reader.timer, at);
                }
                if phase == Phase::Ready {
                    cx.effect(Effect::ReaderLost { sub, broker, client });
                }
            }
        }
    }

    /// Whether [`hurry`](Self::hurry) would bring a dial forward.
    #[inline]
    pub(crate) fn may_hurry(&self) -> bool {
        !self.sooner_dials.is_empty()
    }

    /// Shortens the current backoff of the brokers that are `wanted`, because a send or a call waits for one of them.
    pub(crate) fn hurry(&mut self, wanted: impl Fn(BrokerId) -> bool, cx: &mut Cx<'_>) {
        for (broker, at) in core::mem::take(&mut self.sooner_dials) {
            if let Some(link) = self.links.get(broker).filter(|link| link.command.is_none() && wanted(broker)) {
                cx.timers.arm_no_later(link.timer, at.max(cx.now.mono + Duration::from_millis(1)));
            }
        }
    }

    /// Removes a connection and orphans its unanswered commands.
    pub(super) fn remove_conn(
        &mut self,
        id: ConnId,
        cx: &mut Cx<'_>,
    ) -> Option<(BrokerId, Role, Option<Client>, Phase)> {
        let mut conn = self.conns.remove(id)?;
        cx.stats.closes += 1;
        if !cx.mutant(Mutant::ConnTimerLeaked) {
            cx.timers.remove(conn.timer);
        }
        let broker = conn.broker;
        let mut has_abandoned = false;
        for (route, sent) in conn.drain() {
            has_abandoned |= sent && !matches!(route, Route::Own(_) | Route::Admission(_));
            let sent = sent && !cx.mutant(Mutant::OrphansUnsent);
            if !matches!(route, Route::Own(_) | Route::Discard) {
                cx.effects.push_back(Effect::Orphan { broker, route, sent });
            }
        }
        if has_abandoned && let Some(link) = self.links.get_mut(broker) {
            link.abandon(&conn);
        }
        // A connection without a client id cannot be ended with `CLIENT KILL`. The empty run id matches no process, so
        // its owner waits for the blocked read to time out instead.
        let client = Some(match conn.client {
            Some(id) => Client { run: (*conn.run).into(), id },
            None => Client { run: "".into(), id: 0 },
        });
        Some((broker, conn.role, client, conn.phase))
    }

    pub(super) fn hang_up_all(&mut self, broker: BrokerId, why: &Unready, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get(broker) else { return };
        let all: Vec<ConnId> = link.command.into_iter().chain(link.readers.iter().filter_map(|r| r.conn)).collect();
        for id in all {
            cx.out.push_back(Output::Hangup(id));
            self.lose(id, why.clone(), cx);
        }
    }

    /// Closes all connections to a broker and redials immediately, because a different process is expected there.
    pub(crate) fn restart(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let why = Unready {
            reason: UnreadyReason::Closed,
            detail: "reconnecting because the server process or its address changed".to_string(),
        };
        self.hang_up_all(broker, &why, cx);
        let Some(link) = self.links.get_mut(broker) else { return };
        link.backoff = Backoff::default();
        link.admission.set_restart(true);
        cx.timers.disarm(link.timer);
        self.dial(broker, Role::Command, cx);
    }
}

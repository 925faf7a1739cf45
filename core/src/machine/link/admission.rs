//! Keeps a command connection from a server that has taken a broker's address, and notices a server that loses its data.
//!
//! After its login, a command connection waits for the engine to admit the server. Nothing is written before that. The engine
//! admits it at once, compares its store id with the last one, or has the roster compared.

use alloc::format;
use core::time::Duration;

use super::conn::Phase;
use super::handshake::{is_unavailable, refusal_reason};
use super::{Links, State};
use crate::command::Command;
use crate::config::Endpoint;
use crate::diagnostic::{Diagnostic, remedy};
use crate::effect::{Cx, Effect, Own, RosterTag, Route};
use crate::id::{BrokerId, ConnId};
use crate::output::{Unready, UnreadyReason};
use crate::reply::Reply;
use crate::time::Mono;

/// How often the store id is read again, so that a process that reads no topic notices `FLUSHALL` too.
const RECHECK: Duration = Duration::from_secs(15);
/// The same for an announcer. Until it lists a new store id, a snapshot of its server is not recognized by that id.
const ANNOUNCER_RECHECK: Duration = Duration::from_secs(1);

/// What a link knows about the continuity of its server's data.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// When the store id was last read.
    checked_at: Mono,
    /// This process has closed the last connection in order to read the server's identity again.
    is_restart: bool,
    /// Another store id is to be reported, and not only refused.
    must_report: bool,
    has_reported: bool,
}

impl Admission {
    pub(super) fn set_restart(&mut self, is_restart: bool) {
        self.is_restart = is_restart;
    }

    pub(super) fn on_ready(&mut self, now: Mono) {
        *self = Self { checked_at: now, ..Self::default() };
    }
}

impl Links {
    /// Whether an earlier connection has read a store id.
    pub(crate) fn knows_store(&self, broker: BrokerId) -> bool {
        self.links.get(broker).is_some_and(|link| !link.facts.store.is_empty())
    }

    /// Whether the last connection was closed by [`restart`](Self::restart), and not lost.
    pub(crate) fn was_restarted(&self, broker: BrokerId) -> bool {
        self.links.get(broker).is_some_and(|link| link.admission.is_restart)
    }

    /// Continues the handshake, or fails it.
    pub(crate) fn admit(&mut self, broker: BrokerId, result: Result<(), Unready>, cx: &mut Cx<'_>) {
        let Some(id) = self.unadmitted(broker) else { return };
        match result {
            Ok(()) => {
                self.conns.get_mut(id).into_iter().for_each(|conn| conn.enter(Phase::ExpectFacts, cx.now.mono));
                self.ask_facts(id, cx);
            }
            Err(why) => self.fail(id, why.reason, &why.detail, cx),
        }
    }

    /// Continues the handshake only if the server has the store id that it had before.
    pub(crate) fn admit_same_store(&mut self, broker: BrokerId, must_report: bool, cx: &mut Cx<'_>) {
        let Some((id, link)) = self.unadmitted(broker).zip(self.links.get_mut(broker)) else { return };
        link.admission.must_report = must_report;
        self.emit(id, Command::ReadStore, Route::Own(Own::SameStore), cx);
    }

    /// Sends a command to a server that is not admitted yet.
    pub(crate) fn ask_unadmitted(&mut self, broker: BrokerId, tag: RosterTag, command: Command, cx: &mut Cx<'_>) {
        if let Some(id) = self.unadmitted(broker) {
            self.emit(id, command, Route::Admission(tag), cx);
        }
    }

    /// Reads the store id of a connected server again, and reconnects if it has changed.
    pub(crate) fn check_store(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let is_named = |link: &&mut super::Link| link.state == State::Ready && !link.facts.store.is_empty();
        let Some(link) = self.links.get_mut(broker).filter(is_named) else { return };
        link.admission.checked_at = cx.now.mono;
        if let Some(id) = link.command {
            self.emit(id, Command::ReadStore, Route::Own(Own::StoreCheck), cx);
        }
    }

    /// Checks the store if that is due and `id` is a command connection.
    pub(super) fn recheck_store(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        let interval = if cx.config.announce.is_some() { ANNOUNCER_RECHECK } else { RECHECK };
        let is_due =
            |link: &super::Link| link.command == Some(id) && cx.now.mono.since(link.admission.checked_at) >= interval;
        if self.rechecks_stores && self.links.get(broker).is_some_and(is_due) {
            self.check_store(broker, cx);
        }
    }

    pub(super) fn on_store_checked(&self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        if reply.error().is_none() && !self.has_store(broker, reply) {
            cx.effect(Effect::Restarted(broker));
        }
    }

    pub(super) fn on_same_store(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        let result = match reply.error() {
            Some(error) if is_unavailable(error.class()) => Ok(()),
            Some(error) => Err(Unready { reason: refusal_reason(error.class()), detail: error.text().into() }),
            None if self.has_store(broker, reply) => Ok(()),
            None => Err(self.other_store(broker, cx)),
        };
        self.admit(broker, result, cx);
    }

    fn other_store(&mut self, broker: BrokerId, cx: &mut Cx<'_>) -> Unready {
        let detail = format!("{}, and is not used until it is announced or listed", remedy::STRANGER);
        if let Some(link) = self.links.get_mut(broker).filter(|link| link.admission.must_report)
            && !core::mem::replace(&mut link.admission.has_reported, true)
        {
            cx.report(remedy::address_reused(&link.endpoint, &detail));
        }
        Unready { reason: UnreadyReason::Refused, detail }
    }

    fn has_store(&self, broker: BrokerId, reply: &Reply) -> bool {
        self.links.get(broker).is_some_and(|link| reply.view().as_str() == Some(&link.facts.store))
    }

    fn unadmitted(&self, broker: BrokerId) -> Option<ConnId> {
        let is_waiting = |id: &ConnId| self.conns.get(*id).is_some_and(|conn| conn.phase == Phase::ExpectAdmission);
        self.links.get(broker)?.command.filter(is_waiting)
    }
}

/// The warning for a broker whose store id was `old`, and is `new` now.
pub(super) fn store_replaced(address: &Endpoint, old: &str, new: &str) -> Option<Diagnostic> {
    let message = "the server has another store id than before, and is used as the same broker; unless you have deleted \
                   only that id, the messages that it held are lost or on another server";
    let remedy = "check that the server belongs to this fleet, and restore its data or send those messages again";
    (!old.is_empty() && !new.is_empty() && old != new)
        .then(|| Diagnostic::warning("store_replaced", message).with_broker(address.clone()).with_remedy(remedy))
}

//! Keeps a client away from a primary that a promoted replica has replaced.
//!
//! An old primary accepts writes until Sentinel demotes it, and then discards them. Only its successor reveals the
//! failover: it has the same store id, and names the old primary's replication id as its predecessor. The old primary is
//! then treated like the replica that it is about to become.
//!
//! A server that has completed its handshake is *held* until that comparison is possible: while a new client may not have
//! reached the successor yet, and while the replication id of a possible predecessor is read again.
//!
//! A server that starts from a copied snapshot names that replication id too, but was never a replica, so it is a
//! clone. Without `INFO`, only a client that has seen the successor as a replica, in its fixed list, recognises the
//! promotion. If the old primary restarts as a primary, or a second failover follows before its demotion, running
//! clients still treat it as replaced, while new clients see cloned stores.
//!
//! With the default timing, clients leave an old primary within 2 s of the promotion. A new client with a fixed list
//! holds a primary with replicas until the other listed servers have answered, for at most `STARTUP`. With discovery it
//! holds it for all of that time. With bootstrap addresses it also holds a primary that lacks a listed replica.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::conn::{Facts, Phase, read_info};
use super::{Link, Links, State};
use crate::command::Command;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Effect, Lineage, Own, Replica, Route, is_same_process};
use crate::id::{BrokerId, ConnId};
use crate::key;
use crate::mutant::Mutant;
use crate::output::{Unready, UnreadyReason};
use crate::reply::Reply;
use crate::time::Mono;

/// How long a new client needs to reach every broker, at the default announcement interval of one second.
const STARTUP: Duration = Duration::from_millis(1_200);
/// How long a new client needs to find a promoted replica in the roster: one second for its announcer, and two polls at most.
const LISTED: Duration = Duration::from_millis(2_400);
/// How long a promoted server waits for the replication ids of the other servers of its store.
const REFRESH: Duration = Duration::from_millis(500);
/// How long a successor may be unreachable before its predecessor is used again. Sentinel may fall back to that server,
/// which then keeps its replication id.
const LAPSE: Duration = Duration::from_secs(5);
/// Sentinel demotes an old primary after about 10 s. One that lasts this long needs an operator.
const OVERDUE: Duration = Duration::from_secs(30);

/// What one address has revealed about failovers.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The store id and the lineage of the last primary at this address.
    store: Arc<str>,
    lineage: Lineage,
    /// Tells one server with two addresses from two servers.
    run_id: Arc<str>,
    /// When this client first saw the server as a primary after seeing it as a replica. Only used without `INFO`.
    promoted_at: Option<Mono>,
    seen: Seen,
    /// Whether the server has or is a replica. `None` until a handshake has shown it.
    is_replicated: Option<bool>,
    /// How many replicas the roster lists for the server.
    listed_replicas: usize,
    /// The end of the hold.
    held_until: Option<Mono>,
    /// An `INFO` that reads the lineage again has no reply yet.
    is_refreshing: bool,
    /// When the connection to a usable or held primary was lost.
    lost_at: Option<Mono>,
    /// When to warn that the server is replaced and still a primary.
    warn_at: Option<Mono>,
}

/// The result of the last connection attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Seen {
    #[default]
    Untried,
    Replica,
    Other,
}

impl Succession {
    fn shares_store(&self, other: &Self) -> bool {
        !self.store.is_empty() && self.store == other.store
    }

    /// Whether a replica may have been promoted, and not be listed as a member yet.
    fn lacks_replica(&self) -> bool {
        self.lineage.replicas().len() < self.listed_replicas
    }

    fn is_promoted(&self) -> bool {
        self.lineage.promoted_from().is_some() || self.promoted_at.is_some()
    }

    fn follows(&self, old: &Self) -> bool {
        let is_later = self.lineage.promoted_from() == Some(old.lineage.id())
            || (old.lineage.id().is_empty() && self.promoted_at > old.promoted_at);
        is_later && !is_same_process(&self.run_id, &old.run_id)
    }
}

impl Link {
    /// Whether the server is a primary that is connected, or was a moment ago.
    fn is_serving(&self, now: Mono) -> bool {
        let Succession { held_until, lost_at, .. } = self.succession;
        self.state != State::Down || held_until.is_some() || lost_at.is_some_and(|at| now.since(at) < LAPSE)
    }
}

impl Links {
    /// Sets how many replicas the roster lists for a broker that has just joined.
    pub(crate) fn expect_replicas(&mut self, broker: BrokerId, replicas: usize) {
        self.links.get_mut(broker).into_iter().for_each(|link| link.succession.listed_replicas = replicas);
    }

    /// Handles a primary that has completed the handshake. It becomes ready, held or refused.
    pub(super) fn on_primary(&mut self, id: ConnId, broker: BrokerId, mut facts: Facts, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        self.links.get_mut(broker).into_iter().for_each(|link| link.succession.run_id = facts.run_id.clone());
        // An old primary that restarts takes a new replication id, and is still replaced.
        let was_replaced = facts.lineage.promoted_from().is_none() && self.successor(broker, cx).is_some();
        let Some(Link { succession: known, .. }) = self.links.get_mut(broker) else { return };
        if known.seen == Seen::Replica && facts.lineage.id().is_empty() {
            known.promoted_at = Some(now);
        }
        if !was_replaced || known.store != facts.store || known.seen == Seen::Replica {
            (known.store, known.lineage) = (facts.store.clone(), facts.lineage.clone());
        }
        known.is_replicated = Some(facts.lineage.has_backlog() || known.is_promoted());
        known.seen = Seen::Other;
        known.held_until =
            Some((now + REFRESH).max(self.started + if known.lacks_replica() { LISTED } else { STARTUP }));
        self.has_replicas |= known.is_replicated == Some(true);
        facts.is_newly_named &= now < self.started + STARTUP;
        if let Some(conn) = self.conns.get_mut(id) {
            conn.enter(Phase::Ready, now);
            cx.timers.arm(conn.timer, conn.deadline(&cx.config.timing));
            conn.facts = Some(facts.into());
        }
        if self.links.get(broker).is_some_and(|link| link.succession.lineage.promoted_from().is_some()) {
            // A primary takes a new id when its first replica attaches, which may have been after its handshake.
            let others = self.others_of_store(broker).filter(|(other, _)| !self.replaces(broker, *other));
            others.map(|(other, _)| other).collect::<Vec<_>>().into_iter().for_each(|other| self.refresh(other, cx));
        }
        self.review(broker, cx);
        self.wake_held(cx);
    }

    /// Records that a handshake has found a replica.
    pub(super) fn on_replica(&mut self, broker: BrokerId, replica: Replica, cx: &mut Cx<'_>) {
        let Some(Link { succession: known, .. }) = self.links.get_mut(broker) else { return };
        (known.seen, known.is_replicated, known.warn_at) = (Seen::Replica, Some(true), None);
        self.has_replicas = true;
        cx.effect(Effect::Replica(broker, replica.into()));
    }

    /// Records that a command connection was lost or could not be opened. Call it before the link's state changes.
    pub(super) fn on_command_lost(&mut self, broker: BrokerId, reason: UnreadyReason, cx: &mut Cx<'_>) {
        let Some(Link { succession: known, state, .. }) = self.links.get_mut(broker) else { return };
        if *state != State::Down || known.held_until.is_some() {
            known.lost_at = Some(cx.now.mono);
        }
        // A replica that restarts as a primary has not been promoted.
        if known.seen == Seen::Untried || reason == UnreadyReason::Refused {
            known.seen = Seen::Other;
        }
        (known.held_until, known.is_refreshing) = (None, false);
        self.wake_held(cx);
    }

    /// Whether a promotion may happen at this address, so that it must be dialled often whatever its last error was.
    pub(super) fn may_be_promoted(&self, broker: BrokerId) -> bool {
        // A primary may have got its first replica after the handshake.
        let is_alone =
            |link: &Link| link.succession.is_replicated == Some(false) && self.others_of_store(broker).count() == 0;
        self.has_replicas && !self.links.get(broker).is_none_or(is_alone)
    }

    /// Ends the hold of a server if possible.
    pub(crate) fn review(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get(broker) else { return };
        let (Some(until), Some(id)) = (link.succession.held_until, link.command) else { return };
        if let Some(successor) = self.successor(broker, cx) {
            // The successor may have been demoted again, or given another store id, without closing its connection.
            self.refresh(successor, cx);
            return self.retire(broker, successor, cx);
        }
        if let Some(store) = self.unnamed_successor(broker) {
            let name = Command::words(["SET", key::STORE, &store]);
            self.links.get_mut(broker).into_iter().for_each(|link| link.succession.held_until = None);
            if let Some(conn) = self.conns.get_mut(id) {
                conn.facts = None;
                conn.enter(Phase::ExpectFacts, cx.now.mono);
            }
            self.emit(id, name, Route::Discard, cx);
            return self.ask_facts(id, cx);
        }
        if let Some(at) = self.hold(broker, link, cx).map(|at| at.min(until)).filter(|at| cx.now.mono < *at) {
            cx.timers.arm(link.timer, at);
            if !self.held.contains(&broker) {
                self.held.push(broker);
            }
            return;
        }
        self.retire_replaced(broker, cx);
        let Some(Link { succession: known, .. }) = self.links.get_mut(broker) else { return };
        (known.held_until, known.warn_at) = (None, None);
        self.make_ready(id, cx);
    }

    /// Handles the reply to the `INFO` of [`refresh`](Self::refresh).
    pub(super) fn on_lineage(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        let Some(Link { succession: known, .. }) = self.links.get_mut(broker) else { return };
        known.is_refreshing = false;
        if let Reply::Bulk(_) = reply {
            let mut facts = Facts::default();
            read_info(reply.view().as_str().unwrap_or_default(), &mut facts);
            if facts.replica {
                return self.fail(id, UnreadyReason::Replica, "the server has become a replica", cx);
            }
            known.lineage = facts.lineage;
        }
        // A held successor retires its predecessor itself, just before it becomes ready.
        if let Some(successor) = self.successor(broker, cx).filter(|successor| self.is_connected(*successor)) {
            self.retire(broker, successor, cx);
        }
        self.wake_held(cx);
    }

    /// Handles the store id that [`refresh`](Self::refresh) has read.
    pub(super) fn on_store_again(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(broker) = self.conns.get(id).map(|conn| conn.broker) else { return };
        let has_changed = |link: &Link| reply.view().as_str() != Some(&link.succession.store);
        if reply.error().is_none() && self.links.get(broker).is_some_and(has_changed) {
            cx.effect(Effect::Restarted(broker));
        }
    }

    /// Until when a server must be held, if at all.
    fn hold(&self, broker: BrokerId, link: &Link, cx: &Cx<'_>) -> Option<Mono> {
        if link.succession.is_replicated != Some(true) {
            return None;
        }
        if self.others_of_store(broker).any(|(_, other)| other.succession.is_refreshing) {
            return Some(Mono::NEVER);
        }
        if link.succession.lacks_replica() {
            return Some(self.started + LISTED);
        }
        let is_incomplete = cx.config.discovery.is_some() || self.has_untried();
        is_incomplete.then(|| self.started + STARTUP)
    }

    fn has_untried(&self) -> bool {
        self.links.iter().any(|(_, link)| link.succession.seen == Seen::Untried)
    }

    /// Has the held servers reviewed through effects, because a review may close connections.
    fn wake_held(&mut self, cx: &mut Cx<'_>) {
        self.held.drain(..).for_each(|broker| cx.effect(Effect::Review(broker)));
    }

    /// Reads the store id and the lineage of a connected server again.
    fn refresh(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(link) = self.links.get_mut(broker).filter(|link| link.state != State::Down) else { return };
        if let Some(id) = link.command.filter(|_| !core::mem::replace(&mut link.succession.is_refreshing, true)) {
            self.emit(id, Command::ReadStore, Route::Own(Own::StoreAgain), cx);
            self.emit(id, Command::Info, Route::Own(Own::Lineage), cx);
        }
    }

    fn retire_replaced(&mut self, successor: BrokerId, cx: &mut Cx<'_>) {
        if self.links.get(successor).is_some_and(|link| link.succession.is_promoted()) {
            let connected = self.others_of_store(successor).filter(|(_, link)| link.state != State::Down);
            let replaced = connected.map(|(old, _)| old).filter(|old| self.successor(*old, cx) == Some(successor));
            replaced.collect::<Vec<_>>().into_iter().for_each(|old| self.retire(old, successor, cx));
        }
    }

    /// Closes the connections to a replaced primary. Its read connections may be blocked in reads that take messages.
    fn retire(&mut self, old: BrokerId, successor: BrokerId, cx: &mut Cx<'_>) {
        let Some(new) = self.endpoint(successor).cloned() else { return };
        let Some(link) = self.links.get_mut(old) else { return };
        let replica = Replica::replaced(link.succession.store.clone(), new.clone());
        let why = Unready { reason: UnreadyReason::Replica, detail: replica.describe() };
        cx.effect(Effect::Replica(old, replica.into()));
        if *link.succession.warn_at.get_or_insert(cx.now.mono + OVERDUE) <= cx.now.mono {
            link.succession.warn_at = Some(Mono::NEVER);
            let message =
                format!("{new} has replaced this primary, but it has not been demoted; it is neither read nor written");
            let remedy = format!(
                "make it a replica of {new}, or to use it as a separate broker, run `DEL {}` on it",
                key::STORE
            );
            cx.report(
                Diagnostic::warning("old_primary", message).with_broker(link.endpoint.clone()).with_remedy(remedy),
            );
        }
        match link.command.filter(|_| link.state == State::Down) {
            Some(id) => self.fail(id, why.reason, &why.detail, cx),
            None => self.hang_up_all(old, &why, cx),
        }
        self.links.get_mut(old).into_iter().for_each(|link| link.succession.lost_at = None);
    }

    /// The serving primary that has replaced this one.
    fn successor(&self, old: BrokerId, cx: &Cx<'_>) -> Option<BrokerId> {
        if !self.has_replicas || cx.mutant(Mutant::PromotionIgnored) {
            return None;
        }
        let mut serving = self.others_of_store(old).filter(|(_, link)| link.is_serving(cx.now.mono));
        serving.find(|(new, _)| self.replaces(*new, old)).map(|(new, _)| new)
    }

    /// Whether one or more promotions lead from `old` to `new`.
    fn replaces(&self, new: BrokerId, old: BrokerId) -> bool {
        let (Some(mut link), Some(target)) = (self.links.get(new), self.links.get(old)) else { return false };
        // The chain has each server of the store at most once.
        for _ in self.others_of_store(new) {
            if link.succession.follows(&target.succession) {
                return true;
            }
            match self.others_of_store(new).find(|(_, other)| link.succession.follows(&other.succession)) {
                Some((_, predecessor)) => link = predecessor,
                None => break,
            }
        }
        false
    }

    /// The store id of this server's successor, if a new client has just given the two their first, different store ids.
    fn unnamed_successor(&self, old: BrokerId) -> Option<Arc<str>> {
        let is_new = |link: &Link| {
            let held = link.command.and_then(|id| self.conns.get(id)?.facts.as_deref());
            held.unwrap_or(&link.facts).is_newly_named
        };
        let old = self.links.get(old).filter(|link| link.succession.lineage.has_backlog() && is_new(link))?;
        let follows = |link: &Link| link.succession.lineage.promoted_from() == Some(old.succession.lineage.id());
        let (_, new) = self.links.iter().find(|(_, link)| follows(link) && is_new(link))?;
        Some(new.succession.store.clone())
    }

    fn others_of_store(&self, broker: BrokerId) -> impl Iterator<Item = (BrokerId, &Link)> {
        let own = self.links.get(broker).map(|link| &link.succession);
        let shares_store = move |link: &Link| own.is_some_and(|own| own.shares_store(&link.succession));
        self.links.iter().filter(move |(other, link)| *other != broker && shares_store(link))
    }
}

//! The changes that this process makes to the roster: an announcer's own listing, and the listings of silent brokers.

use alloc::string::String;
use core::time::Duration;

use super::peer::Peer;
use super::{Bootstrap, wall_ms};
use crate::command::Command;
use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, RosterTag};
use crate::mutant::Mutant;
use crate::roster::{Listing, RosterCopy, State};
use crate::time::Mono;

/// How long a broker must be silent before an announcer lists it as lost.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// How long a broker must be silent before its address is no longer dialled. Its own announcer would list it again.
const GONE_AFTER: Duration = Duration::from_secs(6 * 3_600);
/// How long a stopping announcer waits for its withdrawal to be stored.
const FLUSH: Duration = Duration::from_secs(1);
/// The shortest time between two corrections of the own listing, in case another writer insists on its version.
const CORRECTION: Duration = Duration::from_secs(1);

/// An announcer's broker.
#[derive(Default)]
pub(super) struct Own {
    address: Option<Endpoint>,
    /// The store id, while the broker is announced.
    store: Option<String>,
    /// The store id, while the server is a replica.
    replica_of: Option<String>,
    changed_at: Mono,
    corrected_at: Option<Mono>,
    /// The server's store id, until its copy has been checked for inherited entries. Its data changes only with a new connection,
    /// and a check at each poll would make two announcers of one server delete each other's listings.
    unchecked: Option<String>,
    /// The broker has just come up, and no exchange with its own server has ended since.
    is_storing: bool,
    /// The server was a replica until it came up.
    is_promoted: bool,
}

impl Own {
    pub(super) fn address(&self) -> Option<&Endpoint> {
        self.address.as_ref()
    }

    pub(super) fn is_at(&self, address: &Endpoint) -> bool {
        self.address() == Some(address)
    }

    pub(super) fn on_connected(&mut self, store: &str) {
        self.unchecked = Some(store.into());
    }

    pub(super) fn is_storing(&self) -> bool {
        self.is_storing
    }

    pub(super) fn on_polled(&mut self) {
        self.is_storing = false;
    }

    /// Whether the broker has joined lately, so that other brokers may not know of it.
    pub(super) fn is_new(&self, cx: &Cx<'_>) -> bool {
        self.store.is_some() && cx.now.mono.since(self.changed_at) < cx.config.timing.forget
    }
}

impl Bootstrap {
    /// The announcer announces its broker at `address`.
    pub(crate) fn on_up(&mut self, address: &Endpoint, store: &str, cx: &Cx<'_>) {
        if let Some(own) = self.own.as_mut().filter(|own| own.store.as_deref() != Some(store)) {
            let (at, id, unchecked) = (Some(address.clone()), Some(store.into()), own.unchecked.take());
            let (changed_at, is_promoted) = (cx.now.mono, own.replica_of.is_some());
            *own =
                Own { address: at, store: id, changed_at, unchecked, is_storing: true, is_promoted, ..Own::default() };
            self.membership.set(address, State::Up, Some(store), wall_ms(cx));
            self.spread(true, cx);
        }
    }

    /// The announcer does not announce its broker. It says so only once, because another server may take the address.
    /// `replica_of` is the store id if the server is a replica.
    pub(crate) fn on_down(&mut self, address: &Endpoint, replica_of: Option<&str>, cx: &Cx<'_>) {
        let Some(own) = &mut self.own else { return };
        let is_new_replica = replica_of.is_some() && own.replica_of.as_deref() != replica_of;
        own.replica_of = replica_of.map(String::from);
        let store = own.store.take();
        if store.is_some() || is_new_replica {
            (own.changed_at, own.is_storing) = (cx.now.mono, false);
            let state = if is_new_replica { State::Replica } else { State::Down };
            let address = own.address.get_or_insert_with(|| address.clone());
            self.membership.set(address, state, replica_of.or(store.as_deref()), wall_ms(cx));
            self.spread(true, cx);
        }
    }

    /// Whether a withdrawal is still on its way to servers that answer.
    pub(crate) fn is_withdrawing(&self, now: Mono) -> bool {
        let is_busy = |peer: &Peer| peer.visit().is_some() && peer.error().is_none();
        self.own.as_ref().is_some_and(|own| own.address.is_some() && now.since(own.changed_at) < FLUSH)
            && (self.polls.is_waiting() || self.spread.is_waiting() || self.peers.values().any(is_busy))
    }

    /// The command that deletes what an announcer's server has inherited with another server's data, if its `copy` has that.
    /// The broker then finds its fleet through the bootstrap addresses. `tag` identifies the command that has returned the copy.
    pub(super) fn discard_inherited(&mut self, copy: &RosterCopy, tag: RosterTag, cx: &mut Cx<'_>) -> Option<Command> {
        let (key, has_joined) = (String::from(self.key(tag.is_confined())), self.has_joined());
        let own = self.own.as_mut()?;
        let (address, store) = (own.address.as_ref()?, own.unchecked.as_deref()?);
        let listing = self.membership.listing(address);
        let is_inherited = copy.is_inherited(core::slice::from_ref(address), Some(store), listing.map(Listing::name));
        if let RosterTag::Discard { .. } = tag {
            let message = "deleted a roster that was written for another server; the broker joins the fleet of its \
                           bootstrap addresses";
            cx.report(Diagnostic::info("roster_discarded", message).with_broker(address.clone()));
        } else if is_inherited && !has_joined && (own.is_promoted || own.replica_of.is_some()) {
            let message = "no bootstrap address answers, so the promoted replica is assumed to belong to the fleet of its former \
                           primary, and not to be a copy";
            let warning = Diagnostic::warning("roster_inherited", message).with_broker(address.clone());
            cx.report(warning.with_remedy("give the announcer bootstrap addresses that answer"));
        } else if (is_inherited || copy.is_presumed(address, store)) && !cx.mutant(Mutant::InheritedRosterKept) {
            return Some(copy.discard(&key, address, store, listing));
        }
        own.unchecked = None;
        None
    }

    /// Corrects the own listing after a merge of `copy`.
    pub(super) fn defend(&mut self, copy: &RosterCopy, cx: &Cx<'_>) {
        let Some(own) = &mut self.own else { return };
        let Some(address) = own.address.clone() else { return };
        let known = self.membership.listing(&address);
        // A refused entry with a greater version would keep the own listing out of this copy.
        let refused = known.and_then(|known| copy.stored(known).filter(|stored| *stored > known));
        // The key file may have been replaced by one without the old key.
        let known = known.filter(|known| self.membership.check(known).is_ok());
        let is_right = refused.is_none() && known.is_some_and(|it| it.state() == State::Up && it.store().is_some());
        let may_correct = own.corrected_at.is_none_or(|at| cx.now.mono.since(at) >= CORRECTION);
        let (state, store) = match (&own.store, &own.replica_of) {
            (Some(store), _) if may_correct && !is_right => (State::Up, store),
            (_, Some(store)) if may_correct && known.is_none_or(|it| it.state().has_departed()) => {
                (State::Replica, store)
            }
            _ => return,
        };
        own.corrected_at = Some(cx.now.mono);
        self.membership.set(&address, state, Some(store), refused.map_or(0, Listing::version).max(wall_ms(cx)));
        self.spread(false, cx);
    }

    /// Whether `copy` has an older version of the announcer's listing.
    pub(super) fn lacks_own(&self, copy: &RosterCopy) -> bool {
        let own = self.own.as_ref().and_then(|own| self.membership.listing(own.address()?));
        own.is_some_and(|own| copy.stored(own).is_some_and(|stored| stored < own))
    }

    /// Changes the listing of an address according to the visit that has just ended.
    pub(super) fn review(&mut self, address: &Endpoint, cx: &Cx<'_>) {
        let Some(peer) = self.peers.get(address) else { return };
        let silence = peer.silence(cx.now.mono);
        let Some(listing) = self.membership.listing(address) else {
            if silence >= GONE_AFTER {
                self.membership.retain(|other| other != address);
            }
            return;
        };
        // Only announcers judge members: they are few, and close to the brokers.
        let judge = self.own.as_ref().filter(|own| !own.is_at(address)).and_then(|own| own.store.as_deref());
        // After a failover or a change of address, this broker has the other's data.
        let is_gone = silence >= if listing.store() == judge { LOST_AFTER } else { GONE_AFTER }
            || peer.trust().doubted_for(cx.now.mono) >= cx.config.timing.forget;
        match listing.state() {
            State::Drained if silence >= cx.config.timing.forget => self.amend(address, State::Left, 0, cx),
            // Nothing counts the messages of a broker without an announcer, so every new client must notice its absence.
            _ if judge.is_none() || listing.store().is_none() => {}
            State::Up | State::Lost if is_gone => self.amend(address, State::Left, wall_ms(cx), cx),
            State::Up if silence >= LOST_AFTER => self.amend(address, State::Lost, 0, cx),
            State::Replica if silence >= LOST_AFTER => self.amend(address, State::Down, 0, cx),
            State::Lost if peer.has_succeeded() => self.amend(address, State::Up, 0, cx),
            _ => {}
        }
    }

    pub(super) fn amend(&mut self, address: &Endpoint, state: State, least: u64, cx: &Cx<'_>) {
        if self.membership.amend(address, state, least) {
            // Otherwise an announcer that alone cannot reach a broker would answer each correction at once.
            if matches!(state, State::Lost | State::Down) {
                self.peers.get_mut(address).into_iter().for_each(Peer::on_answered);
            }
            self.spread(false, cx);
        }
    }

    /// Takes a change to the other servers. Those whose last visit has failed get it only if it `is_urgent`.
    fn spread(&mut self, is_urgent: bool, cx: &Cx<'_>) {
        self.polls.hurry(cx.now.mono);
        for (address, peer) in self.peers.iter_mut().filter(|_| self.own.is_some()) {
            match peer.error() {
                Some(_) if !is_urgent => {}
                // New processes read the bootstrap addresses, and a dead server must not delay the others.
                None if !self.seeds.contains_key(address) => self.spread.add(address),
                _ => peer.hurry(),
            }
        }
    }
}

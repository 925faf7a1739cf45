//! One exchange with a server: read its copy of the roster, examine it, merge it, and repair it.

use alloc::boxed::Box;
use alloc::format;
use core::time::Duration;

use super::admission::{Verdict, stranger};
use super::own::Own;
use super::{Bootstrap, wall_ms};
use crate::command::Command;
use crate::config::Endpoint;
use crate::diagnostic::remedy;
use crate::effect::{Cx, Effect, RosterTag, Route};
use crate::id::BrokerId;
use crate::key::{ROSTER, STORE};
use crate::mutant::Mutant;
use crate::output::{Unready, UnreadyReason};
use crate::reply::{ErrorClass, ErrorReply, Reply};
use crate::roster::{RosterCopy, Server, State};

/// How long a client makes no repair after one was denied.
const DENIED_PAUSE: Duration = Duration::from_secs(60);

/// The next command of an exchange, `None` at its end, or why it has failed.
pub(super) type Next = Result<Option<(RosterTag, Command)>, Unready>;

impl Bootstrap {
    pub(crate) fn on_poll_reply(&mut self, broker: BrokerId, tag: RosterTag, reply: &Reply, cx: &mut Cx<'_>) {
        let address = self.polls.ready().find(|(ready, _)| *ready == broker).map(|(_, address)| address.clone());
        let Some(address) = self.own.as_ref().and_then(|own| own.address().cloned()).or(address) else { return };
        match self.on_reply(&address, tag, reply, true, cx) {
            Ok(Some((tag, command))) => cx.effect(Effect::Command { broker, command, route: Route::Roster(tag) }),
            // Another fleet has taken the server while it was connected.
            Err(why) if remedy::is_stranger(&why) => cx.effect(Effect::Restarted(broker)),
            end => {
                self.own.iter_mut().for_each(Own::on_polled);
                self.polls.end(broker, end.map(drop));
            }
        }
    }

    pub(crate) fn on_visited(&mut self, address: Endpoint, result: Result<Reply, Unready>, cx: &mut Cx<'_>) {
        if self.proof.is_asking(&address) {
            return self.on_witness(address, &result, cx);
        }
        let Some(tag) = self.peers.get(&address).and_then(|peer| peer.visit()) else { return };
        self.may_postpone = result.is_err();
        let next = result.and_then(|reply| self.on_reply(&address, tag, &reply, false, cx));
        let has_read = next.is_ok() && matches!(tag, RosterTag::Read { .. });
        if has_read {
            self.spread.on_read(&address);
        }
        let Some(peer) = self.peers.get_mut(&address) else { return };
        if let Ok(Some((tag, command))) = next {
            peer.continue_visit(tag);
            return cx.effect(Effect::Visit(Box::new((address, Some(command)))));
        }
        self.spread.on_visited(&address, has_read);
        peer.end_visit(next.map(drop), cx.now.mono);
        // The member's own connection may have succeeded while the visit was waiting.
        if self.polls.ready().any(|(_, ready)| *ready == address) {
            peer.on_answered();
        }
        self.review(&address, cx);
        cx.effect(Effect::Visit(Box::new((address, None))));
    }

    pub(super) fn send_read(&self, broker: BrokerId, tag: RosterTag, cx: &mut Cx<'_>) {
        let read = if let RosterTag::Digest { .. } = tag { RosterCopy::read_digest } else { RosterCopy::read };
        cx.effect(Effect::Command { broker, command: read(self.key(tag.is_confined())), route: Route::Roster(tag) });
    }

    /// `is_poll`: the reply came on a broker's connection, and not on a visit.
    fn on_reply(&mut self, address: &Endpoint, tag: RosterTag, reply: &Reply, is_poll: bool, cx: &mut Cx<'_>) -> Next {
        let (is_confined, may_confine) = (tag.is_confined(), self.may_confine(tag));
        match (tag, reply.error()) {
            (RosterTag::Store { .. }, _) => {
                let store = reply.view().as_str();
                self.peers.get_mut(address).into_iter().for_each(|peer| peer.trust_mut().on_store(store));
                return Ok(Some(if store.is_none() && may_confine { self.read_store(true) } else { self.read(false) }));
            }
            (RosterTag::Lineage | RosterTag::Probe, _) => return self.on_evidence(address, tag, reply, cx),
            (RosterTag::Digest { .. }, _) => {
                return Ok(self.polls.has_changed(reply.view().as_str()).then(|| self.read(is_confined)));
            }
            // A client that may not write, or has asked a replica, has learned the fleet all the same.
            (RosterTag::Repair { .. }, Some(error)) if self.own.is_none() => {
                if !error.class().is_transient() {
                    self.repairs_from = cx.now.mono + DENIED_PAUSE;
                }
                return Ok(None);
            }
            (RosterTag::Read { .. }, Some(error)) if error.class() == ErrorClass::NoPerm && may_confine => {
                self.polls.set_confined(true);
                return Ok(Some(self.read(true)));
            }
            (_, Some(error)) => return Err(refused(self.key(is_confined), error)),
            (_, None) => {}
        }
        let copy = RosterCopy::parse(reply).ok_or_else(|| failure("unexpected reply to a read of the roster"))?;
        // Announcers without bootstrap addresses write only in the namespaces that are in use.
        if copy.is_empty() && may_confine && self.own.is_none() && self.membership.listings().next().is_none() {
            return Ok(Some(self.read(true)));
        }
        if self.membership.state(address) == Some(State::Drained) && copy.version_of(address).is_none() && !is_confined
        {
            // The server was wiped after its drain, and may serve another fleet now.
            self.amend(address, State::Left, 0, cx);
            return Err(failure("the server has left the fleet"));
        }
        if is_poll && self.own.is_some() {
            if let Some(command) = self.discard_inherited(&copy, tag, cx) {
                return Ok(Some((RosterTag::Discard { is_confined }, command)));
            }
        } else if !matches!(tag, RosterTag::Repair { .. }) {
            match self.examine(address, &copy, is_poll, cx) {
                Verdict::Member | Verdict::Assumed => {}
                Verdict::Skipped => return Ok(None),
                Verdict::Inherited => return self.on_inherited(address, &copy, cx),
                Verdict::Stranger => return Err(stranger()),
            }
        }
        self.on_copy(address, tag, &copy, cx)
    }

    /// Merges and repairs the copy of a server that has been admitted.
    fn on_copy(&mut self, address: &Endpoint, tag: RosterTag, copy: &RosterCopy, cx: &mut Cx<'_>) -> Next {
        let is_confined = tag.is_confined();
        if !copy.is_empty() {
            self.polls.set_confined(is_confined);
        }
        self.merge(address, copy, cx);
        let server = match self.membership.state(address) {
            None => Server::Unlisted,
            Some(_) if self.own.as_ref().is_some_and(|own| own.is_at(address)) => Server::Confirmed,
            Some(_) => Server::Presumed,
        };
        let repair = self.membership.repair(self.key(is_confined), copy, server);
        let repair = repair.filter(|_| !(copy.is_listed() && cx.mutant(Mutant::RosterUnrepaired)));
        self.polls.set_digest(copy.digest().filter(|_| repair.is_none() && !self.membership.relies_on_counts()));
        match tag {
            RosterTag::Repair { .. } if self.lacks_own(copy) => Err(failure("another writer has changed the entry")),
            RosterTag::Repair { .. } => Ok(None),
            _ if cx.now.mono < self.repairs_from => Ok(None),
            _ => Ok(repair.map(|command| (RosterTag::Repair { is_confined }, command))),
        }
    }

    fn merge(&mut self, address: &Endpoint, copy: &RosterCopy, cx: &mut Cx<'_>) {
        if cx.mutant(Mutant::CopyReplacesRoster) {
            self.membership.retain(|_| false);
        }
        let refusals = self.membership.merge(copy, wall_ms(cx));
        self.report(address, refusals, cx);
        if self.own.is_some() {
            return self.defend(copy, cx);
        }
        // Announcers that write only counts do not mark their copies.
        let is_counted = !copy.has_listings() && !copy.is_empty() && self.membership.relies_on_counts();
        let is_listed = copy.is_listed() || is_counted || self.membership.state(address).is_some();
        if self.note_presence(address, is_listed, cx) {
            cx.report(super::reports::unlisted(address));
        }
    }

    /// Records whether a bootstrap server is in the roster. Returns `true` when it begins to count as unlisted.
    pub(super) fn note_presence(&mut self, address: &Endpoint, is_listed: bool, cx: &Cx<'_>) -> bool {
        let peer = self.peers.get_mut(address).filter(|_| self.seeds.contains_key(address));
        peer.is_some_and(|peer| peer.note_presence(is_listed, cx.now.mono))
    }

    pub(super) fn read_store(&self, is_confined: bool) -> (RosterTag, Command) {
        let key = [if is_confined { self.prefix() } else { "" }, STORE].concat();
        (RosterTag::Store { is_confined }, Command::words(["GET", &key]))
    }

    pub(super) fn read(&self, is_confined: bool) -> (RosterTag, Command) {
        (RosterTag::Read { is_confined }, RosterCopy::read(self.key(is_confined)))
    }

    /// Whether the command with this tag can be repeated in the namespace.
    pub(super) fn may_confine(&self, tag: RosterTag) -> bool {
        self.confined_key.is_some() && !tag.is_confined()
    }

    /// What the keys of the namespace begin with.
    pub(super) fn prefix(&self) -> &str {
        self.confined_key.as_deref().and_then(|key| key.strip_suffix(ROSTER)).unwrap_or_default()
    }

    pub(super) fn key(&self, is_confined: bool) -> &str {
        self.confined_key.as_deref().filter(|_| is_confined).unwrap_or(ROSTER)
    }
}

pub(super) fn refused(key: &str, error: &ErrorReply) -> Unready {
    let reason = match error.class() {
        ErrorClass::NoAuth | ErrorClass::NoPerm => UnreadyReason::Auth,
        ErrorClass::Loading => UnreadyReason::Loading,
        ErrorClass::ReadOnly | ErrorClass::MasterDown => UnreadyReason::Replica,
        _ => UnreadyReason::Refusing,
    };
    Unready { reason, detail: format!("{} (key {key})", error.text()) }
}

fn failure(detail: &str) -> Unready {
    Unready { reason: UnreadyReason::Refusing, detail: detail.into() }
}

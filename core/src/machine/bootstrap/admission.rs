//! Keeps other fleets out: decides whether a server is used, and whether its copy of the roster is merged.
//!
//! A server cannot introduce itself, unless the user has given its address. Its own entry must equal the one that this process
//! has from another server. Otherwise it is a *stranger*, which counts as silent. A copy that a server has inherited with
//! another server's data is not followed.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::time::Duration;

use super::Bootstrap;
use super::exchange::refused;
use super::peer::Peer;
use super::trust::Trust;
use crate::command::Command;
use crate::config::Endpoint;
use crate::diagnostic::{Diagnostic, remedy};
use crate::effect::{Cx, RosterTag};
use crate::mutant::Mutant;
use crate::output::{Unready, UnreadyReason};
use crate::reply::{ErrorClass, Reply};
use crate::roster::{Listing, OwnEntry, RosterCopy, State};

/// How long a new server's announcer may need to list it. Nothing is assumed or reported before that.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a bootstrap address must be silent to count as dead. A restart is shorter.
const DEAD_AFTER: Duration = Duration::from_secs(15);
/// The most addresses that a warning names.
const NAMED: usize = 10;

/// The next step in the admission of a member's connection.
pub(crate) enum Admission {
    Ask(Vec<(RosterTag, Command)>),
    Decided(Result<(), Unready>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Member,
    /// The server is a wiped member, or has taken its address. That cannot be decided, and it counts as the member.
    Assumed,
    /// The copy is neither merged nor repaired, and nothing is wrong with the server.
    Skipped,
    Inherited,
    Stranger,
}

impl Bootstrap {
    /// Begins the admission of a connection to `address`.
    pub(crate) fn admit(&mut self, address: &Endpoint) -> Admission {
        let is_listed = self.own.is_none() && self.membership.state(address).is_some();
        let Some(peer) = self.peers.get_mut(address).filter(|_| is_listed) else { return Admission::Decided(Ok(())) };
        peer.trust_mut().forget_store();
        let is_confined = self.polls.is_confined();
        let stores = [(!is_confined).then_some(false), self.confined_key.is_some().then_some(true)];
        // The whole copy is read only if the entry is not enough, because its size grows with the fleet.
        let entry = self.membership.listing(address).map_or_else(
            || self.read(is_confined),
            |listing| (RosterTag::Entry { is_confined }, RosterCopy::read_entry(self.key(is_confined), listing)),
        );
        Admission::Ask(stores.into_iter().flatten().map(|it| self.read_store(it)).chain([entry]).collect())
    }

    pub(crate) fn on_admission_reply(
        &mut self,
        address: &Endpoint,
        tag: RosterTag,
        reply: &Reply,
        cx: &mut Cx<'_>,
    ) -> Admission {
        let (is_confined, value) = (tag.is_confined(), reply.view().as_str());
        let Some(trust) = self.peers.get_mut(address).map(Peer::trust_mut) else {
            return Admission::Decided(Err(stranger()));
        };
        match (tag, reply.error()) {
            (RosterTag::Store { .. }, _) => {
                trust.on_store(value);
                Admission::Ask(Vec::new())
            }
            (RosterTag::Entry { .. }, _) => {
                if !value.is_some_and(|value| self.membership.is_confirmed_by(address, value, trust.store())) {
                    return Admission::Ask(vec![self.read(is_confined)]);
                }
                trust.on_recognized();
                Admission::Decided(Ok(()))
            }
            (_, Some(error)) if error.class() == ErrorClass::NoPerm && self.may_confine(tag) => {
                Admission::Ask(vec![self.read(true)])
            }
            (_, Some(error)) => Admission::Decided(Err(refused(self.key(is_confined), error))),
            (_, None) => {
                let verdict = self.examine(address, &RosterCopy::parse(reply).unwrap_or_default(), false, cx);
                let is_refused = matches!(verdict, Verdict::Inherited | Verdict::Stranger);
                Admission::Decided(if is_refused { Err(stranger()) } else { Ok(()) })
            }
        }
    }

    /// Judges the server at `address` by its `copy`, and reports what needs an operator. `is_admitted`: the copy was read on a
    /// member's connection.
    pub(super) fn examine(
        &mut self,
        address: &Endpoint,
        copy: &RosterCopy,
        is_admitted: bool,
        cx: &mut Cx<'_>,
    ) -> Verdict {
        let is_own = self.own.as_ref().is_some_and(|own| own.is_at(address));
        let entry = self.membership.own_entry(address, copy, self.trust(address).and_then(Trust::store));
        let verdict = match entry.filter(|_| !is_own && !cx.mutant(Mutant::StrangerAdmitted)) {
            None if self.is_inherited(address, copy, cx) => Verdict::Inherited,
            None if self.has_better_source(address, copy) => Verdict::Skipped,
            None | Some(OwnEntry::Same) => Verdict::Member,
            Some(OwnEntry::Foreign) => Verdict::Stranger,
            // The server process is the one that was admitted, so only its copy is wrong.
            Some(entry) if is_admitted && (entry == OwnEntry::Absent || self.membership.overlaps(copy)) => {
                Verdict::Member
            }
            Some(entry) => self.judge_changed(address, entry, copy, cx),
        };
        let assumption = (verdict == Verdict::Assumed).then(|| self.assumption(address, copy)).flatten();
        // A wiped member has only its own fleet's listings.
        let has_other_members = || entry == Some(OwnEntry::Other) && !self.newcomers(copy).is_empty();
        let is_certain = verdict == Verdict::Stranger && (entry == Some(OwnEntry::Foreign) || has_other_members());
        let Some(trust) = self.peers.get_mut(address).map(Peer::trust_mut) else { return verdict };
        let warning = match verdict {
            Verdict::Member => {
                trust.on_recognized();
                None
            }
            Verdict::Assumed => assumption,
            Verdict::Skipped | Verdict::Inherited => None,
            Verdict::Stranger => {
                trust.doubt(cx.now.mono);
                let evidence = if is_certain { "another fleet lists it" } else { "no member lists its store" };
                let message = format!("{}, and {evidence}, so it is not used", remedy::STRANGER);
                (is_certain || trust.doubted_for(cx.now.mono) >= PATIENCE)
                    .then(|| remedy::address_reused(address, &message))
            }
        };
        warning
            .filter(|warning| trust.should_report(warning.code()))
            .into_iter()
            .for_each(|warning| cx.report(warning));
        verdict
    }

    /// Judges a server whose own entry is absent, or is not the known one.
    fn judge_changed(&self, address: &Endpoint, entry: OwnEntry, copy: &RosterCopy, cx: &Cx<'_>) -> Verdict {
        let (state, is_absent) = (self.membership.state(address), entry == OwnEntry::Absent);
        let has_waited = self.trust(address).is_some_and(|trust| trust.doubted_for(cx.now.mono) >= PATIENCE);
        let is_active = matches!(state, Some(State::Up | State::Lost | State::Drained));
        let is_managed = is_active && self.membership.listing(address).is_some_and(|it| it.store().is_none());
        let is_alone = || self.newcomers(copy).is_empty();
        // No announcer lists a managed server again after a wipe.
        if is_absent && is_managed && self.membership.overlaps(copy) {
            return Verdict::Member;
        }
        if is_absent && is_managed && has_waited && !copy.is_listed() && is_alone() {
            return Verdict::Assumed;
        }
        if self.seed_of(address).is_some() {
            return match entry {
                _ if self.is_inherited(address, copy, cx) => Verdict::Inherited,
                OwnEntry::Absent if !is_active => Verdict::Member,
                OwnEntry::Absent if !has_waited => Verdict::Stranger,
                _ => Verdict::Assumed,
            };
        }
        // With dead bootstrap addresses, a wiped broker cannot introduce itself. A client leaves that to the announcers if it can.
        let is_dead = |seed| self.peers.get(seed).is_some_and(|peer| peer.silence(cx.now.mono) >= DEAD_AFTER);
        let is_last_resort = self.seeds.keys().all(is_dead) && (self.own.is_some() || self.polled().next().is_none());
        match entry {
            // It has not received its primary's data yet.
            OwnEntry::Absent if state == Some(State::Replica) => Verdict::Skipped,
            OwnEntry::Other if is_last_resort && has_waited && is_alone() => Verdict::Assumed,
            _ => Verdict::Stranger,
        }
    }

    /// Whether `copy` leads to brokers whose fleet the server at `address` is not known to belong to.
    fn is_inherited(&self, address: &Endpoint, copy: &RosterCopy, cx: &Cx<'_>) -> bool {
        let trust = self.trust(address);
        let addresses =
            [core::slice::from_ref(address), self.seeds.get(address).map_or(&[][..], Vec::as_slice)].concat();
        copy.is_inherited(&addresses, trust.and_then(Trust::store), None)
            && !trust.is_some_and(Trust::is_proven)
            && !self.membership.overlaps(copy)
            // A process with the wrong name or key must be told so, and an announcer must still join during a rename.
            && (self.membership.state(address).is_some() || !self.membership.live_in(copy).is_empty())
            && !cx.mutant(Mutant::InheritedRosterFollowed)
    }

    /// Whether some fleet has only presumed the server to be its own, and another bootstrap address may know better. The server
    /// can be a new broker whose announcer is about to discard that copy.
    fn has_better_source(&self, address: &Endpoint, copy: &RosterCopy) -> bool {
        let is_pending = |seed| seed != address && self.peers.get(seed).is_some_and(|peer| !peer.has_result());
        copy.is_presumed(address, self.trust(address).and_then(Trust::store).unwrap_or_default())
            && !self.membership.overlaps(copy)
            && (!self.membership.is_empty() || self.seeds.keys().any(is_pending))
            && self.own.is_none()
    }

    /// The warning for a server that is adopted. A connected client also reports a changed store id by itself.
    fn assumption(&self, address: &Endpoint, copy: &RosterCopy) -> Option<Diagnostic> {
        let newcomers = self.newcomers(copy);
        let own = copy.listings().find(|listing| listing.address() == address).map(Listing::state);
        let names: Vec<String> = newcomers.iter().take(NAMED).map(ToString::to_string).collect();
        let more = if newcomers.len() > NAMED { " and more" } else { "" };
        let assumed = match own {
            // A replica gets another store id when it synchronizes.
            Some(State::Replica) if self.membership.state(address) == own => return None,
            _ if !newcomers.is_empty() => {
                format!("it is a bootstrap address, so its members join: {}{more}", names.join(", "))
            }
            None => "no fleet has listed it, so it is assumed to be that broker after a wipe".into(),
            Some(_) if self.seed_of(address).is_some() => return None,
            Some(_) => "no bootstrap address answers, so it is assumed to be that broker after a wipe".into(),
        };
        let warning = Diagnostic::warning(
            "store_replaced",
            format!("the server does not have the listed broker's entry; {assumed}"),
        );
        let remedy = "if the server is not meant for this fleet, stop it, and run `flota roster remove` for it and for any \
                      broker that it has brought";
        Some(warning.with_broker(address.clone()).with_remedy(remedy))
    }

    /// The live addresses in `copy` that this process does not know.
    fn newcomers(&self, copy: &RosterCopy) -> Vec<Endpoint> {
        self.membership.live_in(copy).into_iter().filter(|at| self.membership.state(at).is_none()).collect()
    }

    pub(super) fn trust(&self, address: &Endpoint) -> Option<&Trust> {
        self.peers.get(address).map(Peer::trust)
    }
}

/// A stranger counts as a server that refuses connections.
pub(super) fn stranger() -> Unready {
    Unready { reason: UnreadyReason::Refused, detail: remedy::STRANGER.into() }
}

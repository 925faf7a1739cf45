//! Finds out whether a bootstrap server with an inherited copy is a listed server, or a replica of one.
//!
//! The listed servers are the *witnesses*. One of them must have the server's replication id, which a server that starts from
//! a snapshot does not keep. Without `INFO`, one must have a probe key that was written to the server.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::exchange::Next;
use super::peer::Peer;
use super::trust::Trust;
use super::{Bootstrap, MAX_VISITS};
use crate::command::Command;
use crate::config::Endpoint;
use crate::diagnostic::{Diagnostic, remedy};
use crate::effect::{Cx, Effect, RosterTag};
use crate::output::{Unready, UnreadyReason};
use crate::reply::{Info, Reply};
use crate::roster::RosterCopy;
use crate::session::Probe;

/// The only proof that is in progress, if any.
#[derive(Default)]
pub(super) struct Proof {
    server: Option<Endpoint>,
    /// What the witnesses are asked for. `None` while the server has not provided it.
    evidence: Option<Evidence>,
    probe: Option<Probe>,
    waiting: BTreeSet<Endpoint>,
    asked: BTreeSet<Endpoint>,
}

enum Evidence {
    ReplicationId(String),
    Probe,
}

impl Proof {
    /// Whether the visit to `address` is that to a witness.
    pub(super) fn is_asking(&self, address: &Endpoint) -> bool {
        self.asked.contains(address)
    }

    fn is_busy(&self) -> bool {
        !self.asked.is_empty() || (self.evidence.is_some() && !self.waiting.is_empty())
    }

    fn question(&self) -> Option<Command> {
        match self.evidence.as_ref()? {
            Evidence::ReplicationId(_) => Some(read_lineage()),
            Evidence::Probe => self.probe.as_ref().map(Probe::find),
        }
    }

    fn is_confirmed_by(&self, reply: &Reply) -> bool {
        match &self.evidence {
            Some(Evidence::ReplicationId(id)) => replication_id(reply) == Some(id),
            Some(Evidence::Probe) => *reply == Reply::Int(1),
            None => false,
        }
    }
}

impl Bootstrap {
    /// Continues an exchange that has read an inherited `copy`.
    pub(super) fn on_inherited(&mut self, address: &Endpoint, copy: &RosterCopy, cx: &mut Cx<'_>) -> Next {
        // Like any other unlisted bootstrap server, it is read, and gets messages while there is no member.
        if self.own.is_none() && self.note_presence(address, false, cx) {
            let message = format!("{}; the brokers in that roster are not used", remedy::INHERITED);
            let warning = Diagnostic::warning("roster_inherited", message).with_broker(address.clone());
            cx.report(warning.with_remedy(remedy::DISCARD_INHERITED));
        }
        let Some(trust) = self.trust(address).filter(|it| it.may_prove(cx.now.mono) && !self.proof.is_busy()) else {
            return self.end_inherited(address);
        };
        let live: BTreeSet<Endpoint> = self.membership.live_in(copy).into_iter().collect();
        let of_store = Trust::store(trust).into_iter().flat_map(|store| copy.addresses_of(store));
        let of_store: BTreeSet<Endpoint> = of_store.filter(|at| live.contains(at)).cloned().collect();
        let waiting = if of_store.is_empty() { live } else { of_store };
        self.proof = Proof { server: Some(address.clone()), waiting, ..Proof::default() };
        Ok(Some((RosterTag::Lineage, read_lineage())))
    }

    /// Handles the server's reply to [`RosterTag::Lineage`] or [`RosterTag::Probe`].
    pub(super) fn on_evidence(&mut self, address: &Endpoint, tag: RosterTag, reply: &Reply, cx: &mut Cx<'_>) -> Next {
        if self.proof.server.as_ref() != Some(address) || self.proof.is_busy() {
            return self.end_inherited(address);
        }
        self.proof.evidence = match (tag, replication_id(reply)) {
            // A replica must lead to the fleet while its primary is down too.
            (RosterTag::Lineage, Some(_)) if primary(reply).is_some_and(|at| self.proof.waiting.contains(&at)) => None,
            (RosterTag::Lineage, Some(id)) => Some(Evidence::ReplicationId(id.into())),
            (RosterTag::Lineage, None) => {
                let probe = Probe::new("roster", self.rng.between(0, u64::MAX - 1)).in_namespace(self.prefix());
                return Ok(Some((RosterTag::Probe, self.proof.probe.insert(probe).write())));
            }
            _ if reply.error().is_none() => Some(Evidence::Probe),
            _ => {
                self.assume_member(address, cx);
                None
            }
        };
        if self.proof.evidence.is_none() {
            self.on_proven();
        }
        self.peers.get_mut(address).into_iter().for_each(|peer| peer.trust_mut().on_proof_begun(cx.now.mono));
        self.end_inherited(address)
    }

    /// Starts the visits to the witnesses that have no other visit.
    pub(super) fn ask_witnesses(&mut self, cx: &mut Cx<'_>) {
        let Some(question) = self.proof.question().filter(|_| !self.proof.waiting.is_empty()) else { return };
        let is_free = |at: &&Endpoint| self.peers.get(at).is_none_or(|peer| peer.visit().is_none());
        let room = MAX_VISITS.saturating_sub(self.proof.asked.len());
        for witness in self.proof.waiting.iter().filter(is_free).take(room).cloned().collect::<Vec<_>>() {
            self.proof.asked.extend(self.proof.waiting.take(&witness));
            cx.effect(Effect::Visit(Box::new((witness, Some(question.clone())))));
        }
    }

    pub(super) fn on_witness(&mut self, witness: Endpoint, result: &Result<Reply, Unready>, cx: &mut Cx<'_>) {
        self.proof.asked.remove(&witness);
        if result.as_ref().is_ok_and(|reply| self.proof.is_confirmed_by(reply)) {
            self.on_proven();
        }
        cx.effect(Effect::Visit(Box::new((witness, None))));
    }

    /// The next exchange with the server merges its copy.
    fn on_proven(&mut self) {
        (self.proof.evidence, self.proof.waiting) = (None, BTreeSet::new());
        if let Some(peer) = self.proof.server.take().and_then(|server| self.peers.get_mut(&server)) {
            peer.trust_mut().on_proven();
            peer.hurry();
        }
    }

    fn assume_member(&mut self, address: &Endpoint, cx: &mut Cx<'_>) {
        if self.peers.get_mut(address).map(Peer::trust_mut).is_some_and(|trust| trust.should_report("roster_inherited"))
        {
            let message = "the server's roster does not list this address, and the server allows neither INFO nor a write; \
                           it is assumed to be a listed server or its replica, and not a restored copy";
            let warning = Diagnostic::warning("roster_inherited", message).with_broker(address.clone());
            cx.report(warning.with_remedy("use a listed address as the bootstrap address, or allow INFO"));
        }
    }

    /// An announcer keeps trying to join, and a listed broker whose server has other data is silent.
    fn end_inherited(&self, address: &Endpoint) -> Next {
        if self.own.is_none() && self.membership.state(address).is_none() {
            return Ok(None);
        }
        Err(Unready { reason: UnreadyReason::Refused, detail: remedy::INHERITED.into() })
    }
}

fn read_lineage() -> Command {
    Command::words(["INFO", "replication"])
}

fn replication_id(reply: &Reply) -> Option<&str> {
    Info::of(reply)?.field("master_replid")
}

fn primary(reply: &Reply) -> Option<Endpoint> {
    let info = Info::of(reply).filter(|info| info.is_replica())?;
    let (host, port) = (info.field("master_host")?, info.field("master_port")?);
    format!("{host}:{port}").parse().or_else(|_| format!("[{host}]:{port}").parse()).ok()
}

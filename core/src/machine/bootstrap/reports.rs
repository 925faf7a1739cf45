//! Explains refused entries, and why a process cannot find, follow or join the fleet.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::Bootstrap;
use super::own::Own;
use super::peer::Peer;
use crate::config::Endpoint;
use crate::diagnostic::{Diagnostic, remedy};
use crate::effect::Cx;
use crate::output::{Unready, UnreadyReason};
use crate::roster::{Refusal, Refusals, State};
use crate::time::Mono;

/// The shortest time between two warnings for one reason. A warning is repeated only if the entries have changed.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The most addresses that one warning explains.
const NAMED: usize = 5;
const NAME: &str = "if that is your fleet, pass its name with --name (for `flota recur`, --fleet-name) or \
    REDIS_BROADCAST_NAME; otherwise keep your name, and correct the bootstrap addresses";
const JOIN: &str = "run `flota announce --bootstrap` beside each server, or add it with `flota roster add`";

#[derive(Default)]
pub(super) struct Reports {
    /// The refusals in the last copy.
    current: Refusals,
    /// The last warning for each reason.
    warned: BTreeMap<Refusal, (Mono, (usize, String))>,
    has_reported_limit: bool,
    /// A server whose copy suggests that this announcer has the wrong name or key.
    mismatch: Option<(Endpoint, Refusal)>,
}

impl Reports {
    /// Another fleet may share the servers, so its entries are reported only to a process that `is_alone`.
    fn on_refusals(&mut self, server: &Endpoint, refusals: Refusals, is_alone: bool, cx: &mut Cx<'_>) {
        for (why, entries) in refusals.iter().filter(|(why, _)| is_alone || **why != Refusal::OtherName) {
            if self.warned.get(why).is_none_or(|(at, last)| last != entries && cx.now.mono.since(*at) >= WARN_EVERY) {
                self.warned.insert(*why, (cx.now.mono, entries.clone()));
                let (message, remedy) = explain(*why, entries);
                cx.report(
                    Diagnostic::warning("roster_entry_refused", message)
                        .with_broker(server.clone())
                        .with_remedy(remedy),
                );
            }
        }
        self.current = refusals;
    }

    pub(super) fn on_fleet_full(&mut self, address: &Endpoint, cx: &mut Cx<'_>) {
        if !core::mem::replace(&mut self.has_reported_limit, true) {
            let message =
                format!("the listed broker is not used: the fleet is limited to {} brokers", cx.config.limits.brokers);
            let warning = Diagnostic::warning("too_many_addresses", message).with_broker(address.clone());
            cx.report(warning.with_remedy("raise Limits::brokers"));
        }
    }
}

impl Bootstrap {
    /// Reports the entries that were refused in the copy on `server`.
    pub(super) fn report(&mut self, server: &Endpoint, refusals: Refusals, cx: &mut Cx<'_>) {
        let own = self.own.as_ref().and_then(Own::address);
        let is_alone = self.membership.addresses().all(|at| Some(at) == own);
        // A few bad entries say nothing about this announcer, nor does its own server's listing in another fleet.
        let is_mismatch = |(why, (count, first)): &(&Refusal, &(usize, String))| match why {
            Refusal::OtherName => is_alone && (*count > 1 || first.parse().ok().as_ref() != own),
            Refusal::Unsigned | Refusal::BadSignature => *count >= self.membership.members(),
            _ => false,
        };
        let found = own.and(refusals.iter().rfind(is_mismatch)).map(|(why, _)| (server.clone(), *why));
        let answers = |at: &Endpoint| Some(at) == own || self.peers.get(at).is_some_and(Peer::has_succeeded);
        self.reports.mismatch = found.or(self.reports.mismatch.take().filter(|(at, _)| at != server && answers(at)));
        self.reports.on_refusals(server, refusals, is_alone, cx);
    }

    /// Why a client cannot follow the fleet, or an announcer cannot join it.
    pub(crate) fn problem(&self) -> Option<Diagnostic> {
        let polls: Option<Vec<_>> = self.polled().map(|(broker, at)| Some((at, self.polls.error(broker)?))).collect();
        if let Some(failed) = polls.and_then(|polls| failure("cannot use the roster", &polls)) {
            return Some(failed);
        }
        let seeds: Option<Vec<_>> = self.seeds.keys().map(|at| Some((at, self.peers.get(at)?.error()?))).collect();
        if self.own.is_some() {
            // A replica takes no writes, but clients can read its primary's roster there.
            let is_replica = |(_, why): &(_, &Unready)| why.reason == UnreadyReason::Replica && self.has_joined();
            let seeds = seeds.filter(|seeds| !seeds.iter().any(is_replica));
            return self.mismatch().or_else(|| failure("cannot list the broker at any bootstrap address", &seeds?));
        }
        if self.peers.values().any(Peer::is_member) || !self.has_started() {
            return None;
        }
        seeds.and_then(|seeds| failure("cannot read the roster at any bootstrap address", &seeds)).or_else(|| {
            let refused = self.reports.current.last_key_value().map(|(why, entries)| explain(*why, entries));
            let (cause, remedy) = refused.unwrap_or(("every listed broker has left or does not answer".into(), JOIN));
            Some(
                Diagnostic::warning("bootstrap_empty", format!("the roster has no usable broker: {cause}"))
                    .with_remedy(remedy),
            )
        })
    }

    /// Whether an announcer has exchanged the roster with a bootstrap address or another broker.
    pub(crate) fn has_joined(&self) -> bool {
        self.peers.values().any(Peer::has_succeeded)
    }

    /// Why the clients of the other brokers would refuse an announcer's listing. The announcer stays ready, or a rollout that
    /// changes the name or the key would stop at its first broker.
    fn mismatch(&self) -> Option<Diagnostic> {
        let own = self.membership.listing(self.own.as_ref()?.address()?)?;
        let lacks_key =
            !own.is_signed() && self.membership.listings().any(|it| it.is_signed() && it.state() == State::Up);
        let (difference, remedy) = match self.reports.mismatch {
            _ if lacks_key => (
                "sign their roster entries",
                "if they are your fleet, pass --announce-key-file; otherwise correct the bootstrap addresses",
            ),
            Some((_, Refusal::OtherName)) => ("have another fleet name", NAME),
            Some(_) => (
                "do not sign with this announcer's key",
                "if they are your fleet, give every announcer the same key and --bootstrap; otherwise correct the bootstrap addresses",
            ),
            None => return None,
        };
        let message = format!("other brokers {difference}, so clients may use only a part of the fleet");
        Some(Diagnostic::warning("roster_entry_refused", message).with_remedy(remedy))
    }
}

pub(super) fn unlisted(address: &Endpoint) -> Diagnostic {
    let message = format!("{address} is not in the roster, so it gets messages only while the roster is empty");
    Diagnostic::warning("bootstrap_unlisted", message).with_broker(address.clone()).with_remedy(JOIN)
}

/// `None` if there is no error.
fn failure(effect: &str, errors: &[(&Endpoint, &Unready)]) -> Option<Diagnostic> {
    let first = errors.first()?.1;
    let is_refusal = first.reason == UnreadyReason::Refusing || first.detail.starts_with("NOPERM");
    let remedy = if is_refusal { remedy::for_error(&first.detail) } else { remedy::for_connection(first) };
    let causes: Vec<String> = errors.iter().take(NAMED).map(|(at, why)| format!("{at}: {}", why.detail)).collect();
    let message = format!("{effect}: {}", causes.join("; "));
    let is_rejected = errors.iter().all(|(_, why)| matches!(why.reason, UnreadyReason::Auth | UnreadyReason::Tls));
    let warning = match is_rejected {
        true => Diagnostic::warning("bootstrap_rejected", message),
        false => Diagnostic::warning("bootstrap_failed", message),
    };
    Some(warning.with_remedy(remedy))
}

/// The message and the remedy.
fn explain(why: Refusal, (count, first): &(usize, String)) -> (String, &'static str) {
    let (reason, remedy) = match why {
        Refusal::Malformed => ("it is malformed", "delete the field from the hash streaming:mq:roster with HDEL"),
        Refusal::OtherName => ("it has another fleet name", NAME),
        Refusal::NotAllowed => (
            "it is not an IP address in the allowed networks",
            "if it is a broker of your fleet, widen --allow or add it to --bootstrap; otherwise use `flota roster remove`",
        ),
        Refusal::Unsigned => (
            "it is not signed",
            "if it is a broker of your fleet, give its announcer the key and --bootstrap, or repeat `flota roster add` with the \
             key; otherwise use `flota roster remove`",
        ),
        Refusal::BadSignature => (
            "its signature is invalid",
            "if it is a broker of your fleet, compare the key files; otherwise use `flota roster remove`",
        ),
        Refusal::Full => ("the roster has too many entries", "remove dead brokers with `flota roster remove`"),
    };
    let more = if *count > 1 { format!(", and {} more like it", count - 1) } else { String::new() };
    (format!("ignoring the roster entry {first}{more}: {reason}"), remedy)
}

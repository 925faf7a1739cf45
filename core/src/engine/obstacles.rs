//! Sorts the current stalls into those that block work entirely and those that leave other brokers to use.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::Engine;
use crate::diagnostic::Diagnostic;
use crate::diagnostic::remedy::{NOT_ANNOUNCED, OUT_OF_DESCRIPTORS};
use crate::id::{BrokerId, SubId};
use crate::machine::stalls::{Activity, Step};
use crate::time::Mono;

/// A read connection that was closed is normally back within this time.
const REDIAL: Duration = Duration::from_secs(1);

/// The conditions that keep an engine from working.
#[derive(Debug, Default)]
pub(crate) struct Obstacles {
    /// Sending, a subscription or announcing makes no progress.
    pub(crate) blocking: Vec<Diagnostic>,
    /// One broker or destination cannot be used.
    pub(crate) partial: Vec<Diagnostic>,
}

impl Engine {
    pub(crate) fn obstacles(&self, now: Mono) -> Obstacles {
        let ready: BTreeSet<BrokerId> = self.fleet().filter(|broker| broker.ready).map(|broker| broker.id).collect();
        let mut obstacles = Obstacles::default();
        let mut reads: BTreeMap<SubId, Vec<&Diagnostic>> = BTreeMap::new();
        for (activity, failure) in self.stalls.open() {
            match activity {
                Activity::Read(..) if failure.step == Step::Dial && now.since(failure.since) < REDIAL => {}
                Activity::Connect(broker) if self.awaits_receipt(broker) && now.since(failure.since) < REDIAL => {}
                Activity::Read(broker, sub) if ready.contains(&broker) => {
                    reads.entry(sub).or_default().push(&failure.warning);
                }
                _ => obstacles.partial.push(failure.warning.clone()),
            }
        }
        for stalled in reads.into_values() {
            match stalled.first().filter(|_| stalled.len() == ready.len()) {
                Some(first) => obstacles.blocking.push(caused_by("not_consuming", "no broker can be read", first)),
                None => obstacles.partial.extend(stalled.into_iter().cloned()),
            }
        }
        if ready.is_empty() {
            obstacles.partial.retain(|stall| stall.code() != "no_broker");
            obstacles.blocking.push(self.no_broker());
        } else {
            obstacles.blocking.extend(self.blocked_sends(&ready).into_iter().chain(self.blocked_announcements()));
        }
        obstacles
    }

    fn no_broker(&self) -> Diagnostic {
        // `flota doctor` runs in another process, and would find nothing.
        if let Some(cause) = self.stalls.current().find(|stall| stall.code() == OUT_OF_DESCRIPTORS) {
            return caused_by("no_broker", "no broker is connected", cause);
        }
        match self.config.discovery.as_ref().filter(|_| self.fleet().next().is_none()) {
            Some(discovery) => {
                Diagnostic::warning("no_broker", format!("no broker is announced on udp {}", discovery.listen))
                    .with_remedy(NOT_ANNOUNCED)
            }
            None => Diagnostic::warning("no_broker", "no broker is ready").with_remedy("run `flota doctor`"),
        }
    }

    /// A stall of sends ends only with a successful send. It blocks only while a send waits, because a service that is
    /// not ready gets no requests, and would never send again.
    fn blocked_sends(&self, ready: &BTreeSet<BrokerId>) -> Option<Diagnostic> {
        if self.producer.is_idle() && self.caller.is_idle() {
            return None;
        }
        let accepts = |id: &BrokerId| ready.contains(id) && !self.brokers.draining.is_marked(*id);
        let mut usable: BTreeSet<_> =
            self.fleet().filter(|broker| !broker.leaving).map(|broker| broker.id).filter(accepts).collect();
        let mut cause = None;
        for (activity, failure) in self.stalls.open() {
            if let Activity::Store(broker) | Activity::Replicate(broker, _) = activity
                && usable.remove(&broker)
            {
                cause = Some(&failure.warning);
            }
        }
        usable.is_empty().then(|| match cause {
            Some(cause) => caused_by("sends_blocked", "no broker accepts messages", cause),
            None => Diagnostic::warning("sends_blocked", "every broker is draining or has left the fleet")
                .with_remedy("add a broker, restart its announcer, or cancel a drain"),
        })
    }

    fn blocked_announcements(&self) -> Option<Diagnostic> {
        let Some(destinations) = self.announcer.as_ref()?.announced_to() else {
            let message =
                "the broker is not announced: it does not answer PING, or has not opened the port to announce";
            return Some(Diagnostic::warning("not_announcing", message).with_remedy("check the server's log"));
        };
        if destinations.is_empty() && self.bootstrap.as_ref().is_some_and(|bootstrap| !bootstrap.has_joined()) {
            let message = "the broker has not joined the fleet: no other server has stored its roster entry";
            return Some(Diagnostic::warning("not_announcing", message).with_remedy("check the bootstrap addresses"));
        }
        let failure = |to| self.stalls.open().find(|(activity, _)| *activity == Activity::Announce(Some(to)));
        let failures: Option<Vec<_>> = destinations.iter().map(|to| failure(*to)).collect();
        failures?.first().map(|(_, first)| caused_by("not_announcing", "no announcement can be sent", &first.warning))
    }
}

fn caused_by(code: &'static str, effect: &str, cause: &Diagnostic) -> Diagnostic {
    let broker = cause.broker().map_or_else(String::new, |broker| format!("{broker}: "));
    let reason = Diagnostic::warning(code, format!("{effect} ({broker}{})", cause.message()));
    match cause.remedy() {
        Some(remedy) => reason.with_remedy(remedy),
        None => reason,
    }
}

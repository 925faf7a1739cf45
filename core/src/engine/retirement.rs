//! Tells a broker that was drained and then stopped from one that has failed.
//!
//! A drain that has emptied a broker leaves a *receipt* on the other brokers: the state `drained` in the roster. When a
//! broker's command connection is lost, the engine asks a few others for it, once per outage. The answer only affects
//! reports: the broker is dialled and forgotten as any other.

use alloc::vec::Vec;

use super::Engine;
use crate::command::Command;
use crate::effect::{Effect, Route};
use crate::id::BrokerId;
use crate::key;
use crate::output::{Unready, UnreadyReason};
use crate::reply::Reply;

/// How many brokers are asked. One that was full, unavailable or not yet started during the drain has no receipt.
const WITNESSES: usize = 4;

/// What is known about the outage of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retirement {
    /// The receipt has been requested, and this many brokers have not yet denied it.
    Asked(usize),
    Drained,
}

impl Engine {
    /// Whether a failed connection needs no report, because its broker was drained. Starts finding out if that is not known.
    pub(super) fn check_retirement(&mut self, broker: BrokerId, why: &Unready) -> bool {
        // Any other reason shows that a server is running.
        let is_stopped = matches!(why.reason, UnreadyReason::Refused | UnreadyReason::Closed | UnreadyReason::Timeout);
        if !is_stopped || self.brokers.links.is_connected(broker) {
            return false;
        }
        if self.brokers.retirements.get(broker).is_none() {
            self.ask_for_receipt(broker);
        }
        self.brokers.retirements.get(broker) == Some(&Retirement::Drained)
    }

    /// Whether a broker's outage may yet turn out to follow a drain.
    #[cfg(feature = "std")]
    pub(super) fn awaits_receipt(&self, broker: BrokerId) -> bool {
        matches!(self.brokers.retirements.get(broker), Some(Retirement::Asked(1..)))
    }

    /// Handles another broker's copy of the receipt of `broker`.
    pub(super) fn on_receipt(&mut self, broker: BrokerId, reply: &Reply) {
        let Some(Retirement::Asked(waiting)) = self.brokers.retirements.get(broker).copied() else { return };
        if reply.view().as_str().is_some_and(|receipt| self.is_current(broker, receipt) == Some(true)) {
            self.brokers.retirements.insert(broker, Retirement::Drained);
            let (stalls, mut cx) = self.lend_stalls();
            stalls.on_drained(broker, &mut cx);
        } else {
            self.brokers.retirements.insert(broker, Retirement::Asked(waiting.saturating_sub(1)));
        }
    }

    fn ask_for_receipt(&mut self, lost: BrokerId) {
        let Some(facts) = self.brokers.links.facts(lost).filter(|facts| !facts.store.is_empty()) else { return };
        let store = facts.store.clone();
        let witnesses: Vec<BrokerId> =
            self.fleet().filter(|other| other.ready && !other.leaving).map(|other| other.id).take(WITNESSES).collect();
        // Without a witness, the next failed dial tries again.
        if !witnesses.is_empty() {
            self.brokers.retirements.insert(lost, Retirement::Asked(witnesses.len()));
        }
        for broker in witnesses {
            let command = Command::words(["HGET", key::ROSTER, &store]);
            self.effects.push_back(Effect::Command { broker, command, route: Route::Receipt(lost) });
        }
    }

    /// Whether a roster entry says that the broker was drained lately, and its server has not restarted since.
    fn is_current(&self, broker: BrokerId, entry: &str) -> Option<bool> {
        let drained_ms =
            entry.split_once(' ').filter(|(_, rest)| rest.starts_with("drained "))?.0.parse::<i64>().ok()?;
        let is_recent = self.now.wall.0.abs_diff(drained_ms) < key::DRAINED_MS;
        Some(is_recent && self.brokers.links.facts(broker)?.started_ms <= drained_ms)
    }
}

//! Invariant 66: a broker that never recovers does not block work on the others.
//!
//! Sends succeed, calls are answered, and all messages on brokers that can still be read are finished in bounded time.

use std::collections::BTreeSet;

use crate::oracle::track::seconds;
use crate::oracle::{Scene, Verdict};
use crate::plan::{Fault, PermanentFault, PermanentKind, Plan};
use crate::seen::{CallEnd, Host, Item, Phase, What};

/// Time to finish all work after the last send: detection, moving keys, a lease, claims and retries.
const FINISH_MS: u64 = 30_000;
/// Extra time for list messages held by a dead process or on a clone. A sweep returns them after 90 s.
const LIST_RECOVERY_MS: u64 = 100_000;
/// Calls that start this long after the last fault must be answered.
const DETECTION_MS: u64 = 15_000;

pub(super) struct Isolation {
    /// Brokers that may run out of memory.
    limited: BTreeSet<u32>,
    any_healthy: bool,
    deadline: u64,
    calls_from: u64,
    /// Calls that must be answered, by service and number.
    calls: BTreeSet<(u32, u64)>,
}

impl Isolation {
    pub(super) fn new(faults: &[PermanentFault], plan: &Plan) -> Self {
        let interrupts =
            !plan.faults.is_empty() || faults.iter().any(|fault| matches!(fault.kind, PermanentKind::CloneOf(_)));
        let recovery_ms = if interrupts && plan.work.iter().any(|work| work.list) { LIST_RECOVERY_MS } else { 0 };
        let healed = plan.faults.iter().map(Fault::until_ms).map(|ms| ms.min(plan.heal_at_ms));
        let last_fault_ms = faults.iter().map(|fault| fault.at_ms).chain(healed).max().unwrap_or(0);
        let is_limit = |fault: &&PermanentFault| matches!(fault.kind, PermanentKind::MemoryLimit(_));
        Self {
            limited: faults.iter().filter(is_limit).map(|fault| fault.broker).collect(),
            any_healthy: (0..plan.brokers.len() as u32).any(|broker| faults.iter().all(|fault| fault.broker != broker)),
            deadline: (plan.heal_at_ms + FINISH_MS + recovery_ms) * 1000,
            calls_from: (last_fault_ms + DETECTION_MS) * 1000,
            calls: BTreeSet::new(),
        }
    }

    pub(super) fn see(&mut self, service: u32, what: &What, scene: &Scene<'_>, verdict: &mut Verdict) {
        if !self.any_healthy {
            return;
        }
        let host = Host::Service(service);
        match what {
            What::Done { item, result: Err(error) } if must_be_stored(service, *item, scene) => {
                verdict.fail(66, scene.at, host, || format!("sending {item} failed despite a healthy broker: {error}"));
            }
            What::Called { number, patient: true, to } if scene.at >= self.calls_from => {
                let mut served = scene.plan.services.iter().flat_map(|service| &service.serves);
                if served.any(|serves| serves.service == *to) {
                    self.calls.insert((service, *number));
                }
            }
            What::CallEnded { number, end } if self.calls.remove(&(service, *number)) => match end {
                CallEnd::Answered(_) | CallEnd::Failed => verdict.mark("a call was answered despite a permanent fault"),
                _ => verdict
                    .fail(66, scene.at, host, || format!("call {number} ended as {end:?} despite a healthy broker")),
            },
            _ => {}
        }
    }

    /// Returns whether all work is finished.
    pub(super) fn check(&self, scene: &Scene<'_>, verdict: &mut Verdict) -> bool {
        if scene.ledger.phase < Phase::Liveness {
            return false;
        }
        let Some((host, text)) = self.unfinished(scene) else { return true };
        if scene.at > self.deadline {
            let waited = seconds(scene.at - scene.plan.heal_at_ms * 1000);
            verdict.fail(66, scene.at, host, || format!("{text}, {waited} after the last send"));
        }
        false
    }

    fn unfinished(&self, scene: &Scene<'_>) -> Option<(Host, String)> {
        let ledger = scene.ledger;
        let readable = |broker| ledger.stays_readable(broker);
        if let Some((item, service)) = ledger.unresolved().filter(|_| self.any_healthy) {
            return Some((Host::Service(service), format!("the send of {item} is unresolved")));
        }
        if let Some((service, number)) = self.calls.first() {
            return Some((Host::Service(*service), format!("call {number} is unanswered")));
        }
        if let Some(owed) = ledger.ears.owed_at(readable) {
            let text =
                format!("subscriber {} has not received {} from broker {}", owed.ear, owed.lying.item, owed.broker);
            return Some((Host::Service(owed.service), text));
        }
        let (broker, text) = ledger.unfinished_at(readable).or_else(|| ledger.queues.unfinished_at(readable))?;
        let note = if self.limited.contains(&broker) { " (memory is limited there)" } else { "" };
        Some((Host::Broker(broker), text + note))
    }
}

/// Whether the sender was free to retry the message on any broker.
fn must_be_stored(service: u32, item: Item, scene: &Scene<'_>) -> bool {
    let running = scene.ledger.services.get(service as usize).is_some_and(|state| !state.stopping);
    let work = scene.plan.work.get(item.0 as usize);
    running
        && work.is_some_and(|work| !work.at_most_once && work.cancel_after_us.is_none() && work.expires_ms.is_none())
}

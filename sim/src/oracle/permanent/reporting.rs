//! Invariant 68: each process that a permanent fault affects warns about it, without repeats or a false recovery.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::diagnostic::{Diagnostic, Level};
use flota_core::output::BrokerChange;

use crate::oracle::track::seconds;
use crate::oracle::{Scene, Verdict};
use crate::plan::{PermanentFault, PermanentKind};
use crate::seen::{Host, Seen, What, Word};
use crate::world::broker_at;

/// The reporting threshold of 5 s, and time for reconnects and for this oracle's own interval.
const REPORT_US: u64 = 8_000_000;

pub(super) struct Reporting {
    faults: Vec<PermanentFault>,
    /// By service and faulty broker.
    stalls: BTreeMap<(u32, u32), Stall>,
}

/// The effect of one fault on one process.
#[derive(Default)]
struct Stall {
    /// The start of the effect, while it lasts.
    since: Option<u64>,
    /// The code of each warning so far.
    warnings: BTreeSet<&'static str>,
}

impl Reporting {
    pub(super) fn new(faults: &[PermanentFault]) -> Self {
        Self { faults: faults.to_vec(), stalls: BTreeMap::new() }
    }

    pub(super) fn see(&mut self, seen: &Seen, scene: &Scene<'_>) {
        match (seen.host, &seen.what) {
            (Host::Service(service), What::Born(_) | What::Died(_) | What::Stopping { .. }) => {
                self.stalls.retain(|(of, _), _| *of != service);
            }
            // Full memory stalls a process from its first refused send until the broker has room again.
            (Host::Broker(broker), What::Executed { line, command: Word::Add(_), refused: Some(code) })
                if code == "OOM" && scene.lines.get(*line).is_some() =>
            {
                if let Some(service) = scene.lines.service_of(*line) {
                    self.stalls.entry((service, broker)).or_default().since.get_or_insert(seen.at);
                }
            }
            (Host::Service(service), What::Fleet { address, change: BrokerChange::Ready, .. }) => {
                let broker = broker_at(address, scene.plan.brokers.len());
                for fault in self.faults.iter().filter(|fault| Some(fault.broker) == broker && can_recover(fault.kind))
                {
                    self.stalls.entry((service, fault.broker)).or_default().since = None;
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_diagnostic(&mut self, service: u32, said: &Diagnostic, scene: &Scene<'_>, verdict: &mut Verdict) {
        let broker = said.broker().and_then(|address| broker_at(address, scene.plan.brokers.len()));
        let Some(broker) = broker.filter(|_| said.level() >= Level::Warn) else { return };
        let concerns = |fault: &&PermanentFault| fault.broker == broker || fault.kind == PermanentKind::CloneOf(broker);
        let Some(fault) = self.faults.iter().find(concerns).filter(|fault| scene.at >= fault.at_ms * 1000) else {
            return;
        };
        let stall = self.stalls.entry((service, fault.broker)).or_default();
        let problem = match said.code() {
            "recovered" if can_recover(fault.kind) => return stall.warnings.clear(),
            // A configured clone was unavailable until it started.
            "recovered" if matches!(fault.kind, PermanentKind::CloneOf(_)) => return,
            "recovered" if !stall.warnings.is_empty() => "a recovery is reported while the fault lasts",
            code if !codes(fault.kind).contains(&code) => return,
            _ if said.remedy().is_none() => "the warning names no remedy",
            // Each subscription reports its own reads.
            code if stall.warnings.insert(code) || code == "read_stalled" => {
                return verdict.mark("a permanent fault was reported");
            }
            _ => "the warning is repeated",
        };
        verdict.fail(68, scene.at, Host::Service(service), || format!("{problem}: {said}"));
    }

    /// Returns whether every current stall has been reported.
    pub(super) fn check(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) -> bool {
        let mut reported = true;
        for fault in self.faults.iter().filter(|fault| scene.at >= fault.at_ms * 1000) {
            for service in 0..scene.plan.services.len() as u32 {
                let stall = self.stalls.entry((service, fault.broker)).or_default();
                if !is_exposed(service, fault, scene) {
                    stall.since = None;
                } else if !matches!(fault.kind, PermanentKind::MemoryLimit(_)) {
                    stall.since.get_or_insert(scene.at);
                }
                let Some(since) = stall.since.filter(|_| stall.warnings.is_empty()) else { continue };
                reported = false;
                if scene.at > since + REPORT_US + detection_us(fault.kind, scene) {
                    verdict.fail(68, scene.at, Host::Service(service), || {
                        let (kind, broker, age) = (fault.kind, fault.broker, seconds(scene.at - since));
                        format!("{kind:?} on broker {broker} has lasted {age} without a warning {:?}", codes(kind))
                    });
                }
            }
        }
        reported
    }
}

/// Whether the service is running and uses the part of the broker that has failed.
fn is_exposed(service: u32, fault: &PermanentFault, scene: &Scene<'_>) -> bool {
    let index = service as usize;
    let Some((state, plan)) = scene.ledger.services.get(index).zip(scene.plan.services.get(index)) else {
        return false;
    };
    let knows = |broker| state.fleet.values().any(|member| member.broker == Some(broker));
    let reads = plan.consumes.len() + plan.takes.len() + plan.serves.len() + plan.listens.len() > 0;
    let uses = match fault.kind {
        PermanentKind::ReadsRefused => reads,
        PermanentKind::CloneOf(source) => knows(source),
        _ => true,
    };
    uses && knows(fault.broker) && !state.stopping && !state.paused
}

/// The time that a process needs to notice a fault.
fn detection_us(kind: PermanentKind, scene: &Scene<'_>) -> u64 {
    let knobs = &scene.plan.knobs;
    match kind {
        // An idle connection finds out with its next `PING`.
        PermanentKind::MachineDead | PermanentKind::Frozen => {
            flota_core::config::Timing::default().idle_ping.as_micros() as u64 + knobs.response_ms * 1000
        }
        PermanentKind::CloneOf(_) => knobs.backoff_cap_ms * 1000,
        _ => 0,
    }
}

/// Whether trimming can end the stall although the fault remains.
fn can_recover(kind: PermanentKind) -> bool {
    matches!(kind, PermanentKind::MemoryLimit(2..))
}

/// The diagnostic codes that report a fault.
fn codes(kind: PermanentKind) -> &'static [&'static str] {
    match kind {
        PermanentKind::ProcessDead => &["broker_unavailable"],
        PermanentKind::MachineDead | PermanentKind::Frozen => &["broker_unavailable", "read_stalled"],
        PermanentKind::MemoryLimit(_) => &["memory_full"],
        PermanentKind::ReadsRefused => &["read_stalled"],
        PermanentKind::CloneOf(_) => &["duplicate_store"],
    }
}

//! Oracles for runs in which some faults never heal: progress (66), freed memory (67) and stall reports (68).

mod freeing;
mod isolation;
mod reporting;

use flota_core::diagnostic::Diagnostic;

use super::{Scene, Verdict};
use crate::plan::{PermanentFault, PermanentKind, Plan};
use crate::seen::{Host, Phase, Seen, What};
use freeing::Freeing;
use isolation::Isolation;
use reporting::Reporting;

/// The interval between checks of deadlines, in microseconds.
const CHECK_US: u64 = 1_000_000;

pub(super) struct Permanent {
    isolation: Isolation,
    freeing: Freeing,
    reporting: Reporting,
    next_check: u64,
    settled: bool,
}

impl Permanent {
    pub(super) fn new(faults: &[PermanentFault], plan: &Plan, verdict: &mut Verdict) -> Self {
        for fault in faults {
            match fault.kind {
                PermanentKind::MemoryLimit(_) => verdict.mark("a broker's memory stayed limited"),
                PermanentKind::ReadsRefused => verdict.mark("a broker kept refusing read connections"),
                PermanentKind::CloneOf(_) => verdict.mark("a store was cloned"),
                _ => verdict.mark("a broker stayed down"),
            }
        }
        Self {
            isolation: Isolation::new(faults, plan),
            freeing: Freeing::default(),
            reporting: Reporting::new(faults),
            next_check: 0,
            settled: false,
        }
    }

    pub(super) fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if scene.ledger.phase > Phase::Liveness {
            return;
        }
        if let Host::Service(service) = seen.host {
            self.isolation.see(service, &seen.what, scene, verdict);
        }
        self.reporting.see(seen, scene);
        // A change may be one step of a script, whose intermediate states do not count.
        if seen.at >= self.next_check && !matches!(seen.what, What::Changed(_)) {
            self.next_check = seen.at + CHECK_US;
            let finished = self.isolation.check(scene, verdict);
            let freed = self.freeing.check(scene, verdict);
            let reported = self.reporting.check(scene, verdict);
            self.settled = finished && freed && reported;
        }
    }

    pub(super) fn on_diagnostic(&mut self, service: u32, said: &Diagnostic, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.reporting.on_diagnostic(service, said, scene, verdict);
    }

    /// Whether nothing was outstanding at the last check.
    pub(super) fn is_settled(&self) -> bool {
        self.settled
    }

    /// The run's overall time limit has passed.
    pub(super) fn late(&self, at: u64, verdict: &mut Verdict) {
        // Otherwise an oracle has already failed at its own, earlier deadline.
        if self.settled || verdict.violations.is_empty() {
            verdict.fail(66, at, Host::World, || "an application still waits for a receipt or a result".to_string());
        }
    }
}

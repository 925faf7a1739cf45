//! Oracles: what must hold in every run. Each invariant has a number, which its violation names.
//!
//! Oracles read the same observations as everybody else ([`Seen`]), and the [`Ledger`] that is kept
//! from them. They never look into an engine: what they judge is what an application, a broker or a clock could see.

mod address;
mod broadcast;
mod calls;
mod consumer;
mod copies;
mod coverage;
mod ears;
mod engine;
mod exclusive;
mod fleet;
mod hands;
mod hygiene;
mod keeping;
mod ledger;
mod leftovers;
mod lists;
mod operating;
mod order;
mod outcomes;
mod owners;
mod permanent;
mod producer;
mod progress;
mod queues;
mod quiet;
mod retry;
mod routing;
mod schedule;
#[cfg(test)]
mod testing;
mod track;

pub use ears::{EarState, Ears, Lying};
pub use hands::{ConsumerState, HandState, Hands, Spot, Who};
pub use ledger::{EntryState, GroupState, ItemState, Ledger, PendingState, ServiceState, StreamState};
pub use outcomes::{Class, Outcome};
pub use owners::{Owner, Owners};
pub use queues::{MailState, Queues};

use std::collections::BTreeMap;

use flota_core::diagnostic::Diagnostic;
use permanent::Permanent;
use track::Lines;

use crate::invariants::CHECK;
use crate::plan::{Fidelity, PermanentFault, Plan};
use crate::seen::{Host, Seen, What};

/// An invariant that did not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its number; 0 is the simulator's own: a gap of the model.
    pub invariant: u8,
    /// True time, in microseconds.
    pub at: u64,
    /// Where.
    pub host: Host,
    /// What was seen, and what should have been.
    pub text: String,
}

/// One or several invariants that need the same bookkeeping.
pub(crate) trait Oracle {
    /// Takes an observation in. The ledger and the connections have it already.
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict);

    /// The run is over: final accounts.
    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let _ = (scene, verdict);
    }

    /// Everything is healed, and the time in which it should have come right is over.
    fn late(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let _ = (scene, verdict);
    }
}

/// What an oracle may look at besides the observation.
pub(crate) struct Scene<'a> {
    pub(crate) at: u64,
    pub(crate) plan: &'a Plan,
    pub(crate) ledger: &'a Ledger,
    pub(crate) lines: &'a Lines,
}

impl Scene<'_> {
    /// Whether a broker executes something for a connection that its service has given up: nobody hears of it.
    fn runs_for_nobody(&self, broker: u32) -> bool {
        self.ledger.hands.running_for(broker).is_some_and(|line| self.lines.is_given_up(line))
    }
}

/// Where oracles write.
#[derive(Default)]
pub(crate) struct Verdict {
    /// The first violation of each invariant, in the order in which they were found.
    violations: Vec<Violation>,
    marks: Marks,
}

impl Verdict {
    /// An invariant does not hold.
    pub(crate) fn fail(&mut self, invariant: u8, at: u64, host: Host, text: impl FnOnce() -> String) {
        if self.violations.iter().all(|known| known.invariant != invariant) {
            self.violations.push(Violation { invariant, at, host, text: text() });
        }
    }

    /// Something that should happen sometimes has happened.
    pub(crate) fn mark(&mut self, name: &'static str) {
        self.marks.hit(name);
    }
}

/// How often each thing happened that should happen sometimes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(BTreeMap<&'static str, u64>);

impl Marks {
    /// Counts one.
    pub fn hit(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    /// Adds another run's.
    pub fn add(&mut self, other: &Self) {
        for (name, hits) in &other.0 {
            *self.0.entry(name).or_default() += hits;
        }
    }

    /// Every mark with its hits, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(name, hits)| (*name, *hits))
    }

    /// Hits of one.
    #[must_use]
    pub fn hits(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }
}

fn oracles(plan: &Plan) -> Vec<Box<dyn Oracle>> {
    if plan.services.iter().any(|service| !service.errands.is_empty()) {
        // What is moved has a second life elsewhere: whoever follows single entries cannot judge it.
        return vec![
            Box::new(producer::Producer::new(plan)),
            Box::new(hygiene::Housekeeping::default()),
            Box::new(leftovers::Leftovers),
            Box::new(fleet::Fleet::new(plan)),
            Box::new(operating::Operating::default()),
        ];
    }
    let mut oracles: Vec<Box<dyn Oracle>> = vec![
        Box::new(producer::Producer::new(plan)),
        Box::new(consumer::Consuming::default()),
        Box::new(schedule::Scheduling::new(plan)),
        Box::new(progress::Progress::new(plan)),
        Box::new(hygiene::Housekeeping::default()),
        Box::new(keeping::Keeping::default()),
        Box::new(leftovers::Leftovers),
        Box::new(fleet::Fleet::new(plan)),
    ];
    if plan.knobs.dedupe {
        oracles.push(Box::new(copies::Copies::default()));
    } else {
        // Where copies are noticed, one waits for the other without a verdict.
        oracles.push(Box::new(retry::Retrying::new(plan)));
    }
    if plan.services.iter().any(|service| !service.calls.is_empty()) {
        oracles.push(Box::new(calls::Calling::default()));
    }
    if plan.services.iter().any(|service| !service.takes.is_empty()) {
        oracles.push(Box::new(lists::Queueing::default()));
    }
    if plan.services.iter().any(|service| !service.listens.is_empty()) {
        oracles.push(Box::new(broadcast::Broadcasting::default()));
    }
    if plan.services.iter().flat_map(|service| &service.consumes).any(|consume| consume.exclusive.is_some()) {
        oracles.push(Box::new(exclusive::Owning::default()));
    }
    if plan.fidelity == Fidelity::Fast {
        // They judge what an engine says within a turn, and inside of a driver nobody sees that.
        oracles.push(Box::new(routing::Routing::new(plan)));
        oracles.push(Box::new(order::Ordering::new(plan)));
        oracles.push(Box::new(engine::Driving::default()));
    }
    oracles
}

/// All oracles, and what they read.
pub(crate) struct Judge {
    ledger: Ledger,
    lines: Lines,
    oracles: Vec<Box<dyn Oracle>>,
    /// Judges liveness if some faults never heal.
    permanent: Option<Permanent>,
    verdict: Verdict,
}

impl Judge {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            ledger: Ledger::new(plan),
            lines: Lines::new(plan),
            oracles: oracles(plan),
            permanent: None,
            verdict: Verdict::default(),
        }
    }

    /// Turns on the oracles for faults that never heal, if there are any.
    pub(crate) fn expect_permanent(&mut self, faults: &[PermanentFault], plan: &Plan) {
        self.ledger.expect_permanent(faults);
        self.permanent = (!faults.is_empty()).then(|| Permanent::new(faults, plan, &mut self.verdict));
    }

    pub(crate) fn on_diagnostic(&mut self, at: u64, service: u32, diagnostic: &Diagnostic, plan: &Plan) {
        let scene = Scene { at, plan, ledger: &self.ledger, lines: &self.lines };
        if let Some(permanent) = &mut self.permanent {
            permanent.on_diagnostic(service, diagnostic, &scene, &mut self.verdict);
        }
    }

    pub(crate) fn see(&mut self, seen: &Seen, plan: &Plan) {
        self.ledger.see(seen);
        self.lines.see(seen);
        if let What::Gap(command) = &seen.what {
            self.verdict.fail(0, seen.at, seen.host, || format!("the model broker does not implement {command}"));
        }
        let scene = Scene { at: seen.at, plan, ledger: &self.ledger, lines: &self.lines };
        for oracle in &mut self.oracles {
            oracle.see(seen, &scene, &mut self.verdict);
        }
        if let Some(permanent) = &mut self.permanent {
            permanent.see(seen, &scene, &mut self.verdict);
        }
    }

    /// Everything that was accepted is resolved, and nothing is undelivered or pending anywhere.
    pub(crate) fn is_settled(&self) -> bool {
        if let Some(permanent) = &self.permanent {
            return permanent.is_settled();
        }
        self.ledger.unresolved().is_none()
            && self.ledger.unfinished().is_none()
            && self.ledger.queues.unfinished().is_none()
            && self.ledger.ears.owed().is_none()
    }

    pub(crate) fn late(&mut self, at: u64, plan: &Plan) {
        if let Some(permanent) = &self.permanent {
            return permanent.late(at, &mut self.verdict);
        }
        let scene = Scene { at, plan, ledger: &self.ledger, lines: &self.lines };
        if let Some((item, service)) = self.ledger.unresolved() {
            let text = || format!("m{} was accepted but is still unresolved long after all faults healed", item.0);
            self.verdict.fail(4, at, Host::Service(service), text);
        }
        if let Some((broker, text)) = self.ledger.unfinished() {
            self.verdict.fail(19, at, Host::Broker(broker), || text);
        }
        for oracle in &mut self.oracles {
            oracle.late(&scene, &mut self.verdict);
        }
    }

    pub(crate) fn end(&mut self, at: u64, plan: &Plan) {
        let scene = Scene { at, plan, ledger: &self.ledger, lines: &self.lines };
        for oracle in &mut self.oracles {
            oracle.end(&scene, &mut self.verdict);
        }
    }

    /// The application says that something is wrong.
    pub(crate) fn complain(&mut self, at: u64, text: String) {
        self.verdict.fail(CHECK, at, Host::World, || text);
    }

    /// The first violation of each invariant so far.
    pub(crate) fn violations(&self) -> &[Violation] {
        &self.verdict.violations
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.verdict.marks
    }

    /// What became of each message so far.
    pub(crate) fn outcomes(&self) -> Vec<Outcome> {
        self.ledger.outcomes()
    }
}

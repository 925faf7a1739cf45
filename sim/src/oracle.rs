//! The oracles, which check the [invariants](crate::invariants) at every event of a run.
//!
//! Oracles read the stream of observations ([`Seen`]) and the [`Ledger`] that is derived from it. They never inspect an
//! engine's state: they judge only what an application, a broker or a clock could observe. All times in this module are
//! simulated time in microseconds, unless a name says otherwise.
//!
//! The ownership of exclusive partitions is read from the broker's own record, which is what its scripts compare with.
//! The module [`invariants`](crate::invariants) lists the exemptions.

mod address;
mod blame;
mod broadcast;
mod calls;
mod consumer;
mod copies;
mod coverage;
mod crowd;
mod ears;
mod engine;
mod exclusive;
mod fleet;
mod grace;
mod hands;
mod hygiene;
mod keeping;
mod lateness;
mod ledger;
mod leftovers;
mod lists;
mod operating;
mod order;
mod outcomes;
mod owners;
mod permanent;
mod planned;
mod producer;
mod progress;
mod queues;
mod quiet;
mod recovery;
mod replicated;
mod retry;
mod routing;
mod schedule;
mod signatures;
mod streaks;
#[cfg(test)]
mod testing;
mod track;
mod unequal;

pub use ears::{EarState, Ears, Lying};
pub use hands::{ConsumerState, HandState, Hands, Spot, Who};
pub use ledger::{EntryState, GroupState, ItemState, Ledger, PendingState, ServiceState, StreamState};
pub use outcomes::{Class, Outcome};
pub use owners::{Owner, Owners};
pub use queues::{MailState, Queues};
pub(crate) use signatures::Signed;
pub(crate) use unequal::recovery_ms;

use std::collections::BTreeMap;

use flota_core::diagnostic::Diagnostic;
use permanent::Permanent;
use signatures::Signatures;
use streaks::Streaks;
use track::Lines;

use crate::invariants::CHECK;
use crate::plan::{Crowd, Fidelity, PermanentFault, Plan, Planned, Unequal, Workers};
use crate::seen::{Host, Seen, What};

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The number of the invariant. See [`invariants`](crate::invariants).
    pub invariant: u8,
    /// The simulated time of the violation, in microseconds.
    pub at: u64,
    /// The host on which the violation was observed.
    pub host: Host,
    /// A description of the violation.
    pub text: String,
}

/// Checks one or more invariants that share state.
pub(crate) trait Oracle {
    /// Checks an observation. The ledger and the connection tracker have already applied it.
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict);

    /// Called in place of `see` for a datagram that the service must refuse because of its signature.
    fn see_refused(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.see(seen, scene, verdict);
    }

    /// Notes a diagnostic of a service.
    fn on_diagnostic(&mut self, service: u32, diagnostic: &Diagnostic, scene: &Scene<'_>) {
        let _ = (service, diagnostic, scene);
    }

    /// Notes that a broker executed the command `name`, and `commands` in all with those of its script.
    fn on_cost(&mut self, at: u64, name: &str, commands: u64) {
        let _ = (at, name, commands);
    }

    /// Whether the oracle assumes that workers fetch at full speed, and run every retry that they fetch.
    fn assumes_healthy_workers(&self) -> bool {
        false
    }

    /// Runs the final checks at the end of the run.
    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let _ = (scene, verdict);
    }

    /// Runs the liveness checks when the time allowed for recovery has passed.
    fn late(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let _ = (scene, verdict);
    }
}

/// The state that an oracle can read besides the observation.
pub(crate) struct Scene<'a> {
    pub(crate) at: u64,
    pub(crate) plan: &'a Plan,
    pub(crate) ledger: &'a Ledger,
    pub(crate) lines: &'a Lines,
}

impl Scene<'_> {
    /// Whether a broker is executing a command from a connection that its service has closed, so the reply will be
    /// lost.
    fn runs_for_nobody(&self, broker: u32) -> bool {
        self.ledger.hands.running_for(broker).is_some_and(|line| self.lines.is_given_up(line))
    }
}

/// Collects the violations and coverage marks of all oracles.
#[derive(Default)]
pub(crate) struct Verdict {
    /// The first violation of each invariant, in the order in which they were found.
    violations: Vec<Violation>,
    marks: Marks,
}

impl Verdict {
    /// Records a violation, unless the invariant has already been violated in this run.
    pub(crate) fn fail(&mut self, invariant: u8, at: u64, host: Host, text: impl FnOnce() -> String) {
        if self.violations.iter().all(|known| known.invariant != invariant) {
            self.violations.push(Violation { invariant, at, host, text: text() });
        }
    }

    /// Counts a coverage mark. Each name needs a description in `coverage.rs`.
    pub(crate) fn mark(&mut self, name: &'static str) {
        self.marks.hit(name);
    }

    /// Counts a check that is skipped if `applies`, and returns `applies`. Reports list the count with the marks, but no
    /// scenario has to reach it. `name` starts with "exempt from" and the invariant's number.
    pub(crate) fn exempts(&mut self, applies: bool, name: &'static str) -> bool {
        if applies {
            self.marks.hit(name);
        }
        applies
    }
}

/// Coverage counters: how often runs reached each rare situation, called a mark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(BTreeMap<&'static str, u64>);

impl Marks {
    /// Counts one hit of a mark.
    pub fn hit(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        for (name, hits) in &other.0 {
            *self.0.entry(name).or_default() += hits;
        }
    }

    /// Returns each mark that was hit, with its count, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(name, hits)| (*name, *hits))
    }

    /// Returns the count of one mark.
    #[must_use]
    pub fn hits(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }
}

fn oracles(plan: &Plan, has_replicas: bool) -> Vec<Box<dyn Oracle>> {
    if plan.services.iter().any(|service| !service.errands.is_empty()) {
        // A drain re-creates messages on another broker, which oracles that follow single entries cannot judge.
        return vec![
            Box::new(producer::Producer::new(plan)),
            Box::new(hygiene::Housekeeping::default()),
            Box::new(grace::Grace::default()),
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
        Box::new(grace::Grace::default()),
        Box::new(keeping::Keeping::default()),
        Box::new(leftovers::Leftovers),
        Box::new(fleet::Fleet::new(plan)),
    ];
    if has_replicas {
        oracles.push(Box::new(replicated::Replicated::default()));
    }
    if plan.knobs.dedupe {
        oracles.push(Box::new(copies::Copies::default()));
    } else {
        // Not with deduplication, where a duplicate waits for its original as a retry without a verdict.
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
        // These oracles judge the engine's outputs within a turn, which a driver hides.
        if !has_replicas {
            // Replicated sends have their own rotation and connections, and wait while a ready broker lacks its replica.
            oracles.push(Box::new(routing::Routing::new(plan)));
        }
        oracles.push(Box::new(order::Ordering::new(plan)));
        oracles.push(Box::new(engine::Driving::default()));
    }
    oracles
}

/// All oracles of a run, and the state that they share.
pub(crate) struct Judge {
    ledger: Ledger,
    lines: Lines,
    oracles: Vec<Box<dyn Oracle>>,
    /// Judges liveness if some faults never heal.
    permanent: Option<Permanent>,
    /// Present if announcements are signed.
    signatures: Option<Signatures>,
    /// Present until a worker may have slowed down, if workers do that.
    streaks: Option<Streaks>,
    verdict: Verdict,
}

impl Judge {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            ledger: Ledger::new(plan),
            lines: Lines::new(plan),
            oracles: oracles(plan, false),
            permanent: None,
            signatures: None,
            streaks: None,
            verdict: Verdict::default(),
        }
    }

    /// Turns on the oracles for faults that never heal, if there are any.
    pub(crate) fn expect_permanent(&mut self, faults: &[PermanentFault], plan: &Plan) {
        self.ledger.expect_permanent(faults);
        self.permanent = (!faults.is_empty()).then(|| Permanent::new(faults, plan, &mut self.verdict));
    }

    /// Turns on the time limit for requeueing the messages of dead list consumers.
    pub(crate) fn expect_prompt_recovery(&mut self) {
        self.oracles.push(Box::new(recovery::Recovering::default()));
    }

    /// Turns on the limit for the lateness of scheduled messages.
    pub(crate) fn expect_lateness(&mut self, limit_ms: u64) {
        self.oracles.push(Box::new(lateness::Lateness::new(limit_ms)));
    }

    /// Turns on the oracle for signed announcements.
    pub(crate) fn expect_signatures(&mut self) {
        self.signatures = Some(Signatures::default());
    }

    /// Turns on the oracles for brokers of unequal speed.
    pub(crate) fn expect_unequal(&mut self, unequal: &Unequal, plan: &Plan) {
        self.oracles.extend(unequal::oracles(unequal, plan));
    }

    /// Turns on the oracle for replicated sends. Call it before the first observation.
    pub(crate) fn expect_replication(&mut self, plan: &Plan) {
        self.ledger.expect_replication();
        self.oracles = oracles(plan, true);
    }

    /// Turns on the oracles for planned operations. Call it after [`expect_replication`](Self::expect_replication).
    pub(crate) fn expect_planned(&mut self, planned: &Planned, shutdown_drain_ms: Option<u64>) {
        self.ledger.expect_planned(planned);
        self.oracles.extend(planned::oracles(planned, shutdown_drain_ms));
    }

    /// Turns on the oracles for a large group. Call it after [`expect_replication`](Self::expect_replication).
    pub(crate) fn expect_crowd(&mut self, crowd: &Crowd, plan: &Plan) {
        self.oracles.extend(crowd::oracles(crowd, plan));
    }

    /// Turns on the oracle for workers with trouble. Call it after [`expect_replication`](Self::expect_replication).
    pub(crate) fn expect_workers(&mut self, workers: Workers) {
        self.oracles.retain(|oracle| workers != Workers::Broken || !oracle.assumes_healthy_workers());
        self.oracles.push(Box::new(blame::Blame::new(workers)));
    }

    /// Keeps the oracles that assume healthy workers only until a worker has failed often enough to slow down.
    pub(crate) fn expect_slowing(&mut self) {
        self.streaks = Some(Streaks::default());
    }

    pub(crate) fn on_cost(&mut self, at: u64, name: &str, commands: u64) {
        self.oracles.iter_mut().for_each(|oracle| oracle.on_cost(at, name, commands));
    }

    pub(crate) fn on_signed(&mut self, signed: &Signed) {
        self.signatures.iter_mut().for_each(|signatures| signatures.on_signed(signed));
    }

    pub(crate) fn on_diagnostic(&mut self, at: u64, service: u32, diagnostic: &Diagnostic, plan: &Plan) {
        replicated::on_diagnostic(diagnostic, &mut self.verdict);
        if let Some(signatures) = &mut self.signatures {
            signatures.on_diagnostic(at, service, diagnostic, &mut self.verdict);
        }
        let scene = Scene { at, plan, ledger: &self.ledger, lines: &self.lines };
        self.oracles.iter_mut().for_each(|oracle| oracle.on_diagnostic(service, diagnostic, &scene));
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
        if self.streaks.take_if(|streaks| streaks.may_slow_down(seen, &self.ledger.hands)).is_some() {
            self.verdict.mark("a worker failed often enough to slow down");
            self.oracles.retain(|oracle| !oracle.assumes_healthy_workers());
        }
        let scene = Scene { at: seen.at, plan, ledger: &self.ledger, lines: &self.lines };
        let is_refused = self.signatures.as_mut().is_some_and(|oracle| oracle.see(seen, plan, &mut self.verdict));
        for oracle in &mut self.oracles {
            if is_refused {
                oracle.see_refused(seen, &scene, &mut self.verdict);
            } else {
                oracle.see(seen, &scene, &mut self.verdict);
            }
        }
        if let Some(permanent) = &mut self.permanent {
            permanent.see(seen, &scene, &mut self.verdict);
        }
    }

    /// Whether every accepted operation is resolved and no message is undelivered or pending.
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

    /// Records the failure of an application's own check.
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

    /// The outcome of each message so far.
    pub(crate) fn outcomes(&self) -> Vec<Outcome> {
        self.ledger.outcomes()
    }
}

//! A test bench that feeds hand-written observations to one oracle.

use super::track::Lines;
use super::{Ledger, Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::plan::{BrokerPlan, Persistence, Plan, ServicePlan, Work};
use crate::seen::{Host, Seen, What};

pub(super) struct Bench {
    pub(super) plan: Plan,
    /// The simulated time of the next observation, in microseconds.
    pub(super) at: u64,
    ledger: Ledger,
    lines: Lines,
    oracle: Box<dyn Oracle>,
    pub(super) verdict: Verdict,
}

/// The result of [`Bench::violated`] if no invariant was violated.
pub(super) const NOTHING: [u8; 0] = [];

/// Returns a plan with exact clocks and announced brokers, in which service 0 sends all messages.
pub(super) fn plan(services: u32, brokers: u32, messages: u64) -> Plan {
    let broker = BrokerPlan { persistence: Persistence::Never, ..BrokerPlan::default() };
    let work = |at_ms| Work { at_ms, bytes: 20, ..Work::default() };
    Plan {
        brokers: vec![broker; brokers as usize],
        services: vec![ServicePlan::default(); services as usize],
        work: (0..messages).map(work).collect(),
        ..Plan::default()
    }
}

impl Bench {
    pub(super) fn new(plan: Plan, oracle: impl FnOnce(&Plan) -> Box<dyn Oracle>) -> Self {
        let oracle = oracle(&plan);
        let (ledger, lines) = (Ledger::new(&plan), Lines::new(&plan));
        Self { at: 1_000_000, ledger, lines, oracle, verdict: Verdict::default(), plan }
    }

    pub(super) fn with_replicas(mut self) -> Self {
        self.ledger.expect_replication();
        self
    }

    pub(super) fn see(&mut self, host: Host, what: What) {
        let seen = Seen { at: self.at, host, what };
        self.ledger.see(&seen);
        self.lines.see(&seen);
        let scene = Scene { at: self.at, plan: &self.plan, ledger: &self.ledger, lines: &self.lines };
        self.oracle.see(&seen, &scene, &mut self.verdict);
    }

    /// Feeds an observation of service 0.
    pub(super) fn service(&mut self, what: What) {
        self.see(Host::Service(0), what);
    }

    /// Feeds an observation of broker 0.
    pub(super) fn broker(&mut self, what: What) {
        self.see(Host::Broker(0), what);
    }

    /// Feeds a data change on broker 0.
    pub(super) fn change(&mut self, change: Change) {
        self.broker(What::Changed(Box::new(change)));
    }

    /// Feeds the cost of a command.
    pub(super) fn cost(&mut self, commands: u64) {
        self.oracle.on_cost(self.at, "GET", commands);
    }

    /// Runs the liveness checks.
    pub(super) fn late(&mut self) {
        let scene = Scene { at: self.at, plan: &self.plan, ledger: &self.ledger, lines: &self.lines };
        self.oracle.late(&scene, &mut self.verdict);
    }

    pub(super) fn end(&mut self) {
        let scene = Scene { at: self.at, plan: &self.plan, ledger: &self.ledger, lines: &self.lines };
        self.oracle.end(&scene, &mut self.verdict);
    }

    /// Returns the numbers of the violated invariants, sorted.
    pub(super) fn violated(&self) -> Vec<u8> {
        let mut numbers: Vec<u8> = self.verdict.violations.iter().map(|violation| violation.invariant).collect();
        numbers.sort_unstable();
        numbers
    }

    pub(super) fn hits(&self, mark: &str) -> u64 {
        self.verdict.marks.hits(mark)
    }
}

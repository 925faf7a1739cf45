//! The result of a run: its violations, its trace hash and the end of its trace.

use std::collections::VecDeque;

use crate::oracle::{Marks, Outcome, Violation};
use crate::plan::Plan;
use crate::seen::Seen;

/// The result of a finished run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The name of the scenario that generated the plan.
    pub scenario: String,
    /// The seed of the plan.
    pub seed: u64,
    /// The first violation of each invariant. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// The hash of all observations. Two runs of one plan have the same hash.
    pub hash: u64,
    /// The number of events that the simulator processed.
    pub events: u64,
    /// The simulated time at the end of the run, in microseconds.
    pub simulated_us: u64,
    /// The coverage counters of the run.
    pub marks: Marks,
    /// The outcome of each message, in the order of [`Plan::work`].
    pub outcomes: Vec<Outcome>,
    /// The last 40 lines of the trace.
    pub tail: Vec<String>,
    /// The plan that was run.
    pub plan: Plan,
}

impl Report {
    /// Returns whether no invariant was violated.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }
}

/// The most recent observations that appear in the text trace.
#[derive(Default)]
pub(crate) struct Tail(VecDeque<Seen>);

/// The number of trace lines in a failure report.
const TAIL: usize = 40;

impl Tail {
    pub(crate) fn push(&mut self, seen: &Seen) {
        if !seen.is_transition() {
            return;
        }
        if self.0.len() == TAIL {
            self.0.pop_front();
        }
        self.0.push_back(seen.clone());
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }
}

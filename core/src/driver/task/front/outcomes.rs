//! Passes the outcomes of jobs from the engine to the metrics, and to the client's listener.

use alloc::vec::Vec;

use super::Front;
use crate::driver::settings::tasks::Table;
use crate::engine::Engine;
use crate::id::SubId;
use crate::machine::consumer::JobOutcome;

impl Front {
    /// Makes a new subscription to `topic` report its outcomes, if anything uses them.
    pub(super) fn ask_for_outcomes(&mut self, engine: &mut Engine, sub: SubId, topic: &str, tasks: Option<&Table>) {
        let is_counted = tasks.is_some_and(|tasks| self.metrics.expect_tasks(topic, tasks.names()));
        if is_counted || self.outcome_listener.is_some() {
            engine.report_outcomes(sub, tasks.is_some());
        }
    }

    #[inline]
    pub(in crate::driver::task) fn forward_outcomes(&mut self, engine: &mut Engine) {
        let outcomes: &mut Vec<JobOutcome> = engine.outcomes();
        if !outcomes.is_empty() {
            self.metrics.count_outcomes(outcomes);
            self.outcome_listener.iter().for_each(|listener| listener.call(outcomes));
            outcomes.clear();
        }
    }
}

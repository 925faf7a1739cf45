//! The outcomes of each task.

use alloc::collections::BTreeMap;
use alloc::string::String;

use metrics::{Counter, Label};

use super::labels::task_labels;
use super::series::TASK_OUTCOMES;
use crate::machine::consumer::JobOutcome;

/// One counter for each of [`JobOutcome::STATES`].
type Counters = [Counter; 5];

/// The counters by topic and task.
#[derive(Default)]
pub(super) struct TaskSeries(BTreeMap<String, BTreeMap<String, Counters>>);

impl TaskSeries {
    /// Registers the counters of a task, so that `increase()` sees its first failure.
    pub(super) fn declare(&mut self, topic: &str, task: &str) {
        self.add(topic, task, 0, 0);
    }

    pub(super) fn count(&mut self, outcome: &JobOutcome) {
        let state = JobOutcome::STATES.iter().position(|state| *state == outcome.state).expect("a known state");
        self.add(outcome.topic(), outcome.task.as_deref().unwrap_or_default(), state, 1);
    }

    fn add(&mut self, topic: &str, task: &str, state: usize, count: u64) {
        if let Some(counters) = self.0.get(topic).and_then(|tasks| tasks.get(task)) {
            return counters[state].increment(count);
        }
        let (labels, is_admitted) = task_labels(topic, task);
        let counters = JobOutcome::STATES
            .map(|state| TASK_OUTCOMES.counter(&[labels[0].clone(), labels[1].clone(), Label::new("state", state)]));
        counters[state].increment(count);
        // A sender can name any task, so the names beyond the limit of labels must not take memory either.
        if is_admitted {
            self.0.entry(topic.into()).or_default().insert(task.into(), counters);
        }
    }
}

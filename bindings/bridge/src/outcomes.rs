//! Passes the outcomes of jobs to the host, unless it has fallen too far behind.

use std::borrow::Cow;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flota_core::driver::JobOutcome;
use flota_core::key::adopted_stream;

use crate::diagnostics::{WARNING_PAUSE, warning};
use crate::events::Kind;
use crate::shared::Shared;
use crate::{Token, lock};

const MAX_BACKLOG: usize = 10_000;

/// The outcomes that were dropped since the last warning.
#[derive(Default)]
struct Drops {
    count: usize,
    next_warning: Duration,
}

impl Drops {
    /// Returns the number to warn of, if a warning is due.
    fn add(&mut self, count: usize, now: Duration) -> Option<usize> {
        self.count += count;
        (self.count > 0 && self.next_warning <= now).then(|| {
            self.next_warning = now + WARNING_PAUSE;
            std::mem::take(&mut self.count)
        })
    }
}

pub(crate) fn forward(shared: &Arc<Shared>) {
    let (weak, drops, since) = (Arc::downgrade(shared), Mutex::new(Drops::default()), Instant::now());
    shared.client.on_outcomes(move |outcomes| {
        let Some(shared) = weak.upgrade() else { return };
        let room = MAX_BACKLOG.saturating_sub(shared.events.outcomes());
        let (kept, dropped) = outcomes.split_at(room.min(outcomes.len()));
        if !kept.is_empty() {
            let per_second = shared.dialect.time_unit().1;
            shared.events.push_outcomes(kept.iter().map(|outcome| describe(outcome, per_second)).collect());
        }
        if let Some(count) = lock(&drops).add(dropped.len(), since.elapsed()) {
            let message = format!(
                "dropped {count} outcome(s), because {MAX_BACKLOG} were waiting; the jobs are not affected; \
                 make the middleware's {} faster, or find what blocks the process",
                shared.dialect.spell("on_outcome")
            );
            shared.events.push(Kind::Log, Token(0), warning("outcomes_dropped", &message), b"");
        }
    });
}

fn describe(outcome: &JobOutcome, per_second: f64) -> impl serde::Serialize {
    let JobOutcome { task, id, attempt, state, error, duration, .. } = outcome;
    let duration = duration.map(|duration| duration.as_secs_f64() * per_second);
    // The host knows an existing stream by its key.
    let topic = adopted_stream(outcome.topic()).map_or(Cow::Borrowed(outcome.topic()), Cow::Owned);
    (topic, outcome.group(), task, id, attempt, state, error.as_deref(), duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_dropped_outcome_is_in_one_warning() {
        let mut drops = Drops::default();
        let mut add = |count, second| drops.add(count, Duration::from_secs(second));
        assert_eq!(
            [add(0, 0), add(3, 1), add(4, 2), add(0, 60), add(0, 61), add(0, 200)],
            [None, Some(3), None, None, Some(4), None]
        );
    }
}

//! Passes the outcomes of jobs to the host, unless it has fallen too far behind.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use flota_core::driver::JobOutcome;
use flota_core::key::adopted_stream;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::diagnostics::{WARNING_PAUSE, warning};
use crate::events::Kind;
use crate::shared::Shared;
use crate::{Token, lock};

const MAX_BACKLOG: usize = 10_000;
/// Each event wakes a thread of the host, so outcomes gather for this long after one, unless there are `BATCH` of them.
const PAUSE: Duration = Duration::from_millis(10);
const BATCH: usize = 1_000;

/// The outcomes on their way to the host's first queue.
pub(crate) struct Outcomes {
    first: Weak<Shared>,
    gathered: Mutex<Vec<JobOutcome>>,
    added: Notify,
    drops: Mutex<Drops>,
}

impl Outcomes {
    /// Makes the client of `first` report its outcomes.
    pub(crate) fn start(first: &Arc<Shared>, runtime: &Runtime) -> Arc<Self> {
        let (gathered, added, drops) = Default::default();
        let this = Arc::new(Self { first: Arc::downgrade(first), gathered, added, drops });
        let (listener, forwarder) = (Arc::clone(&this), Arc::clone(&this));
        first.client.on_outcomes(move |outcomes| listener.add(outcomes));
        runtime.spawn(async move {
            loop {
                forwarder.added.notified().await;
                forwarder.flush();
                sleep(PAUSE).await;
            }
        });
        this
    }

    /// Queues the gathered outcomes now, so that they precede the end of a runner or of the client.
    pub(crate) fn flush(&self) {
        let Some(shared) = self.first.upgrade() else { return };
        let mut gathered = lock(&self.gathered);
        let room = MAX_BACKLOG.saturating_sub(shared.events.outcomes());
        let (kept, dropped) = gathered.split_at(room.min(gathered.len()));
        if !kept.is_empty() {
            let per_second = shared.dialect.time_unit().1;
            shared.events.push_outcomes(kept.iter().map(|outcome| describe(outcome, per_second)).collect());
        }
        if let Some(count) = lock(&self.drops).add(dropped.len(), Instant::now()) {
            let message = format!(
                "dropped {count} outcome(s), because {MAX_BACKLOG} were waiting; the jobs are not affected; \
                 make the middleware's {} faster, or find what blocks the process",
                shared.dialect.spell("on_outcome")
            );
            shared.events.push(Kind::Log, Token(0), warning("outcomes_dropped", &message), b"");
        }
        gathered.clear();
    }

    fn add(&self, outcomes: &[JobOutcome]) {
        let mut gathered = lock(&self.gathered);
        gathered.extend_from_slice(outcomes);
        let is_full = gathered.len() >= BATCH;
        drop(gathered);
        if is_full { self.flush() } else { self.added.notify_one() }
    }
}

fn describe(outcome: &JobOutcome, per_second: f64) -> impl serde::Serialize {
    let JobOutcome { task, id, attempt, state, error, duration, .. } = outcome;
    let duration = duration.map(|duration| duration.as_secs_f64() * per_second);
    // The host knows an existing stream by its key.
    let topic = adopted_stream(outcome.topic()).map_or(Cow::Borrowed(outcome.topic()), Cow::Owned);
    (topic, outcome.group(), task, id, attempt, state, error.as_deref(), duration)
}

/// The outcomes that were dropped since the last warning.
#[derive(Default)]
struct Drops {
    count: usize,
    next_warning: Option<Instant>,
}

impl Drops {
    /// Returns the number to warn of, if a warning is due.
    fn add(&mut self, count: usize, now: Instant) -> Option<usize> {
        self.count += count;
        (self.count > 0 && self.next_warning <= Some(now)).then(|| {
            self.next_warning = Some(now + WARNING_PAUSE);
            std::mem::take(&mut self.count)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_dropped_outcome_is_in_one_warning() {
        let (mut drops, start) = (Drops::default(), Instant::now());
        let mut add = |count, second| drops.add(count, start + Duration::from_secs(second));
        assert_eq!(
            [add(0, 0), add(3, 1), add(4, 2), add(0, 60), add(0, 61), add(0, 200)],
            [None, Some(3), None, None, Some(4), None]
        );
    }
}

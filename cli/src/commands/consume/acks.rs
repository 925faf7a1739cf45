//! Collects the acknowledgements of a fast handler. One by one, each would cost a write to the broker, and another read.

use std::pin::Pin;
use std::time::Duration;

use flota_tokio::Job;
use tokio::time::{Instant, Sleep, sleep};

use crate::receipts::Receipts;

/// How long an acknowledgement waits for others.
const LINGER: Duration = Duration::from_millis(1);

/// Handled messages that are not yet acknowledged. Dropping it retries them, so call [`flush`](Self::flush) first.
pub(super) struct Acks {
    /// Each with its broker's address and its name in the log.
    jobs: Vec<(Job, String, String)>,
    due: Pin<Box<Sleep>>,
}

impl Acks {
    pub(super) fn new() -> Self {
        Self { jobs: Vec::new(), due: Box::pin(sleep(Duration::ZERO)) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(super) fn push(&mut self, job: Job, broker: String, id: String) {
        if self.is_empty() {
            self.due.as_mut().reset(Instant::now() + LINGER);
        }
        self.jobs.push((job, broker, id));
    }

    /// Waits until the oldest acknowledgement has waited long enough. Cancel safe.
    pub(super) async fn due(&mut self) {
        self.due.as_mut().await;
    }

    pub(super) fn flush(&mut self, receipts: &mut Receipts) {
        for (job, broker, id) in self.jobs.drain(..) {
            receipts.track(broker, id, job.done());
        }
    }
}

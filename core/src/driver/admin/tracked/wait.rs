//! Waiting for the end of a job's latest run.

use core::time::Duration;

use super::life_cycle::{Dedupe, Evidence, Latest};
use super::search::Subject;
use super::{JobStatus, TrackedState};
use crate::driver::Group;
use crate::driver::admin::scope::is_outage;
use crate::driver::admin::{Access, Admin, check};
use crate::driver::client::Error;
use crate::driver::wakers::race;
use crate::name::MessageId;
use crate::op::OpError;
use crate::topic::run::Run;

/// The first and the longest pause between two lookups.
const MIN_POLL: Duration = Duration::from_millis(20);
const MAX_POLL: Duration = Duration::from_millis(500);

impl Group {
    /// Polls the [status](Self::status) of a job until its state [is final](TrackedState::is_final) or `timeout` has passed,
    /// and returns the last one. The pause between two lookups grows to 500 ms. A timeout of zero makes one lookup.
    ///
    /// An outage neither ends nor prolongs the wait: at the timeout, the status is then [partial](JobStatus::is_partial).
    /// If a job with a unique name had ended before the wait began, and a broker has failed since, the state stays unknown
    /// until that broker is back, because it may hold a later [run](TrackedState#runs).
    ///
    /// # Errors
    ///
    /// If a name is invalid, a broker forbids the lookup, or the client is closed.
    pub async fn wait(&self, id: MessageId, timeout: Duration) -> Result<JobStatus, Error> {
        if timeout.is_zero() {
            return self.status(id).await;
        }
        let (topic, group) = self.names();
        topic.client().admin().wait_for_job(topic.name(), id, group, timeout).await
    }
}

impl Admin {
    /// [`Group::wait`] for the command, which prints the brokers that are still missing from this handle's coverage.
    #[doc(hidden)]
    pub async fn wait_for_job(
        &self,
        topic: &str,
        id: MessageId,
        group: &str,
        timeout: Duration,
    ) -> Result<JobStatus, Error> {
        [topic, group].into_iter().try_for_each(check)?;
        let mut wait = Wait::new(group);
        let lookups = self.client.polling(self.poll_job(Subject { topic, group, id }, &mut wait));
        race(lookups, self.client.sleep(timeout)).await.unwrap_or_else(|slept| Ok(slept?))?;
        wait.status.is_partial |= !wait.status.state.is_final() && self.client.fleet().iter().any(|of| !of.ready);
        Ok(wait.status)
    }

    async fn poll_job(&self, job: Subject<'_>, wait: &mut Wait) -> Result<(), Error> {
        let mut pause = MIN_POLL;
        // The caller's timer ends the loop.
        loop {
            match async { self.scope(Access::Read).await?.latest(job).await }.await {
                Ok((latest, evidence)) => {
                    if self.client.fleet().iter().all(|broker| broker.ready) && !latest.status.is_partial {
                        drop(self.take_coverage());
                    }
                    if wait.on_lookup(latest, &evidence) {
                        return Ok(());
                    }
                }
                Err(error) if is_outage(&error) || matches!(error, Error::Op(OpError::NotSent(_))) => wait.on_outage(),
                Err(error) => return Err(error),
            }
            self.client.poll_pause(pause, if wait.status.is_partial { pause } else { Duration::MAX }).await?;
            pause = (pause * 2).min(MAX_POLL);
        }
    }
}

/// Decides which lookup ends a wait.
struct Wait {
    status: JobStatus,
    /// The latest run that was seen before its end.
    awaited: Option<Run>,
}

impl Wait {
    fn new(group: &str) -> Self {
        let status = JobStatus { is_partial: true, ..JobStatus::new(group, TrackedState::Unknown) };
        Self { status, awaited: None }
    }

    fn on_outage(&mut self) {
        self.status.is_partial = true;
    }

    /// Returns whether the wait is over.
    fn on_lookup(&mut self, latest: Latest, evidence: &Evidence) -> bool {
        // A record without a run can be of any run that began before it was written.
        let written = latest.written_ms.filter(|_| latest.run == Run::FIRST);
        let run = written.map_or(latest.run, |ms| Run(ms.saturating_mul(1_000)));
        let is_earlier =
            self.awaited.is_some_and(|awaited| run.order(evidence.now_ms) < awaited.order(evidence.now_ms));
        // The awaited run is on a missing broker, unless it has turned out to be a duplicate.
        if is_earlier && latest.status.state != TrackedState::Unknown && evidence.dedupe == Dedupe::None {
            self.on_outage();
            return false;
        }
        self.status = latest.status;
        if !self.status.state.is_final() {
            self.awaited = Some(latest.run).filter(|_| self.status.state != TrackedState::Unknown).or(self.awaited);
            return false;
        }
        if self.status.is_partial && self.awaited.is_none() && evidence.has_lost_broker() {
            *self = Self::new(&self.status.group);
        }
        self.status.state.is_final()
    }
}

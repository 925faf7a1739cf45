//! Waiting for the end of a job's latest run.

use core::time::Duration;

use super::life_cycle::{Dedupe, Evidence, Latest};
use super::search::Subject;
use super::watch::Watch;
use super::{JobStatus, TrackedState};
use crate::driver::Group;
use crate::driver::admin::scope::is_outage;
use crate::driver::admin::{Access, Admin, check};
use crate::driver::client::Error;
use crate::driver::wakers::race;
use crate::mutant::Mutant;
use crate::name::MessageId;
use crate::op::OpError;
use crate::time::Mono;
use crate::topic::run::Run;

/// The first and the longest pause between two polls.
const MIN_POLL: Duration = Duration::from_millis(20);
const MAX_POLL: Duration = Duration::from_millis(500);

impl Group {
    /// Polls the [status](Self::status) of a job until its state [is final](TrackedState::is_final) or `timeout` has passed,
    /// and returns the last one. The pause between two polls grows to 500 ms. A timeout of zero makes one lookup.
    ///
    /// A poll usually reads only the job's record, and makes a lookup if that has changed. The waits of one client share
    /// the commands that check the other brokers.
    ///
    /// | Wait | Redis commands a second |
    /// | --- | --- |
    /// | The first of a client | 2 on each broker; up to 10 if jobs of the topic were cancelled or replaced |
    /// | Each further one, for a waiting or scheduled job without a record | almost none |
    /// | Each further one, for a job with a record | 2 on each broker that has a record |
    ///
    /// Every poll is a full lookup, of at least nine commands on each broker, if a run of the job was cancelled in the
    /// last seven days, or if the job waits for a handler while an earlier run still has its record. If many hundreds
    /// of the topic's jobs were cancelled lately, or before a due time that has not come yet, each wait takes four more
    /// commands a second on each broker.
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
        let lookups = self.client.polling(self.poll_job(Subject { topic, group, id }, timeout, &mut wait));
        race(lookups, self.client.sleep(timeout)).await.unwrap_or_else(|slept| Ok(slept?))?;
        wait.status.is_partial |= !wait.status.state.is_final() && self.client.fleet().iter().any(|of| !of.ready);
        Ok(wait.status)
    }

    async fn poll_job(&self, job: Subject<'_>, timeout: Duration, wait: &mut Wait) -> Result<(), Error> {
        let mut watch = Watch::new(job, !self.client.is_mutant(Mutant::WaitIgnoresMarks));
        let mut now = self.client.now().await?.mono;
        let mut pace = Pace { began: now, deadline: now + timeout };
        // The caller's timer ends the loop.
        loop {
            let lookup = async {
                let mut scope = self.scope(Access::Read).await?;
                Ok((scope.latest(job).await?, scope.brokers().iter().map(|broker| broker.info.id).collect()))
            };
            match lookup.await {
                Ok(((latest, evidence), brokers)) => {
                    if self.client.fleet().iter().all(|broker| broker.ready) && !latest.status.is_partial {
                        drop(self.take_coverage());
                    }
                    watch.on_lookup(&latest, &evidence, brokers, now);
                    if wait.on_lookup(latest, &evidence) {
                        return Ok(());
                    }
                }
                Err(error) if is_outage(&error) || matches!(error, Error::Op(OpError::NotSent(_))) => {
                    watch.on_outage();
                    wait.on_outage();
                }
                Err(error) => return Err(error),
            }
            pace.on_lookup(self.client.now().await?.mono.since(now));
            self.await_change(&mut watch, &pace, &mut wait.status).await?;
            now = self.client.now().await?.mono;
        }
    }

    /// Returns when the next lookup is due.
    async fn await_change(&self, watch: &mut Watch, pace: &Pace, status: &mut JobStatus) -> Result<(), Error> {
        let mut has_paused = false;
        // The watch expires.
        loop {
            let (now, fleet) = (self.client.now().await?.mono, self.client.fleet());
            let (pause, ready) = (pace.pause(now), fleet.iter().filter(|of| of.ready).map(|of| of.id));
            let limit = if status.is_partial { pause } else { Duration::MAX };
            let Some(queries) = watch.queries(ready, now + pause).filter(|_| !pace.is_ending(now)) else {
                if !has_paused {
                    self.client.poll_pause(pause, limit).await?;
                }
                return Ok(());
            };
            let answers = self.client.pausing(self.client.shared_poll(pause, queries.clone()), limit).await?;
            if answers.is_none_or(|answers| watch.on_answers(queries, answers, status)) {
                return Ok(());
            }
            has_paused = true;
        }
    }
}

/// Decides when a wait polls.
struct Pace {
    /// The start of the wait, plus the time of its lookups.
    began: Mono,
    deadline: Mono,
}

impl Pace {
    fn on_lookup(&mut self, took: Duration) {
        self.began = self.began + took;
    }

    /// The pause doubles each time that it has passed.
    fn pause(&self, now: Mono) -> Duration {
        let doublings = (now.since(self.began).as_millis() / MIN_POLL.as_millis() + 1).ilog2();
        MIN_POLL.saturating_mul(2u32.saturating_pow(doublings)).min(MAX_POLL)
    }

    /// Whether the timeout is so near that only lookups follow, because the wait returns the last one.
    fn is_ending(&self, now: Mono) -> bool {
        now + 2 * self.pause(now) >= self.deadline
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
            self.awaited = (self.status.state != TrackedState::Unknown).then_some(latest.run).or(self.awaited);
            return false;
        }
        if self.status.is_partial && self.awaited.is_none() && evidence.has_lost_broker() {
            *self = Self::new(&self.status.group);
        }
        self.status.state.is_final()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_with_the_time_outside_lookups() {
        let mut pace = Pace { began: Mono(0), deadline: Mono::NEVER };
        pace.on_lookup(Duration::from_secs(2));
        let pauses = [0, 19, 20, 60, 140, 300, 619, 620, 1 << 40].map(|ms| pace.pause(Mono((2_000 + ms) * 1_000)));
        assert_eq!(pauses.map(|pause| pause.as_millis()), [20, 20, 40, 80, 160, 320, 320, 500, 500]);
    }
}

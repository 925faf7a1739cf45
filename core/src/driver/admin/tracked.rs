//! Looking up the jobs of groups that [track](Group::track) them.

mod cancel;
mod life_cycle;
mod notes;
mod search;
mod tracking;
mod wait;
mod watch;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

pub use self::cancel::Cancellation;
use self::life_cycle::{Evidence, Latest};
use self::search::{Depth, Subject};
use self::tracking::Tracking;
use super::{Access, Admin, Broker, Scope, check, words};
use crate::driver::Group;
use crate::driver::client::Error;
use crate::driver::controls::Registration;
use crate::driver::message::{Completion, ToDriver};
use crate::key::{self, Key};
use crate::name::{MessageId, is_name};
use crate::reply::Reply;
use crate::topic::record::{Record, TrackedState};
use crate::topic::run::Run;

/// What one group has recorded about a job. Returned by [`Group::status`] and [`Admin::job`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The group's name. Treat it as untrusted text.
    pub group: String,
    /// The job's state.
    pub state: TrackedState,
    /// The number of the latest attempt, if there was one.
    pub attempt: Option<u32>,
    /// The last [progress](crate::driver::Job::progress) of that attempt, in percent.
    pub progress: Option<u8>,
    /// The [result](crate::driver::Job::set_result) of a job that is done, unless it is empty.
    pub result: Option<Bytes>,
    /// Why a job that is retrying or dead has failed.
    pub error: Option<String>,
    /// Whether a broker could not be read, and may have a newer record or a later run.
    pub is_partial: bool,
}

impl JobStatus {
    fn new(group: &str, state: TrackedState) -> Self {
        Self { group: group.into(), state, attempt: None, progress: None, result: None, error: None, is_partial: false }
    }

    fn of(group: &str, record: &Record) -> Self {
        let (result, error) = match record.state {
            TrackedState::Done => (record.text.clone(), None),
            _ => (None, record.text.as_ref().map(|text| String::from_utf8_lossy(text).into())),
        };
        Self { attempt: record.attempt, progress: record.progress, result, error, ..Self::new(group, record.state) }
    }
}

impl Group {
    /// Returns the status of a job's latest [run](TrackedState#runs) in this group. Its consumers must [track](Self::track)
    /// their jobs, but this handle need not.
    ///
    /// The call reads every broker. The first lookup of a unique name also reads the group's backlog, in steps of 2,000
    /// entries. So does that of another job without a record, unless the send time in its id leads to its message. This
    /// leaves an index of about 25 bytes for each message, which later lookups extend, and which expires ten minutes after
    /// the last of them.
    ///
    /// # Errors
    ///
    /// If a name is invalid, no broker is ready within `timing.send_init`, or the client is closed.
    pub async fn status(&self, id: MessageId) -> Result<JobStatus, Error> {
        let (topic, group) = self.names();
        let found = topic.client().admin().job(topic.name(), id, Some(group)).await?;
        Ok(found.into_iter().next().unwrap_or_else(|| JobStatus::new(group, TrackedState::Unknown)))
    }
}

impl Admin {
    /// Returns the [status](Group::status) of a job in one group of its topic, or in each group, sorted by name. If the
    /// topic has no group yet, a job whose place is known has one status with an empty group.
    ///
    /// # Errors
    ///
    /// As for [`topics`](Self::topics).
    pub async fn job(&self, topic: &str, id: MessageId, group: Option<&str>) -> Result<Vec<JobStatus>, Error> {
        [topic].into_iter().chain(group).try_for_each(check)?;
        let (mut scope, mut found) = (self.scope(Access::Read).await?, Vec::new());
        for group in &scope.groups_or(group, topic, id).await? {
            found.push(scope.latest(Subject { topic, group, id }).await?.0.status);
        }
        if found.is_empty() {
            let status = scope.latest(Subject { topic, group: "", id }).await?.0.status;
            found.extend(Some(status).filter(|status| status.state != TrackedState::Unknown));
        }
        Ok(found)
    }

    /// Returns the first of `count` consecutive new runs.
    pub(super) async fn begin_runs(&self, count: usize) -> Result<Run, Error> {
        match self.client.inbox().push_with_ticket(|ticket| ToDriver::BeginRuns(count as u64, ticket)).await {
            Ok(Completion::Run(first)) => Ok(first),
            _ => Err(Error::Stopped),
        }
    }
}

impl Scope {
    async fn latest(&mut self, job: Subject<'_>) -> Result<(Latest, Evidence), Error> {
        self.miss_vanished().await?;
        let mut evidence = self.search(job, Depth::Usual).await?;
        let state = evidence.latest(job.group).status.state;
        if evidence.is_reusable {
            // Deduplication postpones a send without a record, and it becomes a run unless the earlier one succeeds.
            if state.is_final() && state != TrackedState::Done {
                evidence = self.search(job, Depth::NearRetries).await?;
            }
        } else if evidence.lacks_message() && self.is_known_to_track(job, evidence.tracking).await? {
            for depth in [Depth::NearSend, Depth::Backlog] {
                if evidence.lacks_message() {
                    evidence = self.search(job, depth).await?;
                }
            }
        }
        self.verify_cancellation(job, &mut evidence).await?;
        let mut latest = evidence.latest(job.group);
        let may_change = evidence.is_reusable || latest.status.state != TrackedState::Done;
        latest.status.is_partial = self.is_partial() && may_change;
        Ok((latest, evidence))
    }

    /// Removes a cancellation from `evidence` if a consumer that does not track will run the job, or may have done so.
    async fn verify_cancellation(&mut self, job: Subject<'_>, evidence: &mut Evidence) -> Result<(), Error> {
        let Latest { status, written_ms, is_presumed, .. } = evidence.latest(job.group);
        if is_presumed {
            let tracking = self.tracking(job, evidence.tracking).await?;
            if tracking == Tracking::Off && written_ms.is_none() {
                evidence.cancelled.clear();
            }
            if evidence.lacks_cancelled_message() {
                *evidence = self.search(job, Depth::AllRetries).await?;
            }
            // A tracking consumer records a skip before it settles the message.
            if evidence.lacks_cancelled_message() && !self.is_partial() {
                evidence.discard();
            } else if tracking == Tracking::Off {
                evidence.cancelled.clear();
            }
        } else if status.state == TrackedState::Cancelled {
            let may_have_run_again = evidence.is_reusable && Some(evidence.read_ms) >= written_ms;
            if may_have_run_again && self.tracking(job, evidence.tracking).await? != Tracking::On {
                evidence.discard();
            }
        }
        Ok(())
    }

    /// `only`, or else the registered groups of a topic and those that have a record of the job.
    async fn groups_or(&mut self, only: Option<&str>, topic: &str, id: MessageId) -> Result<BTreeSet<String>, Error> {
        if let Some(group) = only {
            return Ok([group.into()].into());
        }
        let recorded = self.each(|broker| broker.recording_groups(topic, id)).await?.into_iter().flatten();
        let registry = self.registry(topic).await?;
        let live = registry.groups(topic).filter(|(_, is_live, ..)| *is_live).map(|(name, ..)| name.into());
        Ok(live.chain(recorded).collect())
    }
}

impl Broker {
    async fn recording_groups(self, topic: &str, id: MessageId) -> Result<Vec<String>, Error> {
        let groups = |reply: &Reply| {
            let fields = reply.view().pairs()?.filter_map(|(field, _)| field.as_str());
            Some(fields.filter(|field| is_name(field)).map(String::from).collect())
        };
        self.read(words(["HGETALL", key::job(topic, id).as_str()]), groups).await
    }

    /// The members of a sorted set whose scores are expiry times, without those that have expired.
    pub(super) async fn expiring(&self, set: &Key) -> Result<Vec<(String, u64)>, Error> {
        let members = self.members(set, None, usize::MAX).await?;
        let now_ms = if members.is_empty() { 0 } else { self.now_ms().await? };
        Ok(members.into_iter().map(|(name, score)| (name, score.ms())).filter(|(_, expiry)| *expiry > now_ms).collect())
    }

    /// The limits and the tracking of the running consumers that have registered here.
    pub(super) async fn registrations(self) -> Result<Vec<Registration>, Error> {
        let members = self.expiring(&key::CONTROLS.into()).await?;
        Ok(members.iter().filter_map(|(member, _)| Registration::parse(member)).collect())
    }
}

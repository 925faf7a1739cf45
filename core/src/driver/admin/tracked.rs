//! Looking up and cancelling the jobs of groups that [track](Group::track) them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use bytes::Bytes;

use super::scope::join_all;
use super::{Access, Admin, Broker, Scope, check, parse, word, words};
use crate::command::Command;
use crate::diagnostic::Diagnostic;
use crate::driver::client::Error;
use crate::driver::controls::{EXPIRING, Registration};
use crate::driver::{Group, Topic};
use crate::key::{self, Key};
use crate::name::MessageId;
use crate::reply::{Reply, View};

/// How long a cancel mark lasts.
const MARK: Duration = Duration::from_secs(7 * 86_400);
/// A running job is stalled if its record is this old. Consumers write it every second.
const STALLED_MS: u64 = 5_000;
/// The first and the longest pause between the lookups of a wait.
const POLL: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

/// The state of a tracked job in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TrackedState {
    /// There is no record: the job is waiting, its record has expired, its group does not track, or it was never sent.
    Unknown,
    /// A handler is running.
    Running,
    /// The job's consumer has been silent for 5 s. Another will claim the job, or dead-letter it without a further record.
    Stalled,
    /// The job has failed, or was snoozed or released, and will be delivered again.
    Retrying,
    /// The handler has succeeded.
    Done,
    /// The job is a dead letter.
    Dead,
    /// The job was cancelled. A tracking consumer does not start it.
    Cancelled,
}

impl TrackedState {
    /// Whether the job is done, dead or cancelled.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::Dead | Self::Cancelled)
    }
}

/// The state's name in lower case.
impl fmt::Display for TrackedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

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
    /// Whether a broker could not be read, and may have a newer record.
    pub is_partial: bool,
}

/// One broker's record of a job in one group.
struct Record {
    status: JobStatus,
    written_ms: u64,
}

impl JobStatus {
    fn unknown(group: &str) -> Self {
        let (group, state) = (group.into(), TrackedState::Unknown);
        Self { group, state, attempt: None, progress: None, result: None, error: None, is_partial: false }
    }
}

impl Record {
    /// Parses `STATE ATTEMPT PROGRESS WRITTEN EXPIRES`, a newline and the text. `None` if the record has expired.
    fn parse(group: &str, value: &Bytes, now_ms: u64) -> Option<Self> {
        let end = value.iter().position(|byte| *byte == b'\n')?;
        let head: Vec<&str> = core::str::from_utf8(&value[..end]).ok()?.split(' ').collect();
        let &[state, attempt, progress, written, expires, ..] = &head[..] else { return None };
        let (written_ms, text) =
            (written.parse::<u64>().ok()?, Some(value.slice(end + 1..)).filter(|text| !text.is_empty()));
        let state = match state {
            "running" if now_ms.saturating_sub(written_ms) >= STALLED_MS => TrackedState::Stalled,
            "running" => TrackedState::Running,
            "retrying" => TrackedState::Retrying,
            "done" => TrackedState::Done,
            "dead" => TrackedState::Dead,
            "cancelled" => TrackedState::Cancelled,
            _ => return None,
        };
        let (result, error) = match state {
            TrackedState::Done => (text, None),
            _ => (None, text.map(|text| String::from_utf8_lossy(&text).into())),
        };
        let (attempt, progress) = (attempt.parse().ok(), progress.parse().ok());
        let status = JobStatus { state, attempt, progress, result, error, ..JobStatus::unknown(group) };
        (expires.parse::<u64>().ok()? > now_ms).then_some(Self { status, written_ms })
    }

    /// Of two records, the one with the higher rank counts.
    fn rank(&self) -> (bool, u64) {
        (self.status.state == TrackedState::Done, self.written_ms)
    }
}

impl Admin {
    /// Returns the status of a job in one group of its topic, or in each group, sorted by name. See [`Group::track`].
    ///
    /// # Errors
    ///
    /// As for [`topics`](Self::topics).
    pub async fn job(&self, topic: &str, id: MessageId, group: Option<&str>) -> Result<Vec<JobStatus>, Error> {
        [topic].into_iter().chain(group).try_for_each(check)?;
        let mut scope = self.scope(Access::Read).await?;
        let groups = scope.groups_or(group, topic).await?;
        let mut latest: BTreeMap<String, Option<Record>> = groups.into_iter().map(|group| (group, None)).collect();
        for record in scope.each(|broker| broker.job_records(topic, id)).await?.into_iter().flatten() {
            if group.is_none_or(|group| group == record.status.group) {
                let known = latest.entry(record.status.group.clone()).or_default();
                *known = known.take().into_iter().chain([record]).max_by_key(Record::rank);
            }
        }
        let marks: &Vec<String> = &latest.keys().map(|group| mark(id, Some(group))).chain([mark(id, None)]).collect();
        let marked: BTreeSet<&String> = scope.each(|of| of.marked(topic, marks)).await?.into_iter().flatten().collect();
        let mut ignoring = BTreeSet::new();
        if !marked.is_empty() && latest.values().any(Option::is_none) {
            let readers = scope.each(|broker| async move { broker.readers(topic).await }).await?;
            ignoring.extend(readers.into_iter().flatten().flatten().map(|(group, _)| group));
            ignoring = &ignoring - &scope.tracking(topic).await?;
        }
        let status = |(group, record): (String, Option<Record>)| {
            let mut status = record.map_or_else(|| JobStatus::unknown(&group), |record| record.status);
            let is_marked = marked.contains(&mark(id, None)) || marked.contains(&mark(id, Some(&group)));
            // Running consumers that do not track will still start the job.
            let is_obeyed = status.state != TrackedState::Unknown || !ignoring.contains(&group);
            if is_marked && is_obeyed && !status.state.is_final() && status.state != TrackedState::Running {
                (status.state, status.error) = (TrackedState::Cancelled, None);
            }
            JobStatus { is_partial: scope.is_partial() && status.state != TrackedState::Done, ..status }
        };
        Ok(latest.into_iter().map(status).collect())
    }

    /// Cancels a job for one group of its topic, or for all. See [`Topic::cancel`]. Returns whether the job was still
    /// scheduled, and has been removed.
    ///
    /// # Errors
    ///
    /// As for [`Topic::cancel`].
    pub async fn cancel_job(&self, topic: &str, id: MessageId, group: Option<&str>) -> Result<bool, Error> {
        [topic].into_iter().chain(group).try_for_each(check)?;
        let mut scope = self.scope(Access::Change).await?;
        let call = &EXPIRING.call(&[key::cancel_marks(topic)], [word(mark(id, group)), word(MARK.as_millis())]);
        let cancel = |broker: Broker| async move {
            broker.read(call.command(false), parse::any).await?;
            if group.is_none() { broker.cancel(topic, &[id]).await } else { Ok(0) }
        };
        if scope.each(cancel).await?.into_iter().sum::<u64>() > 0 {
            return Ok(true);
        }
        for group in scope.groups_or(group, topic).await?.difference(&scope.tracking(topic).await?) {
            let message =
                format!("no running consumer of group {group} of {topic} tracks jobs, so job {id} may still run there");
            let remedy = "only consumers with `track` or `--track` skip a cancelled job";
            self.client.report(Diagnostic::warning("cancel_untracked", message).with_remedy(remedy));
        }
        scope.require_all().map(|()| false)
    }
}

impl Scope {
    /// `only`, or else the registered groups of a topic.
    async fn groups_or(&mut self, only: Option<&str>, topic: &str) -> Result<BTreeSet<String>, Error> {
        if let Some(group) = only {
            return Ok([group.into()].into());
        }
        Ok(self
            .registry(topic)
            .await?
            .groups(topic)
            .filter(|(_, is_live, ..)| *is_live)
            .map(|(name, ..)| name.into())
            .collect())
    }

    /// The groups of a topic in which a running consumer tracks its jobs.
    async fn tracking(&mut self, topic: &str) -> Result<BTreeSet<String>, Error> {
        let all = self.each(Broker::registrations).await?.into_iter().flatten();
        Ok(all.filter(|of| of.topic == topic && of.limit.is_none()).map(|of| of.group).collect())
    }
}

/// A member of [`key::cancel_marks`].
fn mark(id: MessageId, group: Option<&str>) -> String {
    group.map_or_else(|| id.to_string(), |group| format!("{id}:{group}"))
}

impl Broker {
    async fn job_records(self, topic: &str, id: MessageId) -> Result<Vec<Record>, Error> {
        let field = |(group, value): (View<'_>, View<'_>)| Some((String::from(group.as_str()?), value.slice()?));
        let fields = |reply: &Reply| Some(reply.view().pairs()?.filter_map(field).collect::<Vec<_>>());
        let fields = self.read(words(["HGETALL", key::job(topic, id).as_str()]), fields).await?;
        let now_ms = if fields.is_empty() { 0 } else { self.read(Command::Time, parse::time).await? };
        Ok(fields.iter().filter_map(|(group, value)| Record::parse(group, value, now_ms)).collect())
    }

    /// Those of `marks` that this broker has.
    async fn marked<'a>(self, topic: &str, marks: &'a [String]) -> Result<Vec<&'a String>, Error> {
        let set = key::cancel_marks(topic);
        let expiry = |reply: &Reply| Some(reply.view().as_str().and_then(|score| score.parse::<f64>().ok()));
        let reads = marks.iter().map(|mark| self.read(words(["ZSCORE", set.as_str(), mark]), expiry));
        let expiries = join_all(reads.collect()).await.into_iter().collect::<Result<Vec<_>, Error>>()?;
        let now_ms =
            if expiries.iter().any(Option::is_some) { self.read(Command::Time, parse::time).await? } else { 0 };
        Ok(marks
            .iter()
            .zip(expiries)
            .filter(|(_, expiry)| *expiry > Some(now_ms as f64))
            .map(|(mark, _)| mark)
            .collect())
    }

    /// The members of a sorted set whose scores are expiry times, without those that have expired.
    pub(super) async fn expiring(&self, set: &Key) -> Result<Vec<(String, u64)>, Error> {
        let members = self.members(set, None, usize::MAX).await?;
        let now_ms = if members.is_empty() { 0 } else { self.read(Command::Time, parse::time).await? };
        Ok(members.into_iter().map(|(name, score)| (name, score.ms())).filter(|(_, expiry)| *expiry > now_ms).collect())
    }

    /// The limits and the tracking of the running consumers that have registered here.
    pub(super) async fn registrations(self) -> Result<Vec<Registration>, Error> {
        let members = self.expiring(&key::CONTROLS.into()).await?;
        Ok(members.iter().filter_map(|(member, _)| Registration::parse(member)).collect())
    }
}

impl Group {
    /// Returns what this group has recorded about a job. Its consumers must [track](Self::track) their jobs, but this handle
    /// need not. The call reads every broker.
    ///
    /// # Errors
    ///
    /// If a name is invalid, no broker is ready within `timing.send_init`, or the client is closed.
    pub async fn status(&self, id: MessageId) -> Result<JobStatus, Error> {
        let (topic, group) = self.names();
        let found = topic.client().admin().job(topic.name(), id, Some(group)).await?;
        Ok(found.into_iter().next().unwrap_or_else(|| JobStatus::unknown(group)))
    }

    /// Polls the [status](Self::status) of a job until its state [is final](TrackedState::is_final) or `timeout` has passed,
    /// and returns the last one. The pause between two lookups grows to 500 ms.
    ///
    /// # Errors
    ///
    /// As for [`status`](Self::status).
    pub async fn wait(&self, id: MessageId, timeout: Duration) -> Result<JobStatus, Error> {
        let (client, mut pause) = (self.names().0.client(), POLL[0]);
        let deadline = client.now().await?.mono + timeout;
        let polls = async {
            loop {
                let (status, left) = (self.status(id).await?, deadline.since(client.now().await?.mono));
                if status.state.is_final() || left.is_zero() {
                    return Ok(status);
                }
                client.poll_pause(pause, left).await?;
                pause = (pause * 2).min(POLL[1]);
            }
        };
        client.polling(polls).await
    }
}

impl Topic {
    /// Cancels a job for every group that [tracks](Group::track) its jobs, and removes it if it is still scheduled.
    ///
    /// Once this has succeeded, no tracking consumer passes the check before a start, and a running handler is
    /// [cancelled](crate::driver::Job::cancelled) within about a second. Its effects so far remain. Consumers that do not
    /// track still run the job; the warning `cancel_untracked` names each group that has no tracking consumer.
    ///
    /// The id stays cancelled for seven days, which includes a later message with the same
    /// [unique name](crate::topic::Message::unique) and a replayed dead letter.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a broker is unavailable. The job is cancelled if it is on another; repeat the call when the
    /// broker is back. Otherwise as for [`Group::status`].
    pub async fn cancel(&self, id: MessageId) -> Result<(), Error> {
        self.client().admin().cancel_job(self.name(), id, None).await.map(drop)
    }
}

//! Cancelling the runs of a job. `scripts/lib/marks.lua` reads the marks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::TrackedState;
use super::life_cycle::{Dedupe, Place};
use super::search::{Depth, Subject};
use super::tracking::Tracking;
use crate::diagnostic::Diagnostic;
use crate::driver::Topic;
use crate::driver::admin::{Access, Admin, Broker, Scope, check, parse, word};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::name::MessageId;
use crate::reply::StreamId;
use crate::script::Lua;
use crate::topic::run::{Run, is_reusable};

/// How long a cancel mark lasts after its run is due.
const MARK_MS: u64 = 7 * 86_400_000;
/// How many endings of a topic a broker keeps at least.
const ENDINGS: usize = 5_000;

/// The result of [`Admin::try_cancel_job`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cancellation {
    /// Tracking consumers skip the job or stop its handler, or have done so.
    Marked,
    /// The job was still scheduled, and has been deleted.
    Removed,
    /// The job is marked, but may still run: in each of its groups, the running consumers do not track jobs, or none is
    /// running and none has tracked jobs within the last 30 days.
    Untracked,
    /// The job has ended in another way. Nothing was changed.
    Finished,
    /// No message or record has this unique name. Nothing was changed.
    NotFound,
}

/// The runs of a job that have not ended.
#[derive(Default)]
struct Open {
    runs: BTreeSet<Run>,
    longest_wait_ms: u64,
    is_scheduled: bool,
    /// The groups of the runs, each with what the brokers have stored about its tracking.
    groups: BTreeMap<String, Tracking>,
    locks: Vec<Key>,
    /// The result if there are no runs. `None` if no group knows the job.
    otherwise: Option<Cancellation>,
}

impl Topic {
    /// Cancels a job for every group that [tracks](crate::driver::Group::track) its jobs, and removes it if it is still
    /// scheduled.
    ///
    /// Once this has succeeded, no tracking consumer passes the check before a start, and a running handler is
    /// [cancelled](crate::driver::Job::cancelled) within about a second. Its effects so far remain. Consumers that do not
    /// track still run the job; the warning `cancel_untracked` names each group that is not known to track.
    ///
    /// The cancellation covers the [runs](TrackedState#runs) that exist, until seven days after they are due. A later send
    /// of the same [unique name](crate::topic::Message::unique) and a replay run as usual. If the job has ended, nothing
    /// changes; [`Admin::try_cancel_job`] tells whether it had. Cancelling a name reads the waiting retries of its topic.
    ///
    /// Consumers ask two brokers for cancellations, so one failover loses none. If two brokers may be failing over,
    /// this call waits 2.5 s and stores the cancellation again.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a broker is unavailable. The job is cancelled if it is on another; repeat the call when the
    /// broker is back. Otherwise as for [`Group::status`](crate::driver::Group::status).
    pub async fn cancel(&self, id: MessageId) -> Result<(), Error> {
        self.client().admin().try_cancel_job(self.name(), id, None).await.map(drop)
    }
}

impl Admin {
    /// Like [`try_cancel_job`](Self::try_cancel_job), but returns only whether the job was still scheduled, and has been
    /// removed.
    ///
    /// # Errors
    ///
    /// As for [`Topic::cancel`].
    pub async fn cancel_job(&self, topic: &str, id: MessageId, group: Option<&str>) -> Result<bool, Error> {
        Ok(self.try_cancel_job(topic, id, group).await? == Cancellation::Removed)
    }

    /// Cancels a job for one group of its topic, or for all, and returns the effect. See [`Topic::cancel`].
    ///
    /// # Errors
    ///
    /// As for [`Topic::cancel`].
    pub async fn try_cancel_job(&self, topic: &str, id: MessageId, group: Option<&str>) -> Result<Cancellation, Error> {
        [topic].into_iter().chain(group).try_for_each(check)?;
        let mut scope = self.scope(Access::Change).await?;
        // The mark of a job without a name covers it wherever it is.
        if is_reusable(id) {
            scope.miss_vanished().await?;
        }
        let open = scope.open_runs(topic, id, group).await?;
        if open.runs.is_empty() {
            return scope.require_all().map(|()| open.otherwise.unwrap_or(Cancellation::NotFound));
        }
        let mark = group.map_or_else(|| id.to_string(), |group| format!("{id}:{group}"));
        let runs = open.runs.iter().filter(|run| **run > Run::FIRST).map(|run| format!("{mark}@{run}"));
        let scoped = (!self.client.is_mutant(Mutant::CancellationCoversName)).then(|| format!("{mark}@"));
        let lifetime = word(MARK_MS.saturating_add(open.longest_wait_ms));
        let args = runs.chain(scoped).chain([mark.clone()]).flat_map(|member| [member.into(), lifetime.clone()]);
        let (call, removes) =
            (&Lua::Expiring.call(&[key::cancel_marks(topic)], args), open.is_scheduled && group.is_none());
        let locks = &open.locks;
        let cancel = |broker: Broker| async move {
            broker.read(call.clone(), parse::any).await?;
            if !locks.is_empty() {
                broker.read(Lua::Unlock.call(locks, []), parse::any).await?;
            }
            if removes { broker.cancel(topic, &[id]).await } else { Ok(0) }
        };
        let removed: u64 = scope.each(cancel).await?.into_iter().sum();
        let mut covered = scope.require_all();
        // A consumer asks two brokers for marks, so one failover loses none.
        if scope.await_failovers(2).await? {
            let mark = |broker: Broker| async move { broker.read(call.clone(), parse::any).await };
            scope = self.scope(Access::Change).await?;
            scope.each(mark).await?;
            covered = covered.and(scope.require_all());
        }
        if removed > 0 {
            // A name can have further runs on an unavailable broker.
            let covered = if open.runs.contains(&Run::FIRST) { Ok(()) } else { covered };
            return covered.map(|()| Cancellation::Removed);
        }
        let mut is_ignored = !open.groups.is_empty();
        for (group, stored) in &open.groups {
            is_ignored &= self.note_untracked(&mut scope, Subject { topic, group, id }, *stored).await?;
        }
        covered.map(|()| if is_ignored { Cancellation::Untracked } else { Cancellation::Marked })
    }

    /// Warns unless a group is known to track. Returns whether it exists and does not, and stores that for lookups.
    async fn note_untracked(&self, scope: &mut Scope, job: Subject<'_>, stored: Tracking) -> Result<bool, Error> {
        let (Subject { topic, group, id }, tracking) = (job, scope.tracking(job, stored).await?);
        if tracking == Tracking::On {
            return Ok(false);
        }
        let message =
            format!("no running consumer of group {group} of {topic} tracks jobs, so job {id} may still run there");
        let remedy = "only consumers with `track` or `--track` skip a cancelled job";
        self.client.report(Diagnostic::warning("cancel_untracked", message).with_remedy(remedy));
        let exists = tracking == Tracking::Off || scope.groups_or(None, topic, id).await?.contains(group);
        if exists {
            let call = &Lua::Expiring.call(&[key::tracking(topic, group)], [word("off"), word(MARK_MS)]);
            scope.each(|broker| async move { broker.read(call.clone(), parse::any).await }).await?;
        }
        Ok(exists)
    }
}

impl Scope {
    async fn open_runs(&mut self, topic: &str, id: MessageId, only: Option<&str>) -> Result<Open, Error> {
        let (groups, mut open) = (self.groups_or(only, topic, id).await?, Open::default());
        // A group that does not exist has read nothing, like the first one that will.
        for group in groups.iter().map(String::as_str).chain(groups.is_empty().then_some("")) {
            let evidence = self.search(Subject { topic, group, id }, Depth::Cancellation).await?;
            open.is_scheduled |= evidence.messages.iter().any(|message| message.place == Place::Scheduled);
            open.locks
                .extend((is_reusable(id) && evidence.dedupe == Dedupe::Locked).then(|| key::once(topic, group, id)));
            for (run, wait_ms) in evidence.open_runs() {
                open.runs.insert(run);
                open.longest_wait_ms = open.longest_wait_ms.max(wait_ms);
                open.groups.extend(groups.get(group).map(|group| (group.clone(), evidence.tracking)));
            }
            open.otherwise = match evidence.latest(group).status.state {
                TrackedState::Cancelled => Some(Cancellation::Marked),
                state => open.otherwise.or(state.is_final().then_some(Cancellation::Finished)),
            };
        }
        Ok(open)
    }
}

impl Broker {
    /// Records the newest jobs that a reset to `last` will skip as cancelled. Otherwise their earlier states would remain.
    pub(in crate::driver::admin) async fn end_skipped_jobs(
        &self,
        topic: &str,
        partitions: &BTreeSet<u32>,
        group: &str,
        last: StreamId,
    ) -> Result<(), Error> {
        for partition in partitions.iter().copied().filter(|_| last > StreamId::MIN) {
            let (bucket, retries) =
                (key::retry_bucket(topic, partition, group), key::retry_stream(topic, partition, group));
            let keys = [key::endings(topic), key::partition(topic, partition), retries, bucket.items, bucket.bodies];
            let args = [word(group), word(last), word(ENDINGS.div_ceil(partitions.len()))];
            self.read(Lua::EndSkipped.call(&keys, args), parse::any).await?;
        }
        Ok(())
    }
}

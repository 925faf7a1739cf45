//! Reports tasks that workers keep postponing.

use alloc::format;
use alloc::vec::Vec;

use super::Finding;
use super::probes::within;
use super::text::{Commands, duration, name, quoted};
use crate::diagnostic::Level;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Admin, Broker, GroupSnapshot, JobState, ListedJob, Snapshot, TopicSnapshot};
use crate::driver::settings::tasks::{GROUP, UNREADABLE};

/// A deploy usually brings a worker that reads the task within this time.
const DEPLOY_MS: u64 = 300_000;
/// How many of a group's next retries are read on each broker.
const SAMPLE: usize = 50;

pub(super) async fn check(admin: &Admin, brokers: &[Broker], snapshot: &Snapshot, commands: &Commands) -> Vec<Finding> {
    let check = async |(topic, group): (&TopicSnapshot, &GroupSnapshot)| {
        let read = async |broker: Broker| {
            let jobs = broker.first_jobs(&topic.name, Some(&group.name), None, JobState::Retrying, SAMPLE);
            // A broker that does not answer has its own finding.
            within(admin, jobs).await.and_then(Result::ok).unwrap_or_default().0
        };
        let jobs = join_all(brokers.iter().cloned().map(read).collect()).await.into_iter().flatten();
        let is_postponed = |job: &ListedJob| job.last_error.as_ref().is_some_and(|error| error.starts_with(UNREADABLE));
        let oldest = jobs.map(|(_, job)| job).filter(is_postponed).min_by_key(|job| job.stored_ms)?;
        let age_ms = Some(snapshot.taken_ms.saturating_sub(oldest.stored_ms)).filter(|ms| *ms >= DEPLOY_MS)?;
        let (set, age, error) = (name(&topic.name), duration(age_ms), quoted(&oldest.last_error?));
        let message = format!("workers postpone a task of {set} that is {age} old, until it is a dead letter: {error}");
        let list = commands.flota("jobs", &[&topic.name], &["--state=retrying"]);
        let hint = format!("deploy a worker that can read the task, or cancel it; {list} shows all such tasks");
        Some(Finding::new(Level::Warn, "tasks_postponed", message, hint).of(topic, Some(group), age_ms))
    };
    let groups = snapshot.topics.iter().flat_map(|topic| topic.groups.iter().map(move |group| (topic, group)));
    let sets = groups.filter(|(_, group)| group.retrying > 0 && [GROUP, "django"].contains(&group.name.as_str()));
    join_all(sets.map(check).collect()).await.into_iter().flatten().collect()
}

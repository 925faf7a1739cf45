//! Reports consumers that disagree on a job control, and schedules that no process runs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Finding;
use super::probes::within;
use super::text::{Commands, count, duration, name, quoted};
use crate::diagnostic::Level;
use crate::driver::admin::recurring::SILENT_MS;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Admin, Broker, Snapshot, TopicKind};
use crate::driver::client::Error;
use crate::driver::controls::Registration;
use crate::key;

/// A schedule's record on one broker.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Schedule {
    silent_ms: u64,
    /// The time until the next tick, which is negative if it was missed. Only read for a silent schedule.
    next_in_ms: Option<i64>,
}

pub(super) async fn check(
    admin: &Admin,
    brokers: Vec<Broker>,
    snapshot: &Snapshot,
    commands: &Commands,
) -> Vec<Finding> {
    let read = async |broker: Broker| {
        let both = async { Ok::<_, Error>((schedules(&broker).await?, broker.registrations().await?)) };
        // A broker that is frozen or denies the keys has its own finding, and the other of each pair has the records.
        within(admin, both).await.and_then(Result::ok).unwrap_or_default()
    };
    let (schedules, registrations): (Vec<_>, Vec<_>) =
        join_all(brokers.into_iter().map(read).collect()).await.into_iter().unzip();
    let registrations: BTreeSet<Registration> = registrations.into_iter().flatten().collect();
    let mut schedules: Vec<(String, Schedule)> = schedules.into_iter().flatten().collect();
    schedules.sort();
    schedules.dedup_by(|later, first| later.0 == first.0);
    let stopped = schedules.iter().filter_map(|(member, schedule)| stopped(member, schedule, commands));
    stopped.chain(different_limits(&registrations)).chain(partly_applied(&registrations, snapshot)).collect()
}

async fn schedules(broker: &Broker) -> Result<Vec<(String, Schedule)>, Error> {
    let members = broker.schedule_members().await?;
    let now_ms = if members.is_empty() { 0 } else { broker.now_ms().await? };
    let read = async |(member, seen_ms): (String, u64)| {
        let silent_ms = now_ms.saturating_sub(seen_ms);
        let next = if silent_ms >= SILENT_MS { broker.tick(&key::schedule(&member), "next").await? } else { None };
        Ok((member, Schedule { silent_ms, next_in_ms: next.map(|next| next.wrapping_sub(now_ms) as i64) }))
    };
    join_all(members.into_iter().map(read).collect()).await.into_iter().collect()
}

fn stopped(member: &str, schedule: &Schedule, commands: &Commands) -> Option<Finding> {
    let ((topic, job), next_in_ms) = (member.split_once(':')?, schedule.next_in_ms?);
    let (silent, next) = (duration(schedule.silent_ms), duration(next_in_ms.unsigned_abs()));
    let (level, effect) = match next_in_ms {
        ..0 => (Level::Error, format!("its ticks have been missed for {next}")),
        0.. => (Level::Warn, format!("its next tick is due in {next}")),
    };
    let message =
        format!("no process has run the schedule {} of {} for {silent}, and {effect}", name(job), name(topic));
    let forget = commands.forget_schedule(topic, job);
    Some(Finding::new(
        level,
        "schedule_stopped",
        message,
        format!("start a scheduler, or retire the schedule with {forget}"),
    ))
}

fn different_limits(registrations: &BTreeSet<Registration>) -> Vec<Finding> {
    let mut limits: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
    for (limit, numbers) in registrations.iter().filter_map(|of| of.limit.as_ref()) {
        *limits.entry(limit).or_default().entry(numbers).or_default() += 1;
    }
    let finding = |(limit, versions): (&str, BTreeMap<&str, u64>)| {
        let versions =
            versions.iter().take(5).map(|(numbers, n)| format!("{} in {}", quoted(numbers), count(*n, "consumer")));
        let message =
            format!("workers disagree on the limit {}: {}", name(limit), versions.collect::<Vec<_>>().join("; "));
        let hint = "give every worker the same numbers; until then the largest is the bound";
        Finding::new(Level::Warn, "limit_mismatch", message, hint)
    };
    limits.into_iter().filter(|(_, versions)| versions.len() > 1).map(finding).collect()
}

/// Finds the groups in which only some consumers apply a limit or track jobs.
fn partly_applied(registrations: &BTreeSet<Registration>, snapshot: &Snapshot) -> Vec<Finding> {
    let mut users: BTreeMap<(&str, &str, Option<&str>), BTreeSet<&str>> = BTreeMap::new();
    for of in registrations {
        let limit = of.limit.as_ref().map(|(limit, _)| limit.as_str());
        users.entry((&of.topic, &of.group, limit)).or_default().insert(&of.consumer);
    }
    let finding = |((topic, group, limit), users): ((&str, &str, Option<&str>), BTreeSet<&str>)| {
        let topic = snapshot.topics.iter().find(|of| of.kind == TopicKind::Topic && of.name == topic)?;
        let group = topic.groups.iter().find(|of| of.name == group)?;
        // Without `CLIENT LIST`, a consumer that has just stopped counts as active.
        let has_clients = group.consumers.iter().any(|of| of.connected > 0);
        let running = group.consumers.iter().filter(|of| of.is_active() && (of.connected > 0 || !has_clients));
        let (with, without): (Vec<_>, Vec<_>) = running.partition(|of| users.contains(of.name.as_str()));
        let example = name(&without.first().filter(|_| !with.is_empty())?.name);
        let (code, control, effect) = match limit {
            Some(limit) => ("limit_mismatch", format!("the limit {}", name(limit)), "they can exceed it"),
            None => ("tracking_mismatch", "tracking".into(), "they record no status and run cancelled jobs"),
        };
        let (some, all) = (without.len(), with.len() + without.len());
        let message = format!(
            "{control} is missing in {some} of {all} consumers of group {} of {}, such as {example}, so {effect}",
            name(&group.name),
            name(&topic.name)
        );
        let hint = "upgrade these workers, and give the whole group the same settings";
        Some(Finding::new(Level::Warn, code, message, hint).of(topic, Some(group), some as u64))
    };
    users.into_iter().filter_map(finding).collect()
}

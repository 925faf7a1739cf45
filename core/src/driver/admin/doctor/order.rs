//! Reports groups in which only some consumers are exclusive: the others run, but are not members of the group's lease.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Finding;
use super::probes::within;
use super::text::name;
use crate::diagnostic::{Level, remedy};
use crate::driver::admin::pipeline::try_all;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Admin, Broker, GroupSnapshot, Snapshot, TopicKind, TopicSnapshot, words};
use crate::driver::client::Error;
use crate::key;
use crate::name::reader_name;
use crate::reply::Reply;

/// A consumer with a younger connection may not have joined the lease yet.
const STARTING_S: u32 = 2;
/// A process that is silent for this long may be suspended or cut off, and so have lost its lease. No lease is shorter.
const SILENT_S: u32 = 2;
const IN_FLIGHT: usize = 32;

/// A group's running consumers on one broker.
struct Kinds<'a> {
    exclusive: BTreeSet<&'a str>,
    others: BTreeSet<&'a str>,
}

pub(super) async fn check(admin: &Admin, brokers: &[Broker], snapshot: &Snapshot) -> Vec<Finding> {
    let topics = snapshot.topics.iter().filter(|topic| topic.kind == TopicKind::Topic);
    let groups = topics.flat_map(|topic| topic.groups.iter().map(move |group| (topic, group)));
    let groups: Vec<_> = groups.filter(|(_, group)| connected(group).count() > 1).collect();
    // A broker that is frozen or denies the keys has its own finding.
    let results = join_all(brokers.iter().map(|broker| within(admin, probe(broker, &groups))).collect()).await;
    let results: Vec<Vec<Kinds<'_>>> = results.into_iter().flatten().flatten().collect();
    let finding = |(at, (topic, group)): (usize, &(&TopicSnapshot, &GroupSnapshot))| {
        let kinds = || results.iter().filter_map(|kinds| kinds.get(at));
        let exclusive: BTreeSet<_> = kinds().flat_map(|of| &of.exclusive).collect();
        let other = kinds().flat_map(|of| &of.others).find(|other| !exclusive.contains(other))?;
        let message = format!(
            "consumer {} of group {} of {} is ordered or partitioned and {} is not, so messages can be handled twice and \
             out of order",
            name(exclusive.first()?),
            name(&group.name),
            name(&topic.name),
            name(other)
        );
        Some(Finding::new(Level::Warn, "order_mismatch", message, remedy::ORDER_MISMATCH).of(topic, Some(group), 0))
    };
    groups.iter().enumerate().filter_map(finding).collect()
}

async fn probe<'a>(
    broker: &Broker,
    groups: &[(&'a TopicSnapshot, &'a GroupSnapshot)],
) -> Result<Vec<Kinds<'a>>, Error> {
    let mut all = try_all(groups.iter().map(|(topic, group)| kinds(broker, topic, group)).collect(), IN_FLIGHT).await?;
    if all.iter().all(|kinds| kinds.others.is_empty()) {
        return Ok(all);
    }
    let listed = broker.connections().await?.into_iter().flatten();
    let connections: BTreeMap<String, _> = listed.map(|(name, idle_s, age_s)| (name, (idle_s, age_s))).collect();
    for (kinds, (topic, group)) in all.iter_mut().zip(groups) {
        let process = |consumer: &str| connections.get(&format!("flota.{}", consumer.rsplit_once('.')?.0));
        let reader = |consumer: &str| connections.get(&reader_name(consumer, &topic.name, &group.name));
        let is_running = |of: &&str| process(of).is_some_and(|(idle_s, _)| *idle_s < SILENT_S);
        kinds.others.retain(|of| is_running(of) && reader(of).is_some_and(|(_, age_s)| *age_s >= STARTING_S));
        if !kinds.exclusive.iter().any(is_running) {
            kinds.others.clear();
        }
    }
    Ok(all)
}

/// Divides a group's connected consumers by their membership in the lease. Lists none if none is a member.
async fn kinds<'a>(broker: &Broker, topic: &TopicSnapshot, group: &'a GroupSnapshot) -> Result<Kinds<'a>, Error> {
    let members = broker.members(&key::lease_members(&topic.name, &group.name), None, usize::MAX).await?;
    let members: BTreeSet<String> = members.into_iter().map(|(member, _)| member).collect();
    let (exclusive, mut others): (BTreeSet<_>, BTreeSet<_>) = connected(group).partition(|of| members.contains(*of));
    // A broker that has lost data waits for the members to return.
    let grace = words(["HGET", key::lease(&topic.name, &group.name).as_str(), "grace"]);
    let is_waiting = |reply: &Reply| Some(reply.view().as_int() != Some(0));
    if exclusive.is_empty() || (!others.is_empty() && broker.read(grace, is_waiting).await?) {
        others.clear();
    }
    Ok(Kinds { exclusive, others })
}

fn connected(group: &GroupSnapshot) -> impl Iterator<Item = &str> {
    group.consumers.iter().filter(|of| of.connected > 0).map(|of| of.name.as_str())
}

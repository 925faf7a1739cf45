//! Reports the ordered groups that a drain holds.

use alloc::format;
use alloc::vec::Vec;

use super::Finding;
use super::probes::within;
use super::text::name;
use crate::diagnostic::Level;
use crate::driver::admin::pipeline::try_all;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Admin, Broker, BrokerState, GroupSnapshot, Snapshot, TopicKind, TopicSnapshot};
use crate::driver::client::Error;
use crate::key;

const IN_FLIGHT: usize = 32;

/// Adds a finding for each held group. It replaces those that would blame the group's consumers or its limit.
pub(super) async fn check(admin: &Admin, brokers: &[Broker], snapshot: &Snapshot, findings: &mut Vec<Finding>) {
    if !snapshot.brokers.iter().any(|broker| broker.state == BrokerState::Draining) {
        return;
    }
    let topics = snapshot.topics.iter().filter(|topic| topic.kind == TopicKind::Topic);
    let groups = topics.flat_map(|topic| topic.groups.iter().map(move |group| (topic, group)));
    // A hold that has expired stays in the lease until a consumer removes it.
    let groups: Vec<_> = groups.filter(|(_, group)| group.consumers.iter().any(|of| of.connected > 0)).collect();
    let probe =
        |broker| try_all(groups.iter().map(|(topic, group)| is_held(broker, topic, group)).collect(), IN_FLIGHT);
    let results = join_all(brokers.iter().map(|broker| within(admin, probe(broker))).collect()).await;
    let results: Vec<Vec<bool>> = results.into_iter().flatten().flatten().collect();
    for (at, (topic, group)) in groups.iter().enumerate() {
        if !results.iter().any(|held| held.get(at) == Some(&true)) {
            continue;
        }
        let is_of_group = |of: &Finding| of.topic() == Some(&topic.name) && of.group() == Some(&group.name);
        findings.retain(|of| !(is_of_group(of) && matches!(of.code(), "group_stalled" | "group_throttled")));
        let message =
            format!("a drain holds group {} of {}, to move older messages first", name(&group.name), name(&topic.name));
        let hint = "wait for the drain; if it was interrupted, repeat or cancel it, or its hold expires after a minute";
        findings.push(Finding::new(Level::Info, "order_waits", message, hint).of(topic, Some(group), 0));
    }
}

/// Whether the group's lease has the placeholders of `hold.lua`.
async fn is_held(broker: &Broker, topic: &TopicSnapshot, group: &GroupSnapshot) -> Result<bool, Error> {
    let members = broker.members(&key::lease_members(&topic.name, &group.name), None, usize::MAX).await?;
    Ok(members.iter().any(|(member, _)| member.starts_with("@hold ")))
}

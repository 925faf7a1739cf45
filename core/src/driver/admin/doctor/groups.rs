//! Checks that each topic's messages are being consumed.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Finding;
use super::settings::Pressure;
use super::text::{self, Commands, count, duration, shell_word};
use crate::diagnostic::Level;
use crate::driver::admin::{GroupSnapshot, GroupState, ShardSnapshot, Snapshot, TopicKind, TopicSnapshot};

/// A group without consumers for less than this may be restarting. Messages are also never trimmed sooner.
pub(super) const RESTART_MS: u64 = 60_000;
/// A group with consumers should have finished a message within this time.
const OLD_MS: u64 = 300_000;

/// When each group with a backlog last had a consumer. A consumer that stops cleanly leaves no trace on the brokers.
#[derive(Debug, Default)]
pub(super) struct Activity(BTreeMap<(String, String), u64>);

impl Activity {
    pub(super) fn update(&mut self, snapshot: &Snapshot) {
        let (previous, sees_connections) = (core::mem::take(&mut self.0), sees_connections(snapshot));
        for topic in snapshot.topics.iter().filter(|topic| topic.kind == TopicKind::Topic) {
            for group in topic.groups.iter().filter(|group| group.backlog > 0) {
                let names = (topic.name.clone(), group.name.clone());
                let is_active = has_consumers(group, sees_connections);
                let active_ms = if is_active { Some(snapshot.taken_ms) } else { previous.get(&names).copied() };
                self.0.extend(active_ms.map(|ms| (names, ms)));
            }
        }
    }

    /// For how long the group has certainly had messages and no consumer.
    fn unattended_ms(&self, topic: &TopicSnapshot, group: &GroupSnapshot, now_ms: u64) -> u64 {
        let seen = self.0.get(&(topic.name.clone(), group.name.clone())).map(|ms| now_ms.saturating_sub(*ms));
        let idle = group.consumers.iter().filter_map(|consumer| consumer.idle_ms);
        idle.chain(seen).fold(group.oldest_ms.unwrap_or(0), u64::min)
    }
}

/// One topic, and the means to describe it.
struct Subject<'a> {
    snapshot: &'a Snapshot,
    topic: &'a TopicSnapshot,
    commands: &'a Commands,
}

pub(super) fn check(
    snapshot: &Snapshot,
    topic: &TopicSnapshot,
    activity: &Activity,
    is_long_overdue: bool,
    commands: &Commands,
) -> Vec<Finding> {
    let subject = Subject { snapshot, topic, commands };
    match topic.kind {
        TopicKind::Topic => {}
        TopicKind::Queue => return subject.unread_queue().into_iter().collect(),
        TopicKind::Channel => return Vec::new(),
    }
    let (mut findings, sees_connections) = (Vec::new(), sees_connections(snapshot));
    for group in topic.groups.iter().filter(|group| unfinished(group) > 0) {
        let finding = match group.state {
            GroupState::Paused => Some(subject.paused(group)),
            // Flota cannot tell whether another program's consumers run, and its group does not block trimming.
            GroupState::Unregistered => None,
            GroupState::Live if has_consumers(group, sees_connections) => subject.behind(group),
            GroupState::Live => {
                Some(subject.unattended(group, activity.unattended_ms(topic, group, snapshot.taken_ms)))
            }
        };
        findings.extend(finding.map(|finding| finding.of(topic, Some(group), unfinished(group))));
    }
    if topic.counts.overdue > 0 && !topic.groups.iter().any(|group| has_consumers(group, sees_connections)) {
        findings.push(subject.overdue(is_long_overdue));
    }
    findings.extend(subject.without_groups());
    findings
}

impl Subject<'_> {
    fn paused(&self, group: &GroupSnapshot) -> Finding {
        let message = format!("{} is paused with {}", self.describe(group), backlog(group));
        let hint =
            format!("resume it with {}", self.commands.flota("groups resume", &[&self.topic.name, &group.name], &[]));
        Finding::new(Level::Warn, "group_paused", message, hint)
    }

    fn unattended(&self, group: &GroupSnapshot, unattended_ms: u64) -> Finding {
        let names = [self.topic.name.as_str(), &group.name];
        let blocks_trimming = self.topic.retention.is_none_or(|retention| retention.is_acked());
        let pressure = if blocks_trimming { self.pressure(|shard| holds(shard, group)) } else { Pressure::None };
        let by_age = if unattended_ms < RESTART_MS { Level::Info } else { Level::Warn };
        let is_ahead = |other: &GroupSnapshot| {
            other.state != GroupState::Unregistered
                && (unfinished(other) < unfinished(group) || other.oldest_ms < group.oldest_ms)
        };
        let message = format!("{} has no consumers and {}", self.describe(group), backlog(group));
        if blocks_trimming && self.topic.groups.iter().any(is_ahead) {
            let (level, effect) = match pressure {
                Pressure::None => (by_age, ""),
                Pressure::NearlyFull => (Level::Warn, ", and a broker that stores them is nearly full"),
                Pressure::Full => (Level::Error, ", and a broker that stores them is full"),
            };
            let message =
                format!("{message}; it keeps messages that other groups have finished from being trimmed{effect}");
            let delete = self.commands.flota("groups delete", &names, &[]);
            let hint =
                format!("start its consumers; if the group is no longer needed, discard its messages with {delete}");
            return Finding::new(level, "abandoned_group", message, hint);
        }
        let level = if pressure == Pressure::None { by_age } else { Level::Warn };
        let hint = format!(
            "start its consumers, or check their logs; see {}",
            self.commands.flota("groups", &names[..1], &[])
        );
        Finding::new(level, "no_consumers", message, hint)
    }

    fn behind(&self, group: &GroupSnapshot) -> Option<Finding> {
        group.oldest_ms.filter(|oldest_ms| *oldest_ms >= OLD_MS)?;
        let groups = self.commands.flota("groups", &[&self.topic.name], &[]);
        let partitions =
            self.topic.shards.iter().flat_map(|shard| &shard.partitions).flat_map(|partition| &partition.groups);
        // Behind a backlog, every pending message is old.
        let stuck = partitions.filter(|of| of.group == group.name && of.pending > 0 && of.lag <= of.pending);
        if let Some(age_ms) = stuck.filter_map(|of| of.oldest_ms).max().filter(|age_ms| *age_ms >= OLD_MS) {
            let message =
                format!("{} has not settled a message that was sent {} ago", self.describe(group), duration(age_ms));
            let hint = format!("find the consumer that holds it with {groups}, and restart it if its handler hangs");
            return Some(Finding::new(Level::Warn, "old_pending", message, hint));
        }
        let message = format!("{} has consumers, but is behind with {}", self.describe(group), backlog(group));
        let hint = format!("add consumers, or check their logs and /readyz; {groups} shows when each last read");
        Some(Finding::new(Level::Warn, "group_behind", message, hint))
    }

    fn overdue(&self, is_long_overdue: bool) -> Finding {
        let overdue = self.topic.counts.overdue;
        let message =
            format!("{} has no consumers and {}", text::topic(self.topic), count(overdue, "overdue scheduled message"));
        let level = if is_long_overdue { Level::Warn } else { Level::Info };
        let hint = "start a consumer: scheduled messages are delivered only while one runs";
        Finding::new(level, "scheduled_overdue", message, hint).of(self.topic, None, overdue)
    }

    /// A topic that keeps messages by age or length may be meant for groups that come later.
    fn without_groups(&self) -> Option<Finding> {
        let (topic, length) = (self.topic, self.topic.counts.length);
        if length == 0 || !topic.groups.is_empty() || topic.retention.is_some_and(|retention| !retention.is_acked()) {
            return None;
        }
        let message = format!("{} has {} and no consumer group", text::topic(topic), count(length, "message"));
        let delete = self.commands.flota("topic delete", &[&topic.name], &[]);
        let hint =
            format!("start a consumer, or check the producer's topic name; {delete} previews deleting the topic");
        Some(Finding::new(self.level_by_memory(), "no_consumers", message, hint).of(topic, None, length))
    }

    fn unread_queue(&self) -> Option<Finding> {
        let (topic, waiting) = (self.topic, self.topic.counts.lag);
        let is_read = topic.counts.pending > 0 || topic.groups.iter().any(|group| !group.consumers.is_empty());
        (waiting > 0 && !is_read).then(|| {
            let message =
                format!("{} has {} and none in flight", text::topic(topic), count(waiting, "waiting message"));
            let hint = format!("check that a consumer of {} is running", shell_word(&topic.name));
            Finding::new(self.level_by_memory(), "no_consumers", message, hint).of(topic, None, waiting)
        })
    }

    /// For messages of unknown age.
    fn level_by_memory(&self) -> Level {
        if self.pressure(|shard| shard.counts.length > 0) == Pressure::None { Level::Info } else { Level::Warn }
    }

    /// The highest memory pressure among the brokers of the selected shards.
    fn pressure(&self, is_selected: impl Fn(&ShardSnapshot) -> bool) -> Pressure {
        let brokers = self.snapshot.brokers.iter().filter(|broker| Pressure::of(broker) != Pressure::None);
        let selected = brokers.filter(|broker| {
            self.topic.shards.iter().any(|shard| shard.broker == broker.address && is_selected(shard))
        });
        selected.map(Pressure::of).max().unwrap_or(Pressure::None)
    }

    fn describe(&self, group: &GroupSnapshot) -> String {
        format!("group {} of {}", text::name(&group.name), text::topic(self.topic))
    }
}

fn sees_connections(snapshot: &Snapshot) -> bool {
    !snapshot.brokers.iter().any(|broker| broker.state.was_read() && broker.denied.contains("CLIENT LIST"))
}

fn has_consumers(group: &GroupSnapshot, sees_connections: bool) -> bool {
    let was_active = |idle_ms: u64| !sees_connections && idle_ms < RESTART_MS;
    group.consumers.iter().any(|consumer| consumer.connected > 0 || consumer.idle_ms.is_some_and(was_active))
}

fn holds(shard: &ShardSnapshot, group: &GroupSnapshot) -> bool {
    let mut groups = shard.partitions.iter().flat_map(|partition| &partition.groups);
    groups.any(|of| of.group == group.name && (of.lag > 0 || of.pending > 0))
}

fn unfinished(group: &GroupSnapshot) -> u64 {
    group.lag.saturating_add(group.pending).saturating_add(group.overdue_retries)
}

/// `at least 2001 unprocessed messages (the oldest is 3 h old)`.
fn backlog(group: &GroupSnapshot) -> String {
    let at_least = if group.lag_is_lower_bound { "at least " } else { "" };
    let oldest = group.oldest_ms.map_or_else(String::new, |ms| format!(" (the oldest is {} old)", duration(ms)));
    format!("{at_least}{}{oldest}", count(unfinished(group), "unprocessed message"))
}

//! Judges whether waiting work is being finished: in groups, topics without groups, list queues and services.
//!
//! These are the only rules about progress. The dashboard and the shipped alerts show their findings.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Finding;
use super::failures::Failures;
use super::settings::Pressure;
use super::text::{self, Commands, count, duration};
use super::trends::Trends;
use crate::diagnostic::Level;
use crate::driver::admin::snapshot::Requests;
use crate::driver::admin::{
    ConsumerStatus, GroupSnapshot, GroupState, ShardSnapshot, Snapshot, TopicKind, TopicSnapshot,
};
use crate::script::FREE;

/// Consumers that have been silent for less than this may be between two deploys.
pub(super) const DEPLOY_MS: u64 = 30_000;
/// Work that has waited for less than this is never a problem.
const WAIT_MS: u64 = 60_000;
/// Running consumers should have taken a message within this time.
const BEHIND_MS: u64 = 300_000;
/// Work that nothing has taken for this long is an error. The brokers remember a stopped consumer for as long.
const BLOCKED_MS: u64 = 900_000;
/// An idle consumer claims a released message well within this time.
const HANDOVER_MS: u64 = 3_000;
/// The default timeout of a call.
const CALL_MS: u64 = 10_000;
/// A message that has failed this often is unlikely to succeed.
const HOPELESS_FAILURES: u64 = 3;

/// The level for work that has waited `waited_ms`, when a consumer last ran `attended_ms` ago.
fn level(waited_ms: u64, attended_ms: Option<u64>) -> Level {
    match (waited_ms, attended_ms.unwrap_or(u64::MAX)) {
        (..WAIT_MS, _) | (_, ..DEPLOY_MS) => Level::Info,
        (BLOCKED_MS.., BLOCKED_MS..) => Level::Error,
        _ => Level::Warn,
    }
}

/// One topic or list queue, and the evidence about it.
pub(super) struct Subject<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) topic: &'a TopicSnapshot,
    pub(super) trends: &'a Trends,
    pub(super) failures: &'a Failures,
    pub(super) commands: &'a Commands,
}

impl Subject<'_> {
    pub(super) fn check(&self) -> Vec<Finding> {
        let topic = self.topic;
        let mut findings: Vec<Finding> = self.overdue().into_iter().collect();
        match topic.kind {
            TopicKind::Topic => findings.extend(self.without_groups()),
            TopicKind::Queue => return findings.into_iter().chain(self.unread_queue()).collect(),
            TopicKind::Channel => return findings,
        }
        for group in &topic.groups {
            let finding = match group.state {
                GroupState::Paused => (unfinished(group) > 0).then(|| self.paused(group)),
                _ if self.running(group).next().is_some() => self
                    .stalled(group)
                    .or_else(|| self.failing(group))
                    .or_else(|| self.throttled(group))
                    .or_else(|| self.late(group)),
                _ if unfinished(group) > 0 => Some(self.unattended(group)),
                _ => self.failing(group),
            };
            findings.extend(finding.map(|finding| finding.of(topic, Some(group), unfinished(group))));
        }
        findings
    }

    fn paused(&self, group: &GroupSnapshot) -> Finding {
        let message = format!("{} is paused with {}", self.describe(group), backlog(group));
        let hint =
            format!("resume it with {}", self.commands.flota("groups resume", &[&self.topic.name, &group.name], &[]));
        Finding::new(Level::Warn, "group_paused", message, hint)
    }

    fn unattended(&self, group: &GroupSnapshot) -> Finding {
        let names = [self.topic.name.as_str(), &group.name];
        let blocks_trimming =
            group.state == GroupState::Live && self.topic.retention.is_none_or(|retention| retention.is_acked());
        let pressure = if blocks_trimming { self.pressure(|shard| holds(shard, group)) } else { Pressure::None };
        let by_age = level(unheld_ms(group), self.attended_ms(group));
        let is_ahead = |other: &GroupSnapshot| {
            other.state != GroupState::Unregistered
                && (unfinished(other) < unfinished(group) || other.oldest_ms < group.oldest_ms)
        };
        let message = format!("{} has no consumers and {}", self.describe(group), backlog(group));
        if blocks_trimming && self.topic.groups.iter().any(is_ahead) {
            let (least, effect) = match pressure {
                Pressure::None => (Level::Info, ""),
                Pressure::NearlyFull => (Level::Warn, ", and a broker that stores them is nearly full"),
                Pressure::Full => (Level::Error, ", and a broker that stores them is full"),
            };
            let message =
                format!("{message}; it keeps messages that other groups have finished from being trimmed{effect}");
            let delete = self.commands.flota("groups delete", &names, &[]);
            let hint =
                format!("start its consumers; if the group is no longer needed, discard its messages with {delete}");
            return Finding::new(by_age.max(least), "abandoned_group", message, hint);
        }
        let least = if pressure == Pressure::None { Level::Info } else { Level::Warn };
        let hint = format!("start its consumers, or check their logs; see {}", self.groups_command());
        Finding::new(by_age.max(least), "no_consumers", message, hint)
    }

    /// Consumers are connected, but frozen, or alive without taking a message.
    fn stalled(&self, group: &GroupSnapshot) -> Option<Finding> {
        let waited_ms = unheld_ms(group).max(self.topic.overdue_ms);
        let is_holding = self.running(group).any(|consumer| consumer.pending > 0);
        let idle_ms = self.running(group).map(|consumer| consumer.idle_ms).min().flatten();
        let (level, state) = match (group.attended_ms, idle_ms) {
            (Some(silent_ms @ DEPLOY_MS..), _) => {
                (level(waited_ms, Some(silent_ms)), format!("have been silent for {}", duration(silent_ms)))
            }
            // A worker whose command cannot start releases each message that it takes.
            _ if !is_holding && group.is_established && is_refusing(group) => {
                (level(waited_ms, None).min(Level::Warn), "release messages without handling them".into())
            }
            (_, Some(idle_ms)) if !is_holding && !is_throttled(group) => {
                (level(waited_ms, Some(idle_ms)).min(Level::Warn), format!("have taken none for {}", duration(idle_ms)))
            }
            _ => return None,
        };
        let message = format!("{} has {}, and its consumers {state}", self.describe(group), backlog(group));
        let hint = format!("check their logs, /readyz and rate limit; {} lists them", self.groups_command());
        (level > Level::Info).then(|| Finding::new(level, "group_stalled", message, hint))
    }

    /// A message keeps failing, or most of the group's work has failed and is late.
    fn failing(&self, group: &GroupSnapshot) -> Option<Finding> {
        let sample = self.failures.of(self.topic, group)?;
        let is_most = sample.failed > 1 && group.retrying.saturating_add(group.pending) >= group.lag;
        (sample.most_failures >= HOPELESS_FAILURES || (is_most && sample.oldest_ms >= BEHIND_MS)).then(|| {
            let message = format!(
                "{} keeps retrying: a message has failed {}, the oldest was sent {} ago, and {} for a retry",
                self.describe(group),
                count(sample.most_failures, "time"),
                duration(sample.oldest_ms),
                if group.retrying == 1 { "1 waits".into() } else { format!("{} wait", group.retrying) }
            );
            let group = format!("--group={}", group.name);
            let jobs = self.commands.flota("jobs", &[&self.topic.name], &[&group]);
            Finding::new(
                Level::Warn,
                "retries_failing",
                message,
                format!("fix the handler; {jobs} and the consumers' logs show the errors"),
            )
        })
    }

    /// Consumers are ready, but a limit holds the backlog back.
    fn throttled(&self, group: &GroupSnapshot) -> Option<Finding> {
        let level = if group.undelivered_ms >= BEHIND_MS { Level::Warn } else { Level::Info };
        let largest = group.tenants.iter().find(|tenant| tenant.is_throttled);
        let largest = largest.map(|of| format!(", {} of them for tenant {}", of.waiting, text::quoted(&of.name)));
        let (name, backlog, largest) = (self.describe(group), backlog(group), largest.unwrap_or_default());
        let message = format!("{name} is throttled by a limit, and has {backlog}{largest}");
        let hint =
            format!("more consumers would not help: raise the limit, or send less; see {}", self.groups_command());
        is_throttled(group).then(|| Finding::new(level, "group_throttled", message, hint))
    }

    /// Consumers work, but some messages wait too long. The age of a message that is being handled does not count.
    fn late(&self, group: &GroupSnapshot) -> Option<Finding> {
        let groups = self.groups_command();
        if group.undelivered_ms.max(self.topic.overdue_ms) >= BEHIND_MS {
            let (level, state) = match self.trends.is_catching_up(self.topic, group) {
                true => (Level::Info, "is catching up on"),
                false => (Level::Warn, "has consumers, but is behind with"),
            };
            let message = format!("{} {state} {}", self.describe(group), backlog(group));
            let hint = format!("add consumers, or check their logs and /readyz; {groups} shows when each last read");
            return Some(Finding::new(level, "group_behind", message, hint));
        }
        let holders = group.consumers.iter().filter(|consumer| consumer.pending > 0 && consumer.connected == 0);
        let idle_ms = holders.filter_map(|consumer| consumer.idle_ms).max().filter(|idle_ms| *idle_ms >= BEHIND_MS)?;
        let message = format!(
            "{} has messages that no consumer has renewed or claimed for {}",
            self.describe(group),
            duration(idle_ms)
        );
        let hint = format!("find the consumer that holds them with {groups}, and check the others' claim_after");
        Some(Finding::new(Level::Warn, "old_pending", message, hint))
    }

    /// Running consumers of a topic move its due messages, and their groups are judged with those.
    fn overdue(&self) -> Option<Finding> {
        let (topic, overdue) = (self.topic, self.topic.counts.overdue);
        if overdue == 0 || topic.groups.iter().any(|group| self.running(group).next().is_some()) {
            return None;
        }
        let attended_ms = topic.groups.iter().filter_map(|group| self.attended_ms(group)).min();
        let level = match topic.kind {
            // A list consumer that runs may still not move delayed messages.
            TopicKind::Queue if topic.overdue_ms < WAIT_MS => return None,
            TopicKind::Queue => level(topic.overdue_ms, attended_ms).max(Level::Warn),
            _ => level(topic.overdue_ms, attended_ms),
        };
        let (messages, due) = (count(overdue, "overdue scheduled message"), duration(topic.overdue_ms));
        let message = format!("{} has {messages}, the first due {due} ago", text::topic(topic));
        let hint = "start a consumer: scheduled messages are delivered only while one runs";
        Some(Finding::new(level, "scheduled_overdue", message, hint).of(topic, None, overdue))
    }

    /// A topic that keeps messages by age or length may be meant for groups that come later.
    fn without_groups(&self) -> Option<Finding> {
        let (topic, length) = (self.topic, self.topic.counts.length);
        if length == 0 || !topic.groups.is_empty() || topic.retention.is_some_and(|retention| !retention.is_acked()) {
            return None;
        }
        let (messages, age) = (count(length, "message"), duration(topic.ungrouped_ms));
        let message = format!("{} has {messages} and no consumer group (the oldest is {age} old)", text::topic(topic));
        let delete = self.commands.flota("topic delete", &[&topic.name], &["--dry-run"]);
        let hint =
            format!("start a consumer, or check the producer's topic name; {delete} previews deleting the topic");
        let is_filling = self.pressure(|shard| shard.counts.length > 0) != Pressure::None;
        let level = level(topic.ungrouped_ms, None).max(if is_filling { Level::Warn } else { Level::Info });
        Some(Finding::new(level, "no_consumers", message, hint).of(topic, None, length))
    }

    /// List messages carry no time, so only the absence of consumers is judged.
    fn unread_queue(&self) -> Option<Finding> {
        let (topic, waiting) = (self.topic, self.topic.counts.length);
        let attended_ms = self.attended_ms(topic.groups.first()?);
        (waiting > 0 && attended_ms.is_none_or(|ms| ms >= DEPLOY_MS)).then(|| {
            let since = attended_ms.filter(|ms| *ms < BLOCKED_MS).map(|ms| format!(" for {}", duration(ms)));
            let (messages, since) = (count(waiting, "waiting message"), since.unwrap_or_default());
            let message = format!("{} has {messages} and no running consumer{since}", text::topic(topic));
            let hint = "start a consumer, or check the producer's queue name";
            Finding::new(Level::Warn, "no_consumers", message, hint).of(topic, None, waiting)
        })
    }

    /// The consumers that are connected. Where connections do not show that, those that have just read.
    fn running<'g>(&self, group: &'g GroupSnapshot) -> impl Iterator<Item = &'g ConsumerStatus> {
        let mut read = self.snapshot.brokers.iter().filter(|broker| broker.state.was_read());
        let is_blind = group.state == GroupState::Unregistered || read.any(|it| it.denied.contains("CLIENT LIST"));
        group.consumers.iter().filter(move |consumer| {
            let has_read = consumer.idle_ms.is_some_and(|ms| ms < DEPLOY_MS) && !consumer.name.starts_with('@');
            consumer.connected > 0 || (is_blind && has_read)
        })
    }

    /// Older releases and other programs leave no record when they stop, but a doctor may just have seen them.
    fn attended_ms(&self, group: &GroupSnapshot) -> Option<u64> {
        if self.trends.was_just_attended(self.topic, group) { Some(0) } else { group.attended_ms }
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

    fn groups_command(&self) -> String {
        self.commands.flota("groups", &[&self.topic.name], &[])
    }
}

/// Requests that have waited longer than callers do by default.
pub(super) fn service(name: &str, requests: &Requests) -> Option<Finding> {
    let level = if requests.oldest_ms < CALL_MS { Level::Info } else { Level::Warn };
    let (state, hint) = match requests.is_served {
        true if level == Level::Info => return None,
        true => ("its servers do not keep up", "add servers, or check their logs and /readyz"),
        false => ("no server", "start a server, or check the caller's service name"),
    };
    let (waiting, age) = (count(requests.waiting, "unanswered request"), duration(requests.oldest_ms));
    let message = format!("service {} has {waiting} (the oldest is {age} old) and {state}", text::name(name));
    Some(Finding::new(level, "service_unanswered", message, hint).of_service(name, requests.waiting))
}

/// Whether released messages wait beside others, or for longer than an idle consumer needs to claim them.
fn is_refusing(group: &GroupSnapshot) -> bool {
    let mut released = group.consumers.iter().filter(|consumer| consumer.name == FREE && consumer.pending > 0);
    released.any(|free| group.lag > 0 || free.idle_ms >= Some(HANDOVER_MS))
}

/// Whether most of the lag waits for a limit, and no other tenant is behind.
fn is_throttled(group: &GroupSnapshot) -> bool {
    let is_behind = group.tenants.iter().any(|tenant| !tenant.is_throttled && tenant.oldest_ms >= Some(BEHIND_MS));
    group.throttled > group.lag / 2 && (group.throttled == group.lag || !is_behind)
}

fn holds(shard: &ShardSnapshot, group: &GroupSnapshot) -> bool {
    let mut groups = shard.partitions.iter().flat_map(|partition| &partition.groups);
    groups.any(|of| of.group == group.name && (of.lag > 0 || of.pending > 0))
}

fn unfinished(group: &GroupSnapshot) -> u64 {
    group.lag.saturating_add(group.pending).saturating_add(group.overdue_retries)
}

/// How long work has waited if no consumer is handling the pending messages.
fn unheld_ms(group: &GroupSnapshot) -> u64 {
    group.undelivered_ms.max(group.oldest_ms.filter(|_| group.pending > 0).unwrap_or(0))
}

/// `at least 2001 unprocessed messages (the oldest is 3 h old)`.
fn backlog(group: &GroupSnapshot) -> String {
    let at_least = if group.lag_is_lower_bound { "at least " } else { "" };
    let oldest = group.oldest_ms.map_or_else(String::new, |ms| format!(" (the oldest is {} old)", duration(ms)));
    let messages = Some(unfinished(group)).filter(|messages| *messages > 0).unwrap_or(group.backlog);
    format!("{at_least}{}{oldest}", count(messages, "unprocessed message"))
}

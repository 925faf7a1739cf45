//! Classifies groups and topics, and sums up the fleet in one sentence.

use flota_core::diagnostic::Level;
use flota_core::driver::{BrokerState, GroupSnapshot, GroupState, TopicKind, TopicSnapshot};
use serde::Serialize;

use super::history::{History, Progress, Series};
use super::poll::Reading;
use crate::output::{count, total};

/// A group is late if its oldest unsettled message is this old.
const LATE_MS: u64 = 60_000;
/// A late group is stalled if its consumers have settled nothing for this long.
const STALLED_MS: u64 = 30_000;

/// Whether messages move through a group or topic, from the best state to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Flow {
    Idle,
    Flowing,
    /// Messages wait, and the brokers cannot tell whether they move: list queues and Redis 6.2 have no rates.
    Waiting,
    /// The topic stores messages, but has no group to read them.
    NoGroups,
    Paused,
    /// Consumers settle messages, but the oldest is late.
    Behind,
    /// Consumers run but settle nothing, and the oldest message is late.
    Stalled,
    /// Messages wait, and no consumer runs.
    NoConsumers,
    /// Unprocessed messages are on a broker that is unavailable or has vanished.
    Stranded,
}

impl Flow {
    pub(super) fn of_group(group: &GroupSnapshot, progress: Progress) -> Self {
        let is_settling = group.consume_rate.is_some_and(|rate| rate > 0.0);
        let is_late = group.oldest_ms.is_some_and(|age| age >= LATE_MS);
        // The snapshot lists no consumers for the unnamed group of a list queue.
        let is_unattended = !group.name.is_empty() && !group.consumers.iter().any(|it| it.is_active());
        match group.state {
            GroupState::Paused => Self::Paused,
            _ if group.backlog > 0 && is_unattended && !is_settling => Self::NoConsumers,
            _ if is_late && progress.quiet_ms >= STALLED_MS => Self::Stalled,
            _ if is_late => Self::Behind,
            _ if progress.rate.is_none() && group.backlog > 0 && group.pending == 0 => Self::Waiting,
            _ if progress.rate.is_some_and(|rate| rate > 0.0) || group.backlog > 0 => Self::Flowing,
            _ => Self::Idle,
        }
    }

    pub(super) fn of_topic(topic: &TopicSnapshot, history: &History) -> Self {
        let own = match topic.kind {
            _ if topic.stranded > 0 => Self::Stranded,
            TopicKind::Topic if topic.groups.is_empty() && (topic.counts.length > 0 || topic.counts.overdue > 0) => {
                Self::NoGroups
            }
            _ if is_moving(history.topic(topic)) => Self::Flowing,
            _ => Self::Idle,
        };
        Self::of_groups(topic, history).fold(own, Self::max)
    }

    /// The states of the topic's groups, in their order.
    pub(super) fn of_groups(topic: &TopicSnapshot, history: &History) -> impl Iterator<Item = Self> {
        topic.groups.iter().map(move |group| Self::of_group(group, history.progress(topic, group)))
    }

    fn is_stuck(self) -> bool {
        matches!(self, Self::Stalled | Self::NoConsumers)
    }
}

fn is_moving(series: &Series) -> bool {
    [series.send_rate(), series.consume_rate()].into_iter().flatten().any(|rate| rate > 0.0)
}

/// The answer to "do messages flow?".
#[derive(Serialize)]
pub(super) struct Verdict {
    /// `ok`, `warn` or `error`.
    level: &'static str,
    headline: String,
    /// Short statements of what is wrong, the most urgent first.
    problems: Vec<String>,
}

impl Verdict {
    pub(super) fn of(reading: &Reading, history: &History) -> Self {
        let (snapshot, fleet) = (&reading.snapshot, history.fleet());
        let brokers = |state| snapshot.brokers.iter().filter(|broker| broker.state == state).count() as u64;
        let flows: Vec<Flow> = snapshot.topics.iter().flat_map(|topic| Flow::of_groups(topic, history)).collect();
        let groups = |wanted| flows.iter().filter(|flow| **flow == wanted).count() as u64;
        let findings = |level| reading.findings.iter().filter(|finding| finding.level() == level).count() as u64;
        let stuck = flows.iter().filter(|flow| flow.is_stuck()).count() as u64;
        let unread = snapshot.brokers.iter().filter(|broker| !broker.state.was_read());
        let stranded = total(unread.map(|broker| broker.counts.unprocessed));
        let problems = [
            (brokers(BrokerState::Vanished), "broker", " vanished"),
            (brokers(BrokerState::Unavailable), "broker", " unavailable"),
            (brokers(BrokerState::Full), "broker", " out of memory"),
            (groups(Flow::NoConsumers), "group", " without consumers"),
            (groups(Flow::Stalled), "group", " stalled"),
            (groups(Flow::Behind), "group", " behind"),
            (groups(Flow::Paused), "group", " paused"),
            (total(snapshot.topics.iter().map(|topic| topic.counts.dead)), "dead letter", ""),
            (findings(Level::Error), "error", " found"),
            (findings(Level::Warn), "warning", ""),
        ];
        let problems = problems.into_iter().filter(|(number, ..)| *number > 0);
        let problems: Vec<String> = problems.map(|(number, noun, rest)| count(number, noun) + rest).collect();
        let level = match findings(Level::Error) {
            0 if problems.is_empty() => "ok",
            0 => "warn",
            _ => "error",
        };
        let (level, headline) = if snapshot.brokers.is_empty() {
            ("error", "No brokers found".into())
        } else if !snapshot.brokers.iter().any(|broker| broker.state.was_read()) {
            ("error", "No broker is reachable".into())
        } else if brokers(BrokerState::Ready) == 0 {
            ("error", "Every broker is full or draining".into())
        } else if stranded > 0 {
            ("error", format!("{} on unreachable brokers", count(stranded, "unprocessed message")))
        } else if stuck > 0 {
            ("error", format!("Messages are stuck in {}", count(stuck, "group")))
        } else if is_moving(fleet) {
            (level, "Messages are flowing".into())
        } else if fleet.send_rate().is_none() && !snapshot.topics.is_empty() {
            (level, "No group is stuck".into())
        } else {
            (level, "The fleet is idle".into())
        };
        Self { level, headline, problems }
    }

    pub(super) fn level(&self) -> &'static str {
        self.level
    }
}

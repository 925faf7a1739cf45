//! Presents the doctor's findings as the states of groups and topics, and as one sentence about the fleet.
//!
//! This module judges nothing itself, so the page cannot disagree with `flota doctor` or the alerts.

use std::collections::BTreeMap;

use flota_core::diagnostic::Level;
use flota_core::driver::{BrokerState, Finding, GroupSnapshot, GroupState, TopicKind, TopicSnapshot};
use serde::Serialize;

use super::history::{History, Series};
use super::poll::Reading;
use crate::output::{count, total};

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
    Throttled,
    Paused,
    Behind,
    Failing,
    Stalled,
    NoConsumers,
    /// Unprocessed messages are on a broker that is unavailable or has vanished.
    Stranded,
}

/// A flow and the level of its finding. States are ordered by level first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    level: Level,
    pub(super) flow: Flow,
}

/// The states that findings give to groups. The empty name stands for the topic itself, or a list queue's group.
#[derive(Default)]
pub(super) struct States(BTreeMap<(TopicKind, String, String), State>);

impl States {
    pub(super) fn new<'a>(findings: impl Iterator<Item = &'a Finding>) -> Self {
        let mut states = BTreeMap::new();
        for finding in findings {
            let flow = match finding.code() {
                "no_consumers" | "abandoned_group" | "scheduled_overdue" => Flow::NoConsumers,
                "group_stalled" => Flow::Stalled,
                "retries_failing" => Flow::Failing,
                "group_behind" | "old_pending" => Flow::Behind,
                "group_throttled" => Flow::Throttled,
                "group_paused" => Flow::Paused,
                _ => continue,
            };
            let Some((kind, topic)) = finding.topic_kind().zip(finding.topic()) else { continue };
            let (name, state) =
                ((kind, topic.into(), finding.group().unwrap_or("").into()), State { level: finding.level(), flow });
            states.entry(name).and_modify(|known| *known = state.max(*known)).or_insert(state);
        }
        Self(states)
    }

    fn get(&self, topic: &TopicSnapshot, group: &str) -> Option<State> {
        self.0.get(&(topic.kind, topic.name.clone(), group.into())).copied()
    }

    /// The number of groups and topics that have one of these flows, at this level or a worse one.
    fn count(&self, flows: &[Flow], level: Level) -> u64 {
        self.0.values().filter(|state| state.level >= level && flows.contains(&state.flow)).count() as u64
    }
}

impl State {
    pub(super) fn of_group(topic: &TopicSnapshot, group: &GroupSnapshot, history: &History) -> Self {
        let (rate, states) = (history.consume_rate(topic, group), history.states());
        // The topic's overdue messages wait for each of its groups.
        let found =
            states.get(topic, &group.name).or(states.get(topic, "").filter(|_| group.state == GroupState::Live));
        found.unwrap_or(Self::normal(match group.state {
            GroupState::Paused => Flow::Paused,
            _ if rate.is_none() && group.backlog > 0 && group.pending == 0 => Flow::Waiting,
            _ if rate.is_some_and(|rate| rate > 0.0) || group.backlog > 0 => Flow::Flowing,
            _ => Flow::Idle,
        }))
    }

    pub(super) fn of_topic(topic: &TopicSnapshot, history: &History) -> Self {
        let found = history.states().get(topic, "");
        let own = match topic.kind {
            _ if topic.stranded > 0 => Self { level: Level::Error, flow: Flow::Stranded },
            TopicKind::Topic if topic.groups.is_empty() && (topic.counts.length > 0 || topic.counts.overdue > 0) => {
                Self { level: found.map_or(Level::Info, |state| state.level), flow: Flow::NoGroups }
            }
            _ => {
                found.unwrap_or(Self::normal(if is_moving(history.topic(topic)) { Flow::Flowing } else { Flow::Idle }))
            }
        };
        topic.groups.iter().map(|group| Self::of_group(topic, group, history)).fold(own, Self::max)
    }

    /// The colour of the state on the page.
    pub(super) fn level(self) -> &'static str {
        match self.level {
            Level::Error => "error",
            Level::Warn => "warn",
            _ if self.flow == Flow::Flowing => "ok",
            _ => "info",
        }
    }

    /// A number that sorts like the state.
    pub(super) fn rank(self) -> f64 {
        f64::from(self.level as u8) * 100.0 + f64::from(self.flow as u8)
    }

    fn normal(flow: Flow) -> Self {
        Self { level: Level::Info, flow }
    }
}

fn is_moving(series: &Series) -> bool {
    [series.send_rate(), series.consume_rate()].into_iter().flatten().any(|rate| rate > 0.0)
}

/// The answer to "do messages flow?".
#[derive(Serialize)]
pub(super) struct Verdict {
    level: &'static str,
    headline: String,
    /// Short statements of what is wrong, the most urgent first.
    problems: Vec<String>,
}

impl Verdict {
    pub(super) fn of(reading: &Reading, history: &History) -> Self {
        Self { level: Self::level(reading), headline: headline(reading, history), problems: problems(reading, history) }
    }

    /// `ok`, `warn` or `error`: the level of the most severe finding.
    pub(super) fn level(reading: &Reading) -> &'static str {
        match reading.findings.iter().map(Finding::level).max() {
            Some(Level::Error) => "error",
            Some(Level::Warn) => "warn",
            _ => "ok",
        }
    }
}

/// The findings with this code that are warnings or errors.
fn serious(reading: &Reading, code: &str) -> u64 {
    reading.findings.iter().filter(|finding| finding.code() == code && finding.level() > Level::Info).count() as u64
}

fn headline(reading: &Reading, history: &History) -> String {
    let (snapshot, fleet) = (&reading.snapshot, history.fleet());
    let unread = snapshot.brokers.iter().filter(|broker| !broker.state.was_read());
    let stranded = total(unread.map(|broker| broker.counts.unprocessed));
    let stuck = history.states().count(&[Flow::NoConsumers, Flow::Stalled, Flow::Failing], Level::Warn);
    let has_groups_only =
        history.states().0.iter().all(|((.., group), it)| !group.is_empty() || it.level == Level::Info);
    let (refusing, unanswered) = (serious(reading, "writes_refused"), serious(reading, "service_unanswered"));
    if snapshot.brokers.is_empty() {
        "No brokers found".into()
    } else if !snapshot.brokers.iter().any(|broker| broker.state.was_read()) {
        "No broker is reachable".into()
    } else if !snapshot.brokers.iter().any(|broker| broker.state == BrokerState::Ready) {
        "Every broker is full or draining".into()
    } else if stranded > 0 {
        format!("{} on unreachable brokers", count(stranded, "unprocessed message"))
    } else if refusing > 0 {
        format!("Writes are refused by {}", count(refusing, "broker"))
    } else if stuck > 0 {
        format!("Messages are stuck in {}", count(stuck, if has_groups_only { "group" } else { "queue" }))
    } else if unanswered > 0 {
        format!("Calls go unanswered in {}", count(unanswered, "service"))
    } else if Verdict::level(reading) == "error" {
        "The fleet needs attention".into()
    } else if fleet.consume_rate().is_some_and(|rate| rate > 0.0) {
        "Messages are flowing".into()
    } else if snapshot.topics.iter().any(|it| State::of_topic(it, history).flow > Flow::Waiting) {
        "Messages are waiting".into()
    } else if is_moving(fleet) || snapshot.topics.iter().any(|topic| topic.counts.pending > 0) {
        "Messages are flowing".into()
    } else if fleet.send_rate().is_none() && !snapshot.topics.is_empty() {
        "No group is stuck".into()
    } else {
        "The fleet is idle".into()
    }
}

fn problems(reading: &Reading, history: &History) -> Vec<String> {
    let queues = |flow| history.states().count(&[flow], Level::Warn);
    let findings = |level| reading.findings.iter().filter(|finding| finding.level() == level).count() as u64;
    let dead = total(reading.snapshot.topics.iter().map(|topic| topic.counts.dead));
    let problems = [
        (serious(reading, "broker_vanished"), "broker", " vanished"),
        (serious(reading, "broker_unavailable"), "broker", " unavailable"),
        (serious(reading, "memory_full"), "broker", " out of memory"),
        (queues(Flow::NoConsumers), "queue", " without consumers"),
        (queues(Flow::Stalled), "group", " stalled"),
        (queues(Flow::Failing), "group", " failing"),
        (queues(Flow::Behind), "group", " behind"),
        (queues(Flow::Throttled), "group", " throttled"),
        (queues(Flow::Paused), "group", " paused"),
        (if serious(reading, "dead_letters") > 0 { dead } else { 0 }, "dead letter", ""),
        (findings(Level::Error), "error", " found"),
        (findings(Level::Warn), "warning", ""),
    ];
    let problems = problems.into_iter().filter(|(number, ..)| *number > 0);
    problems.map(|(number, noun, rest)| count(number, noun) + rest).collect()
}

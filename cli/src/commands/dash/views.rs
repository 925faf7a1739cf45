//! The JSON of the overview and of the brokers, and the `status` object in every view.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use flota_core::diagnostic::Level;
use flota_core::driver::{BrokerSnapshot, Counts, Finding, Snapshot, TopicKind};
use serde_json::{Value, json};

use super::history::{History, POINTS};
use super::poll::Reading;
use super::refusal::Reply;
use super::verdict::{Flow, State as FlowState, Verdict};
use super::{App, text, topics};
use crate::output::{total, wall_ms};

const MOST_FINDINGS: usize = 100;
const MOST_WAITING_GROUPS: usize = 10;
const BUSIEST_TOPICS: usize = 5;
/// The points of a chart in a table row.
pub(super) const SPARKLINE: usize = 45;

pub(super) async fn overview(State(app): State<Arc<App>>) -> Reply {
    let reading = app.readings.latest().await?;
    let snapshot = &reading.snapshot;
    let history = app.readings.history();
    let (waiting, waiting_total) = waiting_groups(snapshot, &history);
    let view = json!({
        "verdict": Verdict::of(&reading, &history),
        "send_rate": history.fleet().send_rate(),
        "consume_rate": history.fleet().consume_rate(),
        "counts": counts(snapshot.topics.iter().map(|topic| &topic.counts)),
        "lag_is_lower_bound": snapshot.topics.iter().flat_map(|topic| &topic.groups).any(|group| group.lag_is_lower_bound),
        "oldest_ms": snapshot.topics.iter().filter_map(|topic| topic.oldest_ms()).max(),
        "history": history.fleet().to_json(POINTS),
        "findings": findings(&reading, |_| true),
        "findings_total": reading.findings.len(),
        "waiting": waiting,
        "waiting_total": waiting_total,
        "brokers": broker_rows(snapshot, &history),
        "topics": topics::busiest(snapshot, &history, BUSIEST_TOPICS),
    });
    drop(history);
    with_status(&app, &reading, view)
}

pub(super) async fn brokers(State(app): State<Arc<App>>) -> Reply {
    let reading = app.readings.latest().await?;
    let brokers = broker_rows(&reading.snapshot, &app.readings.history());
    let findings = findings(&reading, |finding| finding.broker().is_some() || finding.topic().is_none());
    with_status(&app, &reading, json!({ "brokers": brokers, "findings": findings }))
}

/// Adds the figures for the page's header to a view.
pub(super) fn with_status(app: &App, reading: &Reading, mut view: Value) -> Reply {
    app.viewed.send_replace(true);
    let snapshot = &reading.snapshot;
    view["status"] = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "allow_changes": app.access.allow_changes,
        "has_token": app.access.auth.is_some(),
        "now_ms": wall_ms(),
        "taken_ms": snapshot.taken_ms,
        "took_ms": snapshot.took.as_millis() as u64,
        "age_ms": reading.age().as_millis() as u64,
        "interval_ms": reading.interval.as_millis() as u64,
        "level": Verdict::level(reading),
        "brokers": snapshot.brokers.len(),
        "unread_brokers": snapshot.brokers.iter().filter(|broker| !broker.state.was_read()).count(),
        "topics": snapshot.topics.len(),
        "dead": total(snapshot.topics.iter().map(|topic| topic.counts.dead)),
        "scheduled": total(snapshot.topics.iter().map(|topic| topic.counts.scheduled)),
    });
    Ok(Json(view))
}

/// The sum of message counts.
pub(super) fn counts<'a>(parts: impl IntoIterator<Item = &'a Counts> + Clone) -> Value {
    let sum = |figure: fn(&Counts) -> u64| total(parts.clone().into_iter().map(figure));
    json!({
        "length": sum(|counts| counts.length),
        "lag": sum(|counts| counts.lag),
        "pending": sum(|counts| counts.pending),
        "retrying": sum(|counts| counts.retrying),
        "scheduled": sum(|counts| counts.scheduled),
        "overdue": sum(|counts| counts.overdue),
        "dead": sum(|counts| counts.dead),
        "unprocessed": sum(|counts| counts.unprocessed),
    })
}

/// The most severe of the `wanted` findings.
pub(super) fn findings(reading: &Reading, wanted: impl Fn(&Finding) -> bool) -> Value {
    let row = |finding: &Finding| {
        let level = match finding.level() {
            Level::Error => "error",
            Level::Warn => "warn",
            _ => "info",
        };
        json!({
            "level": level,
            "code": finding.code(),
            "broker": finding.broker().map(ToString::to_string),
            "topic": finding.topic().map(text::name),
            "kind": finding.topic_kind().map(TopicKind::as_str),
            "group": finding.group().map(text::name),
            "message": text::sentence(finding.message()),
            "hint": text::sentence(finding.hint()),
        })
    };
    reading.findings.iter().filter(|finding| wanted(finding)).take(MOST_FINDINGS).map(row).collect()
}

/// The groups whose messages wait, the worst first, and the number of such groups.
fn waiting_groups(snapshot: &Snapshot, history: &History) -> (Value, usize) {
    let mut waiting = Vec::new();
    for topic in &snapshot.topics {
        let groups = topic.groups.iter().map(|group| (FlowState::of_group(topic, group, history), topic, group));
        waiting.extend(groups.filter(|(state, ..)| state.flow >= Flow::Paused));
    }
    waiting.sort_by_key(|(state, _, group)| Reverse((*state, group.backlog)));
    let rows =
        waiting.iter().take(MOST_WAITING_GROUPS).map(|(_, topic, group)| topics::group_row(topic, group, history));
    (rows.collect(), waiting.len())
}

fn broker_rows(snapshot: &Snapshot, history: &History) -> Value {
    let rate =
        |broker: &BrokerSnapshot| history.broker(&broker.address).send_rate().filter(|_| broker.state.was_read());
    let fleet_rate: f64 = snapshot.brokers.iter().filter_map(rate).sum();
    let row = |broker: &BrokerSnapshot| {
        let info = |field: &str| broker.info.get(field).map(|value| text::name(value));
        let server = info("valkey_version").map(|version| format!("Valkey {version}"));
        json!({
            "address": broker.address.to_string(),
            "state": broker.state.as_str(),
            "cause": broker.cause.as_deref().map(text::sentence),
            "read_ms": broker.read_ms,
            "server": server.or_else(|| info("redis_version").map(|version| format!("Redis {version}"))),
            "latency_ms": broker.latency.map(|latency| latency.as_secs_f64() * 1e3),
            "used_memory": broker.used_memory,
            "max_memory": broker.max_memory,
            "counts": counts([&broker.counts]),
            "send_rate": rate(broker),
            "share": rate(broker).filter(|_| fleet_rate > 0.0).map(|rate| rate / fleet_rate),
            "history": history.broker(&broker.address).to_json(SPARKLINE),
        })
    };
    snapshot.brokers.iter().map(row).collect()
}

//! The JSON of the topic list and of one topic. The list is filtered, sorted and paged here, so that its size does not
//! depend on the fleet's.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use flota_core::driver::{GroupSnapshot, GroupState, Snapshot, TopicSnapshot};
use flota_tokio::ConsumerStatus;
use serde::Deserialize;
use serde_json::{Value, json};

use super::history::{History, POINTS};
use super::refusal::{Refusal, Reply};
use super::verdict::{Flow, State as FlowState};
use super::views::{SPARKLINE, counts, findings, with_status};
use super::{App, text};
use crate::commands::groups::tenants;

const PAGE: usize = 50;
const MOST_GROUPS: usize = 100;
/// Per group.
const MOST_CONSUMERS: usize = 100;
const MOST_PARTITIONS: usize = 256;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ListQuery {
    /// Part of the name of a topic, or of one of its groups.
    q: String,
    only: Option<Only>,
    sort: Sort,
    /// Reverses the order, which is by default ascending for names and descending for figures.
    reverse: bool,
    page: usize,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Only {
    Problems,
    Dead,
    Scheduled,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Sort {
    Name,
    #[default]
    Flow,
    Sent,
    Consumed,
    Lag,
    Pending,
    Oldest,
    Length,
    Scheduled,
    Dead,
}

pub(super) async fn list(State(app): State<Arc<App>>, query: Result<Query<ListQuery>, QueryRejection>) -> Reply {
    let Query(query) = query?;
    let reading = app.readings.latest().await?;
    let history = app.readings.history();
    let topics = select(&reading.snapshot, &history, &query);
    let pages = topics.len().div_ceil(PAGE).max(1);
    let page = query.page.clamp(1, pages);
    let rows: Value = topics.iter().skip((page - 1) * PAGE).take(PAGE).map(|it| row(it, &history, SPARKLINE)).collect();
    drop(history);
    with_status(&app, &reading, json!({ "topics": rows, "matches": topics.len(), "page": page, "pages": pages }))
}

/// The rows of the `count` topics with the highest send rate.
pub(super) fn busiest(snapshot: &Snapshot, history: &History, count: usize) -> Value {
    let topics = select(snapshot, history, &ListQuery { sort: Sort::Sent, ..ListQuery::default() });
    topics.iter().take(count).map(|topic| row(topic, history, SPARKLINE)).collect()
}

fn select<'a>(snapshot: &'a Snapshot, history: &History, query: &ListQuery) -> Vec<&'a TopicSnapshot> {
    let part = query.q.trim().to_lowercase();
    let is_named = |topic: &&TopicSnapshot| {
        let mut names = [&topic.name].into_iter().chain(topic.groups.iter().map(|group| &group.name));
        part.is_empty() || names.any(|name| name.to_lowercase().contains(&part))
    };
    let state = |topic| FlowState::of_topic(topic, history);
    let is_wanted = |topic: &&'a TopicSnapshot| match query.only {
        None => true,
        Some(Only::Problems) => state(topic).flow > Flow::Waiting || topic.counts.dead > 0,
        Some(Only::Dead) => topic.counts.dead > 0,
        Some(Only::Scheduled) => topic.counts.scheduled > 0,
    };
    let figure = |topic: &'a TopicSnapshot| match query.sort {
        Sort::Name => 0.0,
        Sort::Flow => state(topic).rank(),
        Sort::Sent => history.topic(topic).send_rate().unwrap_or(0.0),
        Sort::Consumed => history.topic(topic).consume_rate().unwrap_or(0.0),
        Sort::Lag => topic.counts.lag as f64,
        Sort::Pending => topic.counts.pending as f64,
        Sort::Oldest => topic.oldest_ms().unwrap_or(0) as f64,
        Sort::Length => topic.counts.length as f64,
        Sort::Scheduled => topic.counts.scheduled as f64,
        Sort::Dead => topic.counts.dead as f64,
    };
    let mut topics: Vec<_> =
        snapshot.topics.iter().filter(is_named).filter(is_wanted).map(|it| (figure(it), it)).collect();
    topics.sort_by(|a, b| b.0.total_cmp(&a.0).then_with(|| a.1.name.cmp(&b.1.name)));
    if query.reverse {
        topics.reverse();
    }
    topics.into_iter().map(|(_, topic)| topic).collect()
}

fn row(topic: &TopicSnapshot, history: &History, points: usize) -> Value {
    let (series, state) = (history.topic(topic), FlowState::of_topic(topic, history));
    json!({
        "name": text::name(&topic.name),
        "kind": topic.kind.as_str(),
        "flow": state.flow,
        "level": state.level(),
        "counts": counts([&topic.counts]),
        "lag_is_lower_bound": topic.groups.iter().any(|group| group.lag_is_lower_bound),
        "stranded": topic.stranded,
        "oldest_ms": topic.oldest_ms(),
        "send_rate": series.send_rate(),
        "consume_rate": series.consume_rate(),
        "groups_total": topic.groups.len(),
        "history": series.to_json(points),
    })
}

#[derive(Deserialize)]
pub(super) struct TopicQuery {
    name: String,
    /// By default, a topic is preferred to a channel or list queue with the same name.
    kind: Option<String>,
    /// The group whose figures the partitions show. The default is the first.
    group: Option<String>,
}

pub(super) async fn one(State(app): State<Arc<App>>, query: Result<Query<TopicQuery>, QueryRejection>) -> Reply {
    let Query(TopicQuery { name, kind, group }) = query?;
    let reading = app.readings.latest().await?;
    let is_kind = |topic: &TopicSnapshot| kind.as_deref().is_none_or(|kind| kind == topic.kind.as_str());
    let found = reading.snapshot.topics.iter().find(|it| is_kind(it) && text::name(&it.name) == name);
    let topic = found.ok_or_else(|| Refusal::not_found(format!("no reachable broker has the topic {name}")))?;
    let chosen = topic.groups.iter().find(|it| group.as_deref() == Some(&text::name(&it.name)));
    let chosen = chosen.or(topic.groups.first()).map(|group| group.name.as_str());
    let history = app.readings.history();
    let with_consumers = |group: &GroupSnapshot| {
        let mut row = group_row(topic, group, &history);
        row["consumers"] = group.consumers.iter().take(MOST_CONSUMERS).map(consumer_row).collect();
        row["tenants"] = json!(tenants(group));
        row
    };
    let mut view = row(topic, &history, POINTS);
    view["retention"] = topic.retention.map(|retention| retention.to_string()).into();
    view["groups"] = topic.groups.iter().take(MOST_GROUPS).map(with_consumers).collect();
    drop(history);
    view["partitions_group"] = chosen.map(text::name).into();
    view["partitions"] = partitions(topic, chosen);
    view["partitions_total"] = topic.shards.iter().map(|shard| shard.partitions.len()).sum::<usize>().into();
    view["findings"] = findings(&reading, |it| it.topic() == Some(&topic.name) && it.topic_kind() == Some(topic.kind));
    with_status(&app, &reading, view)
}

pub(super) fn group_row(topic: &TopicSnapshot, group: &GroupSnapshot, history: &History) -> Value {
    let state = FlowState::of_group(topic, group, history);
    json!({
        "topic": text::name(&topic.name),
        "kind": topic.kind.as_str(),
        "name": text::name(&group.name),
        "flow": state.flow,
        "level": state.level(),
        "is_registered": group.state != GroupState::Unregistered,
        "lag": group.lag,
        "lag_is_lower_bound": group.lag_is_lower_bound,
        "pending": group.pending,
        "retrying": group.retrying,
        "backlog": group.backlog,
        "throttled": group.throttled,
        "oldest_ms": group.oldest_ms,
        "consume_rate": history.consume_rate(topic, group),
        "consumers_running": group.consumers.iter().filter(|consumer| consumer.is_active()).count(),
        "consumers_total": group.consumers.len(),
    })
}

fn consumer_row(consumer: &ConsumerStatus) -> Value {
    json!({
        "name": text::name(&consumer.name),
        "is_running": consumer.is_active(),
        "connected": consumer.connected,
        "pending": consumer.pending,
        "idle_ms": consumer.idle_ms,
    })
}

/// The partitions with the figures of one group. If there are too many, those with the largest backlog are kept.
fn partitions(topic: &TopicSnapshot, group: Option<&str>) -> Value {
    let mut rows = Vec::new();
    for shard in &topic.shards {
        for partition in &shard.partitions {
            rows.push((&shard.broker, partition, partition.groups.iter().find(|it| Some(it.group.as_str()) == group)));
        }
    }
    if rows.len() > MOST_PARTITIONS {
        rows.sort_by_key(|(.., group)| std::cmp::Reverse(group.map(|group| group.lag.saturating_add(group.pending))));
        rows.truncate(MOST_PARTITIONS);
    }
    rows.sort_by_key(|(broker, partition, _)| (*broker, partition.partition));
    let rows = rows.into_iter().map(|(broker, partition, group)| {
        json!({
            "broker": broker.to_string(),
            "partition": partition.partition,
            "length": partition.length,
            "lag": group.map(|group| group.lag),
            "lag_is_lower_bound": group.is_some_and(|group| group.lag_is_lower_bound),
            "pending": group.map(|group| group.pending),
            "oldest_ms": group.and_then(|group| group.oldest_ms),
            "owner": group.and_then(|group| group.owner.as_deref()).map(text::name),
        })
    });
    rows.collect()
}

//! The JSON of a topic's jobs, and the requests that run a retry or a scheduled message now.
//!
//! A listing reads at most 95 MiB on each broker, and shows 4 KiB of a job's body.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{ConnectInfo, Query, State};
use flota_core::driver::{GroupSnapshot, JobState, ListedJob, TopicSnapshot};
use flota_core::script::FREE;
use flota_tokio::MessageId;
use serde::Deserialize;
use serde_json::{Value, json};

use super::changes::{Body, Peer, apply, missed};
use super::listings::{JOBS, JobFilter, available_admin};
use super::messages::{MOST_GROUPS, PAGE, PREVIEW_BYTES, VALUE_BYTES, task_names};
use super::poll::Reading;
use super::refusal::{Refusal, Reply};
use super::views::with_status;
use super::{App, text, tracked};
use crate::args;
use crate::output::total;

#[derive(Deserialize)]
pub(super) struct JobsQuery {
    topic: String,
    group: Option<String>,
    task: Option<String>,
    state: Option<args::State>,
    #[serde(default)]
    page: usize,
    /// The id and the group of the job to describe in full.
    id: Option<String>,
    of: Option<String>,
    /// The id of a job to look up, if none is described in full.
    q: Option<String>,
}

pub(super) async fn list(State(app): State<Arc<App>>, query: Result<Query<JobsQuery>, QueryRejection>) -> Reply {
    let Query(query) = query?;
    let (reading, group) = (app.readings.latest().await?, query.group.as_deref());
    let (topic, state) = (known(&reading, &query.topic, group)?, query.state.unwrap_or(args::State::Waiting));
    let filter = JobFilter { group: query.group.clone(), task: query.task.clone(), state: state.into() };
    let listing = app.listings.jobs(&query.topic, filter, reading.snapshot.taken_ms).await?;
    let groups: Vec<&GroupSnapshot> =
        topic.groups.iter().filter(|it| group.is_none_or(|name| it.name == name)).collect();
    let sum = |count: fn(&GroupSnapshot) -> u64| total(groups.iter().map(|group| count(group)));
    let released = sum(|group| total(group.consumers.iter().filter(|it| it.name == FREE).map(|it| it.pending)));
    let waiting = if topic.groups.is_empty() { topic.counts.length } else { total([sum(|it| it.lag), released]) };
    let jobs = &listing.list.jobs;
    let pages = jobs.len().div_ceil(PAGE).max(1);
    let page = query.page.clamp(1, pages);
    let opened = jobs.iter().find(|job| Some(&job.id) == query.id.as_ref() && job.group == query.of);
    let looked_up = query.id.as_ref().or(query.q.as_ref()).map_or("", String::as_str);
    let view = json!({
        "state": state,
        "counts": {
            "waiting": waiting,
            "running": sum(|group| group.pending).saturating_sub(released),
            "retrying": sum(|group| group.retrying),
        },
        "waiting_is_lower_bound": groups.iter().any(|group| group.lag_is_lower_bound),
        "groups": topic.groups.iter().take(MOST_GROUPS).map(|group| text::name(&group.name)).collect::<Value>(),
        "tasks": task_names(jobs.iter().filter_map(ListedJob::task)),
        "listed": jobs.len(),
        "has_more": listing.list.has_more,
        "is_cut_short": listing.list.has_more && jobs.len() < JOBS,
        "missed": listing.missed,
        "page": page,
        "pages": pages,
        "jobs": jobs.iter().skip((page - 1) * PAGE).take(PAGE).map(|job| row(job, PREVIEW_BYTES)).collect::<Value>(),
        "opened": opened.map(|job| row(job, usize::MAX)),
        "tracked": tracked::statuses(&app, &query.topic, looked_up).await?,
    });
    with_status(&app, &reading, view)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryKey {
    topic: String,
    group: String,
    id: String,
    /// The task to which the viewer has limited the listing.
    task: Option<String>,
}

/// Takes the retry from the group's listing, so that a click never searches all retries.
pub(super) async fn run_retry(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<RetryKey>) -> Reply {
    let RetryKey { topic, group, id, task } = body?.0;
    let (reading, admin) = (app.readings.latest().await?, available_admin(&app.client)?);
    let what = format!("run retry {id} of group {group} of topic {topic} now");
    apply(Arc::clone(&app), peer, what, Some(topic.clone()), async move {
        known(&reading, &topic, Some(&group))?;
        // A cached listing of this group may be older than the viewer's listing of all groups.
        app.listings.invalidate(&topic).await;
        let filter = JobFilter { group: Some(group), task, state: JobState::Retrying };
        let listing = app.listings.jobs(&topic, filter, reading.snapshot.taken_ms).await?;
        let jobs: Vec<ListedJob> = listing.list.jobs.iter().filter(|job| job.id == id).cloned().collect();
        Ok(json!({ "run": admin.retry_now(&topic, &jobs).await?, "missed": missed(&admin) }))
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MessageKey {
    topic: String,
    id: String,
}

pub(super) async fn run_scheduled(
    State(app): State<Arc<App>>,
    ConnectInfo(peer): Peer,
    body: Body<MessageKey>,
) -> Reply {
    let MessageKey { topic, id } = body?.0;
    let id = MessageId::parse(&id).ok_or_else(|| Refusal::bad_request(format!("{id:?} is not a message id")))?;
    let admin = available_admin(&app.client)?;
    apply(app, peer, format!("run scheduled message {id} of topic {topic} now"), Some(topic.clone()), async move {
        Ok(json!({ "run": admin.find_scheduled(&topic, &[id]).await?.run_now().await?, "missed": missed(&admin) }))
    })
    .await
}

/// Fails for an unknown topic or group, so that made-up names cause no reads.
pub(super) fn known<'a>(reading: &'a Reading, name: &str, group: Option<&str>) -> Result<&'a TopicSnapshot, Refusal> {
    let topic = reading.snapshot.topic(name);
    let topic = topic.ok_or_else(|| Refusal::not_found(format!("no reachable broker has the topic {name}")))?;
    match group.filter(|group| topic.groups.iter().all(|known| known.name != *group)) {
        Some(group) => Err(Refusal::not_found(format!("topic {name} has no group {group} on a reachable broker"))),
        None => Ok(topic),
    }
}

fn row(job: &ListedJob, body_bytes: usize) -> Value {
    let mut body = text::payload(&job.body, body_bytes);
    body["size"] = job.body_size.into();
    body["truncated"] = (job.body_size > job.body.len().min(body_bytes) as u64).into();
    json!({
        "id": text::name(&job.id),
        "task": job.task().map(text::name),
        "group": job.group.as_deref().map(text::name),
        "broker": job.broker.to_string(),
        "partition": job.partition,
        "attempt": job.attempt,
        "worker": job.worker.as_deref().map(text::name),
        "last_error": job.last_error.as_deref().map(text::sentence),
        "stored_ms": job.stored_ms,
        "active_ms": job.active_ms,
        "due_ms": job.due_ms,
        "key": job.key.as_ref().map(|key| text::payload(key, body_bytes.min(VALUE_BYTES))),
        "body": body,
    })
}

//! The JSON of one tracked job, and the request that cancels it.

use std::sync::Arc;

use axum::extract::{ConnectInfo, State};
use flota_tokio::{Cancellation, JobStatus, MessageId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::changes::{Body, Peer, apply, missed};
use super::jobs::known;
use super::listings::available_admin;
use super::messages::MOST_GROUPS;
use super::refusal::{Refusal, Reply};
use super::{App, text};

/// The most bytes of a result that the page shows.
const RESULT_BYTES: usize = 4 << 10;

/// The status of a job in each group, or `null` if `id` is not a message id.
pub(super) async fn statuses(app: &App, topic: &str, id: &str) -> Result<Value, Refusal> {
    let Some(id) = MessageId::parse(id.trim()) else { return Ok(Value::Null) };
    let mut found = available_admin(&app.client)?.job(topic, id, None).await?;
    found.retain(|status| !status.group.is_empty());
    Ok(json!({ "id": id.to_string(), "groups": found.iter().take(MOST_GROUPS).map(row).collect::<Value>() }))
}

fn row(status: &JobStatus) -> Value {
    json!({
        "group": text::name(&status.group),
        "state": status.state.to_string(),
        "attempt": status.attempt,
        "progress": status.progress,
        "result": status.result.as_ref().map(|result| text::payload(result, RESULT_BYTES)),
        "error": status.error.as_deref().map(text::sentence),
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JobKey {
    topic: String,
    group: String,
    id: String,
}

pub(super) async fn cancel(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<JobKey>) -> Reply {
    let JobKey { topic, group, id } = body?.0;
    let id = MessageId::parse(&id).ok_or_else(|| Refusal::bad_request(format!("{id:?} is not a message id")))?;
    let (reading, admin) = (app.readings.latest().await?, available_admin(&app.client)?);
    apply(app, peer, format!("cancel job {id} of group {group} of topic {topic}"), Some(topic.clone()), async move {
        known(&reading, &topic, Some(&group))?;
        let effect = match admin.try_cancel_job(&topic, id, Some(&group)).await? {
            Cancellation::Finished | Cancellation::NotFound => "none",
            Cancellation::Untracked => "untracked",
            _ => "cancelled",
        };
        let state = admin.job(&topic, id, Some(&group)).await?.first().map(|status| status.state.to_string());
        Ok(json!({ "state": state, "effect": effect, "missed": missed(&admin) }))
    })
    .await
}

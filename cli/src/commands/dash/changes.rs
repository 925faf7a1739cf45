//! The requests that change the fleet. Each is logged with its result.
//!
//! A replay or drop affects exactly the selected dead letters. A message that failed in two groups has two, and each is
//! selected on its own.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::{ConnectInfo, State};
use flota_core::driver::{Admin, Letters};
use flota_tokio::{Endpoint, MessageId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::listings::available_admin;
use super::messages::entry_id;
use super::refusal::{Refusal, Reply};
use super::{App, text};
use crate::output::{count, one_line};

pub(super) type Peer = ConnectInfo<SocketAddr>;
pub(super) type Body<T> = Result<Json<T>, JsonRejection>;

/// A log line names at most this many messages.
const LOGGED_MESSAGES: usize = 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    topic: String,
    letters: Vec<LetterKey>,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(deny_unknown_fields)]
struct LetterKey {
    broker: String,
    entry: String,
}

pub(super) async fn replay(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<Selection>) -> Reply {
    sweep(app, peer, body?.0, true).await
}

pub(super) async fn drop_letters(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<Selection>) -> Reply {
    sweep(app, peer, body?.0, false).await
}

async fn sweep(app: Arc<App>, peer: SocketAddr, selection: Selection, is_replay: bool) -> Reply {
    let Selection { topic, mut letters } = selection;
    letters.sort();
    letters.dedup();
    if letters.is_empty() {
        return Err(Refusal::bad_request("no dead letters are selected"));
    }
    let entries = letters.iter().map(|key| Ok((endpoint(&key.broker)?, entry_id(&key.entry)?)));
    let entries = entries.collect::<Result<Vec<_>, Refusal>>()?;
    let fleet = app.client.fleet();
    let is_ready = |broker: &Endpoint| fleet.iter().any(|member| member.ready && member.address == *broker);
    if let Some((broker, _)) = entries.iter().find(|(broker, _)| !is_ready(broker)) {
        return Err(Refusal::unavailable("broker", format!("broker {broker} is unavailable; nothing was changed")));
    }
    let (verb, result) = if is_replay { ("replay", "replayed") } else { ("drop", "dropped") };
    let names = listed(letters.iter().map(|key| format!("{}/{}", key.broker, key.entry)));
    let what = format!("{verb} {} of topic {topic} ({names})", count(letters.len() as u64, "dead letter"));
    let admin = available_admin(&app.client)?;
    apply(app, peer, what, Some(topic.clone()), async move {
        let filter = Letters::entries(entries.iter().cloned());
        let swept = if is_replay { admin.replay(&topic, filter).await? } else { admin.drop(&topic, filter).await? };
        let (done, gone) = (swept.done, (entries.len() as u64).saturating_sub(swept.done));
        let is_selected = |broker: &String| entries.iter().any(|(selected, _)| selected.to_string() == *broker);
        match missed(&admin).into_iter().find(is_selected) {
            Some(broker) if gone > 0 => {
                Err(Refusal::unavailable("broker", format!("broker {broker} became unavailable; {done} were {result}")))
            }
            _ => Ok(json!({ result: done, "gone": gone })),
        }
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupKey {
    topic: String,
    group: String,
}

pub(super) async fn pause(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<GroupKey>) -> Reply {
    let (GroupKey { topic, group }, admin) = (body?.0, available_admin(&app.client)?);
    apply(app, peer, format!("pause group {group} of topic {topic}"), None, async move {
        Ok(json!({ "changed": admin.pause_group(&topic, &group).await?, "missed": missed(&admin) }))
    })
    .await
}

pub(super) async fn resume(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<GroupKey>) -> Reply {
    let (GroupKey { topic, group }, admin) = (body?.0, available_admin(&app.client)?);
    apply(app, peer, format!("resume group {group} of topic {topic}"), None, async move {
        Ok(json!({ "changed": admin.resume_group(&topic, &group).await?, "missed": missed(&admin) }))
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScheduledKey {
    topic: String,
    id: String,
}

pub(super) async fn cancel(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<ScheduledKey>) -> Reply {
    let ScheduledKey { topic, id } = body?.0;
    let id = MessageId::parse(&id).ok_or_else(|| Refusal::bad_request(format!("{id:?} is not a message id")))?;
    let admin = available_admin(&app.client)?;
    apply(app, peer, format!("cancel scheduled message {id} of topic {topic}"), Some(topic.clone()), async move {
        Ok(json!({ "cancelled": admin.cancel(&topic, &[id]).await?, "missed": missed(&admin) }))
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BrokerKey {
    broker: String,
}

pub(super) async fn dismiss(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<BrokerKey>) -> Reply {
    let broker = endpoint(&body?.broker)?;
    apply(Arc::clone(&app), peer, format!("dismiss vanished broker {broker}"), None, async move {
        if app.readings.dismiss(broker.clone()).await {
            Ok(json!({ "dismissed": true }))
        } else {
            Err(Refusal::not_found(format!("broker {broker} has not vanished")))
        }
    })
    .await
}

/// Runs a change, logs it, and refreshes the cached views. The listings of `topic` are discarded.
pub(super) async fn apply(
    app: Arc<App>,
    peer: SocketAddr,
    what: String,
    topic: Option<String>,
    change: impl Future<Output = Result<Value, Refusal>> + Send + 'static,
) -> Reply {
    // In a task of its own, so that a viewer who disconnects does not leave a change half done and unlogged.
    let task = tokio::spawn(async move {
        let result = change.await;
        let outcome = result.as_ref().map_or_else(|why| format!("failed: {}", why.message()), Value::to_string);
        // A warning, because the default log level hides anything less.
        tracing::warn!(
            code = "dashboard_change",
            "{peer} asked to {}: {}",
            one_line(&text::sentence(&what)),
            one_line(&outcome)
        );
        if let Some(topic) = topic {
            app.listings.invalidate(&topic).await;
        }
        app.readings.refresh().await;
        result
    });
    task.await.map_err(|_| Refusal::unavailable("internal", "the change was interrupted"))?.map(Json)
}

/// The addresses of the brokers that the handle's calls could not reach.
pub(super) fn missed(admin: &Admin) -> Vec<String> {
    admin.take_coverage().unavailable().map(|(broker, _)| broker.to_string()).collect()
}

fn endpoint(text: &str) -> Result<Endpoint, Refusal> {
    text.parse().map_err(|_| Refusal::bad_request(format!("{text:?} is not a broker address")))
}

fn listed(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = if names.len() > LOGGED_MESSAGES { ", …" } else { "" };
    names.take(LOGGED_MESSAGES).collect::<Vec<_>>().join(", ") + more
}

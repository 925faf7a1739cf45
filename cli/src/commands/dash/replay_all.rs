//! Counting and replaying all dead letters that match the page's filter, beyond the window that it shows.
//!
//! The count returns the last match on each broker, and the replay ends there. So it covers only what the viewer has
//! confirmed, and never a message that has failed again since.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{ConnectInfo, State};
use flota_core::driver::{Admin, DeadLetterPages, Error, Letters};
use flota_tokio::{Endpoint, StreamId};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;

use super::App;
use super::changes::{Body, Peer, apply, missed};
use super::jobs::known;
use super::listings::{available_admin, searchable_text};
use super::messages::{Filter, entry_id};
use super::refusal::{Refusal, Reply};

/// Held while all dead letters of a topic are read, so that more viewers do not mean more load.
static TURN: Mutex<()> = Mutex::const_new(());

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Matching {
    topic: String,
    #[serde(default)]
    q: String,
    group: Option<String>,
    task: Option<String>,
    /// The last entry to replay, by broker.
    until: Option<BTreeMap<String, String>>,
}

pub(super) async fn count(State(app): State<Arc<App>>, body: Body<Matching>) -> Reply {
    let Matching { topic, q, group, task, .. } = body?.0;
    known(&*app.readings.latest().await?, &topic, None)?;
    let (filter, admin) = (Filter::new(&q, group, task)?, available_admin(&app.client)?);
    let _turn = TURN.lock().await;
    let mut pages = admin.dead_letter_pages(&topic, Letters::all())?;
    let (mut matches, mut until) = (0, BTreeMap::new());
    while let Some(page) = next_matches(&mut pages, &filter).await? {
        matches += page.len();
        until.extend(page.last().map(|(broker, entry)| (broker.to_string(), entry.to_string())));
    }
    Ok(Json(json!({ "matches": matches, "until": until, "missed": missed(&admin) })))
}

pub(super) async fn replay(State(app): State<Arc<App>>, ConnectInfo(peer): Peer, body: Body<Matching>) -> Reply {
    let Matching { topic, q, group, task, until } = body?.0;
    let until = until.ok_or_else(|| Refusal::bad_request("`until` is missing; count the dead letters first"))?;
    let until = until.into_iter().map(|(broker, entry)| Ok((broker, entry_id(&entry)?)));
    let until = until.collect::<Result<BTreeMap<_, _>, Refusal>>()?;
    let groups = group.as_ref().map_or_else(|| "all groups".into(), |group| format!("group {group}"));
    let of_task = task.as_ref().map(|task| format!(" and task {task:?}")).unwrap_or_default();
    let what = format!("replay all dead letters of topic {topic} and {groups}{of_task} that match {q:?}");
    let (filter, admin) = (Filter::new(&q, group, task)?, available_admin(&app.client)?);
    apply(app, peer, what, Some(topic.clone()), async move {
        let (_turn, mut replayed) = (TURN.lock().await, 0);
        match replay_pages(&admin, &topic, &filter, &until, &mut replayed).await {
            Ok(()) => Ok(json!({ "replayed": replayed, "missed": missed(&admin) })),
            Err(why) => Err(Refusal::unavailable("broker", format!("{why}; at least {replayed} were replayed"))),
        }
    })
    .await
}

async fn replay_pages(
    admin: &Admin,
    topic: &str,
    filter: &Filter,
    until: &BTreeMap<String, StreamId>,
    replayed: &mut u64,
) -> Result<(), Error> {
    let mut pages = admin.dead_letter_pages(topic, Letters::all())?;
    while let Some(mut page) = next_matches(&mut pages, filter).await? {
        page.retain(|(broker, entry)| until.get(&broker.to_string()).is_some_and(|last| entry <= last));
        if !page.is_empty() {
            *replayed += admin.replay(topic, Letters::entries(page)).await?.done;
        }
    }
    Ok(())
}

/// The matches of the next page, which all come from one broker.
async fn next_matches(
    pages: &mut DeadLetterPages,
    filter: &Filter,
) -> Result<Option<Vec<(Endpoint, StreamId)>>, Error> {
    let Some(page) = pages.next().await? else { return Ok(None) };
    let matches = page.into_iter().filter(|letter| filter.matches(letter, &searchable_text(letter)));
    Ok(Some(matches.map(|letter| (letter.broker, letter.entry)).collect()))
}

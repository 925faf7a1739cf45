//! The JSON of dead letters and scheduled messages.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use bytes::Bytes;
use flota_core::driver::{Counts, DeadLetter, ScheduledMessage};
use flota_tokio::StreamId;
use serde::Deserialize;
use serde_json::{Value, json};

use super::jobs::known;
use super::poll::Reading;
use super::refusal::{Refusal, Reply};
use super::views::with_status;
use super::{App, text};
use crate::output::first_line;

pub(super) const PAGE: usize = 50;
const TOP_REASONS: usize = 5;
pub(super) const MOST_GROUPS: usize = 100;
const MOST_TASKS: usize = 200;
const MOST_HEADERS: usize = 50;
const MOST_SEARCH_WORDS: usize = 8;
/// The bytes of a body or reason in a table row.
pub(super) const PREVIEW_BYTES: usize = 160;
/// The bytes of the body of an opened dead letter.
const BODY_BYTES: usize = 64 << 10;
/// The bytes of the reason of an opened dead letter, which can include a traceback.
const REASON_BYTES: usize = 16 << 10;
/// The bytes of a key, a header value or the body of a scheduled message.
pub(super) const VALUE_BYTES: usize = 1 << 10;

#[derive(Deserialize)]
pub(super) struct DeadLettersQuery {
    topic: String,
    /// Words that must all occur in the id, group, reason, key, headers or body, in any case.
    #[serde(default)]
    q: String,
    group: Option<String>,
    task: Option<String>,
    /// The `older` value of the previous window.
    before: Option<String>,
    #[serde(default)]
    page: usize,
    /// Also list the broker and entry of every match, so that the page can select them.
    #[serde(default)]
    keys: bool,
}

/// The search words, the group and the task that the page has selected.
pub(super) struct Filter {
    words: Vec<String>,
    group: Option<String>,
    task: Option<String>,
}

impl Filter {
    pub(super) fn new(search: &str, group: Option<String>, task: Option<String>) -> Result<Self, Refusal> {
        let words: Vec<String> = search.to_lowercase().split_whitespace().map(String::from).collect();
        if words.len() > MOST_SEARCH_WORDS {
            return Err(Refusal::bad_request(format!("search for at most {MOST_SEARCH_WORDS} words")));
        }
        Ok(Self { words, group, task })
    }

    /// `searchable` is the dead letter's text in lower case.
    pub(super) fn matches(&self, letter: &DeadLetter, searchable: &str) -> bool {
        self.group.as_ref().is_none_or(|group| text::name(&letter.group) == *group)
            && self.task.as_ref().is_none_or(|name| letter.task().is_some_and(|task| text::name(&task) == *name))
            && self.words.iter().all(|word| searchable.contains(word))
    }
}

pub(super) async fn dead_letters(
    State(app): State<Arc<App>>,
    query: Result<Query<DeadLettersQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    let reading = app.readings.latest().await?;
    let total = counts(&reading, &query.topic)?.dead;
    let window =
        app.listings.dead_letters(&query.topic, query.before.as_deref().map(entry_id).transpose()?, total).await?;
    let filter = Filter::new(&query.q, query.group, query.task)?;
    let matches = window.letters.iter().filter(|it| filter.matches(&it.letter, &it.text));
    let matches: Vec<&DeadLetter> = matches.map(|it| &it.letter).collect();
    let pages = matches.len().div_ceil(PAGE).max(1);
    let page = query.page.clamp(1, pages);
    let mut view = json!({
        "total": total,
        "searched": window.letters.len(),
        "older": window.older.map(|entry| entry.to_string()),
        "matches": matches.len(),
        "page": page,
        "pages": pages,
        "groups": most_frequent(window.letters.iter().map(|it| &*it.letter.group), MOST_GROUPS),
        "tasks": task_names(window.letters.iter().filter_map(|it| it.letter.task())),
        "reasons": most_frequent(matches.iter().map(|letter| first_line(&letter.reason)), TOP_REASONS),
        "letters": matches.iter().skip((page - 1) * PAGE).take(PAGE).map(|letter| row(letter)).collect::<Value>(),
    });
    if query.keys {
        let key =
            |letter: &&DeadLetter| json!({ "broker": letter.broker.to_string(), "entry": letter.entry.to_string() });
        view["keys"] = matches.iter().map(key).collect();
    }
    with_status(&app, &reading, view)
}

#[derive(Deserialize)]
pub(super) struct DeadLetterQuery {
    topic: String,
    before: Option<String>,
    broker: String,
    entry: String,
}

pub(super) async fn dead_letter(
    State(app): State<Arc<App>>,
    query: Result<Query<DeadLetterQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    let (entry, before) = (entry_id(&query.entry)?, query.before.as_deref().map(entry_id).transpose()?);
    let total = counts(&*app.readings.latest().await?, &query.topic)?.dead;
    let mut window = app.listings.dead_letters(&query.topic, before, total).await?;
    if window.older.is_some_and(|oldest| entry < oldest) {
        // Newer dead letters have pushed this one out of the window.
        let above = StreamId { seq: entry.seq.saturating_add(1), ..entry };
        window = app.listings.dead_letters(&query.topic, Some(above), total).await?;
    }
    let mut letters = window.letters.iter().map(|it| &it.letter);
    let letter = letters.find(|letter| letter.entry == entry && letter.broker.to_string() == query.broker);
    let letter = letter
        .ok_or_else(|| Refusal::not_found("this dead letter was replayed or dropped, or its broker is unavailable"))?;
    let mut view = row(letter);
    view["reason"] = text::shorten(&letter.reason, REASON_BYTES).into();
    view["body"] = text::payload(&letter.body, BODY_BYTES);
    add_metadata(&mut view, letter.key.as_ref(), &letter.headers);
    Ok(Json(view))
}

#[derive(Deserialize)]
pub(super) struct ScheduledQuery {
    topic: String,
    #[serde(default)]
    page: usize,
}

pub(super) async fn scheduled(
    State(app): State<Arc<App>>,
    query: Result<Query<ScheduledQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    let reading = app.readings.latest().await?;
    let Counts { scheduled, overdue, .. } = counts(&reading, &query.topic)?;
    let messages = app.listings.scheduled(&query.topic, scheduled.saturating_add(overdue)).await?;
    let row = |message: &ScheduledMessage| {
        let mut row = json!({
            "id": message.id.to_string(),
            "task": message.task().as_deref().map(text::name),
            "broker": message.broker.to_string(),
            "partition": message.partition,
            "due_ms": message.due_ms,
            "overdue": message.overdue,
            "body": text::payload(&message.body, VALUE_BYTES),
        });
        add_metadata(&mut row, message.key.as_ref(), &message.headers);
        row
    };
    let pages = messages.len().div_ceil(PAGE).max(1);
    let page = query.page.clamp(1, pages);
    let view = json!({
        "total": scheduled,
        "overdue": overdue,
        "listed": messages.len(),
        "page": page,
        "pages": pages,
        "messages": messages.iter().skip((page - 1) * PAGE).take(PAGE).map(row).collect::<Value>(),
    });
    with_status(&app, &reading, view)
}

pub(super) fn entry_id(text: &str) -> Result<StreamId, Refusal> {
    StreamId::parse(text.as_bytes())
        .ok_or_else(|| Refusal::bad_request(format!("{text:?} is not an entry id, such as 1700000000000-0")))
}

/// The names that the page suggests in its filter, each once and in order.
pub(super) fn task_names(names: impl Iterator<Item = impl AsRef<str> + Ord>) -> Value {
    names.collect::<BTreeSet<_>>().iter().take(MOST_TASKS).map(|name| text::name(name.as_ref())).collect()
}

/// Fails for an unknown topic, so that made-up names cause no reads.
fn counts(reading: &Reading, topic: &str) -> Result<Counts, Refusal> {
    known(reading, topic, None).map(|topic| topic.counts)
}

fn row(letter: &DeadLetter) -> Value {
    json!({
        "id": text::name(&letter.id),
        "task": letter.task().as_deref().map(text::name),
        "broker": letter.broker.to_string(),
        "entry": letter.entry.to_string(),
        "partition": letter.partition,
        "group": text::name(&letter.group),
        "reason": text::shorten(first_line(&letter.reason), PREVIEW_BYTES),
        "attempts": letter.attempts,
        "first_ms": letter.first_ms,
        "dead_ms": letter.dead_ms,
        "body": text::payload(&letter.body, PREVIEW_BYTES),
    })
}

fn add_metadata(row: &mut Value, key: Option<&Bytes>, headers: &[(String, Bytes)]) {
    let header = |(name, value): &(String, Bytes)| json!({ "name": text::name(name), "value": text::payload(value, VALUE_BYTES) });
    row["key"] = key.map(|key| text::payload(key, VALUE_BYTES)).into();
    row["headers"] = headers.iter().take(MOST_HEADERS).map(header).collect();
    row["headers_total"] = headers.len().into();
}

fn most_frequent<'a>(values: impl Iterator<Item = &'a str>, limit: usize) -> Value {
    let mut counts = BTreeMap::<&str, usize>::new();
    values.for_each(|value| *counts.entry(value).or_default() += 1);
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts.iter().take(limit).map(|(value, count)| json!({ "text": text::name(value), "count": count })).collect()
}

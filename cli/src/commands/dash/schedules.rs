//! The JSON of the schedules of recurring jobs.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use flota_core::driver::ListedSchedule;
use serde::Deserialize;
use serde_json::{Value, json};

use super::messages::PAGE;
use super::refusal::Reply;
use super::views::with_status;
use super::{App, text};

#[derive(Deserialize)]
pub(super) struct SchedulesQuery {
    /// A part of the topic or the name, in any case.
    #[serde(default)]
    q: String,
    #[serde(default)]
    page: usize,
}

pub(super) async fn list(State(app): State<Arc<App>>, query: Result<Query<SchedulesQuery>, QueryRejection>) -> Reply {
    let Query(query) = query?;
    let reading = app.readings.latest().await?;
    let listing = app.listings.schedules(reading.snapshot.taken_ms).await?;
    let part = query.q.trim().to_lowercase();
    let is_match = |it: &&ListedSchedule| [&it.topic, &it.name].iter().any(|name| name.to_lowercase().contains(&part));
    let matches: Vec<&ListedSchedule> = listing.list.iter().filter(is_match).collect();
    let pages = matches.len().div_ceil(PAGE).max(1);
    let page = query.page.clamp(1, pages);
    let row = |schedule: &&ListedSchedule| {
        json!({
            "topic": text::name(&schedule.topic),
            // A topic is created by its first message or consumer.
            "has_topic": reading.snapshot.topic(&schedule.topic).is_some(),
            "name": text::name(&schedule.name),
            "schedule": schedule.schedule.as_deref().map(text::name),
            "state": schedule.state,
            "next_ms": schedule.next_ms,
            "last_ms": schedule.last_ms,
        })
    };
    let view = json!({
        "matches": matches.len(),
        "missed": listing.missed,
        "page": page,
        "pages": pages,
        "schedules": matches.iter().skip((page - 1) * PAGE).take(PAGE).map(row).collect::<Value>(),
    });
    with_status(&app, &reading, view)
}

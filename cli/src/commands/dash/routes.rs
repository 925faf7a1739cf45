//! The URL table, and the handlers for probes, metrics and sessions.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{ConnectInfo, DefaultBodyLimit, State};
use axum::http::{HeaderMap, header};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::json;

use super::auth::Auth;
use super::refusal::Refusal;
use super::{App, assets, changes, guard, jobs, messages, replay_all, schedules, topics, tracked, views};

/// The largest request body. It holds a selection of several thousand dead letters.
const BODY_BYTES: usize = 512 << 10;

pub(super) fn router(app: &Arc<App>) -> Router {
    // Each layer applies to the routes above it.
    Router::new()
        .route("/api/dead-letters/replay", post(changes::replay))
        .route("/api/dead-letters/drop", post(changes::drop_letters))
        .route("/api/dead-letters/count", post(replay_all::count))
        .route("/api/dead-letters/replay-all", post(replay_all::replay))
        .route("/api/jobs/run", post(jobs::run_retry))
        .route("/api/jobs/cancel", post(tracked::cancel))
        .route("/api/scheduled/run", post(jobs::run_scheduled))
        .route("/api/groups/pause", post(changes::pause))
        .route("/api/groups/resume", post(changes::resume))
        .route("/api/scheduled/cancel", post(changes::cancel))
        .route("/api/brokers/dismiss", post(changes::dismiss))
        .route_layer(from_fn_with_state(Arc::clone(app), guard::check_changes))
        .route("/api/overview", get(views::overview))
        .route("/api/brokers", get(views::brokers))
        .route("/api/topics", get(topics::list))
        .route("/api/topic", get(topics::one))
        .route("/api/dead-letters", get(messages::dead_letters))
        .route("/api/dead-letter", get(messages::dead_letter))
        .route("/api/scheduled", get(messages::scheduled))
        .route("/api/schedules", get(schedules::list))
        .route("/api/jobs", get(jobs::list))
        .route("/metrics", get(metrics))
        .route_layer(from_fn_with_state(Arc::clone(app), guard::check_token))
        .route("/session", post(sign_in).delete(sign_out))
        .merge(assets::router())
        .fallback(async || Refusal::not_found("no such page"))
        .layer(from_fn_with_state(Arc::clone(app), guard::check_host))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .layer(DefaultBodyLimit::max(BODY_BYTES))
        .layer(map_response(guard::add_security_headers))
        .with_state(Arc::clone(app))
}

/// Readiness does not depend on the brokers: an outage is when the dashboard is needed most.
async fn ready(State(app): State<Arc<App>>) -> Result<&'static str, Refusal> {
    app.readings.fresh().await.map(|_| "ok\n")
}

/// Fails if the reading is stale, so that Prometheus does not record old figures as current.
async fn metrics(State(app): State<Arc<App>>) -> Result<impl IntoResponse, Refusal> {
    let reading = app.readings.fresh().await?;
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], reading.metrics()))
}

#[derive(Deserialize)]
struct SignIn {
    token: String,
}

async fn sign_in(
    State(app): State<Arc<App>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    form: Result<Json<SignIn>, JsonRejection>,
) -> Result<impl IntoResponse, Refusal> {
    let cookie = auth(&app)?.sign_in(&form?.token, &headers);
    tracing::info!("sign-in from {peer} {}", if cookie.is_ok() { "succeeded" } else { "failed" });
    Ok(([(header::SET_COOKIE, cookie?)], Json(json!({}))))
}

async fn sign_out(State(app): State<Arc<App>>, headers: HeaderMap) -> Result<impl IntoResponse, Refusal> {
    Ok(([(header::SET_COOKIE, auth(&app)?.sign_out(&headers))], Json(json!({}))))
}

fn auth(app: &App) -> Result<&Auth, Refusal> {
    app.access.auth.as_ref().ok_or_else(|| Refusal::not_found("this dashboard has no token"))
}

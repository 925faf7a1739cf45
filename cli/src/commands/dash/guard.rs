//! Middleware that checks `Host`, `Origin`, the token and the permission to make changes, and sets security headers.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::Response;

use super::App;
use super::refusal::Refusal;

const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers may send `Origin: null` for the page's own requests.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

pub(super) async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

pub(super) async fn check_host(State(app): State<Arc<App>>, request: Request, next: Next) -> Result<Response, Refusal> {
    app.access.hosts.check(request.headers())?;
    Ok(next.run(request).await)
}

pub(super) async fn check_token(
    State(app): State<Arc<App>>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    if app.access.auth.as_ref().is_some_and(|auth| !auth.accepts(request.headers())) {
        let message = "sign in, or send the header `Authorization: Bearer TOKEN`";
        return Err(Refusal::new(StatusCode::UNAUTHORIZED, "unauthorized", message));
    }
    Ok(next.run(request).await)
}

pub(super) async fn check_changes(
    State(app): State<Arc<App>>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    if !app.access.allow_changes {
        let message = "the dashboard is read-only; start it with --allow-changes";
        return Err(Refusal::new(StatusCode::FORBIDDEN, "read_only", message));
    }
    Ok(next.run(request).await)
}

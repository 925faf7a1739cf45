//! Middleware that checks `Host`, `Origin`, the token and the permission to make changes, and sets security headers.
//!
//! `Origin`, if present, must match `Host` or a value of `--allow-host`, including the port.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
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

/// The host names under which the dashboard may be reached.
pub(super) struct Hosts {
    /// The values of `--allow-host`, in lower case.
    allowed: Vec<String>,
    any_ip: bool,
}

impl Hosts {
    pub(super) fn new(allowed: &[String], any_ip: bool) -> Self {
        let without_default_port =
            |host: &String| host.strip_suffix(":443").or_else(|| host.strip_suffix(":80")).unwrap_or(host).to_string();
        Self { allowed: allowed.iter().map(without_default_port).collect(), any_ip }
    }

    fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let value =
            |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase());
        let host = value(header::HOST).unwrap_or_default();
        if !self.allows_host(&host) {
            let message = format!("the host {host:?} is not allowed; start flota dash with --allow-host to allow it");
            return Err(Refusal::new(StatusCode::FORBIDDEN, "host", message));
        }
        match value(header::ORIGIN) {
            Some(origin) if !self.allows_origin(&origin, &host) => {
                let message = format!(
                    "requests from {origin:?} are not allowed; if it is your reverse proxy, pass its name to --allow-host"
                );
                Err(Refusal::new(StatusCode::FORBIDDEN, "origin", message))
            }
            _ => Ok(()),
        }
    }

    /// DNS rebinding needs a name that the attacker controls. The port is ignored, because a tunnel may change it.
    fn allows_host(&self, host: &str) -> bool {
        let Some(name) = host_name(host) else { return false };
        let ip = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
        name == "localhost"
            || ip.is_ok_and(|ip| self.any_ip || ip.to_canonical().is_loopback())
            || self.allowed.iter().any(|allowed| host_name(allowed).as_ref() == Some(&name))
    }

    /// The port counts here: another port of the same host is another application.
    fn allows_origin(&self, origin: &str, host: &str) -> bool {
        let authority = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        authority.is_some_and(|authority| authority == host || self.allowed.iter().any(|allowed| allowed == authority))
    }
}

fn host_name(host: &str) -> Option<String> {
    host.parse::<Authority>().ok().filter(|_| !host.contains('@')).map(|authority| authority.host().into())
}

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

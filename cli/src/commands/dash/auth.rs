//! The access token, and the browser sessions that it opens.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use subtle::ConstantTimeEq;

use super::refusal::Refusal;
use crate::error::Failure;

const SHORTEST_TOKEN: usize = 16;
const LONGEST_TOKEN: usize = 1_024;
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3_600);
/// A sign-in beyond this many ends the oldest session.
const MOST_SESSIONS: usize = 1_000;
const COOKIE: &str = "flota_session";

pub(super) struct Auth {
    token: String,
    /// Session ids with their start times, oldest first. Cookies hold these instead of the token, because browsers send a
    /// cookie to every port of a host.
    sessions: Mutex<VecDeque<(String, Instant)>>,
}

impl Auth {
    pub(super) fn from_file(path: &Path) -> Result<Self, Failure> {
        let invalid = |why: &str| {
            Failure::usage(format!("cannot use the token file {}: {why}", path.display()))
                .hint("create a token with `openssl rand -hex 32 > FILE`")
        };
        let token = crate::input::value_in(path).map_err(|error| invalid(&error.to_string()))?;
        if token.contains('\0') {
            return Err(invalid("it is binary, or UTF-16 without a byte order mark").hint("save the file as UTF-8"));
        }
        if !(SHORTEST_TOKEN..=LONGEST_TOKEN).contains(&token.len()) {
            return Err(invalid(&format!("the token must have {SHORTEST_TOKEN} to {LONGEST_TOKEN} characters")));
        }
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid("the token must be one line of ASCII characters without spaces"));
        }
        Ok(Self { token, sessions: Mutex::default() })
    }

    /// Whether the request has the token or the cookie of a current session.
    pub(super) fn accepts(&self, headers: &HeaderMap) -> bool {
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        if authorization.is_some_and(|(scheme, token)| scheme.eq_ignore_ascii_case("bearer") && self.is_token(token)) {
            return true;
        }
        let sessions = self.sessions();
        session_ids(headers)
            .any(|given| sessions.iter().any(|(id, start)| is_equal(id, given) && start.elapsed() < SESSION_LIFETIME))
    }

    /// Opens a session, and returns the value of its `Set-Cookie` header.
    pub(super) fn sign_in(&self, token: &str, headers: &HeaderMap) -> Result<String, Refusal> {
        if !self.is_token(token) {
            return Err(Refusal::new(StatusCode::UNAUTHORIZED, "wrong_token", "the token is wrong"));
        }
        let mut random = [0; 32];
        getrandom::fill(&mut random)
            .map_err(|error| Refusal::unavailable("random", format!("cannot create a session id: {error}")))?;
        let id = URL_SAFE_NO_PAD.encode(random);
        let cookie = cookie(&id, SESSION_LIFETIME, headers);
        let mut sessions = self.sessions();
        if sessions.len() == MOST_SESSIONS {
            sessions.pop_front();
        }
        sessions.push_back((id, Instant::now()));
        Ok(cookie)
    }

    /// Ends the request's session, and returns the `Set-Cookie` value that deletes its cookie.
    pub(super) fn sign_out(&self, headers: &HeaderMap) -> String {
        self.sessions().retain(|(id, _)| !session_ids(headers).any(|given| is_equal(id, given)));
        cookie("", Duration::ZERO, headers)
    }

    fn is_token(&self, given: &str) -> bool {
        is_equal(&self.token, given.trim())
    }

    fn sessions(&self) -> MutexGuard<'_, VecDeque<(String, Instant)>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Without `Path`, the cookie applies to the page's directory, which a reverse proxy may have moved.
fn cookie(id: &str, lifetime: Duration, headers: &HeaderMap) -> String {
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok()).unwrap_or_default();
    let secure = if origin.starts_with("https://") { "; Secure" } else { "" };
    // The port in the name keeps the sessions of two dashboards on one host apart.
    let port = origin.rsplit(':').next().and_then(|port| port.parse::<u16>().ok()).unwrap_or(0);
    format!("{COOKIE}_{port}={id}; Max-Age={}; HttpOnly; SameSite=Strict{secure}", lifetime.as_secs())
}

fn session_ids(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let pairs = cookies.flat_map(|line| line.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    pairs.filter(|(name, _)| name.starts_with(COOKIE)).map(|(_, id)| id).take(32)
}

/// Compares in constant time for a given length.
fn is_equal(secret: &str, given: &str) -> bool {
    secret.as_bytes().ct_eq(given.as_bytes()).into()
}

//! The browser sessions that the access token opens.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::refusal::Refusal;
use crate::server::token::{Token, is_equal};

const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3_600);
/// A sign-in beyond this many ends the oldest session.
const MOST_SESSIONS: usize = 1_000;
const COOKIE: &str = "flota_session";

pub(super) struct Auth {
    token: Token,
    /// Session ids with their start times, oldest first. Cookies hold these instead of the token, because browsers send a
    /// cookie to every port of a host.
    sessions: Mutex<VecDeque<(String, Instant)>>,
}

impl Auth {
    pub(super) fn new(token: Token) -> Self {
        Self { token, sessions: Mutex::default() }
    }

    /// Whether the request has the token or the cookie of a current session.
    pub(super) fn accepts(&self, headers: &HeaderMap) -> bool {
        if self.token.is_in(headers) {
            return true;
        }
        let sessions = self.sessions();
        session_ids(headers)
            .any(|given| sessions.iter().any(|(id, start)| is_equal(id, given) && start.elapsed() < SESSION_LIFETIME))
    }

    /// Opens a session, and returns the value of its `Set-Cookie` header.
    pub(super) fn sign_in(&self, token: &str, headers: &HeaderMap) -> Result<String, Refusal> {
        if !self.token.is(token) {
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

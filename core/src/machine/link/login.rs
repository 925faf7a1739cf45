//! Keeps the login of each connection up to date, because providers close a connection when its token expires.
//!
//! A client may learn a new password before a server does. So a refused `AUTH` leaves the connection open with its previous
//! login, and a new connection falls back on the credentials that its broker has last accepted.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::Links;
use super::conn::{Phase, Role};
use super::handshake::without_arguments;
use crate::command::{Command, Hello};
use crate::config::Credentials;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Own, Route};
use crate::id::ConnId;
use crate::output::UnreadyReason;
use crate::reply::Reply;
use crate::time::Mono;
#[cfg(feature = "std")]
use crate::{config::Endpoint, id::BrokerId};

/// The wait before a refused `AUTH` is repeated.
const RETRY: Duration = Duration::from_secs(5);

/// The login of one connection.
#[derive(Debug, Default)]
pub(super) struct Login {
    /// The fleet's credentials in the last `HELLO` or `AUTH`. A broker's URL may have overridden them. A visit with credentials
    /// of its own has them here from its dial on.
    sent: Option<Arc<Credentials>>,
    state: State,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Settled,
    Renewing,
    Refused {
        retry_at: Mono,
    },
}

/// What one broker has made of the fleet's credentials.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Takes the place of the fleet's credentials, if each broker has its own.
    own: Option<Arc<Credentials>>,
    accepted: Option<Arc<Credentials>>,
    is_refusal_reported: bool,
    /// The broker has rejected credentials since the driver last asked.
    auth_failed: bool,
}

impl History {
    pub(super) fn on_loss(&mut self, reason: UnreadyReason) {
        self.auth_failed |= reason == UnreadyReason::Auth;
    }
}

impl Links {
    pub(super) fn send_hello(&mut self, id: ConnId, of_fleet: Option<Arc<Credentials>>, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        conn.login.sent = of_fleet;
        let hello = Hello { credentials: self.credentials(id), name: self.name_of(id) };
        self.emit(id, Command::Hello(hello.into()), Route::Own(Own::Hello), cx);
    }

    /// The credentials that a connection should log in with, unless its broker's URL overrides them.
    pub(super) fn newest_credentials(&self, id: ConnId, cx: &Cx<'_>) -> Option<Arc<Credentials>> {
        let own = self.conns.get(id).and_then(|conn| match conn.role {
            Role::Visit => conn.login.sent.as_ref(),
            _ => self.links.get(conn.broker)?.logins.own.as_ref(),
        });
        own.or(cx.config.credentials.as_ref()).cloned()
    }

    /// The credentials that a connection has last sent.
    pub(super) fn credentials(&self, id: ConnId) -> Option<Arc<Credentials>> {
        self.access_of(id)?.credentials(self.conns.get(id)?.login.sent.as_ref())
    }

    /// Repeats a refused `HELLO` with the credentials that the broker has last accepted. Returns false if those were refused.
    pub(super) fn fall_back(&mut self, id: ConnId, cx: &mut Cx<'_>) -> bool {
        let accepted = self.history_mut(id).and_then(|history| history.accepted.clone());
        let differs = accepted.is_some() && self.differs(id, accepted.as_ref());
        if differs {
            self.send_hello(id, accepted, cx);
        }
        differs
    }

    pub(super) fn on_login_accepted(&mut self, id: ConnId) {
        let sent = self.conns.get(id).and_then(|conn| conn.login.sent.clone());
        if let Some(history) = self.history_mut(id).filter(|history| history.accepted != sent) {
            (history.accepted, history.is_refusal_reported) = (sent, false);
        }
    }

    /// Renews the open connections, and dials those that are waiting out their backoff.
    pub(crate) fn on_new_credentials(&mut self, cx: &mut Cx<'_>) {
        self.credentials_changed = Some(cx.now.mono);
        for id in self.conns.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.renew_login(id, cx);
        }
        for broker in self.links.iter().map(|(broker, _)| broker).collect::<Vec<_>>() {
            self.redial(broker, cx);
        }
    }

    /// Sets the credentials of the broker and of the visit at `address`. If they replace others, the broker's open connections
    /// are renewed, and those that are waiting out their backoff are dialled.
    #[cfg(feature = "std")]
    pub(crate) fn set_credentials_of(&mut self, address: &Endpoint, credentials: &Arc<Credentials>, cx: &mut Cx<'_>) {
        let visit = self.visit_to(address).and_then(|id| self.conns.get_mut(id));
        if let Some(conn) = visit.filter(|conn| conn.phase == Phase::ExpectConnect) {
            conn.login.sent = Some(credentials.clone());
        }
        let Some(broker) = self.link_to(address) else { return };
        let Some(link) = self.links.get_mut(broker).filter(|link| link.logins.own.as_ref() != Some(credentials)) else {
            return;
        };
        if link.logins.own.replace(credentials.clone()).is_some() {
            self.credentials_changed = Some(cx.now.mono);
            let conns = self.conns.iter().filter(|(_, conn)| conn.broker == broker);
            for id in conns.map(|(id, _)| id).collect::<Vec<_>>() {
                self.renew_login(id, cx);
            }
        }
        self.redial(broker, cx);
    }

    /// Sends `AUTH` if a connection's login is outdated. The server runs it after any blocked read.
    pub(super) fn renew_login(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(current) = self.credentials_changed.and_then(|_| self.newest_credentials(id, cx)) else {
            return;
        };
        let is_outdated = self.differs(id, Some(&current));
        let Some(conn) = self.conns.get_mut(id).filter(|conn| conn.phase == Phase::Ready && conn.role != Role::Visit)
        else {
            return;
        };
        match (conn.login.state, is_outdated) {
            (State::Renewing, _) | (State::Settled, false) => {}
            (State::Refused { retry_at }, false) if cx.now.mono < retry_at => {
                cx.timers.arm_no_later(conn.timer, retry_at);
            }
            _ => {
                conn.login = Login { sent: Some(current), state: State::Renewing };
                if let Some(credentials) = self.credentials(id) {
                    self.emit(id, Command::Auth(credentials), Route::Own(Own::Renewal), cx);
                }
            }
        }
    }

    pub(super) fn on_login_renewed(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get_mut(id) else { return };
        if let Reply::Error(error) = reply {
            conn.login.state = State::Refused { retry_at: cx.now.mono + RETRY };
            self.auth_failed = true;
            self.links.get_mut(conn.broker).into_iter().for_each(|link| link.logins.auth_failed = true);
            if let Some(link) = self.links.get_mut(conn.broker)
                && !core::mem::replace(&mut link.logins.is_refusal_reported, true)
            {
                let error = without_arguments(error.text());
                let message = format!("refuses the new password, so the previous one stays in use: {error}");
                let warning = Diagnostic::warning("password_refused", message).with_broker(link.endpoint.clone());
                cx.report(
                    warning.with_remedy("correct the new password or add it to the server, before the old one expires"),
                );
            }
        } else {
            conn.login.state = State::Settled;
            self.on_login_accepted(id);
        }
        self.renew_login(id, cx);
    }

    #[cfg(feature = "std")]
    pub(crate) fn take_auth_failure(&mut self) -> bool {
        core::mem::take(&mut self.auth_failed)
    }

    #[cfg(feature = "std")]
    pub(crate) fn take_auth_failure_of(&mut self, address: &Endpoint) -> Option<bool> {
        let broker = self.link_to(address)?;
        Some(core::mem::take(&mut self.links.get_mut(broker)?.logins.auth_failed))
    }

    #[cfg(feature = "std")]
    pub(crate) fn link_to(&self, address: &Endpoint) -> Option<BrokerId> {
        self.links.iter().find_map(|(broker, link)| (link.endpoint == *address).then_some(broker))
    }

    /// Whether the connection may have logged in with credentials that were replaced since.
    pub(super) fn has_old_credentials(&self, id: ConnId) -> bool {
        self.conns.get(id).is_some_and(|conn| Some(conn.dialled()) <= self.credentials_changed)
    }

    /// Whether these credentials of the fleet would change a connection's login.
    fn differs(&self, id: ConnId, of_fleet: Option<&Arc<Credentials>>) -> bool {
        self.access_of(id).and_then(|access| access.credentials(of_fleet)) != self.credentials(id)
    }

    fn history_mut(&mut self, id: ConnId) -> Option<&mut History> {
        let conn = self.conns.get(id).filter(|conn| conn.role != Role::Visit)?;
        Some(&mut self.links.get_mut(conn.broker)?.logins)
    }
}

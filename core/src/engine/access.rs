//! Credentials, database numbers and the progress of dials.

use alloc::sync::Arc;

use super::{Engine, Life};
use crate::access::Access;
use crate::config::{Credentials, Endpoint};
use crate::time::Now;

impl Engine {
    /// Replaces [`Config::credentials`](crate::config::Config::credentials), for example with the next token. Open
    /// connections send `AUTH`, and those that wait for a redial are dialled immediately.
    ///
    /// While a broker refuses the new credentials, its connections use the last ones that it accepted, and repeat `AUTH`
    /// every 5 s. The engine reports this as `password_refused`.
    pub fn set_credentials(&mut self, now: Now, credentials: Option<Arc<Credentials>>) {
        self.config.credentials = credentials;
        if self.life != Life::Stopped {
            self.with(now, |engine, _| {
                let (links, mut cx) = engine.lend_links();
                links.on_new_credentials(&mut cx);
            });
        }
    }

    /// Like [`set_credentials`](Self::set_credentials), for the current broker or visit at `address`.
    #[cfg(feature = "std")]
    pub(crate) fn set_credentials_of(&mut self, now: Now, address: &Endpoint, credentials: &Arc<Credentials>) {
        if self.life != Life::Stopped {
            self.with(now, |engine, _| {
                let (links, mut cx) = engine.lend_links();
                links.set_credentials_of(address, credentials, &mut cx);
            });
        }
    }

    /// Whether the broker at `address` has rejected credentials since the last call. `None` if there is no such broker.
    #[cfg(feature = "std")]
    pub(crate) fn take_auth_failure_of(&mut self, address: &Endpoint) -> Option<bool> {
        self.brokers.links.take_auth_failure_of(address)
    }

    /// Whether a broker has this address, even one that [`fleet`](Self::fleet) omits.
    #[cfg(feature = "std")]
    pub(crate) fn has_link_to(&self, address: &Endpoint) -> bool {
        self.brokers.links.link_to(address).is_some()
    }

    /// Whether a broker has rejected credentials since the last call.
    #[cfg(feature = "std")]
    pub(crate) fn take_auth_failure(&mut self) -> bool {
        self.brokers.links.take_auth_failure()
    }

    /// Reports how far a dial has come. The stage decides the dial's deadline and the text of its timeout.
    #[cfg(feature = "std")]
    pub(crate) fn handle_dial_stage(&mut self, now: Now, conn: crate::id::ConnId, stage: super::DialStage) {
        self.with(now, |engine, _| {
            let (links, mut cx) = engine.lend_links();
            links.on_dial_stage(conn, stage, &mut cx);
        });
    }

    /// The entry of `Config::brokers` that `address` belongs to: itself, or the host name that it was resolved from.
    pub(crate) fn configured_as<'a>(&'a self, address: &'a Endpoint) -> &'a Endpoint {
        let is_configured = self.config.brokers.contains(address);
        self.configured_name(address).filter(|_| !is_configured).unwrap_or(address)
    }

    pub(crate) fn access_of(&self, address: &Endpoint) -> Access {
        self.access.get(self.configured_as(address)).cloned().unwrap_or_default()
    }
}

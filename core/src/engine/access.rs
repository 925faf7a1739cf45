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

    pub(super) fn access_of(&self, address: &Endpoint) -> Access {
        self.access.get(self.configured_as(address)).cloned().unwrap_or_default()
    }
}

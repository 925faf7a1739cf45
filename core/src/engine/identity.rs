//! Routes changes in the mapping between names, addresses, servers and stores.

use core::net::SocketAddr;

use super::{Engine, Life};
use crate::config::Endpoint;
use crate::effect::Finding;
use crate::id::BrokerId;
use crate::time::Now;

impl Engine {
    /// Replaces the configured host name `name` with one broker per address. Call it again when the addresses change:
    /// brokers that are no longer listed get no sends and are read until they are empty. Addresses of one server count once.
    ///
    /// Without this call a name is one broker. An empty list, or a name that is not in
    /// [`Config::brokers`](crate::config::Config::brokers), is ignored; an announcer keeps its one broker.
    ///
    /// If `name` is a bootstrap address, clients and announcers read the roster at each of its addresses.
    pub fn handle_resolved(&mut self, now: Now, name: &Endpoint, addresses: &[SocketAddr]) {
        if self.bootstrap.is_some() && !addresses.is_empty() {
            self.with(now, |engine, _| engine.follow_roster(|bootstrap, _| bootstrap.on_resolved(name, addresses)));
        }
        let is_configured = matches!(name, Endpoint::Name(..)) && self.config.brokers.contains(name);
        if is_configured && !addresses.is_empty() && self.announcer.is_none() && self.life != Life::Stopped {
            self.with(now, |engine, _| {
                let (fleet, mut cx) = engine.lend_fleet();
                fleet.start(&mut cx);
                fleet.on_resolved(name, addresses, &mut cx);
            });
        }
    }

    /// The configured host name from which a broker's address was resolved, if any.
    #[must_use]
    pub fn configured_name(&self, address: &Endpoint) -> Option<&Endpoint> {
        let seed = || self.bootstrap.as_ref()?.seed_of(address).filter(|seed| *seed != address);
        self.brokers.fleet.configured_name(address).or_else(seed)
    }

    /// Whether [`fleet`](Self::fleet) has changed without an event since the last call.
    #[cfg(feature = "std")]
    pub(crate) fn take_silent_change(&mut self) -> bool {
        self.brokers.fleet.take_silent_change()
    }

    /// Whether a broker is ready and known not to be a second address of another one.
    #[cfg(feature = "std")]
    pub(crate) fn is_identified(&self, broker: BrokerId) -> bool {
        self.brokers.links.is_ready(broker) && !self.brokers.duplicates.is_undecided(broker)
    }

    /// Whether the broker at `address` is known to have the drain mark.
    #[cfg(feature = "std")]
    pub(crate) fn is_draining(&self, address: &Endpoint) -> bool {
        self.fleet().any(|broker| broker.address == address && self.brokers.draining.is_marked(broker.id))
    }

    /// Queues a diagnostic of the driver's.
    #[cfg(feature = "std")]
    pub(crate) fn report(&mut self, diagnostic: crate::diagnostic::Diagnostic) {
        self.diagnostics.push(diagnostic);
    }

    pub(super) fn on_duplicate(&mut self, broker: BrokerId, finding: Finding) {
        match finding {
            Finding::Standby(standby) => {
                let (placement, mut cx) = self.lend_placement();
                placement.set_standby(broker, standby, &mut cx);
                if standby {
                    let (producer, mut cx) = self.lend_producer();
                    producer.unpark(broker, &mut cx);
                }
            }
            Finding::Cloned => {
                self.consumers.mark_cloned(broker);
                self.lists.mark_cloned(broker);
                self.broadcasts.mark_cloned(broker);
            }
            Finding::SameServer(other) => {
                let (fleet, mut cx) = self.lend_fleet();
                fleet.on_same_server(broker, other, &mut cx);
            }
        }
    }

    /// Whether a broker is departed or draining.
    pub(super) fn is_retiring(&self, broker: BrokerId) -> bool {
        self.brokers.fleet.is_leaving(broker) || self.brokers.draining.is_marked(broker)
    }

    pub(super) fn update_retiring(&mut self, broker: BrokerId) {
        let retiring = self.is_retiring(broker);
        let (duplicates, mut cx) = self.lend_duplicates();
        duplicates.set_retiring(broker, retiring, &mut cx);
    }
}

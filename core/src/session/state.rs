//! The result of a broker's handshake, and one subscription's connection state on that broker.

use alloc::sync::Arc;
use core::time::Duration;

use super::{Identity, Outage, millis};
use crate::config::Endpoint;
use crate::effect::Client;
use crate::time::Mono;

/// How long a broker must be unavailable before its store, if found at another address, counts as moved.
const MOVED_AFTER: Duration = Duration::from_secs(30);

/// The properties of a ready broker that subscriptions need.
#[derive(Clone, Debug)]
pub(crate) struct Contact {
    identity: Identity,
    /// Server time minus local monotonic time.
    clock_offset_ms: i64,
    /// When the server process started, by its own clock.
    started_ms: i64,
    aof_enabled: bool,
    outage: Outage,
    has_xnack: bool,
    /// The broker has left the fleet but is still read.
    departed: bool,
    /// The namespace and its colon, if the client has one.
    key_prefix: Option<Arc<str>>,
}

impl Contact {
    pub(crate) fn new(identity: Identity, clock_offset_ms: i64, started_ms: i64, aof_enabled: bool) -> Self {
        Self {
            identity,
            clock_offset_ms,
            started_ms,
            aof_enabled,
            outage: Outage::default(),
            has_xnack: false,
            departed: false,
            key_prefix: None,
        }
    }

    pub(crate) fn after(self, outage: Outage) -> Self {
        Self { outage, ..self }
    }

    /// Sets the `redis_version` that the server reports.
    pub(crate) fn with_version(self, version: &str) -> Self {
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().unwrap_or(0));
        Self { has_xnack: (numbers.next(), numbers.next()) >= (Some(8), Some(8)), ..self }
    }

    pub(crate) fn with_key_prefix(self, key_prefix: Option<Arc<str>>) -> Self {
        Self { key_prefix, ..self }
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn set_departed(&mut self, departed: bool) {
        self.departed = departed;
    }

    pub(crate) fn mark_cloned(&mut self) {
        self.identity.mark_cloned();
    }

    /// Adopts a session's clock correction, so that later subscriptions start with it.
    pub(crate) fn set_clock_offset(&mut self, offset_ms: i64) {
        self.clock_offset_ms = offset_ms;
    }
}

/// One subscription's connection state on one broker.
#[derive(Debug)]
pub(crate) struct Session {
    contact: Contact,
    command_up: bool,
    read_up: bool,
    /// When the command connection last went down.
    down_since: Mono,
    /// A lost read connection, whose blocked read may still take messages on the server.
    stale_client: Option<Client>,
}

impl Session {
    /// A session with both connections down.
    pub(crate) fn new(contact: &Contact) -> Self {
        Self { contact: contact.clone(), command_up: false, read_up: false, down_since: Mono(0), stale_client: None }
    }

    pub(crate) fn on_ready(&mut self, contact: &Contact) {
        self.contact = contact.clone();
        if !core::mem::replace(&mut self.command_up, true) && self.down_since > Mono(0) {
            self.contact.outage = contact.outage.began(self.down_since);
        }
    }

    /// Until when the broker's last outage may explain why another consumer has been silent for `limit`.
    pub(crate) fn excuses_silence_until(&self, limit: Duration) -> Mono {
        self.contact.outage.excuses_until(limit)
    }

    pub(crate) fn on_unready(&mut self, now: Mono) {
        if core::mem::replace(&mut self.command_up, false) {
            self.down_since = now;
        }
    }

    pub(crate) fn on_read_ready(&mut self) {
        self.read_up = true;
    }

    pub(crate) fn on_read_lost(&mut self, client: Option<Client>) {
        self.read_up = false;
        self.set_stale_client(client);
    }

    /// The broker is gone, or has a different store now.
    pub(crate) fn on_detach(&mut self, now: Mono) {
        self.on_unready(now);
        self.read_up = false;
    }

    pub(crate) fn set_departed(&mut self, departed: bool) {
        self.contact.departed = departed;
    }

    /// Whether the broker has left the fleet but is still read.
    pub(crate) fn is_departed(&self) -> bool {
        self.contact.departed
    }

    pub(crate) fn mark_cloned(&mut self) {
        self.contact.mark_cloned();
    }

    /// Records a lost read connection. `None` keeps the one already recorded.
    pub(crate) fn set_stale_client(&mut self, client: Option<Client>) {
        self.stale_client = client.or(self.stale_client.take());
    }

    pub(crate) fn take_stale_client(&mut self) -> Option<Client> {
        self.stale_client.take()
    }

    /// Takes the lost read connection only if it belongs to the server process of `identity`.
    pub(crate) fn take_stale_client_of(&mut self, identity: &Identity) -> Option<Client> {
        self.stale_client.take_if(|client| client.is_of(identity.run_id()))
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.contact.identity
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        self.contact.identity.endpoint()
    }

    /// The text that precedes each key on the server. Commands get it later, so use it only to name a key to a person.
    pub(crate) fn key_prefix(&self) -> &str {
        self.contact.key_prefix.as_deref().unwrap_or_default()
    }

    pub(crate) fn is_namespaced(&self) -> bool {
        self.contact.key_prefix.is_some()
    }

    /// Whether the command connection is up.
    pub(crate) fn is_ready(&self) -> bool {
        self.command_up
    }

    /// Whether the subscription's read connection is up.
    pub(crate) fn is_read_ready(&self) -> bool {
        self.read_up
    }

    pub(crate) fn down_since(&self) -> Mono {
        self.down_since
    }

    pub(crate) fn started_ms(&self) -> i64 {
        self.contact.started_ms
    }

    /// Whether pending entries can lack an owner on this server.
    pub(crate) fn has_xnack(&self) -> bool {
        self.contact.has_xnack
    }

    pub(crate) fn aof_enabled(&self) -> bool {
        self.contact.aof_enabled
    }

    /// Whether the store, if found at another address, counts as moved there. A short outage is not enough: the other
    /// server may be a clone, and this one would come back with its own pending entries.
    pub(crate) fn has_moved(&self, now: Mono) -> bool {
        !self.command_up && (self.contact.departed || now.since(self.down_since) >= MOVED_AFTER)
    }

    /// Corrects the clock offset from a reply, if the reply carried the server's time.
    pub(crate) fn set_clock(&mut self, server_ms: Option<i64>, now: Mono) {
        if let Some(server_ms) = server_ms {
            self.contact.clock_offset_ms = server_ms.saturating_sub(millis(now));
        }
    }

    /// Server time minus local monotonic time.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        self.contact.clock_offset_ms
    }

    /// The server's time at the local instant `at`.
    pub(crate) fn server_ms(&self, at: Mono) -> i64 {
        self.contact.clock_offset_ms.saturating_add(millis(at))
    }
}

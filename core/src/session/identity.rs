//! Identifies the store and the server process behind a broker.
//!
//! A broker that was too full to get a store id, and reconnects with one, is the same store for topics and lists.
//! Broadcast subscribers start over there.

use alloc::sync::Arc;

use crate::config::Endpoint;
use crate::effect::is_same_process;

/// The store and the server process that answered at an endpoint.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    store_id: Arc<str>,
    run_id: Arc<str>,
    endpoint: Endpoint,
    /// Another live server was seen with this store id.
    cloned: bool,
}

/// Whether two identities refer to one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreMatch {
    /// The store ids or the run ids are equal.
    Same,
    /// The old store had an id, and the new server does not have that id.
    Different,
    /// An id is missing: a server without free memory cannot write its store id.
    Unknown,
}

impl Identity {
    /// Either id is empty if the server did not report it. The run id substitutes for a missing store id.
    pub(crate) fn new(store_id: Arc<str>, run_id: Arc<str>, endpoint: Endpoint) -> Self {
        let store_id = if store_id.is_empty() { run_id.clone() } else { store_id };
        Self { store_id, run_id, endpoint, cloned: false }
    }

    pub(crate) fn store_id(&self) -> &Arc<str> {
        &self.store_id
    }

    pub(crate) fn run_id(&self) -> &Arc<str> {
        &self.run_id
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Compares this identity with a later one of the same broker.
    pub(crate) fn compare(&self, new: &Self) -> StoreMatch {
        if self.same_store_id(new) || self.same_process(new) {
            StoreMatch::Same
        } else if !self.store_id.is_empty() && self.store_id != self.run_id && !new.store_id.is_empty() {
            StoreMatch::Different
        } else {
            StoreMatch::Unknown
        }
    }

    /// Whether two brokers reach one store, so that a message read from one can be acknowledged on the other. Clones
    /// diverge: they give equal entry ids to different messages.
    pub(crate) fn shares_store(&self, other: &Self) -> bool {
        self.same_process(other) || (self.same_store_id(other) && !self.cloned && !other.cloned)
    }

    pub(crate) fn is_cloned(&self) -> bool {
        self.cloned
    }

    pub(crate) fn mark_cloned(&mut self) {
        self.cloned = true;
    }

    /// The store id, or for a clone the run id, which distinguishes it from the other copies.
    pub(crate) fn copy_id(&self) -> &str {
        if self.cloned && !self.run_id.is_empty() { &self.run_id } else { &self.store_id }
    }

    fn same_process(&self, other: &Self) -> bool {
        is_same_process(&self.run_id, &other.run_id)
    }

    fn same_store_id(&self, other: &Self) -> bool {
        !self.store_id.is_empty() && self.store_id == other.store_id
    }

    /// Adopts the store id of a later observation of the same store.
    pub(crate) fn update_store_id(&mut self, new: &Self) {
        self.store_id = new.store_id.clone();
        self.cloned = new.cloned;
    }

    pub(crate) fn set_run_id(&mut self, run_id: Arc<str>) {
        self.run_id = run_id;
    }

    pub(crate) fn set_endpoint(&mut self, endpoint: Endpoint) {
        self.endpoint = endpoint;
    }
}

//! What the handshake with a replica reveals about its primary.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;

use crate::config::Endpoint;

/// A server that replicates another one, or a primary that another one has replaced. Neither can be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    /// Inherited from the primary. Empty until the primary's store id has been replicated.
    store_id: Arc<str>,
    /// The address at which the replica reaches its primary. Unknown without `INFO`.
    primary: Option<Endpoint>,
    is_connected: bool,
    /// The server is an old primary that has not been demoted yet. `primary` is its successor.
    is_replaced: bool,
}

impl Replica {
    /// The store id, which is empty before the first synchronisation.
    pub(crate) fn store(&self) -> &Arc<str> {
        &self.store_id
    }

    pub(crate) fn new(store_id: Arc<str>, primary: Option<Endpoint>, is_connected: bool) -> Self {
        Self { store_id, primary, is_connected, is_replaced: false }
    }

    pub(crate) fn replaced(store_id: Arc<str>, successor: Endpoint) -> Self {
        Self { store_id, primary: Some(successor), is_connected: false, is_replaced: true }
    }

    /// Whether the server at `address` with `store_id` is this replica's primary. Either value is enough: the replica
    /// may know its primary by another address, and it lacks the store id until it has synchronised.
    pub(crate) fn follows(&self, address: &Endpoint, store_id: &str) -> bool {
        self.primary.as_ref() == Some(address) || (!store_id.is_empty() && *self.store_id == *store_id)
    }

    /// The detail of the reason why the server is not ready.
    pub(crate) fn describe(&self) -> String {
        match &self.primary {
            Some(primary) if self.is_replaced => format!("the server is an old primary, replaced by {primary}"),
            Some(primary) if self.is_connected => {
                format!("the server is a replica, connected to its primary {primary}")
            }
            Some(primary) => format!("the server is a replica, disconnected from its primary {primary}"),
            None => "the server is a replica, not a primary".to_string(),
        }
    }
}

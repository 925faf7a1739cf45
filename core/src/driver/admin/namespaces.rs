//! Finds the namespaces inside the client's own key space, so that scans for list queues leave their keys alone.
//!
//! List queues can have any prefix: to a client without a namespace, the queue `mail` of the namespace `shop` looks like a
//! queue with the prefix `shop:imq`. Every client writes a store id in its namespace, which tells the two apart.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::Broker;
use crate::driver::client::Error;
use crate::key;

/// The namespaces on one broker, relative to the client's own.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespaces(BTreeSet<String>);

impl Namespaces {
    pub(super) async fn find(broker: &Broker) -> Result<Self, Error> {
        Ok(Self::of_stores(&broker.keys(&format!("*:{}", key::STORE), "string").await?))
    }

    /// The namespaces that have these store ids' keys.
    pub(super) fn of_stores(keys: &BTreeSet<String>) -> Self {
        Self(
            keys.iter()
                .filter_map(|store| store.strip_suffix(key::STORE)?.strip_suffix(':'))
                .map(String::from)
                .collect(),
        )
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Whether a key belongs to one of the namespaces. A queue prefix that the caller named takes precedence, unless the
    /// namespace is longer.
    pub(super) fn contain(&self, key: &str, prefixes: &[impl AsRef<str>]) -> bool {
        let mut longest_first = key.rmatch_indices(':').filter_map(|(at, _)| key.get(..at));
        let is_named = |start: &str| prefixes.iter().any(|prefix| prefix.as_ref() == start);
        longest_first.find(|start| is_named(start) || self.0.contains(*start)).is_some_and(|start| !is_named(start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_namespace_or_queue_prefix_owns_a_key() {
        let namespaces = Namespaces(["shop".into(), "jobs:prod".into()].into());
        assert!(namespaces.contain("shop:imq:mail", &["imq"]));
        assert!(!namespaces.contain("shopping:imq:mail", &["imq"]));
        assert!(!namespaces.contain("imq:shop:mail", &["imq"]));
        assert!(!namespaces.contain("shop:imq:mail", &["shop:imq"]));
        assert!(!namespaces.contain("shop:mail", &["shop"]));
        assert!(namespaces.contain("jobs:prod:imq:mail", &["jobs"]));
    }
}

//! The stores that a client reaches, and those that it has just lost. Discovery forgets a dead broker within seconds, but
//! its jobs may return.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use crate::config::Endpoint;
use crate::time::Mono;

/// How long a lost store is remembered. It covers a restart; the roster covers longer outages.
const MEMORY: Duration = Duration::from_secs(60);

/// The address of each store id, and since when it has been lost.
#[derive(Clone, Debug, Default)]
pub(super) struct Stores(BTreeMap<String, (Endpoint, Option<Mono>)>);

impl Stores {
    pub(super) fn update<'a>(&mut self, ready: impl Iterator<Item = (&'a str, Endpoint)>, now: Mono) {
        self.0.retain(|_, (_, since)| now < *since.get_or_insert(now) + MEMORY);
        self.0.extend(ready.map(|(store, address)| (store.into(), (address, None))));
    }

    /// Whether a ready broker has this store, or has taken its place with other data.
    pub(super) fn reaches(&self, store: &str, address: &Endpoint) -> bool {
        self.0.iter().any(|(id, (at, since))| since.is_none() && (id == store || at == address))
    }

    pub(super) fn lost(&self, now: Mono) -> impl Iterator<Item = (&str, &Endpoint)> {
        let recent = self.0.iter().filter(move |(_, (_, since))| since.is_some_and(|since| now < since + MEMORY));
        recent.map(|(store, (address, _))| (store.as_str(), address))
    }
}

//! The stores that a client reaches, and those that it has just lost. Discovery forgets a dead broker within seconds, but
//! its jobs may return.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::config::Endpoint;
use crate::time::Mono;

/// How long a lost store is remembered. It covers a restart; the roster covers longer outages.
const MEMORY: Duration = Duration::from_secs(60);
/// How long after a failover producers need to send again what it has lost.
const RESENDS: Duration = Duration::from_secs(1);

/// A store id, and the address of a server that has it. During a failover there are two.
type Server = (String, Endpoint);

#[derive(Clone, Debug, Default)]
pub(super) struct Stores {
    ready: Vec<Server>,
    lost: Vec<(Server, Mono)>,
    complete_at: Option<Mono>,
}

impl Stores {
    pub(super) fn update<'a>(&mut self, ready: impl Iterator<Item = (&'a str, Endpoint)>, now: Mono) {
        let ready: Vec<Server> = ready.map(|(store, address)| (store.into(), address)).collect();
        let before = core::mem::replace(&mut self.ready, ready);
        let gone: Vec<&Server> = before.iter().filter(|server| !self.ready.contains(server)).collect();
        let known = || before.iter().chain(self.lost.iter().map(|(server, _)| server));
        let has_returned = |new: &Server| !before.contains(new) && known().any(|(store, _)| *store == new.0);
        if self.ready.iter().any(|new| has_returned(new) || gone.iter().any(|(store, _)| *store == new.0)) {
            self.complete_at = Some(now + RESENDS);
        }
        self.lost.retain(|(server, since)| now < *since + MEMORY && !self.ready.contains(server));
        self.lost.extend(gone.into_iter().map(|server| (server.clone(), now)));
    }

    /// How much longer a store that has changed its server may lack confirmed messages.
    pub(super) fn incomplete_for(&self, now: Mono) -> Duration {
        self.complete_at.map_or(Duration::ZERO, |at| at.since(now))
    }

    /// Whether a ready broker has this store, or has taken its place with other data.
    pub(super) fn reaches(&self, store: &str, address: &Endpoint) -> bool {
        self.ready.iter().any(|(id, at)| id == store || at == address)
    }

    pub(super) fn lost(&self, now: Mono) -> impl Iterator<Item = (&str, &Endpoint)> {
        let recent = self.lost.iter().filter(move |(_, since)| now < *since + MEMORY);
        recent.map(|((store, address), _)| (store.as_str(), address))
    }
}

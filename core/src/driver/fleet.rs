//! The view of the fleet that the driver task shares with the handles.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use crate::announce::Guid;
use crate::config::Endpoint;
use crate::id::BrokerId;
use crate::output::Unready;
use crate::sync::{Arc, Mutex};
use crate::time::Mono;

#[cfg(all(test, loom))]
mod loom;
#[cfg(all(test, not(loom)))]
mod tests;

/// How long a lost store is remembered. It covers a restart; the roster covers longer outages.
const MEMORY: Duration = Duration::from_secs(60);
/// How long after a failover producers need to send again what it has lost.
const RESENDS: Duration = Duration::from_secs(1);

/// The state of one broker, as returned by [`Client::fleet`](super::Client::fleet).
#[derive(Clone, Debug)]
pub struct BrokerInfo {
    /// The id that messages and [`Client::command`](super::Client::command) use for this broker.
    pub id: BrokerId,
    /// The GUID in the broker's latest announcement, or `None` for a configured broker.
    pub guid: Option<Guid>,
    /// The broker's address.
    pub address: Endpoint,
    /// Whether the broker can receive messages.
    pub ready: bool,
    /// Why the broker is not ready, if known.
    pub unready: Option<Unready>,
    /// Whether the broker is leaving the fleet. Consumers read it until it is empty.
    pub leaving: bool,
    /// The number of announcements accepted from this broker.
    pub announcements: u64,
    /// When the broker joined the fleet, on the driver's monotonic clock.
    pub joined: Mono,
    /// Whether the broker was configured rather than discovered.
    pub is_static: bool,
}

/// The latest fleet snapshot, shared between the driver and the handles.
#[derive(Debug)]
pub(crate) struct FleetView {
    state: Mutex<FleetState>,
    pub(super) stores: Mutex<Stores>,
}

#[derive(Debug)]
struct FleetState {
    brokers: Arc<Vec<BrokerInfo>>,
    /// The wakers of waiting tasks, by [`Watch`] number.
    waiting: BTreeMap<u64, Waker>,
    last: u64,
    ended: bool,
}

impl FleetView {
    pub(super) fn new() -> Self {
        let state = FleetState { brokers: Arc::new(Vec::new()), waiting: BTreeMap::new(), last: 0, ended: false };
        Self { state: Mutex::new(state), stores: Mutex::new(Default::default()) }
    }

    /// The current snapshot. Snapshots are replaced, never modified.
    pub(crate) fn brokers(&self) -> Arc<Vec<BrokerInfo>> {
        Arc::clone(&self.state.lock().brokers)
    }

    /// Creates a handle for waiting until the fleet changes.
    pub(crate) fn watch(&self) -> Watch<'_> {
        let mut state = self.state.lock();
        state.last += 1;
        Watch { view: self, number: state.last }
    }

    pub(super) fn replace(&self, brokers: Vec<BrokerInfo>) {
        let brokers = Arc::new(brokers);
        let mut state = self.state.lock();
        let old = mem::replace(&mut state.brokers, brokers);
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        drop(old);
        waiting.into_values().for_each(Waker::wake);
    }

    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        waiting.into_values().for_each(Waker::wake);
    }
}

/// A wait for a fleet change. Dropping it removes its waker.
pub(crate) struct Watch<'a> {
    view: &'a FleetView,
    number: u64,
}

impl Watch<'_> {
    /// Returns `Ready(true)` once the fleet satisfies `wanted`, or `Ready(false)` if the driver stops first.
    pub(crate) fn poll_until(&mut self, cx: &mut Context<'_>, wanted: impl Fn(&[BrokerInfo]) -> bool) -> Poll<bool> {
        loop {
            let seen = self.view.brokers();
            // Called without the lock, because `wanted` may read the fleet itself or panic.
            if wanted(&seen) {
                return Poll::Ready(true);
            }
            let mut state = self.view.state.lock();
            if !Arc::ptr_eq(&state.brokers, &seen) {
                continue;
            }
            if state.ended {
                return Poll::Ready(false);
            }
            let replaced = state.waiting.insert(self.number, cx.waker().clone());
            drop(state);
            drop(replaced);
            return Poll::Pending;
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let removed = self.view.state.lock().waiting.remove(&self.number);
        drop(removed);
    }
}

/// A store id, and the address of a server that has it. During a failover there are two.
type Server = (String, Endpoint);

/// The stores that a client reaches, and those that it has just lost. Discovery forgets a dead broker within seconds, but
/// its jobs may return.
#[derive(Clone, Debug, Default)]
pub(super) struct Stores {
    ready: Vec<Server>,
    lost: Vec<(Server, Mono)>,
    complete_at: Option<Mono>,
}

impl Stores {
    pub(super) fn update<'a>(&mut self, ready: impl Iterator<Item = (&'a str, Endpoint)>, now: Mono) {
        let ready: Vec<Server> = ready.map(|(store, address)| (store.into(), address)).collect();
        let before = mem::replace(&mut self.ready, ready);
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

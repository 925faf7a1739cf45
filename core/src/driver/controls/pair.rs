//! The *record pair* of a name: the two brokers that hold its state, such as a limit's permits.
//!
//! They are the ready brokers with the highest rendezvous weights for the name. A grant needs both, and they are asked in
//! order. Two views of the fleet that differ by one broker share a record broker, which therefore sees every grant. For
//! [other views](super::views), a limit has further record brokers, and a tick is claimed on all.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use smallvec::SmallVec;

use super::script::Response;
use super::views::Views;
use crate::command::Command;
use crate::driver::message::Pair;
use crate::engine::Engine;
use crate::id::BrokerId;
use crate::mutant::Mutant;
use crate::name::{fnv1a, weigh};
pub(in crate::driver) use crate::session::DISCOVERY;
use crate::time::Mono;

/// How long a store that has become unavailable still counts as a record broker, while others are ready.
const MISSED: Duration = Duration::from_secs(15);

/// How many brokers that hold no records are remembered.
const OTHERS: usize = 64;

/// The brokers that can hold records.
#[derive(Default)]
pub(super) struct RecordBrokers {
    /// The hash of each store id, and its broker.
    stores: Vec<(u64, BrokerId)>,
    /// The last brokers outside `stores` that a job can be from: departed ones, and a store's old or second primary.
    others: VecDeque<(u64, BrokerId)>,
    /// The stores that were ready earlier, and until when they count.
    missing: BTreeMap<u64, Mono>,
    /// From when the client's view of the fleet is complete enough to choose a pair. `None` while brokers are connecting.
    known_at: Option<Mono>,
    /// Until when further brokers are expected, after an outage of all.
    returning_until: Mono,
    views: Views,
    omits_second: bool,
    ignores_views: bool,
}

impl RecordBrokers {
    pub(super) fn update(&mut self, engine: &Engine, now: Mono) {
        self.omits_second = engine.is_mutant(Mutant::OneRecordBroker);
        self.ignores_views = self.omits_second || engine.is_mutant(Mutant::OtherViewsIgnored);
        let ready = |leaving| engine.fleet().filter(move |broker| broker.ready && broker.leaving == leaving);
        // Processes stop reading a departed broker at different times, and new ones never learn of it.
        let brokers = ready(ready(false).next().is_none());
        self.missing.extend(self.stores.iter().map(|(store, _)| (*store, Mono::NEVER)));
        let before = core::mem::take(&mut self.stores);
        self.stores = brokers.map(|broker| (engine.store_hash(&broker), broker.id)).collect();
        // Two primaries of one store are one broker.
        self.stores.sort_unstable();
        self.stores.dedup_by_key(|(store, _)| *store);
        if self.stores != before {
            self.views.on_fleet_changed();
        }
        let all = ready(false).chain(ready(true)).map(|broker| (engine.store_hash(&broker), broker.id));
        for other in before.iter().copied().chain(all).filter(|of| !self.stores.contains(of)) {
            self.others.retain(|known| *known != other);
            self.others.push_front(other);
        }
        self.others.truncate(OTHERS);
        self.missing.retain(|store, until| now < *until && self.stores.iter().all(|(ready, _)| ready != store));
        for until in self.missing.values_mut() {
            *until = if self.stores.is_empty() { Mono::NEVER } else { (now + MISSED).min(*until) };
        }
        if before.is_empty() && !self.stores.is_empty() && !self.missing.is_empty() {
            self.returning_until = now + DISCOVERY;
        }
        if !self.is_known(now) {
            let is_connecting = engine.fleet().any(|of| !of.ready && !of.leaving && of.unready.is_none());
            let first_announced =
                engine.fleet().filter(|of| !of.is_static && of.announcements > 0).map(|of| of.joined).min();
            self.known_at = (!is_connecting && !self.stores.is_empty())
                .then(|| first_announced.map_or(now, |joined| joined + DISCOVERY));
        }
    }

    /// Whether a new client has heard and tried every broker. It stays true.
    pub(super) fn is_known(&self, now: Mono) -> bool {
        self.known_at.is_some_and(|at| at <= now)
    }

    pub(super) fn len(&self) -> usize {
        self.stores.len()
    }

    /// Whether a second broker may be about to become ready, as after a start or an outage.
    pub(super) fn expects_second(&self, now: Mono) -> bool {
        self.stores.len() < 2 && (!self.is_known(now) || now < self.returning_until)
    }

    /// The times at which a wait for brokers ends, including some that have passed.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        self.known_at.into_iter().chain([self.returning_until]).chain(self.views.deadlines())
    }

    /// Returns the calls that list this worker's view, if it `has_limits` and they are due.
    pub(super) fn survey(&mut self, has_limits: bool, now: Mono) -> Vec<(u64, BrokerId, Command)> {
        if !has_limits {
            self.views = Views::default();
        }
        if has_limits && self.is_known(now) { self.views.survey(&self.stores, now) } else { Vec::new() }
    }

    /// Returns whether a limit may have a new record broker.
    pub(super) fn on_surveyed(&mut self, store: u64, response: &Response, now: Mono) -> bool {
        self.views.on_response(store, response, now)
    }

    /// Whether this worker knows the record brokers of its limits.
    pub(super) fn may_grant(&self, now: Mono) -> bool {
        self.views.is_shared(now)
    }

    pub(super) fn pair(&self, name: &str) -> Pair {
        self.select(name, |_, _| false)
    }

    /// The pair, and a broker that this worker shares with each other view.
    pub(super) fn of_limit(&self, key: &str) -> Pair {
        self.select(key, |ranked, rank| self.views.needs(ranked, rank))
    }

    pub(super) fn all(&self, name: &str) -> Pair {
        self.select(name, |_, _| true)
    }

    /// The pair, and the further brokers that `is_wanted` selects by their rank. All views ask in the same order.
    fn select(&self, name: &str, is_wanted: impl Fn(&[(u64, BrokerId)], usize) -> bool) -> Pair {
        let (name, least) = (fnv1a(name.as_bytes()), if self.omits_second { 1 } else { 2 });
        let mut ranked: SmallVec<_, 8> = SmallVec::from(&self.stores[..]);
        ranked.sort_unstable_by_key(|(store, _)| Reverse(weigh(*store, name)));
        let ranks = (0..ranked.len()).filter(|at| *at < least || (!self.ignores_views && is_wanted(&ranked, *at)));
        ranks.map(|rank| ranked[rank].1).collect()
    }

    /// Whether the record brokers may grant something. They may not if both of the name's usual brokers have just gone
    /// missing: after an outage, brokers reconnect one by one, and the first may have no record.
    pub(super) fn has_record(&self, name: &str, now: Mono) -> bool {
        let hash = fnv1a(name.as_bytes());
        let best = self.stores.iter().map(|(store, _)| weigh(*store, hash)).max();
        self.missing.iter().filter(|(store, until)| now < **until && Some(weigh(**store, hash)) > best).count() < 2
    }

    /// The broker whose store follows that of `broker` in a ring of all ready ones.
    pub(super) fn next_to(&self, broker: BrokerId) -> Option<BrokerId> {
        let own = self.store_of(broker)?;
        let (store, next) = self.stores.iter().find(|(store, _)| *store > own).or(self.stores.first())?;
        (*store != own).then_some(*next)
    }

    /// `broker` if it is ready, or else the ready one that now has its store and gets its settlements.
    pub(super) fn with_store_of(&self, engine: &Engine, broker: BrokerId) -> Option<BrokerId> {
        let if_ready = |broker| engine.is_ready(broker).then_some(broker);
        if_ready(broker).or_else(|| {
            let own = self.store_of(broker)?;
            if_ready(self.stores.iter().find(|(store, _)| *store == own)?.1)
        })
    }

    /// The broker with the store of `broker`, or else any other.
    pub(super) fn or_other(&self, engine: &Engine, broker: BrokerId) -> Option<BrokerId> {
        self.with_store_of(engine, broker).or_else(|| Some(self.stores.first()?.1))
    }

    /// The store that `broker` has or had.
    pub(super) fn store_of(&self, broker: BrokerId) -> Option<u64> {
        self.stores.iter().chain(&self.others).find(|(_, of)| *of == broker).map(|(store, _)| *store)
    }
}

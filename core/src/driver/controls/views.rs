//! The *views* of the workers that use limits: the sets of brokers that they know.
//!
//! Views that differ by two brokers can select disjoint [pairs](super::pair). So each worker lists the name of its view on
//! all its brokers, and reads the other names there. The brokers that list a name are those that it shares with that view.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::script::{Response, word};
use crate::command::Command;
use crate::id::BrokerId;
use crate::key;
use crate::script::Lua;
use crate::time::Mono;

const PERIOD: Duration = Duration::from_secs(3);
/// A name outlives the permits of its last worker.
const LIFETIME: Duration = Duration::from_secs(18);
/// The time in which other workers learn of a new view, and record their permits on a broker of it.
const NOTICE: Duration = Duration::from_secs(4);
/// The name that the script lists for workers of an older release.
const UNKNOWN: &str = "unknown";

#[derive(Default)]
pub(super) struct Views {
    /// The stores that list each name. A name is `BROKERS HASH`.
    listed: BTreeMap<String, BTreeSet<u64>>,
    /// The stores whose replies are due.
    awaited: BTreeSet<u64>,
    survey_at: Mono,
    /// From when this worker shares a record broker with every other. `None` until all brokers have replied once.
    shared_at: Option<Mono>,
}

impl Views {
    pub(super) fn on_fleet_changed(&mut self) {
        self.survey_at = Mono(0);
    }

    /// Returns the calls that are due, each with its store.
    pub(super) fn survey(&mut self, stores: &[(u64, BrokerId)], now: Mono) -> Vec<(u64, BrokerId, Command)> {
        if now < self.survey_at {
            return Vec::new();
        }
        self.survey_at = now + PERIOD;
        self.retain(|_, store| stores.iter().any(|(ready, _)| *ready == store));
        let name = format!("{} {:x}", stores.len(), stores.iter().fold(0, |hash, (store, _)| hash ^ store));
        let call =
            || Lua::Views.call(&[key::VIEWS.into(), key::CONTROLS.into()], [word(&name), word(LIFETIME.as_millis())]);
        let due = stores.iter().filter(|(store, _)| self.awaited.insert(*store));
        due.map(|(store, broker)| (*store, *broker, call())).collect()
    }

    /// Returns whether the store lists a new name.
    pub(super) fn on_response(&mut self, store: u64, response: &Response, now: Mono) -> bool {
        if !self.awaited.remove(&store) {
            return false;
        }
        let mut is_new = false;
        if let Some(names) = response.result.as_ref().ok().and_then(|reply| reply.view().items()) {
            let names: Vec<&str> = names.filter_map(|name| name.as_str()).collect();
            self.retain(|name, of| of != store || names.contains(&name));
            names.into_iter().for_each(|name| is_new |= self.listed.entry(name.into()).or_default().insert(store));
        }
        if self.awaited.is_empty() && self.shared_at.is_none() {
            // If this worker lacks at most one broker of a view, it has one of each pair of that view.
            let size = |name: &str| name.split(' ').next()?.parse::<usize>().ok();
            let knows_pairs = self.listed.iter().all(|(name, stores)| size(name) <= Some(stores.len() + 1));
            self.shared_at = Some(if knows_pairs { now } else { now + NOTICE });
        }
        is_new
    }

    fn retain(&mut self, keeps: impl Fn(&str, u64) -> bool) {
        self.listed.retain(|name, stores| {
            stores.retain(|store| keeps(name, *store));
            !stores.is_empty()
        });
    }

    pub(super) fn is_shared(&self, now: Mono) -> bool {
        self.shared_at.is_some_and(|at| at <= now)
    }

    /// Whether the store at `rank` of `ranked` is the first that this worker shares with some view.
    pub(super) fn needs(&self, ranked: &[(u64, BrokerId)], rank: usize) -> bool {
        let first = |stores: &BTreeSet<u64>| ranked.iter().position(|(store, _)| stores.contains(store));
        self.listed.iter().any(|(name, stores)| name == UNKNOWN || first(stores) == Some(rank))
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        self.shared_at.into_iter().chain([self.survey_at])
    }
}

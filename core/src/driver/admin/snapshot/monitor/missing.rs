//! Compares the brokers that a monitor knows with the roster.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::driver::admin::RosterEntry;
use crate::driver::admin::roster::{Roster, RosterState, UNCOUNTED, WITHOUT_DATA};
use crate::driver::admin::snapshot::model::{BrokerSnapshot, BrokerState};
use crate::driver::client::BrokerInfo;
use crate::key::DRAINED_MS;

/// A reading and a roster entry are timed by different hosts.
const SKEW_MS: u64 = 2_000;

/// The roster at one time.
pub(super) struct Members<'a> {
    pub(super) roster: Roster,
    pub(super) fleet: &'a [BrokerInfo],
    /// A fixed list may name only some brokers on purpose.
    pub(super) is_discovered: bool,
    pub(super) now_ms: u64,
}

impl Members<'_> {
    /// Whether a broker has left in order since it was last read.
    pub(super) fn has_left(&self, broker: &BrokerSnapshot) -> bool {
        self.entry_of(broker).is_some_and(|entry| {
            !entry.is_expected(self.now_ms) && (!entry.state.has_departed() || is_after_reading(entry, broker))
        })
    }

    pub(super) fn lists(&self, broker: &BrokerSnapshot) -> bool {
        self.entry_of(broker).is_some_and(|entry| !entry.state.has_departed() && entry.address == broker.address)
    }

    /// Whether a drain has emptied a broker lately, and since it was last read.
    pub(super) fn is_retired(&self, broker: &BrokerSnapshot) -> bool {
        self.entry_of(broker).is_some_and(|entry| {
            let is_recent = self.now_ms.saturating_sub(entry.counted_ms) < DRAINED_MS;
            let is_current = broker.counts.unprocessed == 0 || is_after_reading(entry, broker);
            entry.state == RosterState::Drained && is_recent && is_current
        })
    }

    /// Gives an unavailable broker that was never read the figures of its entry.
    pub(super) fn fill_in(&self, broker: &mut BrokerSnapshot) {
        let is_current = |it: &&RosterEntry| !it.state.has_departed() && it.contents != UNCOUNTED;
        if let Some(entry) = self.entry_of(broker).filter(is_current).filter(|_| broker.read_ms.is_none()) {
            (broker.read_ms, broker.counts.unprocessed) = (Some(entry.counted_ms), entry.unprocessed);
        }
    }

    /// The members that are not among the `known` brokers.
    pub(super) fn missing<'a>(&'a self, known: &'a [BrokerSnapshot]) -> impl Iterator<Item = BrokerSnapshot> + 'a {
        self.roster.entries().filter(|entry| entry.is_expected(self.now_ms)).filter_map(move |entry| {
            if known.iter().any(|broker| broker.store_id.as_ref() == Some(&entry.store_id)) {
                return None;
            }
            let cause = match known.iter().find(|broker| broker.address == entry.address) {
                Some(other) if other.store_id.is_none() || entry.unprocessed == 0 => return None,
                Some(_) => WITHOUT_DATA,
                None if !self.is_discovered => return None,
                // It has joined during the snapshot.
                None if self.fleet.iter().any(|info| info.address == entry.address && !info.leaving) => return None,
                None => "it is in the roster, but is not announced",
            };
            Some(vanished(entry, cause))
        })
    }

    /// The members that may hold messages, but that a fixed list leaves out.
    pub(super) fn unlisted(&self, known: &[BrokerSnapshot]) -> Vec<RosterEntry> {
        let is_known = |entry: &RosterEntry| {
            known.iter().any(|it| it.address == entry.address || it.store_id.as_ref() == Some(&entry.store_id))
        };
        let members = self.roster.entries().filter(|entry| !self.is_discovered && entry.is_expected(self.now_ms));
        members.filter(|it| (it.unprocessed > 0 || it.contents == UNCOUNTED) && !is_known(it)).cloned().collect()
    }

    fn entry_of(&self, broker: &BrokerSnapshot) -> Option<&RosterEntry> {
        let at_address = self.roster.entries().filter(|entry| entry.address == broker.address);
        match &broker.store_id {
            Some(store_id) => self.roster.get(store_id),
            None => at_address.max_by_key(|entry| (!entry.state.has_departed(), entry.counted_ms)),
        }
    }
}

fn is_after_reading(entry: &RosterEntry, broker: &BrokerSnapshot) -> bool {
    broker.read_ms.is_none_or(|read_ms| entry.counted_ms.saturating_add(SKEW_MS) >= read_ms)
}

fn vanished(entry: &RosterEntry, cause: &str) -> BrokerSnapshot {
    let held = if entry.contents.is_empty() { String::new() } else { format!("; it held {}", entry.contents) };
    let mut broker = BrokerSnapshot::at(entry.address.clone());
    (broker.state, broker.cause) = (BrokerState::Vanished, Some(format!("{cause}{held}")));
    broker.is_in_roster = true;
    (broker.store_id, broker.read_ms) = (Some(entry.store_id.clone()), Some(entry.counted_ms));
    (broker.counts.length, broker.counts.unprocessed) = (entry.unprocessed, entry.unprocessed);
    broker
}

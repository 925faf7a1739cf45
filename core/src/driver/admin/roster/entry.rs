//! [`RosterEntry`], its stored form, and how the copies of several brokers are merged.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use crate::config::Endpoint;
use crate::driver::admin::parse;
use crate::reply::Reply;

/// The most entries of departed brokers that are kept. They overrule the old entries on a broker that returns.
const MAX_DEPARTED: usize = 200;
const MAX_CONTENTS_CHARS: usize = 300;

/// One broker in the fleet's [roster](crate::driver::Admin::roster).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RosterEntry {
    /// The id of the broker's data. It survives a failover and a change of address.
    pub store_id: String,
    /// The broker's last address.
    pub address: Endpoint,
    /// When the messages were counted, in Unix milliseconds. The entry with the latest time replaces the others.
    pub counted_ms: u64,
    /// The messages that would be lost with the broker.
    pub unprocessed: u64,
    /// A summary of those messages, such as `100 in orders`. Treat it as untrusted text.
    pub contents: String,
    /// The time between the broker's announcements, or zero after its announcer has stopped.
    pub interval: Duration,
    /// Whether the broker belongs to the fleet.
    pub state: RosterState,
}

/// The state of a [`RosterEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RosterState {
    /// The broker should be announced.
    Member,
    /// The broker is draining before it stops, and need not be announced.
    #[non_exhaustive]
    Stopping {
        /// The end of the drain in Unix milliseconds. After it, the broker counts as a member again.
        until_ms: u64,
    },
    /// A drain has emptied the broker.
    Drained,
    /// The broker stopped without messages, or an operator removed it.
    Left,
}

impl RosterState {
    /// [`Stopping`](Self::Stopping) until this time, in Unix milliseconds.
    #[must_use]
    pub fn stopping_until(until_ms: u64) -> Self {
        Self::Stopping { until_ms }
    }

    pub(in crate::driver::admin) fn has_departed(self) -> bool {
        matches!(self, Self::Drained | Self::Left)
    }
}

impl RosterEntry {
    /// A member without messages, which is announced once a second.
    #[must_use]
    pub fn new(store_id: impl Into<String>, address: Endpoint, counted_ms: u64) -> Self {
        let (interval, state) = (Duration::from_secs(1), RosterState::Member);
        Self {
            store_id: store_id.into(),
            address,
            counted_ms,
            unprocessed: 0,
            contents: String::new(),
            interval,
            state,
        }
    }

    /// Whether the broker should be announced at `now_ms`.
    pub(in crate::driver::admin) fn is_expected(&self, now_ms: u64) -> bool {
        match self.state {
            RosterState::Member => true,
            RosterState::Stopping { until_ms } => until_ms < now_ms,
            RosterState::Drained | RosterState::Left => false,
        }
    }

    /// The entry that replaces this one when the broker departs, even if the clocks of their writers differ.
    pub(super) fn departed(&self, state: RosterState, now_ms: u64) -> Self {
        let counted_ms = now_ms.max(self.counted_ms.saturating_add(1));
        Self { state, ..Self::new(self.store_id.clone(), self.address.clone(), counted_ms) }
    }

    pub(super) fn encode(&self) -> String {
        let state = match self.state {
            RosterState::Member => "member".into(),
            RosterState::Stopping { until_ms } => format!("stopping:{until_ms}"),
            RosterState::Drained => "drained".into(),
            RosterState::Left => "left".to_string(),
        };
        let Self { counted_ms, address, unprocessed, .. } = self;
        let contents: String = self.contents.chars().take(MAX_CONTENTS_CHARS).collect();
        format!("{counted_ms} {state} {address} {} {unprocessed} {contents}", self.interval.as_millis())
    }

    fn decode(store_id: &str, text: &str) -> Option<Self> {
        let mut words = text.splitn(6, ' ');
        let counted_ms = words.next()?.parse().ok()?;
        let state = match words.next()? {
            "member" => RosterState::Member,
            "drained" => RosterState::Drained,
            "left" => RosterState::Left,
            other => RosterState::stopping_until(other.strip_prefix("stopping:")?.parse().ok()?),
        };
        let address = words.next()?.parse().ok()?;
        let (interval, unprocessed) = (Duration::from_millis(words.next()?.parse().ok()?), words.next()?.parse().ok()?);
        let contents = words.next().unwrap_or_default().chars().take(MAX_CONTENTS_CHARS).collect();
        Some(Self { store_id: store_id.into(), address, counted_ms, unprocessed, contents, interval, state })
    }
}

/// The entries by store id, including those of departed brokers.
#[derive(Clone, Debug, Default)]
pub(in crate::driver::admin) struct Roster(BTreeMap<String, RosterEntry>);

impl Roster {
    /// Skips the entries that it cannot read.
    pub(in crate::driver::admin) fn parse(reply: &Reply) -> Option<Self> {
        Some(parse::pairs(reply)?.into_iter().filter_map(|(store, text)| RosterEntry::decode(store, text)).collect())
    }

    pub(in crate::driver::admin) fn get(&self, store_id: &str) -> Option<&RosterEntry> {
        self.0.get(store_id)
    }

    pub(in crate::driver::admin) fn entries(&self) -> impl Iterator<Item = &RosterEntry> {
        self.0.values()
    }

    fn insert(&mut self, entry: RosterEntry) {
        if self.get(&entry.store_id).is_none_or(|known| known.counted_ms <= entry.counted_ms) {
            self.0.insert(entry.store_id.clone(), entry);
        }
    }

    /// The arguments of `roster.lua` that turn `copy` into this roster, without the oldest departures.
    pub(super) fn changes_for(&self, copy: &Self) -> Vec<[String; 2]> {
        let mut entries: Vec<&RosterEntry> = self.entries().collect();
        entries.sort_by_key(|entry| core::cmp::Reverse(entry.counted_ms));
        let mut departed = 0;
        let change = |entry: &RosterEntry| {
            departed += usize::from(entry.state.has_departed());
            let stored = copy.get(&entry.store_id);
            let text = if entry.state.has_departed() && departed > MAX_DEPARTED {
                stored.map(|_| entry.counted_ms.to_string())
            } else {
                (stored != Some(entry)).then(|| entry.encode())
            };
            Some([entry.store_id.clone(), text?])
        };
        entries.into_iter().filter_map(change).collect()
    }
}

impl FromIterator<RosterEntry> for Roster {
    fn from_iter<I: IntoIterator<Item = RosterEntry>>(entries: I) -> Self {
        let mut roster = Self::default();
        entries.into_iter().for_each(|entry| roster.insert(entry));
        roster
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(store: u64, counted_ms: u64, state: RosterState) -> RosterEntry {
        RosterEntry { state, ..RosterEntry::new(store.to_string(), "[::1]:6379".parse().unwrap(), counted_ms) }
    }

    #[test]
    fn entries_survive_storage_and_unreadable_ones_are_skipped() {
        for state in [RosterState::Member, RosterState::stopping_until(9), RosterState::Drained, RosterState::Left] {
            let entry = RosterEntry { unprocessed: 3, contents: "2 in a b, 1 in c".into(), ..entry(1, 5, state) };
            assert_eq!(RosterEntry::decode("1", &entry.encode()), Some(entry));
        }
        for text in ["", "5", "5 asleep 10.0.0.1:1 1000 0 ", "5 member 10.0.0.1:1 1000 -1 "] {
            assert_eq!(RosterEntry::decode("1", text), None, "{text}");
        }
    }

    #[test]
    fn a_departure_overrules_an_entry_from_a_clock_that_was_ahead() {
        let member = entry(1, 9_000, RosterState::Member);
        let merged: Roster = [member.departed(RosterState::Left, 1_000), member].into_iter().collect();
        assert_eq!(merged.get("1").unwrap().state, RosterState::Left);
    }

    #[test]
    fn only_the_oldest_departures_are_deleted() {
        let departures = (1..=202).map(|n| entry(n, n, RosterState::Left));
        let roster: Roster = departures.chain([entry(0, 0, RosterState::Member)]).collect();
        assert_eq!(roster.changes_for(&roster), [["2", "2"], ["1", "1"]]);
        assert_eq!(roster.changes_for(&Roster::default()).len(), 201);
    }
}

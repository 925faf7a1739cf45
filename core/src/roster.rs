//! The roster as a source of membership: what one process has accepted from the copies that it has read.
//!
//! Each broker stores a copy of the roster, a hash with two kinds of entries. A [`Listing`] says whether an address belongs
//! to the fleet. A *count* says what a store holds (`driver/admin/roster`). An announcer without bootstrap addresses writes
//! only counts, so an address without a listing takes its state from them.
//!
//! The listing with the greatest version wins, and a missing entry means nothing. Copies can therefore be merged in any
//! order, and a wiped or stale one removes no broker.

mod copy;
mod listing;
mod origin;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use self::copy::Count;
pub(crate) use self::copy::{RosterCopy, Server};
pub(crate) use self::listing::{Listing, State};
pub(crate) use self::origin::OwnEntry;
use crate::announce::Keys;
use crate::command::Command;
use crate::config::{Endpoint, Network};
use crate::text::unquoted;

pub(crate) const DEFAULT_NAME: &str = "imq-broker";
/// The most listings of brokers that have not departed.
pub(crate) const MAX_MEMBERS: usize = 1_024;
/// The most listings of departed brokers. They overrule the listings in a stale copy.
const MAX_DEPARTED: usize = 64;
/// The most addresses that are known only from counts.
const MAX_COUNTED: usize = 256;
/// A change by a broker's owner raises the version by at least this much, and an observer's by 1. The owner therefore
/// overrules the observations that it has not seen yet.
const OWNER_STEP: u64 = 100;
/// A count that is this much newer than a departure comes from a later announcer, which writes no listing.
const SUCCESSOR_MS: u64 = 2_000;
/// An announcer's first count can arrive this much sooner than its listing.
const LISTING_LAG_MS: u64 = 2_000;

/// Which entries a process accepts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    /// The fleet's name. `None` accepts any.
    pub(crate) name: Option<String>,
    /// The allowed networks. An empty list allows every address and host name.
    pub(crate) allow: Vec<Network>,
    /// The addresses that the user has given, which are allowed anyway.
    pub(crate) given: Vec<Endpoint>,
    pub(crate) keys: Option<Keys>,
}

/// Why an entry is not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    Malformed,
    OtherName,
    NotAllowed,
    Unsigned,
    BadSignature,
    Full,
}

/// The number of entries that were refused for each reason, and the address or field of the first.
pub(crate) type Refusals = BTreeMap<Refusal, (usize, String)>;

/// The newest accepted entry of each address.
#[derive(Debug)]
pub(crate) struct Membership {
    rules: Rules,
    listings: BTreeMap<Endpoint, Listing>,
    counts: BTreeMap<Endpoint, Count>,
}

impl Membership {
    pub(crate) fn new(rules: Rules) -> Self {
        Self { rules, listings: BTreeMap::new(), counts: BTreeMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listings.is_empty() && self.counts.is_empty()
    }

    pub(crate) fn listing(&self, address: &Endpoint) -> Option<&Listing> {
        self.listings.get(address)
    }

    pub(crate) fn listings(&self) -> impl Iterator<Item = &Listing> {
        self.listings.values()
    }

    /// Every address that has a state. One may occur twice.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &Endpoint> {
        self.listings.keys().chain(self.counts.keys())
    }

    pub(crate) fn state(&self, address: &Endpoint) -> Option<State> {
        // A count is kept only while it is newer than the listing.
        let (count, listed) = (self.counts.get(address), self.listings.get(address).map(Listing::state));
        if count.is_some_and(|count| count.is_member) { Some(State::Up) } else { listed.or(count.map(|_| State::Left)) }
    }

    /// Whether some member is known only from its count.
    pub(crate) fn relies_on_counts(&self) -> bool {
        self.counts.values().any(|count| count.is_member)
    }

    /// Accepts the entries of `copy` that are newer than the known ones.
    pub(crate) fn merge(&mut self, copy: &RosterCopy, now_ms: u64) -> Refusals {
        let mut refusals = Refusals::new();
        let mut refuse = |why, entry: &dyn core::fmt::Display| {
            refusals.entry(why).or_insert_with(|| (0, alloc::format!("{entry}"))).0 += 1;
        };
        copy.malformed().for_each(|field| refuse(Refusal::Malformed, &field));
        let mut members = self.members();
        // If the copy exceeds a limit, the likeliest members come first.
        let is_likely = |at| self.rules.given.contains(at) || (copy.has_count(at) && copy.version_of(at).is_some());
        let (mut listings, mut counts) = (Vec::from_iter(copy.listings()), Vec::from_iter(copy.counts()));
        listings.sort_by_cached_key(|listing| Reverse((is_likely(listing.address()), listing.version())));
        counts.sort_by_cached_key(|(address, count)| Reverse((is_likely(address), count.ms)));
        for listing in listings {
            match self.accept(listing, &mut members) {
                Err(why) if !listing.state().has_departed() => refuse(why, listing.address()),
                _ => {}
            }
        }
        for (address, count) in counts {
            match self.accept_count(address, count, copy) {
                Err(Refusal::Unsigned) if now_ms.abs_diff(count.ms) < LISTING_LAG_MS && copy.has_listings() => {}
                Err(why) if count.is_member => refuse(why, address),
                _ => {}
            }
        }
        self.prune();
        refusals
    }

    /// Changes a listing as the broker's announcer or operator. `store` is the store id if an announcer owns the listing.
    /// The version exceeds `after`, which should be at least the time in Unix milliseconds.
    pub(crate) fn set(&mut self, address: &Endpoint, state: State, store: Option<&str>, after: u64) {
        let known = self.listings.get(address);
        let version = known.map_or(0, Listing::version).max(after).saturating_add(OWNER_STEP);
        let name = self.rules.name.as_deref().map(unquoted).or(known.map(Listing::name)).unwrap_or(DEFAULT_NAME);
        self.insert(Listing::new(address.clone(), name, version, state, store).signed(self.rules.keys.as_ref()));
    }

    /// Changes the state of another's listing, to at least the version `least`. Returns `false` if this process lacks the
    /// key for that.
    pub(crate) fn amend(&mut self, address: &Endpoint, state: State, least: u64) -> bool {
        let keys = self.rules.keys.as_ref();
        let may_sign = |known: &&Listing| keys.map_or(!known.is_signed(), |keys| known.signers(keys) > 0);
        let amended = self.listings.get(address).filter(may_sign).map(|known| known.amended(state, least).signed(keys));
        amended.map(|listing| self.insert(listing)).is_some()
    }

    /// Replaces the keys. Known brokers stay, whichever key has signed them.
    pub(crate) fn set_keys(&mut self, keys: Keys) {
        self.listings.values_mut().for_each(|listing| listing.add_signers(&keys));
        self.rules.keys = Some(keys);
    }

    /// Drops the entries whose address is not `wanted`.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&Endpoint) -> bool) {
        self.listings.retain(|address, _| wanted(address));
        self.counts.retain(|address, _| wanted(address));
    }

    /// The command that brings a merged `copy` at `key` up to date, if it is not.
    pub(crate) fn repair(&self, key: &str, copy: &RosterCopy, server: Server) -> Option<Command> {
        let departed = || copy.listings().filter(|listing| listing.state().has_departed());
        let is_pruned = |it: &&Listing| !self.listings.contains_key(it.address()) && self.check(it).is_ok();
        let surplus = departed().count().saturating_sub(MAX_DEPARTED);
        // Processes with different rules keep different departures, and must not undo each other's repairs.
        let oldest = departed().map(Listing::version).min().filter(|_| departed().count() >= MAX_DEPARTED);
        let is_news = |listing: &&Listing| match copy.stored(listing) {
            Some(stored) => stored < *listing,
            None => Some(listing.version()) > oldest || !listing.state().has_departed(),
        };
        let news = self.listings.values().filter(is_news).filter(|listing| self.check(listing).is_ok());
        let mut obsolete: Vec<&Listing> = departed().collect();
        obsolete.sort();
        copy.update(key, news, obsolete.into_iter().take(surplus).filter(is_pruned), server)
    }

    /// The number of listings of brokers that have not departed.
    pub(crate) fn members(&self) -> usize {
        self.listings.values().filter(|listing| !listing.state().has_departed()).count()
    }

    fn accept(&mut self, listing: &Listing, members: &mut usize) -> Result<(), Refusal> {
        let known = self.listings.get(listing.address());
        if known.is_some_and(|known| known >= listing) {
            return Ok(());
        }
        self.check(listing)?;
        let weight = |listing: &Listing| usize::from(!listing.state().has_departed());
        let after = *members + weight(listing) - known.map_or(0, weight);
        if after > MAX_MEMBERS.max(*members) {
            return Err(Refusal::Full);
        }
        *members = after;
        let mut listing = listing.clone();
        self.rules.keys.iter().for_each(|keys| listing.add_signers(keys));
        self.insert(listing);
        Ok(())
    }

    fn accept_count(&mut self, address: &Endpoint, count: Count, copy: &RosterCopy) -> Result<(), Refusal> {
        // A count names no fleet, so it must not bring in an address whose listing was refused.
        let is_overruled = self.listings.get(address).map_or(copy.version_of(address).is_some(), |listing| {
            let is_older = count.is_stopping || count.ms <= listing.version().saturating_add(SUCCESSOR_MS);
            is_older || !listing.state().has_departed()
        });
        if is_overruled {
            if !self.listings.contains_key(address) {
                self.counts.remove(address);
            }
            return Ok(());
        }
        self.check_address(address)?;
        if self.rules.keys.is_some() {
            return Err(Refusal::Unsigned);
        }
        if self.counts.len() >= MAX_COUNTED && !self.counts.contains_key(address) {
            let oldest = self.counts.iter().filter(|(_, it)| !it.is_member).min_by_key(|(_, it)| it.ms);
            self.counts.remove(&oldest.ok_or(Refusal::Full)?.0.clone());
        }
        let known = self.counts.entry(address.clone()).or_insert(count);
        *known = count.max(*known);
        Ok(())
    }

    /// Why the current rules refuse `listing`.
    pub(crate) fn check(&self, listing: &Listing) -> Result<(), Refusal> {
        if self.rules.name.as_deref().is_some_and(|name| unquoted(name) != listing.name()) {
            return Err(Refusal::OtherName);
        }
        self.check_address(listing.address())?;
        match &self.rules.keys {
            Some(_) if !listing.is_signed() => Err(Refusal::Unsigned),
            Some(keys) if listing.signers(keys) == 0 => Err(Refusal::BadSignature),
            _ => Ok(()),
        }
    }

    /// A host name could resolve to any address, so it is in no allowed network.
    fn check_address(&self, address: &Endpoint) -> Result<(), Refusal> {
        let Rules { allow, given, .. } = &self.rules;
        let is_inside = matches!(address, Endpoint::Ip(at) if allow.iter().any(|network| network.contains(at.ip())));
        let is_known = given.contains(address) || self.listings.contains_key(address);
        if allow.is_empty() || is_inside || is_known { Ok(()) } else { Err(Refusal::NotAllowed) }
    }

    fn insert(&mut self, listing: Listing) {
        self.counts.remove(listing.address());
        self.listings.insert(listing.address().clone(), listing);
    }

    /// Drops the oldest departures.
    fn prune(&mut self) {
        let departed = self.listings.values().filter(|listing| listing.state().has_departed());
        let mut departed: Vec<_> = departed.map(|listing| (listing.version(), listing.address().clone())).collect();
        departed.sort();
        for (_, address) in departed.iter().rev().skip(MAX_DEPARTED) {
            self.listings.remove(address);
        }
    }
}

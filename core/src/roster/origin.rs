//! Whose a copy of the roster is: that of the expected broker, of another fleet's, or of the server that a snapshot came from.
//!
//! A fleet has no id. One would be copied with every snapshot, and brokers that start together could not agree on it.

use alloc::vec::Vec;

use super::{Listing, Membership, Refusal, RosterCopy, State};
use crate::config::Endpoint;
use crate::name::fnv1a;

/// What a server's copy says about the server's own address, compared with the known entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnEntry {
    Same,
    /// It has another store id, or an operator has written it later.
    Other,
    /// It has another fleet's name or signature.
    Foreign,
    Absent,
}

impl RosterCopy {
    /// Whether this copy was written for a member at another address. `addresses` lead to the server that holds it now, and
    /// `store` is that server's store id. An announcer passes its fleet's `name`.
    ///
    /// An unlisted replica, and a member under an unlisted address, look the same as a restored snapshot.
    pub(crate) fn is_inherited(&self, addresses: &[Endpoint], store: Option<&str>, name: Option<&str>) -> bool {
        let is_here = |listing: &&Listing| addresses.contains(listing.address());
        // An operator's listing has no store id, and is true of any store.
        let listings = self.listings().filter(|it| it.store().map_or(is_here(it), |listed| Some(listed) == store));
        let listings = listings.filter(|it| is_here(it) || it.state() != State::Replica);
        let counts = self.stored_counts().iter().filter(|it| Some(it.store.as_str()) == store);
        // The store is where a live entry has it. If it has departed everywhere, any of its addresses will do.
        let best = listings
            .map(|it| (!it.state().has_departed(), is_here(&it)))
            .chain(counts.map(|it| (it.is_live, addresses.contains(&it.address))))
            .max();
        match best {
            Some((_, is_here)) => !is_here,
            // The store id is unknown, new, or that of another namespace.
            None => {
                self.is_listed() && !self.listings().filter(is_here).any(|it| name.is_none_or(|name| name == it.name()))
            }
        }
    }

    /// The addresses at which this copy expects the store.
    pub(crate) fn addresses_of<'a>(&'a self, store: &'a str) -> impl Iterator<Item = &'a Endpoint> {
        let counts = self.stored_counts().iter().filter(move |it| it.store == store).map(|it| &it.address);
        self.listings().filter(move |it| it.store() == Some(store)).map(Listing::address).chain(counts)
    }
}

impl Membership {
    /// Compares the server at `address`, which has `copy` and the store id `store`, with its known entry, if there is one.
    pub(crate) fn own_entry(&self, address: &Endpoint, copy: &RosterCopy, store: Option<&str>) -> Option<OwnEntry> {
        self.state(address)?;
        let listings = || copy.listings().filter(|it| it.address() == address);
        let is_foreign = |it: &Listing| {
            matches!(self.check(it), Err(Refusal::OtherName | Refusal::Unsigned | Refusal::BadSignature))
        };
        Some(if self.agrees(address, copy) {
            if self.has_moved(address, copy, store) { OwnEntry::Absent } else { OwnEntry::Same }
        } else if listings().any(|it| is_foreign(it) && !it.state().has_departed()) {
            OwnEntry::Foreign
        } else if listings().any(|it| !is_foreign(it)) || (self.counts.contains_key(address) && copy.has_count(address))
        {
            OwnEntry::Other
        } else {
            OwnEntry::Absent
        })
    }

    /// Whether `value`, from [`RosterCopy::read_entry`], is enough to show [`OwnEntry::Same`].
    pub(crate) fn is_confirmed_by(&self, address: &Endpoint, value: &str, store: Option<&str>) -> bool {
        let is_same = |known: &Listing| Listing::decode(&known.field(), value).is_some_and(|it| is_same(known, &it));
        let known = self.listing(address).filter(|_| !self.counts.contains_key(address));
        known.is_some_and(|known| is_same(known) && known.store().is_none_or(|listed| Some(listed) == store))
    }

    /// Whether `copy` has a live member in common with this fleet.
    pub(crate) fn overlaps(&self, copy: &RosterCopy) -> bool {
        // Two fleets can have operators' listings for one address, but not with the same version.
        let is_shared = |address: &Endpoint| {
            self.listing(address).is_none_or(|known| known.store().is_some() || copy.stored(known) == Some(known))
        };
        self.live().any(|address| self.agrees(address, copy) && is_shared(address))
    }

    /// The addresses that would be live after a merge of only `copy`.
    pub(crate) fn live_in(&self, copy: &RosterCopy) -> Vec<Endpoint> {
        let mut alone = Self::new(self.rules.clone());
        alone.merge(copy, 0);
        alone.live().cloned().collect()
    }

    fn live(&self) -> impl Iterator<Item = &Endpoint> {
        self.addresses().filter(|address| self.state(address).is_some_and(|state| !state.has_departed()))
    }

    /// Whether `copy` has the known entry of `address`, in any state.
    fn agrees(&self, address: &Endpoint, copy: &RosterCopy) -> bool {
        match self.counts.get(address) {
            Some(known) => copy
                .stored_counts()
                .iter()
                .any(|it| it.address == *address && fnv1a(it.store.as_bytes()) == known.store),
            None => self.listing(address).is_some_and(|known| copy.stored(known).is_some_and(|it| is_same(known, it))),
        }
    }

    /// Whether the server at an announced `address` has the data of another member, and thus that member's copy.
    fn has_moved(&self, address: &Endpoint, copy: &RosterCopy, store: Option<&str>) -> bool {
        let listed = self.listing(address).and_then(Listing::store);
        store.is_some() && listed.is_some() && listed != store && copy.listings().any(|it| it.store() == store)
    }
}

/// Whether a server's `own` listing describes the same broker as the `known` one.
fn is_same(known: &Listing, own: &Listing) -> bool {
    own.store() == known.store() && (own.store().is_some() || own.version() <= known.version())
}

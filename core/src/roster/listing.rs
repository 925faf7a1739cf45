//! [`Listing`]: the roster entry that says whether an address belongs to a fleet.
//!
//! Its field is `@ADDRESS NAME`, and its value `VERSION STATE STORE MACS`. Older releases skip it, because they know no such
//! state. A listing outlives its writer, so it has a MAC by every key of the writer, and a reader with a further key signs it
//! again. It thus stays valid while keys are rotated.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::announce::Keys;
use crate::config::Endpoint;

/// Stands for a missing store id or signature.
const NONE: &str = "-";

/// Of two listings with one version, the later state wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    /// An announcer could not reach the broker. It is a member for the clients that can, and new clients do not wait for it.
    Lost,
    Up,
    /// A drain has emptied a broker without an announcer. It is read while it answers, because a drain covers one namespace.
    Drained,
    /// The server is a replica, and no member until its promotion.
    Replica,
    /// The announcer has withdrawn the broker.
    Down,
    /// The broker is gone for good, and its address is never dialled.
    Left,
}

impl State {
    const ALL: [Self; 6] = [Self::Lost, Self::Up, Self::Drained, Self::Replica, Self::Down, Self::Left];

    pub(crate) fn has_departed(self) -> bool {
        self >= Self::Down
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Up => "up",
            Self::Drained => "emptied",
            Self::Replica => "replica",
            Self::Down => "down",
            Self::Left => "gone",
        }
    }
}

/// Of two listings of one address, the greater one wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listing {
    version: u64,
    state: State,
    store: String,
    macs: String,
    name: String,
    address: Endpoint,
}

impl Listing {
    pub(super) fn new(address: Endpoint, name: &str, version: u64, state: State, store: Option<&str>) -> Self {
        // A full server may have no store id, and any client can write one.
        let is_word = |store: &str| (2..=64).contains(&store.len()) && store.bytes().all(|b| b.is_ascii_graphic());
        let store = store.map_or(NONE.into(), |store| if is_word(store) { store.into() } else { format!("{address}") });
        Self { version, state, store, macs: NONE.into(), name: name.into(), address }
    }

    /// Returns `None` unless the entry is spelled exactly as it would be written.
    pub(super) fn decode(field: &str, value: &str) -> Option<Self> {
        let (address, name) = field.strip_prefix('@')?.split_once(' ')?;
        let [version, state, store, macs] = value.split(' ').collect::<Vec<_>>()[..] else { return None };
        let listing = Self {
            version: version.parse().ok()?,
            state: State::ALL.into_iter().find(|known| known.as_str() == state)?,
            store: store.into(),
            macs: macs.into(),
            name: name.into(),
            address: address.parse().ok()?,
        };
        (listing.field() == field && listing.value() == value).then_some(listing)
    }

    pub(super) fn field(&self) -> String {
        format!("@{} {}", self.address, self.name)
    }

    pub(super) fn value(&self) -> String {
        format!("{} {} {} {}", self.version, self.state.as_str(), self.store, self.macs)
    }

    pub(crate) fn address(&self) -> &Endpoint {
        &self.address
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// About the time of the owner's last change, in Unix milliseconds.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// The store id that the broker's announcer has listed. `None` if an operator has written the listing.
    pub(crate) fn store(&self) -> Option<&str> {
        Some(self.store.as_str()).filter(|store| *store != NONE)
    }

    pub(crate) fn is_signed(&self) -> bool {
        self.macs != NONE
    }

    /// How many of `keys` have signed the listing.
    pub(crate) fn signers(&self, keys: &Keys) -> usize {
        keys.listing_signers(&self.signed_text(), &self.macs)
    }

    pub(super) fn signed(self, keys: Option<&Keys>) -> Self {
        Self { macs: keys.map_or(NONE.into(), |keys| keys.sign_listing(&self.signed_text())), ..self }
    }

    /// Signs the listing again if some of `keys`, but not all, have signed it.
    pub(super) fn add_signers(&mut self, keys: &Keys) {
        if (1..keys.count()).contains(&self.signers(keys)) {
            *self = self.amended(self.state, 0).signed(Some(keys));
        }
    }

    /// The next version, or the version `least`. It needs a new signature.
    pub(super) fn amended(&self, state: State, least: u64) -> Self {
        Self { version: self.version.saturating_add(1).max(least), state, ..self.clone() }
    }

    fn signed_text(&self) -> String {
        format!("{} {} {} {}", self.version, self.state.as_str(), self.store, self.field())
    }
}

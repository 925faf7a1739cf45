//! One broker's copy of the roster: its parsed contents, and the commands that read and change it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Listing;
use crate::command::Command;
use crate::config::Endpoint;
use crate::name::fnv1a;
use crate::reply::Reply;
use crate::script::Lua;

/// The field that says that this server has a listing. A client may know the server by another address than the listed one.
const LISTED: &str = "listed";
/// The value of that field from the server's announcer or an operator.
const CONFIRMED: &str = "1";
/// Its value from any other process, which can only presume that an empty server is the listed one.
const PRESUMED: &str = "presumed";
/// The field that changes with the listings. The script computes it.
const DIGEST: &str = "digest";
/// The longest field and value together, in bytes. A count has up to 300 characters of text.
const MAX_ENTRY_BYTES: usize = 2_048;
const SHOWN_BYTES: usize = 80;

/// What the writer of a repair knows about the server that holds the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Unlisted,
    /// Its address is listed.
    Presumed,
    /// The writer is its announcer or an operator, or the copy is a namespace's.
    Confirmed,
}

/// What the counts say about an address. The greater one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Count {
    pub(super) ms: u64,
    pub(super) is_member: bool,
    pub(super) is_stopping: bool,
    /// A hash of the store id.
    pub(super) store: u64,
}

/// One count, as it is stored.
#[derive(Debug)]
pub(super) struct StoredCount {
    pub(super) store: String,
    pub(super) address: Endpoint,
    /// The store has neither left nor been drained.
    pub(super) is_live: bool,
    value: String,
}

impl StoredCount {
    /// The value that says that nothing announces the store at `address`. Any other copy of the count overrules it.
    fn unannounced(&self, address: &Endpoint) -> Option<String> {
        let [ms, state, _, _, rest] = self.value.splitn(5, ' ').collect::<Vec<_>>()[..] else { return None };
        Some(format!("{} {state} {address} 0 {rest}", ms.parse::<u64>().ok()?.saturating_sub(1)))
    }
}

/// The entries of one copy, whether or not they can be trusted.
#[derive(Debug, Default)]
pub(crate) struct RosterCopy {
    /// One address can have a listing in several fleets.
    listings: BTreeMap<Endpoint, Vec<Listing>>,
    counts: BTreeMap<Endpoint, Count>,
    stored_counts: Vec<StoredCount>,
    malformed: BTreeMap<Bytes, Bytes>,
    listed: Option<String>,
    digest: Option<String>,
}

impl RosterCopy {
    /// Reads the copy at `key`, which is a full name.
    pub(crate) fn read(key: &str) -> Command {
        Command::words(["HGETALL", key])
    }

    /// Like [`read`](Self::read), for a connection that would add its namespace to the key.
    #[cfg(feature = "std")]
    pub(crate) fn read_by_script(key: &str) -> Command {
        Command::script(Lua::Listings, &[], &[key])
    }

    /// Reads only the [digest](Self::digest).
    pub(crate) fn read_digest(key: &str) -> Command {
        Command::words(["HGET", key, DIGEST])
    }

    /// Reads only the entry that has the address and the fleet of `listing`.
    pub(crate) fn read_entry(key: &str, listing: &Listing) -> Command {
        Command::words(["HGET", key, &listing.field()])
    }

    /// Parses the reply to a read or a repair. Returns `None` if it is not a hash.
    pub(crate) fn parse(reply: &Reply) -> Option<Self> {
        let mut copy = Self::default();
        for (field, value) in reply.view().pairs()? {
            if field.as_str().zip(value.as_str()).and_then(|(field, value)| copy.add(field, value)).is_none() {
                copy.malformed.insert(field.slice()?, value.slice()?);
            }
        }
        Some(copy)
    }

    /// A value that copies with the same listings share.
    pub(crate) fn digest(&self) -> Option<&str> {
        self.digest.as_deref()
    }

    /// Whether the server that holds this copy has a listing, at any address.
    pub(crate) fn is_listed(&self) -> bool {
        self.listed.is_some()
    }

    /// Whether a process has repaired this copy on the presumption that its server is a wiped member, and nothing confirms that
    /// for the server with this address and store id.
    pub(crate) fn is_presumed(&self, address: &Endpoint, store: &str) -> bool {
        self.listed.as_deref() == Some(PRESUMED) && !self.addresses_of(store).any(|at| at == address)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listings.is_empty() && self.counts.is_empty()
    }

    pub(crate) fn has_listings(&self) -> bool {
        !self.listings.is_empty()
    }

    pub(crate) fn listings(&self) -> impl Iterator<Item = &Listing> {
        self.listings.values().flatten()
    }

    /// This copy's listing for the address and the fleet of `listing`.
    pub(crate) fn stored(&self, listing: &Listing) -> Option<&Listing> {
        self.listings.get(listing.address())?.iter().find(|stored| stored.name() == listing.name())
    }

    /// The greatest version of an address, in any fleet.
    pub(crate) fn version_of(&self, address: &Endpoint) -> Option<u64> {
        self.listings.get(address)?.iter().map(Listing::version).max()
    }

    pub(super) fn has_count(&self, address: &Endpoint) -> bool {
        self.counts.contains_key(address)
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&Endpoint, Count)> {
        self.counts.iter().map(|(address, count)| (address, *count))
    }

    pub(super) fn stored_counts(&self) -> &[StoredCount] {
        &self.stored_counts
    }

    /// The fields of the entries that cannot be read, shortened and escaped.
    pub(super) fn malformed(&self) -> impl Iterator<Item = String> {
        self.malformed.keys().map(|field| format!("\"{}\"", field[..field.len().min(SHOWN_BYTES)].escape_ascii()))
    }

    /// The command that stores `news` and deletes `obsolete`, except where another writer was quicker.
    pub(super) fn update<'a>(
        &self,
        key: &str,
        news: impl Iterator<Item = &'a Listing>,
        obsolete: impl Iterator<Item = &'a Listing>,
        server: Server,
    ) -> Option<Command> {
        let old = |listing: &Listing| match self.stored(listing) {
            Some(stored) => stored.value().into(),
            None => self.malformed.get(listing.field().as_bytes()).cloned().unwrap_or_default(),
        };
        let mut changes: Vec<[Bytes; 3]> = news.map(|it| [it.field().into(), old(it), it.value().into()]).collect();
        changes.extend(obsolete.map(|it| [it.field().into(), old(it), Bytes::new()]));
        let mark = match server {
            Server::Unlisted => None,
            Server::Presumed => Some(PRESUMED),
            Server::Confirmed => Some(CONFIRMED),
        };
        changes.extend(mark.filter(|_| !self.is_listed()).map(|mark| [LISTED, "", mark].map(Bytes::from)));
        (!changes.is_empty()).then(|| change(key, changes))
    }

    /// The command that makes an [inherited](Self::is_inherited) copy lead nowhere, on the server with this address and store id.
    /// The counts stay, so that the doctor names the stores that do not return. `own` is stored in the same step, or a
    /// connected client of another fleet could repair the empty copy.
    pub(crate) fn discard(&self, key: &str, address: &Endpoint, store: &str, own: Option<&Listing>) -> Command {
        let listings = self.listings().map(|it| [it.field(), it.value(), String::new()]);
        let marks = [(LISTED, self.listed.as_deref().unwrap_or_default()), (DIGEST, self.digest().unwrap_or_default())];
        let marks = marks.map(|(field, value)| [field.into(), value.into(), String::new()]);
        let counts = self.stored_counts.iter().filter(|it| it.is_live || it.store == store).filter_map(|it| {
            let address = if it.store == store { address } else { &it.address };
            Some([it.store.clone(), it.value.clone(), it.unannounced(address)?])
        });
        let own = own.map(|own| [own.field(), String::new(), own.value()]);
        change(key, listings.chain(marks).chain(counts).chain(own).map(|change| change.map(Bytes::from)).collect())
    }

    fn add(&mut self, field: &str, value: &str) -> Option<()> {
        match field {
            LISTED => self.listed = Some(value.into()),
            _ if field.len() + value.len() > MAX_ENTRY_BYTES => return None,
            DIGEST => self.digest = Some(value.into()),
            _ if field.starts_with('@') => {
                let listing = Listing::decode(field, value)?;
                self.listings.entry(listing.address().clone()).or_default().push(listing);
            }
            _ => self.add_count(field, value)?,
        }
        Some(())
    }

    /// An address has one count for each store that it has had. It is a member if one of them is.
    fn add_count(&mut self, store: &str, value: &str) -> Option<()> {
        let mut words = value.split(' ');
        let (ms, state, address): (u64, _, Endpoint) =
            (words.next()?.parse().ok()?, words.next()?, words.next()?.parse().ok()?);
        let is_stopping = state.starts_with("stopping:");
        let is_member = is_stopping || state == "member";
        // An announcer that stops beside a broker with messages leaves a count with the interval 0.
        let is_announced = words.next()? != "0";
        (is_member || matches!(state, "drained" | "left")).then(|| {
            let count = self.counts.entry(address.clone()).or_default();
            if (is_member && is_announced, ms) >= (count.is_member, count.ms) {
                count.store = fnv1a(store.as_bytes());
            }
            count.ms = count.ms.max(ms);
            count.is_member |= is_member && is_announced;
            count.is_stopping |= is_stopping;
            self.stored_counts.push(StoredCount {
                store: store.into(),
                address,
                is_live: is_member,
                value: value.into(),
            });
        })
    }
}

/// Each change is a field, its expected value and its new value.
fn change(key: &str, changes: Vec<[Bytes; 3]>) -> Command {
    Lua::Listings.call(&[], [String::from(key).into()].into_iter().chain(changes.into_iter().flatten()))
}

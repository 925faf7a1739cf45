//! Looks up members by address, GUID or run id.
//!
//! Untrusted senders choose addresses and GUIDs, so the hash tables use secret keys derived from the seed, which
//! prevents forced collisions. The tables are never iterated, so the keys cannot affect the order of any output.

use core::hash::Hasher;
use core::net::IpAddr;

use hashbrown::HashTable;
use siphasher::sip::SipHasher13;

use super::member::Member;
use crate::announce::{Address, Guid, Host};
use crate::config::Endpoint;
use crate::id::{BrokerId, Slab};
use crate::rng::{Purpose, Rng, Seed};

/// The secret hash key for all tables that hold untrusted input.
#[derive(Clone, Copy)]
pub(super) struct HashKey(u64, u64);

impl HashKey {
    pub(super) fn new(seed: Seed) -> Self {
        let mut rng = Rng::new(seed, Purpose::TableKeys);
        Self(rng.next_u64(), rng.next_u64())
    }

    fn hash(self, bytes: &[u8]) -> u64 {
        let mut hasher = SipHasher13::new_with_keys(self.0, self.1);
        hasher.write(bytes);
        hasher.finish()
    }

    pub(super) fn hash_ip(self, ip: IpAddr) -> u64 {
        match ip {
            IpAddr::V4(ip) => self.hash(&ip.octets()),
            IpAddr::V6(ip) => self.hash(&ip.octets()),
        }
    }
}

/// An address in comparable form, borrowed from a datagram or an [`Endpoint`]. An IPv4-mapped IPv6 address equals its
/// IPv4 address, because both lead to the same server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct AddressKey<'a> {
    host: HostKey<'a>,
    port: u16,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HostKey<'a> {
    /// An IP address and its scope id, which is 0 unless the address is link-local.
    Ip(IpAddr, u32),
    Name(&'a str),
}

impl<'a> From<Address<'a>> for AddressKey<'a> {
    fn from(address: Address<'a>) -> Self {
        let host = match address.host {
            Host::V4(ip) => HostKey::Ip(IpAddr::V4(ip), 0),
            Host::V6(ip) => HostKey::Ip(IpAddr::V6(ip).to_canonical(), 0),
            Host::Name(name) => HostKey::Name(name),
        };
        Self { host, port: address.port.get() }
    }
}

impl<'a> From<&'a Endpoint> for AddressKey<'a> {
    fn from(endpoint: &'a Endpoint) -> Self {
        match endpoint {
            Endpoint::Ip(address) => {
                let scope = if let core::net::SocketAddr::V6(v6) = address { v6.scope_id() } else { 0 };
                Self { host: HostKey::Ip(address.ip().to_canonical(), scope), port: address.port() }
            }
            Endpoint::Name(name, port) => Self { host: HostKey::Name(name), port: *port },
        }
    }
}

impl AddressKey<'_> {
    /// Returns the address to dial and display. This is the only place that copies an announced address.
    pub(super) fn to_endpoint(self) -> Endpoint {
        match self.host {
            HostKey::Ip(ip, _) => Endpoint::Ip((ip, self.port).into()),
            HostKey::Name(name) => Endpoint::Name(name.into(), self.port),
        }
    }

    fn hash(self, key: HashKey) -> u64 {
        let [high, low] = self.port.to_be_bytes();
        match self.host {
            HostKey::Ip(IpAddr::V4(ip), _) => {
                let [a, b, c, d] = ip.octets();
                key.hash(&[a, b, c, d, high, low])
            }
            HostKey::Ip(IpAddr::V6(ip), scope) => {
                let mut bytes = [0; 22];
                bytes[..16].copy_from_slice(&ip.octets());
                bytes[16..20].copy_from_slice(&scope.to_be_bytes());
                bytes[20..].copy_from_slice(&[high, low]);
                key.hash(&bytes)
            }
            HostKey::Name(name) => {
                let mut hasher = SipHasher13::new_with_keys(key.0, key.1);
                hasher.write(name.as_bytes());
                hasher.write(&[0xff, high, low]);
                hasher.finish()
            }
        }
    }
}

/// Three hash tables that point into the slab of members.
pub(super) struct Index {
    key: HashKey,
    /// One entry per address of every member, departed ones included.
    addresses: HashTable<Entry>,
    guids: HashTable<GuidEntry>,
    /// One entry per member whose run id is known.
    runs: HashTable<Entry>,
}

/// A table entry. Lookups compare against the member's own data, so a host name is stored only once. The hash is stored
/// because one member can have several entries.
struct Entry {
    hash: u64,
    broker: BrokerId,
}

struct GuidEntry {
    guid: Guid,
    /// Of the members that currently have this GUID, the one that received it first.
    first: BrokerId,
    /// The number of addresses, across all members, that are announced with this GUID.
    locations: u32,
}

impl Index {
    pub(super) fn new(key: HashKey) -> Self {
        Self { key, addresses: HashTable::new(), guids: HashTable::new(), runs: HashTable::new() }
    }

    pub(super) fn by_address(&self, address: AddressKey<'_>, members: &Slab<BrokerId, Member>) -> Option<BrokerId> {
        let hash = address.hash(self.key);
        let is_match =
            |entry: &Entry| entry.hash == hash && members.get(entry.broker).is_some_and(|m| m.is_at(address));
        self.addresses.find(hash, is_match).map(|entry| entry.broker)
    }

    pub(super) fn add_address(&mut self, address: AddressKey<'_>, broker: BrokerId) {
        let hash = address.hash(self.key);
        self.addresses.insert_unique(hash, Entry { hash, broker }, |entry| entry.hash);
    }

    /// Removes an address, unless it belongs to a different member.
    pub(super) fn remove_address(&mut self, address: AddressKey<'_>, broker: BrokerId) {
        remove(&mut self.addresses, address.hash(self.key), broker);
    }

    /// Returns the member that received the GUID first.
    pub(super) fn by_guid(&self, guid: Guid) -> Option<BrokerId> {
        self.guids.find(self.key.hash(&guid.to_bytes()), |entry| entry.guid == guid).map(|entry| entry.first)
    }

    /// Counts the addresses, across all members, that are announced with the GUID.
    pub(super) fn address_count(&self, guid: Guid) -> u32 {
        self.guids.find(self.key.hash(&guid.to_bytes()), |entry| entry.guid == guid).map_or(0, |entry| entry.locations)
    }

    /// Records that one more address is announced with the GUID.
    pub(super) fn add_guid(&mut self, guid: Guid, broker: BrokerId) {
        let key = self.key;
        let hash = key.hash(&guid.to_bytes());
        match self.guids.find_mut(hash, |entry| entry.guid == guid) {
            Some(entry) => entry.locations += 1,
            None => {
                let rehash = |entry: &GuidEntry| key.hash(&entry.guid.to_bytes());
                self.guids.insert_unique(hash, GuidEntry { guid, first: broker, locations: 1 }, rehash);
            }
        }
    }

    /// Records that one of the member's addresses has just lost the GUID.
    pub(super) fn remove_guid(&mut self, guid: Guid, broker: BrokerId, members: &Slab<BrokerId, Member>) {
        let hash = self.key.hash(&guid.to_bytes());
        let Ok(mut found) = self.guids.find_entry(hash, |entry| entry.guid == guid) else {
            unreachable!("the GUID of a member is indexed");
        };
        let entry = found.get_mut();
        entry.locations -= 1;
        if entry.locations == 0 {
            found.remove();
        } else if entry.first == broker && members.get(broker).map_or(0, |m| m.address_count(guid)) < entry.locations {
            // Another member has the same GUID, which is a rare misconfiguration. An attacker would need one admission
            // token per member to cause it, so this scan cannot be used to amplify load.
            self.find_first(guid, members);
        }
    }

    /// Recomputes which member received a GUID first, after addresses have moved between members.
    pub(super) fn find_first(&mut self, guid: Guid, members: &Slab<BrokerId, Member>) {
        let holders = members.iter().filter_map(|(broker, member)| Some((member.first_seen(guid)?, broker)));
        if let Some((_, first)) = holders.min()
            && let Some(entry) = self.guids.find_mut(self.key.hash(&guid.to_bytes()), |entry| entry.guid == guid)
        {
            entry.first = first;
        }
    }

    pub(super) fn by_run(&self, run: &str, members: &Slab<BrokerId, Member>) -> Option<BrokerId> {
        let hash = self.key.hash(run.as_bytes());
        let is_match = |entry: &Entry| members.get(entry.broker).is_some_and(|m| m.cold.run.as_deref() == Some(run));
        self.runs.find(hash, is_match).map(|entry| entry.broker)
    }

    pub(super) fn add_run(&mut self, run: &str, broker: BrokerId) {
        let hash = self.key.hash(run.as_bytes());
        self.runs.insert_unique(hash, Entry { hash, broker }, |entry| entry.hash);
    }

    pub(super) fn remove_run(&mut self, run: &str, broker: BrokerId) {
        remove(&mut self.runs, self.key.hash(run.as_bytes()), broker);
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn lens(&self) -> (usize, usize, usize) {
        (self.addresses.len(), self.guids.len(), self.runs.len())
    }
}

fn remove(table: &mut HashTable<Entry>, hash: u64, broker: BrokerId) {
    if let Ok(found) = table.find_entry(hash, |entry| entry.hash == hash && entry.broker == broker) {
        found.remove();
    }
}

//! The roster: the brokers that belong to the fleet, and what each last held.
//!
//! Every broker stores a copy, and the newest entry of each store wins. Every step skips the brokers that fail. The entries by
//! which clients find brokers are in [`listings`].

mod entry;
mod listings;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::sync::atomic::Ordering;
use core::time::Duration;

pub(super) use self::entry::Roster;
pub use self::entry::{RosterEntry, RosterState};
use super::scope::join_all;
use super::{Admin, Broker, KeySpace, word, words};
use crate::config::Endpoint;
use crate::driver::client::{BrokerInfo, Error};
use crate::key::ROSTER;
use crate::output::UnreadyReason;
use crate::roster::{Listing, MAX_MEMBERS, State};
use crate::script::Lua;
use crate::sync::Arc;

/// How late an announcement may be.
const MARGIN: Duration = Duration::from_millis(200);
/// Listeners treat a longer announced interval as this one.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// How long the lookups of jobs reuse the roster.
const REUSE: Duration = Duration::from_secs(1);
/// How long a missing member that was last counted as empty may still hold jobs. A count can be ten minutes old.
const UNCOUNTED_MS: u64 = 900_000;
/// The contents of a broker without an announcer, whose count is never renewed.
pub(super) const UNCOUNTED: &str = "an unknown number of messages";
/// Why a store has vanished, if its server is running.
pub(super) const WITHOUT_DATA: &str = "its address returned without its data";

impl Admin {
    /// Returns the brokers that belong to the fleet, whether or not they are available, sorted by address.
    ///
    /// `flota announce` keeps its broker in the roster, and a [drain](Self::drain) removes it. A [`Snapshot`](super::Snapshot)
    /// of a discovered fleet shows a missing member as [vanished](super::BrokerState::Vanished).
    ///
    /// # Errors
    ///
    /// When no broker is available.
    pub async fn roster(&self) -> Result<Vec<RosterEntry>, Error> {
        self.wait_for_fleet().await?;
        let roster = self.read_roster().await;
        let mut members: Vec<_> = roster.entries().filter(|entry| !entry.state.has_departed()).cloned().collect();
        members.sort_by(|a, b| a.address.cmp(&b.address));
        Ok(members)
    }

    /// Waits until discovery has found every member of the [roster](Self::roster), and returns those that it has not found.
    /// Call it before the first send of a short-lived process, which would otherwise use the first broker that it hears.
    ///
    /// A member is awaited for two of its announcement intervals after the first broker was found, and for at most `limit`.
    /// The call returns at once if no discovered broker is ready.
    ///
    /// # Errors
    ///
    /// [`Error::Stopped`] if the client is closed.
    pub async fn wait_for_roster(&self, limit: Duration) -> Result<Vec<RosterEntry>, Error> {
        let fleet = self.client.fleet();
        let Some(first) = fleet.iter().filter(|info| !info.is_static).map(|info| info.joined).min() else {
            return Ok(Vec::new());
        };
        self.shared().has_awaited_roster.store(true, Ordering::Relaxed);
        let began = self.client.now().await?;
        let roster = self.read_roster().await;
        let now_ms = began.wall.0.try_into().unwrap_or(0);
        let mut missing: Vec<RosterEntry> = roster.entries().filter(|it| it.is_expected(now_ms)).cloned().collect();
        let interval = missing.iter().map(|entry| entry.interval.min(MAX_INTERVAL)).max().unwrap_or_default();
        let deadline = (first + 2 * interval + MARGIN).min(began.mono + limit.min(3 * MAX_INTERVAL));
        let is_known = |fleet: &[BrokerInfo], entry: &RosterEntry| {
            fleet.iter().any(|info| info.address == entry.address && (info.ready || info.unready.is_some()))
        };
        let left = deadline.since(self.client.now().await?.mono);
        if self.wait(left, |fleet| missing.iter().all(|entry| is_known(fleet, entry))).await? {
            return Ok(Vec::new());
        }
        // A store may have moved to another address.
        let (fleet, brokers) = (self.client.fleet(), self.ready_in(&self.client.fleet()));
        let stores: BTreeSet<String> =
            join_all(brokers.iter().map(Broker::store).collect()).await.into_iter().flatten().collect();
        missing.retain(|entry| !is_known(&fleet, entry) && !stores.contains(&entry.store_id));
        Ok(missing)
    }

    /// Writes an entry to the [roster](Self::roster) on the available brokers, and repairs their copies of the other entries.
    /// `namespace` is the full name of the namespace that the entry describes, whichever the client uses.
    ///
    /// If the entry's broker has the roster of another address, as after a restore, that roster is discarded first.
    ///
    /// # Errors
    ///
    /// The first error, if a broker that was ready did not store the entry. The other brokers have stored it.
    pub async fn update_roster(&self, namespace: Option<&str>, entry: &RosterEntry) -> Result<(), Error> {
        let key = KeySpace { database: None, namespace: namespace.map(String::from) }.key(ROSTER);
        let now_ms = self.now_ms().await?;
        for own in self.ready_in(&self.client.fleet()).iter().filter(|it| it.info.address == entry.address) {
            own.discard_inherited(&key, &entry.store_id, false).await?;
        }
        let written = self.edit_roster(&key, Some(&entry.address), |roster| {
            let known = roster.get(&entry.store_id);
            let is_overruled = entry.state.has_departed() && known.is_some_and(|it| it.counted_ms >= entry.counted_ms);
            let own = known.filter(|_| is_overruled).map_or_else(|| entry.clone(), |it| it.departed(entry.state, 0));
            // A server that restarts without persistence has a new store id, and nothing is lost with the old one.
            let is_replaced = |other: &&RosterEntry| {
                let is_empty = other.state != RosterState::Left && other.unprocessed == 0;
                other.address == entry.address
                    && other.store_id != entry.store_id
                    && is_empty
                    && other.counted_ms <= entry.counted_ms
            };
            roster.entries().filter(is_replaced).map(|it| it.departed(RosterState::Left, now_ms)).chain([own]).collect()
        });
        written.await.and(self.mirror_listings(&key, &entry.address).await)
    }

    /// Adds a broker that has no announcer to the [roster](Self::roster), so that clients with
    /// [bootstrap addresses](crate::options::Options::bootstrap) use it. It leaves with a [drain](Self::drain). A replica
    /// that is added is used after its promotion. A server that was restored from a snapshot loses the roster in that snapshot.
    ///
    /// This client must be connected to the fleet and to the broker, for example by having it in
    /// [`Config::brokers`](crate::config::Config::brokers).
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if the broker is not available, when a broker refuses the change, and when the roster is full or
    /// is signed with a key that this client lacks.
    pub async fn add_to_roster(&self, address: &Endpoint) -> Result<(), Error> {
        self.wait_for_fleet().await?;
        let snapshot = self.snapshot().await?;
        let broker = snapshot.brokers.iter().find(|broker| broker.address == *address && broker.state.was_read());
        let found = broker.and_then(|broker| Some((broker.store_id.as_ref()?, broker.counts.unprocessed)));
        let is_replica = |it: &BrokerInfo| {
            it.address == *address && it.unready.as_ref().is_some_and(|why| why.reason == UnreadyReason::Replica)
        };
        if found.is_none() && !self.client.inspect().await?.fleet.iter().any(is_replica) {
            return Err(Error::NoSuchBroker(address.clone()));
        }
        self.discard_inherited_rosters(address).await?;
        let is_announced = |it: &&Listing| matches!(it.state(), State::Up | State::Replica) && it.store().is_some();
        self.edit_listing(address, true, |known| known.filter(is_announced).is_none().then_some(State::Up)).await?;
        let Some((store_id, unprocessed)) = found else { return Ok(()) };
        let entry = RosterEntry {
            unprocessed,
            contents: UNCOUNTED.into(),
            ..RosterEntry::new(store_id, address.clone(), snapshot.taken_ms)
        };
        self.update_roster(self.client.namespace(), &entry).await
    }

    /// Removes the missing brokers at `address` from the [roster](Self::roster). Returns `false` if there is none. A broker that
    /// is available there stays.
    ///
    /// # Errors
    ///
    /// When no broker is available, or one refuses the change.
    pub async fn remove_from_roster(&self, address: &Endpoint) -> Result<bool, Error> {
        let kept = match self.broker_at(address).await {
            Ok(broker) if !broker.info.leaving => Some(broker.store().await?),
            Ok(_) | Err(Error::NoSuchBroker(_)) => None,
            Err(error) => return Err(error),
        };
        let is_missing = |it: &&Listing| kept.is_none() && it.state() != State::Left;
        let old = self.edit_listing(address, true, |known| known.filter(is_missing).map(|_| State::Left)).await?;
        let (now_ms, mut was_listed) = (self.now_ms().await?, false);
        let is_removed = |it: &&RosterEntry| {
            it.address == *address && !it.state.has_departed() && kept.as_ref() != Some(&it.store_id)
        };
        self.edit_roster(&self.own_roster(), None, |roster| {
            was_listed = roster.entries().any(|entry| is_removed(&entry));
            roster.entries().filter(is_removed).map(|entry| entry.departed(RosterState::Left, now_ms)).collect()
        })
        .await?;
        Ok(was_listed || old.is_some_and(|state| !state.has_departed()))
    }

    /// Records that a drain has emptied a broker, or that it no longer has.
    pub(super) async fn set_drained(&self, broker: &Broker, is_drained: bool) -> Result<(), Error> {
        if is_drained {
            self.list_as_drained(&broker.info.address, true).await;
        }
        let (store, now_ms) = (broker.store().await?, self.now_ms().await?);
        let (new, state) = (
            RosterEntry::new(store, broker.info.address.clone(), 0),
            if is_drained { RosterState::Drained } else { RosterState::Left },
        );
        self.edit_roster(&self.own_roster(), None, |roster| {
            let known = roster.get(&new.store_id).unwrap_or(&new);
            let entry = RosterEntry { address: new.address.clone(), ..known.departed(state, now_ms) };
            (is_drained || known.state == RosterState::Drained).then_some(entry).into_iter().collect()
        })
        .await
    }

    /// The discovered brokers that have gone without a drain, and may return with jobs.
    pub(super) async fn vanished(&self) -> Result<Vec<Endpoint>, Error> {
        let shared = self.shared();
        if !self.client.options().finds_brokers() {
            return Ok(Vec::new());
        }
        let (now, stores) = (self.client.now().await?, self.client.view().stores.lock().clone());
        let recent = shared.roster.lock().clone().filter(|(at, _)| now.mono < *at + REUSE);
        let (at, roster) = match recent {
            Some(recent) => recent,
            None => (now.mono, Arc::new(self.read_roster().await)),
        };
        *shared.roster.lock() = Some((at, Arc::clone(&roster)));
        let now_ms = now.wall.0.unsigned_abs();
        let may_hold_jobs =
            |it: &&RosterEntry| it.unprocessed > 0 || now_ms.saturating_sub(it.counted_ms) < UNCOUNTED_MS;
        let listed = roster.entries().filter(may_hold_jobs).map(|it| (it.store_id.as_str(), &it.address));
        let gone = stores.lost(now.mono).chain(listed).filter(|(store, address)| {
            !stores.reaches(store, address) && roster.get(store).is_none_or(|it| !it.state.has_departed())
        });
        Ok(gone.map(|(_, address)| address.clone()).collect())
    }

    async fn read_roster(&self) -> Roster {
        let brokers = self.ready_in(&self.client.fleet());
        let copies = join_all(brokers.iter().map(Broker::roster).collect()).await;
        copies.iter().flatten().flat_map(Roster::entries).cloned().collect()
    }

    /// Merges the brokers' copies, adds the entries that `edit` returns, and writes the differences. `own` is the address of
    /// the caller's broker.
    async fn edit_roster(
        &self,
        key: &str,
        own: Option<&Endpoint>,
        edit: impl FnOnce(&Roster) -> Vec<RosterEntry>,
    ) -> Result<(), Error> {
        let brokers = self.ready_in(&self.client.fleet());
        let run = async |broker: &Broker, changes: Vec<[String; 2]>| {
            let args = [word(key)].into_iter().chain(changes.into_iter().flatten().map(Into::into));
            broker.read(Lua::Roster.call(&[], args), Roster::parse).await
        };
        let copies = join_all(brokers.iter().map(|broker| run(broker, Vec::new())).collect()).await;
        // A copy that does not name its server may be inherited, until that server's announcer has written to it.
        let is_unclaimed = |broker: &Broker, copy: &Roster| {
            let address = &broker.info.address;
            own.is_some_and(|own| own != address) && !copy.entries().any(|entry| entry.address == *address)
        };
        let read = || brokers.iter().zip(&copies).filter_map(|(broker, copy)| Some((broker, copy.as_ref().ok()?)));
        let claimed = || read().filter(|(broker, copy)| !is_unclaimed(broker, copy));
        let all: Roster = claimed().flat_map(|(_, copy)| copy.entries()).cloned().collect();
        let is_trusted = |broker: &Broker| broker.is_trusted() || own == Some(&broker.info.address);
        let trusted = claimed().filter(|(broker, _)| is_trusted(broker)).map(|(_, copy)| copy);
        let trusted: Roster = trusted.flat_map(Roster::entries).cloned().collect();
        let is_vouched_for = |it: &&RosterEntry| {
            trusted.get(&it.store_id).is_some_and(|known| known.address == it.address && !known.state.has_departed())
        };
        let members = all.entries().filter(is_vouched_for).take(MAX_MEMBERS);
        let departed = all.entries().filter(|entry| entry.state.has_departed());
        let merged: Roster = members.chain(departed).cloned().chain(edit(&all)).collect();
        let write = async |(broker, copy): (&Broker, Result<Roster, Error>)| {
            let copy = copy?;
            let mut changes = merged.changes_for(&copy);
            if is_unclaimed(broker, &copy) {
                changes.retain(|[store, _]| merged.get(store).is_none_or(|entry| entry.address != broker.info.address));
            }
            if changes.is_empty() { Ok(()) } else { run(broker, changes).await.map(drop) }
        };
        join_all(brokers.iter().zip(copies).map(write).collect()).await.into_iter().collect()
    }

    fn own_roster(&self) -> String {
        KeySpace { database: None, namespace: self.client.namespace().map(String::from) }.key(ROSTER)
    }

    async fn now_ms(&self) -> Result<u64, Error> {
        Ok(self.client.now().await?.wall.0.try_into().unwrap_or(0))
    }
}

impl Broker {
    /// Whether the members in this broker's copy may be copied to others. Clients send their password to those, so an unsigned
    /// announcement is not enough.
    fn is_trusted(&self) -> bool {
        let has_keys = self.admin.client.options().key_source().is_some();
        self.info.is_static || self.info.announcements == 0 || has_keys
    }

    pub(super) async fn roster(&self) -> Result<Roster, Error> {
        self.read(words(["HGETALL", ROSTER]), Roster::parse).await
    }
}

//! Keyed messages: they are stored in send order (54), and a key stays with its broker while that may still return
//! (55).
//!
//! Only the first write of a message on each broker counts. A message that was resolved before it was stored is exempt,
//! because its producer gave up while the network still carried it. If keys may move, a message that a broker refused
//! may be stored after those that the broker accepted meanwhile.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use flota_core::key::STORE;

use super::address::Address;
use super::routing::broker_of;
use super::track::{Members, News, TURN_US, mono_us, seconds};
use super::{Oracle, Scene, Verdict};
use crate::plan::{Fault, Plan, Trouble};
use crate::seen::{Host, Item, Seen, What, Word};

pub(super) struct Ordering {
    services: Vec<Sender>,
    /// Each message's sending process and position in send order.
    places: BTreeMap<Item, (u32, u64)>,
    accepted: u64,
    /// The latest message in send order that was stored in each sequence.
    last: BTreeMap<Lane, (u64, Item)>,
    stored: BTreeSet<(u32, Item)>,
    refused: BTreeSet<Item>,
    /// The broker on which each pinned key was first stored.
    homes: BTreeMap<u8, u32>,
    stores: BTreeMap<u32, Store>,
    /// The true time by which each broker's last named store has its keys. A producer that has not yet noticed the loss of
    /// that store still moves keys to it.
    switches: BTreeMap<u32, u64>,
}

/// The identity that decides which keys a broker has: its store id or, while it has none, its run id.
#[derive(Default)]
struct Store {
    named: bool,
    /// The true time of the last change of identity.
    changed_at: u64,
}

/// One ordered sequence: service, process, topic, key and broker.
type Lane = (u32, u32, u8, u8, u32);

#[derive(Default)]
struct Sender {
    members: Members,
    /// Whether each broker can take messages, by the service's clock.
    able: BTreeMap<Address, Able>,
    /// The last message of each key.
    last: BTreeMap<u8, Sent>,
    /// The start of the service's last pause, by its clock.
    paused_at: u64,
}

/// A message that was written to a broker. Times are by the service's clock.
#[derive(Clone, Copy)]
struct Sent {
    to: Address,
    /// The earliest time at which the producer could choose that broker. The message may then have waited for the topic's
    /// registration there.
    placed: u64,
    written: u64,
}

#[derive(Default)]
struct Able {
    now: bool,
    /// The last change of `now`.
    since: u64,
    /// The last time that `now` became true.
    came: u64,
    /// The time by which the broker has regained its keys after `came`.
    regained: u64,
}

impl Ordering {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            services: plan.services.iter().map(|_| Sender::default()).collect(),
            places: BTreeMap::new(),
            accepted: 0,
            last: BTreeMap::new(),
            stored: BTreeSet::new(),
            refused: BTreeSet::new(),
            homes: BTreeMap::new(),
            stores: BTreeMap::new(),
            switches: BTreeMap::new(),
        }
    }
}

impl Oracle for Ordering {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::Service(_), What::Submitted { item, accepted: Ok(()) }) => {
                let life = scene.ledger.items.get(item.0 as usize).and_then(|state| state.accepted);
                self.accepted += 1;
                self.places.insert(*item, (life.map_or(0, |(_, life)| life), self.accepted));
            }
            (Host::Broker(broker), What::Executed { command: Word::Add(Some(item)), refused, .. }) => match refused {
                Some(_) => drop(self.refused.insert(*item)),
                None => self.stored(broker, *item, seen, scene, verdict),
            },
            (Host::Broker(broker), What::Keeps(key)) if key == STORE.as_bytes() => {
                self.stores.insert(broker, Store { named: true, changed_at: seen.at });
                // The delay is at most the age of the fleet.
                self.switches.insert(broker, seen.at + seen.at.min(SWITCH_US));
            }
            (Host::Broker(broker), What::Forgot(commands)) => {
                let is_lost = |store: &Store| *commands == u64::MAX || seen.at <= store.changed_at + UNSYNCED_US;
                self.stores.retain(|of, store| *of != broker || !is_lost(store));
            }
            (Host::Broker(broker), What::Up(_)) if self.stores.get(&broker).is_none_or(|store| !store.named) => {
                self.stores.insert(broker, Store { named: false, changed_at: seen.at });
            }
            (Host::World, What::FaultBegins(index)) => {
                if let Some(Fault { what: Trouble::FlushAll { broker }, .. }) = scene.plan.faults.get(*index as usize) {
                    self.stores.insert(*broker, Store { named: false, changed_at: seen.at });
                }
            }
            _ => {}
        }
        if let Host::Service(service) = seen.host
            && let Some(sender) = self.services.get_mut(service as usize)
        {
            sender.see(service, seen, &self.stores, &self.switches, scene, verdict);
        }
    }
}

impl Ordering {
    fn stored(&mut self, broker: u32, item: Item, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(work) = scene.plan.work.get(item.0 as usize).filter(|work| work.delay_ms.is_none()) else { return };
        let (Some(key), Some((life, place))) = (work.key, self.places.get(&item).copied()) else { return };
        let given_up =
            scene.ledger.items.get(item.0 as usize).is_some_and(|state| state.done.is_some() || state.orphaned);
        if !self.stored.insert((broker, item)) || given_up {
            return;
        }
        let strict = scene.plan.knobs.strict;
        if strict {
            let home = *self.homes.entry(key).or_insert(broker);
            if home != broker {
                verdict.fail(54, seen.at, seen.host, || {
                    format!("{item} was stored here, but its key is pinned to broker {home}")
                });
            }
        }
        let lane = (work.service, life, work.topic, key, broker);
        let last = self.last.entry(lane).or_insert((place, item));
        if last.0 <= place {
            *last = (place, item);
        } else if strict || !self.refused.contains(&item) {
            let later = last.1;
            verdict.fail(54, seen.at, seen.host, || {
                format!("{item} was stored after {later}, which the same process sent later with the same key")
            });
        }
    }
}

impl Sender {
    fn see(
        &mut self,
        service: u32,
        seen: &Seen,
        stores: &BTreeMap<u32, Store>,
        switches: &BTreeMap<u32, u64>,
        scene: &Scene<'_>,
        verdict: &mut Verdict,
    ) {
        let now = mono_us(scene.plan, service, seen.at);
        let left = if let What::Fleet { id, .. } = &seen.what { self.members.address(*id) } else { None };
        if self.members.see(&seen.what) {
            match &seen.what {
                What::Fleet { address, .. } => {
                    self.note_able(address.into(), now);
                    // The member may have moved from another address.
                    left.into_iter().for_each(|address| self.note_able(address, now));
                }
                _ => *self = Self::default(),
            }
        }
        match &seen.what {
            What::Paused => self.paused_at = now,
            // Keys that were due to return during the pause return now, possibly after the queued sends were placed.
            What::Resumed => {
                let overdue = self.able.values_mut().filter(|able| (self.paused_at..now).contains(&able.regained));
                overdue.for_each(|able| able.regained = now);
            }
            _ => {}
        }
        if let News::Wrote(line, Word::Add(Some(item))) = scene.lines.news()
            && let Some(wire) = scene.lines.get(*line)
            && let Some(key) = scene.plan.work.get(item.0 as usize).and_then(|work| work.key)
            && let Some(before) = self.last.insert(key, self.sent(service, *item, wire.to, now, scene))
            && before.to != wire.to
        {
            verdict.mark("a key moved to another broker");
            let store = broker_of(before.to, scene.plan).and_then(|broker| stores.get(&broker));
            let switch = broker_of(wire.to, scene.plan).and_then(|broker| switches.get(&broker));
            let was_joining = switch.is_some_and(|at| before.placed <= mono_us(scene.plan, service, *at) + TURN_US);
            if store.is_none_or(|store| mono_us(scene.plan, service, store.changed_at) < before.written)
                && !verdict.exempts(was_joining, "exempt from 55: a new store got the key")
            {
                self.moved(*item, before, wire.to, now, seen, verdict);
            }
        }
    }

    fn sent(&self, service: u32, item: Item, to: Address, written: u64, scene: &Scene<'_>) -> Sent {
        let accepted = scene.ledger.items.get(item.0 as usize).and_then(|state| state.accepted);
        let accepted = accepted.map_or(written, |(at, _)| mono_us(scene.plan, service, at));
        Sent { to, placed: accepted.max(self.able.get(&to).map_or(written, |able| able.came)), written }
    }

    fn note_able(&mut self, address: Address, now: u64) {
        let able = self.members.at(address).any(|standing| standing.is_able());
        let known = self.able.entry(address).or_default();
        if known.now != able {
            let (came, regained) = if able { (now, now + REHOME_US) } else { (known.came, known.regained) };
            *known = Able { now: able, since: now, came, regained };
        }
    }

    /// Checks that a key moved only because its broker was unavailable long enough, or because the new broker joined
    /// (55).
    fn moved(
        &self,
        item: Item,
        Sent { to: before, placed, written }: Sent,
        to: Address,
        now: u64,
        seen: &Seen,
        verdict: &mut Verdict,
    ) {
        let Some(&Able { now: false, since, came, .. }) = self.able.get(&before) else { return };
        // A broker that returned in between may have had another store, and so other keys.
        let is_member = self.members.at(before).next().is_some() && came <= written;
        let has_come = self.able.get(&to).is_some_and(|able| able.regained + TURN_US >= placed);
        if is_member && !has_come && now + TURN_US < since + REHOME_US {
            verdict.fail(55, seen.at, seen.host, || {
                format!(
                    "{item} was sent to {to}, but its key's broker {before} has been unavailable for only {}; a key \
                     must wait {} before it moves",
                    seconds(now - since),
                    seconds(REHOME_US)
                )
            });
        }
    }
}

/// A crash under `appendfsync everysec` loses at most the writes of this last period.
const UNSYNCED_US: u64 = 2_000_000;
/// How long a key waits for its broker: the core's default.
const REHOME_US: u64 = 6_000_000;
/// How long after its birth a store gets its keys.
const SWITCH_US: u64 = 10_000_000;

//! The last reading of each broker, which outlives the broker's membership if it held messages.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::missing::Members;
use crate::config::Endpoint;
use crate::driver::admin::roster::{Roster, WITHOUT_DATA};
use crate::driver::admin::snapshot::Requests;
use crate::driver::admin::snapshot::model::{BrokerSnapshot, BrokerState, Counts, TopicKind, TopicSnapshot};
use crate::driver::admin::snapshot::rates::{Counters, Rates};
use crate::driver::admin::snapshot::shard::Shard;
use crate::time::Mono;

/// The most vanished brokers that are remembered. The oldest is dropped first.
const MAX_VANISHED: usize = 64;

/// The result of reading one member. It has no shards if the broker is unavailable.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) broker: BrokerSnapshot,
    pub(super) at: Mono,
    pub(super) shards: Vec<Shard>,
    pub(super) requests: Vec<(String, Requests)>,
    pub(super) roster: Roster,
}

#[derive(Debug, Default)]
pub(super) struct KnownBrokers {
    /// The members in fleet order, then the vanished brokers from newest to oldest.
    known: Vec<Known>,
    /// The addresses and store ids of the brokers that were last reported as vanished.
    vanished: Vec<(Endpoint, Option<String>)>,
    /// The stores that are not reported as vanished until they have been read again.
    forgotten: BTreeSet<String>,
}

#[derive(Debug)]
struct Known {
    broker: BrokerSnapshot,
    counters: Option<Counters>,
    unprocessed: BTreeMap<(TopicKind, String), u64>,
    /// Whether another store has been seen at the broker's address.
    is_replaced: bool,
}

impl KnownBrokers {
    /// Records the readings of all members, and returns the rates since their previous readings.
    pub(super) fn update(&mut self, readings: &[Reading]) -> Rates {
        let (mut earlier, mut rates) = (core::mem::take(&mut self.known), Rates::default());
        // Stores that were read are matched first, because one may have moved from the address of an unavailable member.
        let mut matches: Vec<Option<Known>> = Vec::new();
        for Reading { broker, .. } in readings {
            let at = earlier.iter().position(|known| broker.state.was_read() && known.is_store_of(broker));
            matches.push(at.map(|at| earlier.remove(at)));
        }
        for (reading, before) in readings.iter().zip(matches) {
            let broker = &reading.broker;
            let known = if broker.state.was_read() {
                Known::read(reading, before, &mut rates)
            } else {
                let at = earlier.iter().position(|known| !known.is_replaced && known.broker.address == broker.address);
                Known::unavailable(broker, at.map(|at| earlier.remove(at)))
            };
            self.known.push(known);
        }
        // Around a failover, two servers have one store.
        let is_read = |id: &String| {
            readings.iter().any(|it| it.broker.state.was_read() && it.broker.store_id.as_ref() == Some(id))
        };
        earlier.retain(|known| {
            known.broker.counts.unprocessed > 0 && !known.broker.store_id.as_ref().is_some_and(is_read)
        });
        let vanished = earlier.into_iter().take(MAX_VANISHED);
        self.known.extend(vanished.map(|known| known.vanished(readings)));
        rates
    }

    /// The known brokers without those that have left in order, followed by the other members of the roster.
    pub(super) fn brokers(&mut self, members: &Members<'_>) -> Vec<BrokerSnapshot> {
        self.known.retain(|known| known.broker.state != BrokerState::Vanished || !members.has_left(&known.broker));
        let mut brokers = Vec::new();
        for known in &mut self.known {
            let is_unavailable = known.broker.state == BrokerState::Unavailable;
            let is_retired = is_unavailable && members.is_retired(&known.broker);
            if is_retired {
                (known.broker.counts, known.unprocessed) = (Counts::default(), BTreeMap::new());
            } else if let Some(store_id) = known.broker.store_id.as_ref().filter(|_| known.broker.state.was_read()) {
                self.forgotten.remove(store_id);
            }
            let mut broker =
                BrokerSnapshot { is_retired, is_in_roster: members.lists(&known.broker), ..known.broker.clone() };
            if is_unavailable {
                members.fill_in(&mut broker);
            }
            brokers.push(broker);
        }
        let is_reported = |it: &BrokerSnapshot| it.store_id.as_ref().is_none_or(|id| !self.forgotten.contains(id));
        let missing: Vec<_> = members.missing(&brokers).filter(is_reported).take(MAX_VANISHED).collect();
        brokers.extend(missing);
        let vanished = brokers.iter().filter(|broker| broker.state == BrokerState::Vanished);
        self.vanished = vanished.map(|broker| (broker.address.clone(), broker.store_id.clone())).collect();
        brokers
    }

    /// Adds the messages last seen on unread brokers to `topics`, which are sorted by kind and name.
    pub(super) fn add_stranded(&self, topics: &mut Vec<TopicSnapshot>) {
        let unread = self.known.iter().filter(|known| !known.broker.state.was_read());
        for ((kind, name), count) in unread.flat_map(|known| &known.unprocessed) {
            let at = topics.binary_search_by(|topic| (topic.kind, &topic.name).cmp(&(*kind, name)));
            let at = at.unwrap_or_else(|at| {
                topics.insert(at, TopicSnapshot::new(*kind, name.clone()));
                at
            });
            topics[at].stranded = topics[at].stranded.saturating_add(*count);
        }
    }

    pub(super) fn forget(&mut self, address: &Endpoint) -> bool {
        let before = self.vanished.len();
        self.forgotten.extend(self.vanished.iter().filter(|(at, _)| at == address).filter_map(|(_, id)| id.clone()));
        self.vanished.retain(|(at, _)| at != address);
        self.known.retain(|known| known.broker.state != BrokerState::Vanished || known.broker.address != *address);
        self.vanished.len() < before
    }
}

impl Known {
    fn read(reading: &Reading, before: Option<Self>, rates: &mut Rates) -> Self {
        let counters = Counters::new(reading.at, &reading.shards);
        let send_rate = before.and_then(|before| rates.add(&before.counters?, &counters));
        let counts = reading.shards.iter().map(|shard| ((shard.kind, shard.name.clone()), shard.counts().unprocessed));
        Self {
            broker: BrokerSnapshot { send_rate, ..reading.broker.clone() },
            counters: Some(counters),
            unprocessed: counts.filter(|(_, count)| *count > 0).collect(),
            is_replaced: false,
        }
    }

    fn unavailable(now: &BrokerSnapshot, before: Option<Self>) -> Self {
        match before.filter(|before| before.broker.read_ms.is_some()) {
            Some(before) => {
                let (id, state, cause) = (now.id, now.state, now.cause.clone());
                Self { broker: BrokerSnapshot { id, state, cause, send_rate: None, ..before.broker }, ..before }
            }
            None => Self { broker: now.clone(), counters: None, unprocessed: BTreeMap::new(), is_replaced: false },
        }
    }

    fn vanished(mut self, members: &[Reading]) -> Self {
        let is_here = |member: &Reading| member.broker.state.was_read() && member.broker.address == self.broker.address;
        self.is_replaced |= members.iter().any(is_here);
        let cause = if self.is_replaced { WITHOUT_DATA } else { "it left the fleet" };
        (self.broker.state, self.broker.cause) = (BrokerState::Vanished, Some(cause.into()));
        (self.broker.send_rate, self.counters) = (None, None);
        self
    }

    /// Whether `broker` holds the same data. A full server may have no store id yet.
    fn is_store_of(&self, broker: &BrokerSnapshot) -> bool {
        match (&self.broker.store_id, &broker.store_id) {
            (Some(earlier), Some(now)) => earlier == now,
            _ => !self.is_replaced && self.broker.address == broker.address,
        }
    }
}

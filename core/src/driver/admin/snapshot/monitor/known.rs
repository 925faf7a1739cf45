//! The last reading of each broker, which outlives the broker's membership if it held messages.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::Endpoint;
use crate::driver::admin::snapshot::model::{BrokerSnapshot, BrokerState, TopicKind, TopicSnapshot};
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
}

/// The members in fleet order, then the vanished brokers from newest to oldest.
#[derive(Debug, Default)]
pub(super) struct KnownBrokers(Vec<Known>);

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
        let (mut earlier, mut rates) = (core::mem::take(&mut self.0), Rates::default());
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
            self.0.push(known);
        }
        let vanished = earlier.into_iter().filter(|known| known.broker.counts.unprocessed > 0).take(MAX_VANISHED);
        self.0.extend(vanished.map(|known| known.vanished(readings)));
        rates
    }

    pub(super) fn brokers(&self) -> Vec<BrokerSnapshot> {
        self.0.iter().map(|known| known.broker.clone()).collect()
    }

    /// Adds the messages last seen on unread brokers to `topics`, which are sorted by kind and name.
    pub(super) fn add_stranded(&self, topics: &mut Vec<TopicSnapshot>) {
        let unread = self.0.iter().filter(|known| !known.broker.state.was_read());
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
        let before = self.0.len();
        self.0.retain(|known| known.broker.state != BrokerState::Vanished || known.broker.address != *address);
        self.0.len() < before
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
        let cause = if self.is_replaced { "its address returned without its data" } else { "it left the fleet" };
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

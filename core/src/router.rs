//! Plain round robin over a set of brokers.
//!
//! The engine keeps its available brokers in a [`Router`]. It takes turns among them in the same way, but also skips
//! brokers that fall behind, so [`apart`] holds for the engine only while the brokers answer equally fast.
//!
//! Available brokers are kept in a dense list, so a pick takes constant time whatever the size of the fleet and the
//! number of unavailable brokers.
//!
//! In a small fleet, each message goes to the next broker. In a large one, that would need a separate write for almost
//! every message of a burst, and the write is most of a message's cost. With 8 or more brokers, up to 32 messages that
//! are written together therefore go to one broker, which then skips turns until the others have caught up. With 16 or
//! more, up to 64 do.

use alloc::vec::Vec;

use crate::id::{BrokerId, Id};

/// Round robin over the brokers that can take a message.
#[derive(Debug, Default)]
pub struct Router {
    ready: Vec<BrokerId>,
    /// The position of each broker in `ready`, by id index, or `NOWHERE`.
    place: Vec<u32>,
    /// The turns that each broker has taken in advance, by id index.
    ahead: Vec<u32>,
    next: usize,
    /// The broker whose current batch is not written yet and may still grow.
    open: Option<BrokerId>,
}

const NOWHERE: u32 = u32::MAX;
/// The fleet size from which messages are batched. Below it, a burst gives every broker several messages anyway.
pub(crate) const MANY: usize = 8;

/// The maximum number of consecutive messages for one of `brokers` brokers.
///
/// Longer runs cost less CPU, but keep fewer brokers busy at a time: 256 messages in flight make 8 runs of 32, or 4 of
/// 64. The longer runs are for fleets in which consumers would otherwise read a few messages at a time.
pub(crate) const fn run_length(brokers: usize) -> u32 {
    match brokers {
        ..MANY => 1,
        MANY..16 => 32,
        _ => 64,
    }
}

/// The maximum difference between the message counts of any two of `brokers` available brokers, since that set last
/// changed.
#[must_use]
pub const fn apart(brokers: usize) -> u64 {
    // One broker may have been a run ahead at the start, and another may be a run ahead now.
    if brokers < MANY { 1 } else { 2 * run_length(brokers) as u64 }
}

impl Router {
    /// Creates a router without brokers.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a broker to the rotation.
    pub fn add(&mut self, broker: BrokerId) {
        let index = broker.index() as usize;
        if self.place.len() <= index {
            self.place.resize(index + 1, NOWHERE);
            self.ahead.resize(index + 1, 0);
        }
        if self.find(broker).is_none() {
            self.place[index] = u32::try_from(self.ready.len()).unwrap_or(NOWHERE);
            self.ahead[index] = 0;
            self.ready.push(broker);
        }
    }

    /// Removes a broker from the rotation.
    pub fn remove(&mut self, broker: BrokerId) {
        let Some(at) = self.find(broker) else { return };
        self.place[broker.index() as usize] = NOWHERE;
        self.ready.swap_remove(at);
        if let Some(moved) = self.ready.get(at) {
            self.place[moved.index() as usize] = u32::try_from(at).unwrap_or(NOWHERE);
        }
        if self.next > at && self.next >= self.ready.len() {
            self.next = 0;
        }
    }

    /// Returns the broker for the next message, or `None` if the rotation is empty.
    pub fn pick(&mut self) -> Option<BrokerId> {
        let many = self.has_many();
        if let Some(broker) = self.open
            && many
            && self.find(broker).is_some()
            && let Some(ahead) = self.ahead.get_mut(broker.index() as usize)
            && *ahead + 1 < run_length(self.ready.len())
        {
            *ahead += 1;
            return Some(broker);
        }
        let mut next = self.next;
        // Skip one turn for each message that a broker took in advance.
        let broker = loop {
            let broker = self.pick_by(&mut next)?;
            match self.ahead.get_mut(broker.index() as usize) {
                Some(ahead) if many && *ahead > 0 => *ahead -= 1,
                _ => break broker,
            }
        };
        self.next = next;
        self.open = Some(broker);
        Some(broker)
    }

    /// Whether messages that are written together go to one broker.
    pub(crate) fn has_many(&self) -> bool {
        self.ready.len() >= MANY
    }

    /// Ends a broker's batch because its commands were written. The next message needs a new write anyway, so it goes
    /// to the next broker.
    pub fn close(&mut self, broker: BrokerId) {
        if self.open == Some(broker) {
            self.open = None;
        }
    }

    /// Returns the broker at the cursor `next`, and advances the cursor.
    fn pick_by(&self, next: &mut usize) -> Option<BrokerId> {
        if *next >= self.ready.len() {
            *next = 0;
        }
        let broker = self.ready.get(*next).copied()?;
        *next += 1;
        Some(broker)
    }

    /// Returns the broker with the highest `weight`. This is rendezvous hashing: losing one of n brokers moves 1/n of
    /// the keys.
    pub fn pick_highest(&self, weight: impl Fn(BrokerId) -> u64) -> Option<BrokerId> {
        self.ready.iter().copied().max_by_key(|broker| (weight(*broker), *broker))
    }

    /// The number of brokers in the rotation.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ready.len()
    }

    /// Whether the rotation is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// The brokers in the rotation, in no particular order.
    pub(crate) fn ready(&self) -> &[BrokerId] {
        &self.ready
    }

    fn find(&self, broker: BrokerId) -> Option<usize> {
        let at = *self.place.get(broker.index() as usize)? as usize;
        if self.ready.get(at) == Some(&broker) { Some(at) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::{BTreeMap, BTreeSet};

    fn id(n: u32) -> BrokerId {
        BrokerId::from_parts(n, 0)
    }

    #[test]
    fn counts_differ_by_at_most_one_while_nothing_changes() {
        let mut router = Router::new();
        (0..3).for_each(|n| router.add(id(n)));
        let mut counts = BTreeMap::new();
        for _ in 0..301 {
            *counts.entry(router.pick().unwrap()).or_insert(0) += 1;
        }
        assert!(counts.values().all(|count| [100, 101].contains(count)), "{counts:?}");
    }

    #[test]
    fn a_large_fleet_gets_each_batch_on_one_broker_and_equal_shares_overall() {
        const RUN: u32 = run_length(16);
        let mut router = Router::new();
        (0..16).for_each(|n| router.add(id(n)));
        let mut counts = BTreeMap::new();
        let mut together = |messages: u32| {
            let brokers: BTreeSet<_> = (0..messages)
                .filter_map(|_| {
                    let broker = router.pick()?;
                    *counts.entry(broker).or_insert(0) += 1;
                    Some(broker)
                })
                .collect();
            brokers.iter().for_each(|broker| router.close(*broker));
            let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
            assert!(most - least <= RUN, "{counts:?}");
            brokers.len()
        };
        // Messages that are written one at a time rotate over all brokers.
        assert_eq!((0..16).map(|_| together(1)).sum::<usize>(), 16);
        assert_eq!([together(1), together(10), together(RUN), together(2 * RUN)], [1, 1, 1, 2]);
        (0..1_000).for_each(|n| {
            together(n % 50);
        });
    }

    #[test]
    fn removed_brokers_are_not_picked() {
        let mut router = Router::new();
        (0..5).for_each(|n| router.add(id(n)));
        router.add(id(2));
        router.remove(id(1));
        router.remove(id(1));
        router.remove(id(4));
        let mut picked: Vec<_> = (0..3).filter_map(|_| router.pick()).collect();
        picked.sort();
        assert_eq!(picked, [id(0), id(2), id(3)]);
        (0..5).for_each(|n| router.remove(id(n)));
        assert_eq!(router.pick(), None);
    }

    #[test]
    fn an_id_of_another_generation_does_not_remove_a_broker() {
        let mut router = Router::new();
        router.add(id(0));
        router.remove(BrokerId::from_parts(0, 1));
        assert_eq!(router.pick(), Some(id(0)));
    }

    #[test]
    fn a_key_moves_only_when_its_broker_goes() {
        let mut router = Router::new();
        (0..10).for_each(|n| router.add(id(n)));
        let weight = |key: u64| {
            move |broker: BrokerId| {
                crate::name::fnv1a(&[key.to_le_bytes(), u64::from(broker.index()).to_le_bytes()].concat())
            }
        };
        let homes: Vec<_> = (0..200).map(|key| router.pick_highest(weight(key)).unwrap()).collect();
        router.remove(id(3));
        for (key, home) in homes.iter().enumerate().filter(|(_, home)| **home != id(3)) {
            assert_eq!(router.pick_highest(weight(key as u64)), Some(*home));
        }
    }
}

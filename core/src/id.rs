//! Generational ids, and the slab that they index.
//!
//! An id consists of a slot index and a generation. Freeing a slot increments its generation, so a stale id never
//! refers to the slot's next value. Sockets, timers and applications often report late, and with these ids a late
//! report is only a failed lookup.

use alloc::vec::Vec;
use core::marker::PhantomData;

/// A generational id that a [`Slab`] allocates.
pub trait Id: Copy + Ord + core::fmt::Debug {
    /// Builds an id from its index and generation.
    fn from_parts(index: u32, generation: u32) -> Self;
    /// The slot index. Indexes are small, dense and reused.
    fn index(self) -> u32;
    /// The number of times that the slot was used before.
    fn generation(self) -> u32;
}

macro_rules! ids {
    ($($(#[$doc:meta])* $vis:vis $name:ident, $letter:literal;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $vis struct $name {
            // The generation comes first, so that ids sort by age when slots are reused in turn.
            generation: u32,
            index: u32,
        }

        impl Id for $name {
            fn from_parts(index: u32, generation: u32) -> Self {
                Self { generation, index }
            }
            fn index(self) -> u32 {
                self.index
            }
            fn generation(self) -> u32 {
                self.generation
            }
        }

        impl core::fmt::Debug for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                write!(f, concat!($letter, "{}.{}"), self.index, self.generation)
            }
        }
    )*};
}

ids! {
    /// Identifies a broker in this process's view of the fleet.
    ///
    /// The id is local to one engine or client, and stays valid until the broker is removed from the fleet. Use the
    /// broker's address to name it to other processes.
    pub BrokerId, "b";
    /// Identifies a connection from the dial to the close. A reconnect gets a new id.
    pub ConnId, "c";
    /// Identifies an accepted operation.
    pub OpId, "o";
    /// Identifies a service call.
    pub CallId, "a";
    /// Identifies a subscription to a topic, list queue or service.
    pub SubId, "s";
    /// Identifies one delivery of a message to this process.
    pub DeliveryId, "d";
    /// Identifies a listener on a broadcast channel.
    pub ListenerId, "l";
    /// Identifies a topic or channel within the producer.
    pub(crate) TopicId, "t";
}

impl SubId {
    /// A pseudo-subscription for the one connection per broker that reads all channels.
    pub(crate) const BROADCAST: Self = Self { generation: u32::MAX, index: u32::MAX };
}

impl SubId {
    /// A pseudo-subscription for the one connection per broker that reads the replies to all calls.
    pub(crate) const CALLER: Self = Self { generation: u32::MAX, index: u32::MAX - 1 };
}

impl SubId {
    /// A pseudo-subscription for the one connection per broker that receives keyspace notifications for list queues.
    pub(crate) const NOTIFICATIONS: Self = Self { generation: u32::MAX, index: u32::MAX - 2 };
}

impl SubId {
    const REPLICATED: u32 = u32::MAX - 3;

    /// A pseudo-subscription for the one connection per broker that carries the sends which want this many replicas.
    pub(crate) fn replicated(replicas: u32) -> Self {
        Self { generation: replicas, index: Self::REPLICATED }
    }

    /// The replica count, if this id was made by [`replicated`](Self::replicated).
    pub(crate) fn replicas(self) -> Option<u32> {
        (self.index == Self::REPLICATED).then_some(self.generation)
    }
}

impl TopicId {
    /// A pseudo-topic for all list queues. They have no registration, but the producer must still check whether a
    /// broker is draining.
    pub(crate) const QUEUES: Self = Self { generation: u32::MAX, index: u32::MAX };
}

/// A map from generational ids to values, with dense storage, constant-time access and iteration in slot order.
#[derive(Debug)]
pub struct Slab<K, V> {
    slots: Vec<Slot<V>>,
    free: Vec<u32>,
    len: usize,
    share: Share,
    key: PhantomData<K>,
}

/// The indexes that a slab may allocate. Machines that allocate the same id type use disjoint indexes, so an id is
/// valid in only one of them, and tables indexed by id need not know which.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    /// All indexes.
    Whole,
    /// The indexes with this remainder modulo [`Share::PARTS`].
    Part(u8),
}

impl Share {
    /// The number of slabs that can share an id type.
    const PARTS: u32 = 4;

    /// The id index of a slot. `None` on overflow.
    fn index(self, slot: usize) -> Option<u32> {
        let slot = u32::try_from(slot).ok()?;
        match self {
            Self::Whole => Some(slot),
            Self::Part(part) => slot.checked_mul(Self::PARTS)?.checked_add(u32::from(part)),
        }
    }

    /// The slot of an id index, if this slab owns the index.
    fn slot(self, index: u32) -> Option<usize> {
        match self {
            Self::Whole => Some(index as usize),
            Self::Part(part) if index % Self::PARTS == u32::from(part) => Some((index / Self::PARTS) as usize),
            Self::Part(_) => None,
        }
    }
}

#[derive(Debug)]
struct Slot<V> {
    generation: u32,
    value: Option<V>,
}

impl<K, V> Default for Slab<K, V> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), len: 0, share: Share::Whole, key: PhantomData }
    }
}

impl<K: Id, V> Slab<K, V> {
    /// Creates an empty slab.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty slab that allocates only one part of the indexes.
    pub(crate) fn part(part: u8) -> Self {
        assert!(u32::from(part) < Share::PARTS, "there are so many parts");
        Self { share: Share::Part(part), ..Self::default() }
    }

    /// The number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the slab has no values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Stores a value and returns its id, which differs from every earlier id of this slab.
    ///
    /// # Panics
    ///
    /// Panics if the slab holds 2³² values, or a quarter of that if it shares its ids. No configured limit allows this
    /// many.
    pub fn insert(&mut self, value: V) -> K {
        self.insert_with(|_| value)
    }

    /// Like [`insert`](Self::insert), for a value that holds its own id.
    pub fn insert_with(&mut self, value: impl FnOnce(K) -> V) -> K {
        self.len += 1;
        while let Some(index) = self.free.pop() {
            if let Some(slot) = self.share.slot(index).and_then(|at| self.slots.get_mut(at)) {
                let key = K::from_parts(index, slot.generation);
                slot.value = Some(value(key));
                return key;
            }
        }
        let index = self.share.index(self.slots.len()).expect("fewer slots than indices");
        let key = K::from_parts(index, 0);
        self.slots.push(Slot { generation: 0, value: Some(value(key)) });
        key
    }

    /// Returns the value, or `None` if it was removed.
    #[must_use]
    pub fn get(&self, key: K) -> Option<&V> {
        let slot = self.slots.get(self.share.slot(key.index())?)?;
        if slot.generation == key.generation() { slot.value.as_ref() } else { None }
    }

    /// Returns the value mutably, or `None` if it was removed.
    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let slot = self.slots.get_mut(self.share.slot(key.index())?)?;
        if slot.generation == key.generation() { slot.value.as_mut() } else { None }
    }

    /// Whether the id refers to a value.
    #[must_use]
    pub fn contains(&self, key: K) -> bool {
        self.get(key).is_some()
    }

    /// Removes and returns the value. The id is stale from then on.
    #[inline]
    pub fn remove(&mut self, key: K) -> Option<V> {
        self.vacate(key, Option::take)?
    }

    /// Like [`remove`](Self::remove), but drops the value in place, which saves copying a large one.
    pub(crate) fn discard(&mut self, key: K) {
        self.vacate(key, |value| *value = None);
    }

    #[inline]
    fn vacate<T>(&mut self, key: K, empty: impl FnOnce(&mut Option<V>) -> T) -> Option<T> {
        let slot = self.slots.get_mut(self.share.slot(key.index())?)?;
        if slot.generation != key.generation() || slot.value.is_none() {
            return None;
        }
        let value = empty(&mut slot.value);
        self.len -= 1;
        // Retire a slot whose generations are exhausted, so that no id is ever reused.
        if let Some(next) = slot.generation.checked_add(1) {
            slot.generation = next;
            self.free.push(key.index());
        }
        Some(value)
    }

    /// Iterates over ids and values in slot order.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.slots.iter().enumerate().filter_map(|(at, slot)| {
            let value = slot.value.as_ref()?;
            Some((K::from_parts(self.share.index(at)?, slot.generation), value))
        })
    }

    /// Iterates over ids and mutable values in slot order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        let share = self.share;
        self.slots.iter_mut().enumerate().filter_map(move |(at, slot)| {
            let generation = slot.generation;
            let value = slot.value.as_mut()?;
            Some((K::from_parts(share.index(at)?, generation), value))
        })
    }

    /// Iterates over the ids in slot order.
    pub fn keys(&self) -> impl Iterator<Item = K> + '_ {
        self.iter().map(|(key, _)| key)
    }
}

/// A map keyed by the ids of another slab. It has one slot per index and stores the full id to detect stale keys.
#[derive(Debug)]
pub(crate) struct Table<K, V> {
    slots: Vec<Option<(K, V)>>,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { slots: Vec::new() }
    }
}

impl<K: Id, V> Table<K, V> {
    pub(crate) fn get(&self, key: K) -> Option<&V> {
        match self.slots.get(key.index() as usize)? {
            Some((at, value)) if *at == key => Some(value),
            _ => None,
        }
    }

    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        match self.slots.get_mut(key.index() as usize)? {
            Some((at, value)) if *at == key => Some(value),
            _ => None,
        }
    }

    /// Returns the value of `key`. If there is none, a default value first replaces any older generation in its slot.
    #[inline]
    pub(crate) fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        let index = key.index() as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        let slot = &mut self.slots[index];
        slot.take_if(|(at, _)| *at != key);
        &mut slot.get_or_insert_with(|| (key, V::default())).1
    }

    /// Inserts a value and returns the slot's previous entry, which may have an older generation.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<(K, V)> {
        let index = key.index() as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        self.slots.get_mut(index)?.replace((key, value))
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let slot = self.slots.get_mut(key.index() as usize)?;
        if slot.as_ref().is_some_and(|(at, _)| *at == key) { slot.take().map(|(_, value)| value) } else { None }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.slots.iter().flatten().map(|(key, value)| (*key, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.slots.iter_mut().flatten().map(|(key, value)| (*key, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_never_equal_to_an_earlier_one() {
        let mut slab: Slab<OpId, u8> = Slab::new();
        let first = slab.insert(1);
        assert_eq!(slab.remove(first), Some(1));
        let second = slab.insert(2);
        assert_eq!(first.index(), second.index());
        assert_ne!(first, second);
        assert_eq!(slab.get(first), None);
        assert_eq!(slab.get_mut(first), None);
        assert_eq!(slab.remove(first), None);
        assert_eq!(slab.get(second), Some(&2));
        assert_eq!(slab.len(), 1);
    }

    #[test]
    fn a_slot_whose_generations_are_used_up_is_retired() {
        let mut slab: Slab<OpId, u8> = Slab::new();
        let first = slab.insert(1);
        slab.slots[0].generation = u32::MAX;
        let last = OpId::from_parts(first.index(), u32::MAX);
        assert_eq!(slab.remove(last), Some(1));
        let next = slab.insert(2);
        assert_ne!(next.index(), first.index());
    }

    #[test]
    fn slabs_that_share_an_id_space_never_issue_the_same_id() {
        let mut slabs: [Slab<SubId, u8>; 4] = [0, 1, 2, 3].map(Slab::part);
        let keys: Vec<SubId> = (0..12u8).map(|n| slabs[usize::from(n) % 4].insert(n)).collect();
        for (key, n) in keys.iter().zip(0u8..) {
            let found: Vec<u8> = slabs.iter().filter_map(|slab| slab.get(*key).copied()).collect();
            assert_eq!(found, [n], "{key:?}");
        }
        assert_eq!(slabs[1].remove(keys[0]), None);
        assert_eq!(slabs[1].remove(keys[5]), Some(5));
        let again = slabs[1].insert(9);
        assert_eq!((again.index(), again.generation()), (keys[5].index(), 1));
        assert_eq!(
            slabs[1].iter().map(|(key, n)| (key, *n)).collect::<Vec<_>>(),
            [(keys[1], 1), (again, 9), (keys[9], 9)]
        );
    }

    #[test]
    fn iteration_is_in_slot_order() {
        let mut slab: Slab<OpId, u8> = Slab::new();
        let keys: Vec<_> = (0..4).map(|n| slab.insert(n)).collect();
        slab.remove(keys[1]);
        assert_eq!(slab.iter().map(|(_, v)| *v).collect::<Vec<_>>(), [0, 2, 3]);
        assert_eq!(slab.keys().count(), slab.len());
    }
}

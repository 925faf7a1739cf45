//! Deduplication for one listener.
//!
//! A publisher that gets no reply sends its message again, possibly to another broker, and a stream that was rolled
//! back is read again. Message ids are compared across all stores but remembered per store, so that a busy broker does
//! not evict the ids of a quiet one.

use alloc::collections::VecDeque;
use core::hash::Hasher;

use hashbrown::HashTable;
use siphasher::sip::SipHasher13;

use crate::name::MessageId;
use crate::rng::{Purpose, Rng, Seed};

/// The fewest ids that are remembered per store. A duplicate on an unreachable broker can outlast many short streams.
const LEAST_ROOM: usize = 10_000;

/// The identity of the message in an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageName {
    /// The message id.
    Id(MessageId),
    /// The entry has no id, because another program wrote it. Such entries cannot be told apart.
    Anonymous,
}

impl MessageName {
    /// Parses the `id` field of an entry.
    pub(super) fn of(field: Option<&[u8]>) -> Self {
        let id = field.and_then(|id| MessageId::parse(core::str::from_utf8(id).ok()?));
        id.map_or(Self::Anonymous, Self::Id)
    }

    /// Parses a value from `scripts/start.lua`, which is empty if the entry does not exist.
    pub(super) fn from_script(text: &[u8]) -> Option<Self> {
        (!text.is_empty()).then(|| Self::of(Some(text)))
    }
}

/// The ids of one store's latest messages, oldest first.
#[derive(Debug)]
pub(super) struct Ring {
    ids: VecDeque<MessageId>,
    room: usize,
}

impl Ring {
    /// A ring that holds at least `len` ids.
    pub(super) fn for_stream_of(len: u64) -> Self {
        let mut ring = Self { ids: VecDeque::new(), room: LEAST_ROOM };
        ring.fit(len);
        ring
    }

    /// Grows the ring for a stream of `len` entries.
    pub(super) fn fit(&mut self, len: u64) {
        // Servers trim whole nodes, so a stream is up to 100 entries over its limit. It also grows between inspections.
        let room = usize::try_from(len).unwrap_or(usize::MAX).saturating_add(200);
        self.room = self.room.max(room);
    }
}

/// The ids in all rings of a listener, each with its number of occurrences.
#[derive(Debug)]
pub(super) struct Seen {
    // A keyed hash, because publishers choose the ids.
    key: (u64, u64),
    ids: HashTable<(MessageId, u32)>,
}

impl Seen {
    pub(super) fn new(seed: Seed) -> Self {
        let mut rng = Rng::new(seed, Purpose::SeenKeys);
        Self { key: (rng.next_u64(), rng.next_u64()), ids: HashTable::new() }
    }

    /// Remembers a message id. Returns whether it is new.
    pub(super) fn note(&mut self, id: MessageId, ring: &mut Ring) -> bool {
        let key = self.key;
        let hash = hash(key, id);
        let is_new = match self.ids.find_mut(hash, |(known, _)| *known == id) {
            Some((_, rings)) => {
                *rings = rings.saturating_add(1);
                false
            }
            None => {
                self.ids.insert_unique(hash, (id, 1), |(known, _)| self::hash(key, *known));
                true
            }
        };
        ring.ids.push_back(id);
        while ring.ids.len() > ring.room {
            self.forget_oldest(ring);
        }
        is_new
    }

    /// Forgets all ids of a ring.
    pub(super) fn forget(&mut self, mut ring: Ring) {
        while !ring.ids.is_empty() {
            self.forget_oldest(&mut ring);
        }
    }

    fn forget_oldest(&mut self, ring: &mut Ring) {
        let Some(id) = ring.ids.pop_front() else { return };
        if let Ok(mut entry) = self.ids.find_entry(hash(self.key, id), |(known, _)| *known == id) {
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}

fn hash(key: (u64, u64), id: MessageId) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(key.0, key.1);
    hasher.write(&id.0);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> MessageId {
        MessageId([n; 16])
    }

    #[test]
    fn a_message_is_deduplicated_across_brokers() {
        let mut seen = Seen::new(Seed::from_u64(1));
        let (mut a, mut b) = (Ring::for_stream_of(0), Ring::for_stream_of(0));
        assert!(seen.note(id(1), &mut a));
        assert!(!seen.note(id(1), &mut b));
        // One ring forgets the id, and the other still has it.
        seen.forget(a);
        assert!(!seen.note(id(1), &mut b));
        seen.forget(b);
        assert!(seen.ids.is_empty());
    }

    #[test]
    fn a_busy_broker_does_not_evict_the_seen_ids_of_a_quiet_one() {
        let mut seen = Seen::new(Seed::from_u64(1));
        let (mut quiet, mut busy) = (Ring::for_stream_of(0), Ring::for_stream_of(0));
        assert!(seen.note(id(255), &mut quiet));
        for n in 0..20_000u16 {
            let mut bytes = [0; 16];
            bytes[..2].copy_from_slice(&n.to_be_bytes());
            assert!(seen.note(MessageId(bytes), &mut busy));
        }
        assert_eq!(seen.ids.len(), LEAST_ROOM + 1);
        assert!(!seen.note(id(255), &mut quiet));
    }
}

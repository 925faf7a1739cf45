//! A consumer group: where it stands, who belongs to it, and what is pending.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::reply::StreamId;

/// A consumer group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The last entry that was delivered.
    pub(in crate::broker) last: StreamId,
    /// How many entries of the stream's life it has read, if that is known.
    pub(in crate::broker) read: Option<u64>,
    pending: BTreeMap<StreamId, Pending>,
    consumers: BTreeMap<Bytes, Consumer>,
}

/// A pending entry: one that was delivered but not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The consumer that owns the entry.
    pub consumer: Bytes,
    /// The time of the last delivery, or the time set by a claim, in Unix milliseconds by the server's clock.
    pub delivered_ms: i64,
    /// The delivery count.
    pub deliveries: u64,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// The time of the consumer's last attempt to read or claim, in Unix milliseconds by the server's clock.
    pub seen_ms: i64,
    /// The time at which the consumer last received an entry to acknowledge, in Unix milliseconds.
    pub active_ms: Option<i64>,
    pending: BTreeSet<StreamId>,
}

/// What a pending entry or a consumer takes.
const RECORD: u64 = 64;

impl Consumer {
    /// The ids of the consumer's pending entries, in order.
    #[must_use]
    pub fn pending(&self) -> &BTreeSet<StreamId> {
        &self.pending
    }
}

impl Group {
    /// A group that stands at an id.
    pub(in crate::broker) fn new(last: StreamId, read: Option<u64>) -> Self {
        Self { last, read, ..Self::default() }
    }

    /// The id of the last entry delivered to the group (`last-delivered-id`).
    #[must_use]
    pub fn last(&self) -> StreamId {
        self.last
    }

    /// The number of entries that the group has read since the stream was created (`entries-read`), if known.
    #[must_use]
    pub fn read(&self) -> Option<u64> {
        self.read
    }

    /// The group's pending entries, by id.
    #[must_use]
    pub fn pending(&self) -> &BTreeMap<StreamId, Pending> {
        &self.pending
    }

    /// The group's consumers, by name.
    #[must_use]
    pub fn consumers(&self) -> &BTreeMap<Bytes, Consumer> {
        &self.consumers
    }

    /// What it takes, in bytes.
    pub(super) fn memory(&self) -> u64 {
        RECORD * (self.pending.len() as u64 + self.consumers.len() as u64)
    }

    /// Notes that a consumer asked for something; true if it was not known before.
    pub(in crate::broker) fn see(&mut self, name: &Bytes, now_ms: i64) -> bool {
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.seen_ms = now_ms;
            return false;
        }
        self.create(name, now_ms)
    }

    /// Makes a consumer; false if there is one already.
    pub(in crate::broker) fn create(&mut self, name: &Bytes, now_ms: i64) -> bool {
        if self.consumers.contains_key(name) {
            return false;
        }
        let consumer = Consumer { seen_ms: now_ms, active_ms: None, pending: BTreeSet::new() };
        self.consumers.insert(name.clone(), consumer);
        true
    }

    /// Notes that a consumer got something.
    pub(in crate::broker) fn activate(&mut self, name: &[u8], now_ms: i64) {
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.active_ms = Some(now_ms);
        }
    }

    /// Makes an entry pending as given, under a consumer that exists; returns how it was pending before.
    pub(in crate::broker) fn assign(&mut self, id: StreamId, pending: Pending) -> Option<Pending> {
        if let Some(consumer) = self.consumers.get_mut(&pending.consumer) {
            consumer.pending.insert(id);
        }
        let owner = pending.consumer.clone();
        let previous = self.pending.insert(id, pending);
        if let Some(previous) = previous.as_ref().filter(|previous| previous.consumer != owner) {
            self.disown(&previous.consumer, id);
        }
        previous
    }

    /// An entry is pending no more; returns how it was.
    pub(in crate::broker) fn release(&mut self, id: StreamId) -> Option<Pending> {
        let pending = self.pending.remove(&id)?;
        self.disown(&pending.consumer, id);
        Some(pending)
    }

    /// Removes a consumer and whatever is pending under it; returns how much that was.
    pub(in crate::broker) fn expel(&mut self, name: &[u8]) -> Option<u64> {
        let consumer = self.consumers.remove(name)?;
        for id in &consumer.pending {
            self.pending.remove(id);
        }
        Some(consumer.pending.len() as u64)
    }

    fn disown(&mut self, name: &[u8], id: StreamId) {
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.pending.remove(&id);
        }
    }
}

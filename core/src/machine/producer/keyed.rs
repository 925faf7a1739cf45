//! Holds back keyed messages that cannot be sent yet, in one ordering queue per key, in submission order. Messages with
//! other keys are not delayed.
//!
//! A message waits while its key's home is unavailable. After a key has moved, it also waits until the previous home
//! has answered all earlier messages of that key.
//!
//! Under strict placement, only one message per key is in flight. Otherwise a broker that refuses one message and
//! accepts the next would reorder them. It also keeps a resent message adjacent to its duplicate.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Pending, Producer, Sending};
use crate::id::{BrokerId, OpId};
use crate::time::Mono;

/// The ordering queues of all keys.
#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    /// Whether only one message per key may be in flight.
    single: bool,
    /// The held messages, by key hash and submission order.
    waiting: BTreeMap<(u64, u64), OpId>,
    /// For each key, the number of in-flight messages that later messages must wait for.
    blocking: BTreeMap<u64, u32>,
    /// Keys that may have become unblocked.
    free: Vec<u64>,
    /// Whether a message has been held since the last call to `take_held`.
    newly_held: bool,
}

/// The state of a message relative to others with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    /// Queued or in flight, without blocking later messages.
    Next,
    /// Held in the key's ordering queue.
    Held,
    /// Released from the ordering queue and about to be placed.
    Released,
    /// In flight, and later messages wait for its reply.
    Blocking,
}

impl KeyQueues {
    pub(super) fn new(single: bool) -> Self {
        Self { single, ..Self::default() }
    }

    fn is_holding(&self, key: u64) -> bool {
        !(self.waiting.is_empty() && self.blocking.is_empty())
            && (self.blocking.contains_key(&key) || self.waiting.range((key, 0)..=(key, u64::MAX)).next().is_some())
    }

    fn block(&mut self, key: u64) {
        *self.blocking.entry(key).or_default() += 1;
    }

    /// Resets a message's ordering state, and unblocks its key if this message was the last to block it.
    pub(super) fn leave(&mut self, sending: &mut Sending) {
        let Some(key) = sending.key_hash else { return };
        match core::mem::replace(&mut sending.key_state, KeyState::Next) {
            KeyState::Next => {}
            KeyState::Held => drop(self.waiting.remove(&(key, sending.sequence))),
            KeyState::Released => self.free.push(key),
            KeyState::Blocking => {
                if let Some(count) = self.blocking.get_mut(&key) {
                    *count -= 1;
                    if *count == 0 {
                        self.blocking.remove(&key);
                        self.free.push(key);
                    }
                }
            }
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn waiting(&self) -> impl Iterator<Item = &OpId> {
        self.waiting.values()
    }
}

impl Producer {
    /// Whether a message at the front of the send queue must wait for others with the same key.
    pub(super) fn waits_for_key(&self, sending: &Sending) -> bool {
        sending.key_state != KeyState::Released && sending.key_hash.is_some_and(|key| self.key_queues.is_holding(key))
    }

    /// Moves the operation returned by [`next_waiting`](Self::next_waiting) to its key's ordering queue, so that other
    /// messages can proceed.
    pub(crate) fn hold(&mut self, op: OpId) {
        self.pop_waiting();
        self.enqueue_for_key(op);
    }

    pub(super) fn enqueue_for_key(&mut self, op: OpId) {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return };
        let Some(key) = sending.key_hash else { return };
        sending.key_state = KeyState::Held;
        self.key_queues.waiting.insert((key, sending.sequence), op);
        self.key_queues.newly_held = true;
        self.deadlines.insert((sending.deadline, op));
    }

    /// Whether a message has been held since the last call, in which case the deadline timer must be armed.
    pub(crate) fn take_held(&mut self) -> bool {
        core::mem::take(&mut self.key_queues.newly_held)
    }

    /// Blocks each moved key until its previous home has answered the messages in flight there.
    pub(crate) fn hold_moved(&mut self, has_moved: impl Fn(u64, BrokerId) -> bool) {
        for (_, pending) in self.ops.iter_mut() {
            if let Pending::Send(sending) = pending
                && let (Some(key), Some(broker), KeyState::Next) = (sending.key_hash, sending.broker, sending.key_state)
                && has_moved(key, broker)
            {
                sending.key_state = KeyState::Blocking;
                self.key_queues.block(key);
            }
        }
    }

    /// Counts the waiting keys that match the predicate, and their messages.
    pub(crate) fn waiting_keys(&self, is_one: impl Fn(u64) -> bool) -> (u32, u32) {
        let (mut last, mut keys, mut messages) = (None, 0, 0);
        for (key, _) in self.key_queues.waiting.keys() {
            let counts = match last {
                Some((of, counts)) if of == *key => counts,
                _ => {
                    let counts = is_one(*key);
                    keys += u32::from(counts);
                    counts
                }
            };
            last = Some((*key, counts));
            messages += u32::from(counts);
        }
        (keys, messages)
    }

    /// Whether any key may have become unblocked.
    pub(crate) fn has_free_keys(&self) -> bool {
        !self.key_queues.free.is_empty()
    }

    /// Releases the held messages of keys that are unblocked and have an available home. Checks every waiting key if
    /// `all` is set, and otherwise only those that were recently unblocked.
    pub(crate) fn release_keys(&mut self, all: bool, is_open: impl Fn(u64) -> bool) {
        let mut keys = core::mem::take(&mut self.key_queues.free);
        if self.key_queues.waiting.is_empty() {
            return;
        }
        if all {
            keys = self.key_queues.waiting.keys().map(|(key, _)| *key).collect();
            keys.dedup();
        }
        for key in keys {
            if !self.key_queues.blocking.contains_key(&key) && is_open(key) {
                self.release_key(key);
            }
        }
    }

    fn release_key(&mut self, key: u64) {
        let most = if self.key_queues.single { 1 } else { usize::MAX };
        let queue = self.key_queues.waiting.range((key, 0)..=(key, u64::MAX)).take(most);
        let released: Vec<(u64, OpId)> = queue.map(|((_, sequence), op)| (*sequence, *op)).collect();
        // The messages keep their entries in `deadlines`.
        for (sequence, op) in released {
            self.key_queues.waiting.remove(&(key, sequence));
            if let Some(Pending::Send(sending)) = self.ops.get_mut(op) {
                sending.key_state = KeyState::Released;
                self.requeued.insert(sequence, op);
            }
        }
    }

    /// Assigns a message to a broker. Under strict placement, this blocks its key.
    pub(super) fn assign(&mut self, op: OpId, broker: BrokerId, now: Mono) {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return };
        sending.broker = Some(broker);
        self.rotations.of(sending.replicas).on_assigned(broker, now);
        sending.key_state = KeyState::Next;
        if let Some(key) = sending.key_hash.filter(|_| self.key_queues.single) {
            sending.key_state = KeyState::Blocking;
            self.key_queues.block(key);
        }
    }

    /// Unassigns a message that must be placed again. Returns true if it is now held in its key's ordering queue.
    pub(super) fn unassign(&mut self, op: OpId) -> bool {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return false };
        if let Some(broker) = sending.broker.take() {
            self.rotations.of(sending.replicas).on_failed(broker, 1);
        }
        self.key_queues.leave(sending);
        let Some(key) = sending.key_hash.filter(|key| self.key_queues.is_holding(*key)) else { return false };
        // Have the key checked again: otherwise only a reply or a change of its home would release the message.
        self.key_queues.free.push(key);
        self.enqueue_for_key(op);
        true
    }

    /// Releases all held messages and stops enforcing key order, for shutdown.
    pub(super) fn release_all_keys(&mut self) {
        self.key_queues.single = false;
        self.key_queues.blocking.clear();
        let keys: Vec<u64> = self.key_queues.waiting.keys().map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.release_key(key));
    }
}

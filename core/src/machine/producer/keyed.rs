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

/// The ordering queues of all keys.
#[derive(Debug, Default)]
pub(super) struct Lines {
    /// Whether only one message per key may be in flight.
    single: bool,
    /// The held messages, by key hash and submission order.
    waiting: BTreeMap<(u64, u64), OpId>,
    /// For each key, the number of in-flight messages that later messages must wait for.
    blocking: BTreeMap<u64, u32>,
    /// Keys that may have become unblocked.
    free: Vec<u64>,
    /// Whether a message has been held since the last call to `take_held`.
    news: bool,
}

/// The state of a message relative to others with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Queued or in flight, without blocking later messages.
    Next,
    /// Held in the key's ordering queue.
    Waits,
    /// Released from the ordering queue and about to be placed.
    Called,
    /// In flight, and later messages wait for its reply.
    Blocks,
}

impl Lines {
    pub(super) fn new(single: bool) -> Self {
        Self { single, ..Self::default() }
    }

    fn has_line(&self, key: u64) -> bool {
        !(self.waiting.is_empty() && self.blocking.is_empty())
            && (self.blocking.contains_key(&key) || self.waiting.range((key, 0)..=(key, u64::MAX)).next().is_some())
    }

    fn block(&mut self, key: u64) {
        *self.blocking.entry(key).or_default() += 1;
    }

    /// Resets a message's ordering state, and unblocks its key if this message was the last to block it.
    pub(super) fn leave(&mut self, sending: &mut Sending) {
        let Some(key) = sending.key_hash else { return };
        match core::mem::replace(&mut sending.turn, Turn::Next) {
            Turn::Next => {}
            Turn::Waits => drop(self.waiting.remove(&(key, sending.place))),
            Turn::Called => self.free.push(key),
            Turn::Blocks => {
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
        sending.turn != Turn::Called && sending.key_hash.is_some_and(|key| self.lines.has_line(key))
    }

    /// Moves the operation returned by [`next_waiting`](Self::next_waiting) to its key's ordering queue, so that other
    /// messages can proceed.
    pub(crate) fn hold(&mut self, op: OpId) {
        self.pop_waiting();
        self.join_line(op);
    }

    pub(super) fn join_line(&mut self, op: OpId) {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return };
        let Some(key) = sending.key_hash else { return };
        sending.turn = Turn::Waits;
        self.lines.waiting.insert((key, sending.place), op);
        self.lines.news = true;
        self.deadlines.insert((sending.deadline, op));
    }

    /// Whether a message has been held since the last call, in which case the deadline timer must be armed.
    pub(crate) fn take_held(&mut self) -> bool {
        core::mem::take(&mut self.lines.news)
    }

    /// Blocks each moved key until its previous home has answered the messages in flight there.
    pub(crate) fn hold_moved(&mut self, has_moved: impl Fn(u64, BrokerId) -> bool) {
        for (_, pending) in self.ops.iter_mut() {
            if let Pending::Send(sending) = pending
                && let (Some(key), Some(broker), Turn::Next) = (sending.key_hash, sending.broker, sending.turn)
                && has_moved(key, broker)
            {
                sending.turn = Turn::Blocks;
                self.lines.block(key);
            }
        }
    }

    /// Counts the waiting keys that match the predicate, and their messages.
    pub(crate) fn waiting_keys(&self, is_one: impl Fn(u64) -> bool) -> (u32, u32) {
        let (mut last, mut keys, mut messages) = (None, 0, 0);
        for (key, _) in self.lines.waiting.keys() {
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
        !self.lines.free.is_empty()
    }

    /// Releases the held messages of keys that are unblocked and have an available home. Checks every waiting key if
    /// `all` is set, and otherwise only those that were recently unblocked.
    pub(crate) fn call_lines(&mut self, all: bool, is_open: impl Fn(u64) -> bool) {
        let mut keys = core::mem::take(&mut self.lines.free);
        if self.lines.waiting.is_empty() {
            return;
        }
        if all {
            keys = self.lines.waiting.keys().map(|(key, _)| *key).collect();
            keys.dedup();
        }
        for key in keys {
            if !self.lines.blocking.contains_key(&key) && is_open(key) {
                self.call_line(key);
            }
        }
    }

    fn call_line(&mut self, key: u64) {
        let most = if self.lines.single { 1 } else { usize::MAX };
        let line = self.lines.waiting.range((key, 0)..=(key, u64::MAX)).take(most);
        let called: Vec<(u64, OpId)> = line.map(|((_, place), op)| (*place, *op)).collect();
        // The messages keep their entries in `deadlines`.
        for (place, op) in called {
            self.lines.waiting.remove(&(key, place));
            if let Some(Pending::Send(sending)) = self.ops.get_mut(op) {
                sending.turn = Turn::Called;
                self.again.insert(place, op);
            }
        }
    }

    /// Assigns a message to a broker. Under strict placement, this blocks its key.
    pub(super) fn set_out(&mut self, op: OpId, broker: BrokerId) {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return };
        sending.broker = Some(broker);
        sending.turn = Turn::Next;
        if let Some(key) = sending.key_hash.filter(|_| self.lines.single) {
            sending.turn = Turn::Blocks;
            self.lines.block(key);
        }
    }

    /// Unassigns a message that must be placed again. Returns true if it is now held in its key's ordering queue.
    pub(super) fn come_back(&mut self, op: OpId) -> bool {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return false };
        sending.broker = None;
        self.lines.leave(sending);
        let Some(key) = sending.key_hash.filter(|key| self.lines.has_line(*key)) else { return false };
        // Have the key checked again: otherwise only a reply or a change of its home would release the message.
        self.lines.free.push(key);
        self.join_line(op);
        true
    }

    /// Releases all held messages and stops enforcing key order, for shutdown.
    pub(super) fn dissolve_lines(&mut self) {
        self.lines.single = false;
        self.lines.blocking.clear();
        let keys: Vec<u64> = self.lines.waiting.keys().map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.call_line(key));
    }
}

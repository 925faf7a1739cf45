//! Messages with a key that may not go out yet: each key's in one line, in the order of their submits.
//!
//! They wait while the key's home is away for a moment, and while earlier messages of the key have no answer yet from the
//! broker that had the key before. Where keys stay on their broker for ever, each message also waits for the answer to the
//! one before it: only then nothing that a broker refuses or loses is overtaken.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Pending, Producer, Sending};
use crate::id::{BrokerId, OpId};

/// What keeps messages of a key back.
#[derive(Debug, Default)]
pub(super) struct Lines {
    /// One message of a key at a time.
    single: bool,
    /// Who waits: by key, and in the order of submits.
    waiting: BTreeMap<(u64, u64), OpId>,
    /// Messages under way that the next ones of their key wait for, by key.
    blocking: BTreeMap<u64, u32>,
    /// Keys that nothing blocks any more.
    free: Vec<u64>,
    /// Somebody has come to wait since this was last asked.
    news: bool,
}

/// How a message with a key stands to the others of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// It goes out behind those before it, or is on its way.
    Next,
    /// It waits in the key's line.
    Waits,
    /// It was called from there.
    Called,
    /// It is on its way, and the next ones wait for its answer.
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

    /// A message leaves its state; what that means for the others of its key.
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
    /// Whether a message that comes to the front of a queue has to wait for others of its key.
    pub(super) fn waits_for_key(&self, sending: &Sending) -> bool {
        sending.turn != Turn::Called && sending.key_hash.is_some_and(|key| self.lines.has_line(key))
    }

    /// The operation that [`next_waiting`](Self::next_waiting) named waits for its key's home; others go on.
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

    /// Whether anybody has come to wait since this was last asked: deadlines count.
    pub(crate) fn take_held(&mut self) -> bool {
        core::mem::take(&mut self.lines.news)
    }

    /// Keys have moved: the next messages of each wait until those on their way to the broker that had it are answered.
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

    /// How many keys wait for which this is so, and how many messages of them.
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

    /// Whether there are keys that nothing blocks any more.
    pub(crate) fn has_free_keys(&self) -> bool {
        !self.lines.free.is_empty()
    }

    /// Lets go on what can: of the keys that nothing blocks any more, or of all.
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
        // Their deadlines stay known.
        for (place, op) in called {
            self.lines.waiting.remove(&(key, place));
            if let Some(Pending::Send(sending)) = self.ops.get_mut(op) {
                sending.turn = Turn::Called;
                self.again.insert(place, op);
            }
        }
    }

    /// A message with a key goes out.
    pub(super) fn set_out(&mut self, op: OpId, broker: BrokerId) {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return };
        sending.broker = Some(broker);
        sending.turn = Turn::Next;
        if let Some(key) = sending.key_hash.filter(|_| self.lines.single) {
            sending.turn = Turn::Blocks;
            self.lines.block(key);
        }
    }

    /// A message that was on its way, or was to be, is to be placed again. True if it waits in line.
    pub(super) fn come_back(&mut self, op: OpId) -> bool {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return false };
        sending.broker = None;
        self.lines.leave(sending);
        let Some(key) = sending.key_hash.filter(|key| self.lines.has_line(*key)) else { return false };
        // Nothing may call it but the end of what blocks it, and its home.
        self.lines.free.push(key);
        self.join_line(op);
        true
    }

    /// Nobody waits for anybody any more.
    pub(super) fn dissolve_lines(&mut self) {
        self.lines.single = false;
        self.lines.blocking.clear();
        let keys: Vec<u64> = self.lines.waiting.keys().map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.call_line(key));
    }
}

//! A set of timers that yields the earliest deadline. It is public for programs that build their own state machines.
//!
//! Most of Flota's timers are liveness timeouts: each datagram moves one to "now plus a fixed delay", and it rarely
//! fires. Such deadlines arrive in order, so they are kept in four sorted lists (*runs*), where a move to the end takes
//! constant time instead of the logarithmic time of a heap. Deadlines that fit no run go into a 4-ary heap. The
//! earliest deadline is the minimum of five heads, so it is exact and takes constant time. The `timers` benchmark
//! compares this with std's collections.

mod heap;
mod runs;

use crate::time::Mono;
use alloc::vec::Vec;
use heap::Heap;
use runs::Runs;

/// The handle of a registered timer. It becomes stale when the timer is removed, even if the slot is reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerSlot {
    generation: u32,
    index: u32,
}

impl core::fmt::Debug for TimerSlot {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "t{}.{}", self.index, self.generation)
    }
}

/// A set of registered timers, each of which may be armed with a deadline.
///
/// Timers with equal deadlines fire in the order in which they were armed. Memory use follows the peak number of
/// registered timers, and only [`register`](Self::register) allocates.
#[derive(Debug)]
pub struct Timers<T> {
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
    runs: Runs,
    heap: Heap,
    armed: usize,
    /// The number of deadlines that fitted no run since a run was last shortened.
    refused: u8,
    last_sequence: u64,
}

#[derive(Debug)]
struct Slot<T> {
    /// Valid only while the timer is armed.
    key: Key,
    generation: u32,
    held: Held,
    what: Option<T>,
}

/// The structure that holds a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Held {
    Nowhere,
    Heap,
    Run(u8),
}

/// The sort key of a deadline. Every call of `arm` produces a distinct one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Key {
    at: Mono,
    /// Counts calls of `arm`, so that equal deadlines fire in the order in which they were armed.
    sequence: u64,
}

/// One in this many deadlines that fit no run shortens a run. That is rare enough to cost nothing when delays are
/// random and runs are useless, and frequent enough to evict distant deadlines within a fraction of one round of
/// re-arming.
const REFUSED_PER_SHORTENING: u8 = 8;

impl Key {
    /// Uses one wide comparison instead of two branches, because the order of heap siblings is unpredictable.
    fn is_before(self, other: Self) -> bool {
        self.rank() < other.rank()
    }

    fn rank(self) -> u128 {
        (u128::from(self.at.0) << 64) | u128::from(self.sequence)
    }
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            runs: Runs::default(),
            heap: Heap::default(),
            armed: 0,
            refused: 0,
            last_sequence: 0,
        }
    }
}

impl<T: Copy> Timers<T> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an unarmed timer. [`pop_due`](Self::pop_due) returns `what` when the timer fires.
    ///
    /// # Panics
    ///
    /// Panics if 2³² - 1 timers are registered. No configured limit allows this many.
    pub fn register(&mut self, what: T) -> TimerSlot {
        if let Some(index) = self.free.pop() {
            let slot = &mut self.slots[index as usize];
            slot.what = Some(what);
            return TimerSlot { generation: slot.generation, index };
        }
        let index = u32::try_from(self.slots.len()).ok().filter(|index| *index != runs::NONE).expect("a free index");
        self.slots.push(Slot { key: Key::default(), generation: 0, held: Held::Nowhere, what: Some(what) });
        self.runs.make_room(self.slots.len());
        self.heap.make_room(self.slots.len());
        self.free.reserve(self.slots.len());
        TimerSlot { generation: 0, index }
    }

    /// Sets the timer's deadline to `at`. Returns `false`, without effect, if the timer was removed.
    pub fn arm(&mut self, slot: TimerSlot, at: Mono) -> bool {
        let Some(timer) = self.timer(slot) else { return false };
        let held = timer.held;
        self.last_sequence += 1;
        let key = Key { at, sequence: self.last_sequence };
        match held {
            Held::Nowhere => self.armed += 1,
            Held::Heap => {}
            Held::Run(run) => self.runs.remove(run, slot.index),
        }
        let held = self.hold(slot.index, held, key);
        let timer = &mut self.slots[slot.index as usize];
        timer.key = key;
        timer.held = held;
        true
    }

    /// Sets the timer's deadline to `at`, unless it already has an earlier one. Returns `false`, without effect, if the
    /// timer was removed.
    pub fn arm_no_later(&mut self, slot: TimerSlot, at: Mono) -> bool {
        match self.deadline(slot) {
            Some(armed) if armed <= at => true,
            _ => self.arm(slot, at),
        }
    }

    /// Clears the deadline but keeps the timer. Returns whether it was armed, and `false` if it was removed.
    pub fn disarm(&mut self, slot: TimerSlot) -> bool {
        let was_armed = self.timer(slot).is_some_and(|timer| timer.held != Held::Nowhere);
        if was_armed {
            self.release(slot.index);
        }
        was_armed
    }

    /// Removes the timer and returns its value, or `None` if it was already removed.
    pub fn remove(&mut self, slot: TimerSlot) -> Option<T> {
        self.timer(slot)?;
        self.disarm(slot);
        let timer = &mut self.slots[slot.index as usize];
        // Retire a slot whose generations are exhausted, so that no handle is ever reused.
        if let Some(next) = timer.generation.checked_add(1) {
            timer.generation = next;
            self.free.push(slot.index);
        }
        timer.what.take()
    }

    /// The timer's deadline, or `None` if it is unarmed or removed.
    #[must_use]
    pub fn deadline(&self, slot: TimerSlot) -> Option<Mono> {
        self.timer(slot).filter(|timer| timer.held != Held::Nowhere).map(|timer| timer.key.at)
    }

    /// The earliest deadline, in constant time; `None` if no timer is armed.
    #[must_use]
    pub fn next(&self) -> Option<Mono> {
        self.earliest().map(|(key, _)| key.at)
    }

    /// The value of the timer with the earliest deadline.
    #[must_use]
    pub fn next_what(&self) -> Option<T> {
        let (_, index) = self.earliest()?;
        self.slots[index as usize].what
    }

    /// Disarms and returns the earliest timer whose deadline is not after `now`; `None` if nothing is due.
    pub fn pop_due(&mut self, now: Mono) -> Option<(TimerSlot, T)> {
        let (key, index) = self.earliest()?;
        if key.at > now {
            return None;
        }
        self.release(index);
        let timer = &self.slots[index as usize];
        Some((TimerSlot { generation: timer.generation, index }, timer.what?))
    }

    /// The number of armed timers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.armed
    }

    /// Whether no timer is armed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.armed == 0
    }

    /// All registered timers, armed or not.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn registered(&self) -> impl Iterator<Item = (TimerSlot, T)> + '_ {
        let numbered = self.slots.iter().zip(0u32..);
        numbered.filter_map(|(slot, index)| Some((TimerSlot { generation: slot.generation, index }, slot.what?)))
    }

    /// Counts the armed timers one by one, for audits.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn armed_recount(&self) -> usize {
        self.slots.iter().filter(|slot| slot.held != Held::Nowhere).count()
    }

    fn timer(&self, slot: TimerSlot) -> Option<&Slot<T>> {
        // A retired slot keeps its last generation but has no value.
        self.slots.get(slot.index as usize).filter(|timer| timer.generation == slot.generation && timer.what.is_some())
    }

    fn earliest(&self) -> Option<(Key, u32)> {
        let mut earliest = self.heap.first();
        for index in self.runs.firsts() {
            let key = self.slots[index as usize].key;
            if earliest.is_none_or(|(than, _)| key.is_before(than)) {
                earliest = Some((key, index));
            }
        }
        earliest
    }

    /// Inserts a timer that is in no run into a run or the heap. `held` tells whether it is in the heap already.
    fn hold(&mut self, index: u32, held: Held, key: Key) -> Held {
        match self.run_for(key) {
            Some(run) => {
                if held == Held::Heap {
                    self.heap.remove(index);
                }
                self.runs.append(run, index);
                Held::Run(run)
            }
            None => {
                if held == Held::Heap {
                    self.heap.change(index, key);
                } else {
                    self.heap.insert(index, key);
                }
                Held::Heap
            }
        }
    }

    /// Chooses the run whose last deadline is closest before `key`, or else an empty run.
    fn run_for(&mut self, key: Key) -> Option<u8> {
        let (mut before, mut unused, mut after) = (None, None, None);
        for (run, last) in self.runs.lasts() {
            let Some(last) = last else {
                unused = Some(run);
                continue;
            };
            let end = self.slots[last as usize].key;
            if end.is_before(key) {
                if before.is_none_or(|(_, latest): (u8, Key)| latest.is_before(end)) {
                    before = Some((run, end));
                }
            } else if after.is_none_or(|(_, earliest): (u8, Key)| end.is_before(earliest)) {
                after = Some((run, end));
            }
        }
        if let Some(run) = before.map(|(run, _)| run).or(unused) {
            return Some(run);
        }
        self.refused += 1;
        if self.refused == REFUSED_PER_SHORTENING {
            self.refused = 0;
            self.shorten(after?.0);
        }
        None
    }

    /// Moves the last timer of a run to the heap.
    ///
    /// Otherwise a few distant deadlines would block the runs for all other timers until they fire.
    fn shorten(&mut self, run: u8) {
        if let Some(last) = self.runs.last(run) {
            let timer = &mut self.slots[last as usize];
            timer.held = Held::Heap;
            self.runs.remove(run, last);
            self.heap.insert(last, timer.key);
        }
    }

    /// Disarms an armed timer.
    fn release(&mut self, index: u32) {
        let timer = &mut self.slots[index as usize];
        match core::mem::replace(&mut timer.held, Held::Nowhere) {
            Held::Nowhere => unreachable!("only an armed timer is released"),
            Held::Heap => self.heap.remove(index),
            Held::Run(run) => self.runs.remove(run, index),
        }
        self.armed -= 1;
    }
}

#[cfg(test)]
mod tests;

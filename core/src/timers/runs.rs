//! Doubly linked lists of timers, which stay sorted because the caller only appends later deadlines.
//!
//! The links are stored in one table by slot index, so removing a timer touches only its two neighbours and nothing is
//! allocated.

use alloc::vec::Vec;

/// The number of runs. It covers the few fixed delays in frequent use (liveness, command, reconnect, lease) and is
/// small enough to scan in every operation.
const RUNS: usize = 4;

/// The end-of-list marker. It is never a slot index.
pub(super) const NONE: u32 = u32::MAX;

#[derive(Debug)]
pub(super) struct Runs {
    runs: [Run; RUNS],
    /// The links by slot index. Neighbours in a run are far apart in memory, so these 8-byte entries are kept separate
    /// from the slots to fit more of them in the cache.
    links: Vec<Link>,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    first: u32,
    last: u32,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    previous: u32,
    next: u32,
}

impl Default for Runs {
    fn default() -> Self {
        Self { runs: [Run { first: NONE, last: NONE }; RUNS], links: Vec::new() }
    }
}

impl Runs {
    /// Makes indices below `slots` usable.
    pub(super) fn make_room(&mut self, slots: usize) {
        self.links.resize(slots, Link { previous: NONE, next: NONE });
    }

    /// The first timer of each non-empty run.
    pub(super) fn firsts(&self) -> impl Iterator<Item = u32> + '_ {
        self.runs.iter().map(|run| run.first).filter(|first| *first != NONE)
    }

    /// The number of each run, with its last timer if it has one.
    pub(super) fn lasts(&self) -> impl Iterator<Item = (u8, Option<u32>)> + '_ {
        (0..).zip(&self.runs).map(|(number, run)| (number, Some(run.last).filter(|last| *last != NONE)))
    }

    pub(super) fn last(&self, run: u8) -> Option<u32> {
        Some(self.runs[usize::from(run)].last).filter(|last| *last != NONE)
    }

    /// Appends a timer that is in no run.
    pub(super) fn append(&mut self, run: u8, index: u32) {
        let run = &mut self.runs[usize::from(run)];
        self.links[index as usize] = Link { previous: run.last, next: NONE };
        match run.last {
            NONE => run.first = index,
            last => self.links[last as usize].next = index,
        }
        run.last = index;
    }

    /// Removes a timer from its run.
    pub(super) fn remove(&mut self, run: u8, index: u32) {
        let run = &mut self.runs[usize::from(run)];
        let Link { previous, next } = self.links[index as usize];
        match previous {
            NONE => run.first = next,
            previous => self.links[previous as usize].next = next,
        }
        match next {
            NONE => run.last = previous,
            next => self.links[next as usize].previous = previous,
        }
    }
}

//! Tracks which links (connections and the announcement socket) are ready, so that the driver polls only those.
//!
//! Each link has its own waker, which flags the link's number in a shared set and wakes the driver's task. Idle links
//! therefore cost nothing.

use alloc::task::Wake;
use alloc::vec::Vec;
use core::mem;
use core::task::Waker;

use super::wakers::{refresh, wake_unlocked};
use crate::sync::{Arc, Mutex};

#[cfg(all(test, loom))]
mod loom;
#[cfg(all(test, not(loom)))]
mod tests;

/// The set of links that were woken since the last [`take`](Self::take).
pub(crate) struct ReadySet {
    shared: Arc<Mutex<State>>,
}

impl ReadySet {
    /// Creates an empty set.
    pub(crate) fn new() -> Self {
        Self { shared: Arc::new(Mutex::new(State { flagged: Vec::new(), bits: Vec::new(), driver: None })) }
    }

    /// Creates a waker that flags `link`. The set grows to fit the number, so keep numbers small.
    ///
    /// Create one waker per link and reuse it, so that `Waker::will_wake` matches. A waker that outlives its link flags
    /// the next link with that number, which costs one spurious poll.
    pub(crate) fn waker(&self, link: u32) -> Waker {
        let (word, _) = place(link);
        let mut state = self.shared.lock();
        if state.bits.len() <= word {
            // Grow here, so that a wake-up never has to.
            state.bits.resize(word + 1, 0);
        }
        drop(state);
        Waker::from(Arc::new(LinkWaker { link, shared: Arc::clone(&self.shared) }))
    }

    /// Appends the links woken since the last call to `into`, once each and in wake-up order. Registers `waker` to be
    /// woken once, when the next link is flagged.
    ///
    /// Call this before polling the links, so that a wake-up during the poll flags its link again.
    pub(crate) fn take(&self, into: &mut Vec<u32>, waker: &Waker) {
        let mut state = self.shared.lock();
        let State { flagged, bits, driver } = &mut *state;
        for link in &*flagged {
            let (word, bit) = place(*link);
            if let Some(word) = bits.get_mut(word) {
                *word &= !bit;
            }
        }
        if into.is_empty() {
            mem::swap(into, flagged);
        } else {
            into.append(flagged);
        }
        let replaced = refresh(driver, waker);
        drop(state);
        drop(replaced);
    }
}

struct State {
    /// The links whose bit is set, in the order it was set.
    flagged: Vec<u32>,
    bits: Vec<u64>,
    /// The driver's waker, until it is woken. Code that takes it must wake it.
    driver: Option<Waker>,
}

struct LinkWaker {
    link: u32,
    shared: Arc<Mutex<State>>,
}

impl Wake for LinkWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let (word, bit) = place(self.link);
        let mut state = self.shared.lock();
        let Some(word) = state.bits.get_mut(word) else { return };
        if *word & bit != 0 {
            return;
        }
        *word |= bit;
        state.flagged.push(self.link);
        wake_unlocked(state.driver.take(), state);
    }
}

/// The word and the bit of a link.
fn place(link: u32) -> (usize, u64) {
    ((link / u64::BITS) as usize, 1 << (link % u64::BITS))
}

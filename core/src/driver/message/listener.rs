//! The buffer that passes batches of broadcast messages from the driver to a listener.

use alloc::collections::VecDeque;
use core::mem;
use core::task::{Context, Poll, Waker};

use crate::driver::wakers::{park, wake_unlocked};
use crate::id::ListenerId;
use crate::output;
use crate::sync::{Arc, Mutex};

/// One listener's buffered messages and counters, shared with the driver.
#[derive(Debug)]
pub(crate) struct ListenerQueue {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    listener: Option<ListenerId>,
    batches: VecDeque<output::Heard>,
    /// The number of messages in `batches`.
    waiting: u64,
    /// The capacity in messages.
    capacity: u32,
    drop_oldest: bool,
    /// Messages consumed since the last report to the engine.
    taken: u32,
    behind: u64,
    dropped: u64,
    gaps: u64,
    waker: Option<Waker>,
    ended: bool,
}

/// A batch whose messages are delivered one at a time.
pub(crate) struct HeardBatch {
    read: Arc<output::Heard>,
    next: u32,
}

impl HeardBatch {
    pub(crate) fn next(&mut self) -> Option<(Arc<output::Heard>, usize)> {
        if self.next == self.read.count {
            return None;
        }
        let index = self.read.first + self.next;
        self.next += 1;
        Some((Arc::clone(&self.read), index as usize))
    }

    pub(crate) fn len(&self) -> u32 {
        self.read.count
    }

    pub(crate) fn remaining(&self) -> u32 {
        self.read.count - self.next
    }
}

impl ListenerQueue {
    pub(crate) fn new(capacity: u32, drop_oldest: bool) -> Arc<Self> {
        let state = State { capacity, drop_oldest, ..State::default() };
        Arc::new(Self { state: Mutex::new(state) })
    }

    // Called by the listener.

    /// Polls for the next batch, after the listener consumed `used` messages of the previous one. `None` ends the
    /// stream.
    ///
    /// The second value, if any, is a count of consumed messages to report to the engine, which then reads more.
    pub(crate) fn poll_batch(
        &self,
        cx: &mut Context<'_>,
        used: u32,
    ) -> (Poll<Option<HeardBatch>>, Option<(ListenerId, u32)>) {
        let mut state = self.state.lock();
        if !state.drop_oldest {
            state.taken = state.taken.saturating_add(used);
        }
        let next = state.batches.pop_front();
        // Always report when the buffer is empty: otherwise the listener and the engine would wait for each other.
        let is_due = !state.drop_oldest && state.taken > 0 && (next.is_none() || state.taken >= state.capacity / 4);
        let taken = state.listener.filter(|_| is_due).map(|listener| (listener, mem::take(&mut state.taken)));
        if let Some(next) = next {
            state.waiting -= u64::from(next.count);
            return (Poll::Ready(Some(HeardBatch { read: Arc::new(next), next: 0 })), taken);
        }
        if state.ended {
            return (Poll::Ready(None), taken);
        }
        (park(state, |state| &mut state.waker, cx.waker()), taken)
    }

    pub(crate) fn lag(&self) -> u64 {
        let state = self.state.lock();
        state.waiting.saturating_add(state.behind)
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    pub(crate) fn gaps(&self) -> u64 {
        self.state.lock().gaps
    }

    // Called by the driver.

    /// Returns the listener's id, once the engine has assigned it.
    pub(crate) fn listener(&self) -> Option<ListenerId> {
        self.state.lock().listener
    }

    pub(crate) fn opened(&self, listener: ListenerId) {
        self.state.lock().listener = Some(listener);
    }

    pub(crate) fn push(&self, heard: output::Heard) {
        let mut state = self.state.lock();
        state.behind = heard.behind;
        state.waiting += u64::from(heard.count);
        state.batches.push_back(heard);
        let old = if state.drop_oldest { state.drop_excess() } else { VecDeque::new() };
        wake_unlocked(state.waker.take(), state);
        drop(old);
    }

    pub(crate) fn note_behind(&self, messages: u64) {
        self.state.lock().behind = messages;
    }

    pub(crate) fn note_gap(&self) {
        self.state.lock().gaps += 1;
    }

    /// Ends the stream. The listener can still consume the buffered messages.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        wake_unlocked(state.waker.take(), state);
    }
}

impl State {
    /// Drops the oldest messages beyond the capacity. Returns the emptied batches, to be freed outside the lock.
    fn drop_excess(&mut self) -> VecDeque<output::Heard> {
        let mut old = VecDeque::new();
        while let Some(excess) = self.waiting.checked_sub(u64::from(self.capacity)).filter(|excess| *excess > 0) {
            let Some(first) = self.batches.front_mut() else { break };
            let dropped = u32::try_from(excess).unwrap_or(u32::MAX).min(first.count);
            first.first += dropped;
            first.count -= dropped;
            self.waiting -= u64::from(dropped);
            self.dropped += u64::from(dropped);
            if first.count == 0 {
                old.extend(self.batches.pop_front());
            }
        }
        old
    }
}

#[cfg(all(test, not(loom)))]
mod tests;

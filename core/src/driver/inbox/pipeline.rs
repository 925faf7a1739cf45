//! Many outstanding messages of one task, whose results arrive in any order.

use alloc::collections::VecDeque;
use core::mem;
use core::task::{Context, Poll, Waker};

use super::{Inbox, Slot, Ticket};
use crate::driver::wakers::{refresh, wake_unlocked};
use crate::id::Slab;
use crate::sync::Arc;

/// Submits messages in order, and returns each result with its message's tag `T` as soon as it is ready.
///
/// The driver appends results to one queue, so a whole round of results costs one lock and one wake-up. If the pipeline
/// is dropped, its messages are still processed and their results are discarded.
pub(crate) struct Pipeline<M, R, T> {
    inbox: Arc<Inbox<M, R>>,
    /// Identifies this pipeline's [`Outlet`].
    outlet: Ticket,
    /// The place in the wait queue, while the next message waits for credit.
    in_line: Option<Ticket>,
    /// The tags of the submitted messages whose results have not been returned.
    tags: Slab<Ticket, T>,
    /// Results taken from the outlet, with their keys in `tags`.
    collected: VecDeque<(Ticket, R)>,
}

/// The part of a [`Pipeline`] that the driver writes to.
pub(super) struct Outlet<R> {
    results: VecDeque<(Ticket, R)>,
    waker: Option<Waker>,
}

impl<R> Outlet<R> {
    /// Queues a result. Returns the waker that the caller must wake, if any.
    pub(super) fn push(&mut self, tag: Ticket, result: R) -> Option<Waker> {
        self.results.push_back((tag, result));
        self.waker.take()
    }
}

impl<M, R, T> Pipeline<M, R, T> {
    pub(crate) fn new(inbox: &Arc<Inbox<M, R>>) -> Self {
        let outlet = inbox.state.lock().outlets.insert(Outlet { results: VecDeque::new(), waker: None });
        Self { inbox: Arc::clone(inbox), outlet, in_line: None, tags: Slab::new(), collected: VecDeque::new() }
    }

    /// The number of submitted messages whose results have not been returned.
    pub(crate) fn len(&self) -> usize {
        self.tags.len()
    }

    /// The tags of those messages, in no particular order.
    pub(crate) fn tags(&self) -> impl Iterator<Item = &T> {
        self.tags.iter().map(|(_, tag)| tag)
    }

    /// Waits for credit in turn with other submitters, then takes the message out of `next` and submits it. Leaves `next`
    /// as it is if the driver has stopped.
    ///
    /// After `Pending`, the next call must be for the same message. `make` runs under the lock, so it must only build
    /// the message.
    pub(crate) fn poll_submit<V>(
        &mut self,
        cx: &mut Context<'_>,
        bytes: usize,
        next: &mut Option<(T, V)>,
        make: impl FnOnce(V, Ticket) -> M,
    ) -> Poll<()> {
        let mut state = self.inbox.state.lock();
        if state.closed {
            return Poll::Ready(());
        }
        match self.in_line {
            None if state.may_submit(bytes) => state.credit.charge(bytes),
            None => {
                let ticket = state.slots.insert(Slot::Waiting { waker: cx.waker().clone(), bytes });
                state.line.tickets.push_back(ticket);
                self.in_line = Some(ticket);
                return Poll::Pending;
            }
            Some(ticket) => {
                if let Some(Slot::Waiting { waker, .. }) = state.slots.get_mut(ticket) {
                    let replaced = (!waker.will_wake(cx.waker())).then(|| mem::replace(waker, cx.waker().clone()));
                    drop(state);
                    drop(replaced);
                    return Poll::Pending;
                }
                // The grant has charged the credit.
                state.slots.remove(ticket);
                self.in_line = None;
            }
        }
        let Some((tag, value)) = next.take() else { unreachable!("there is no message to submit") };
        let ticket = state.slots.insert(Slot::Pipelined { outlet: self.outlet, tag: self.tags.insert(tag), bytes });
        state.queue.push(make(value, ticket));
        wake_unlocked(state.sleeper.take(), state);
        Poll::Ready(())
    }

    /// Returns a result that an earlier [`poll_result`](Self::poll_result) has collected. Takes no lock.
    pub(crate) fn pop_collected(&mut self) -> Option<(T, R)> {
        let (key, result) = self.collected.pop_front()?;
        let Some(tag) = self.tags.remove(key) else { unreachable!("{key:?} has two results") };
        Some((tag, result))
    }

    /// Returns the next result, and collects all others that are ready.
    pub(crate) fn poll_result(&mut self, cx: &mut Context<'_>) -> Poll<(T, R)> {
        if self.collected.is_empty() {
            let mut state = self.inbox.state.lock();
            let Some(outlet) = state.outlets.get_mut(self.outlet) else { unreachable!("only drop frees the outlet") };
            mem::swap(&mut outlet.results, &mut self.collected);
            let replaced = if self.collected.is_empty() { refresh(&mut outlet.waker, cx.waker()) } else { None };
            drop(state);
            drop(replaced);
        }
        self.pop_collected().map_or(Poll::Pending, Poll::Ready)
    }
}

impl<M, R, T> Drop for Pipeline<M, R, T> {
    fn drop(&mut self) {
        let outlet = self.inbox.state.lock().outlets.remove(self.outlet);
        drop(outlet);
        if let Some(ticket) = self.in_line {
            self.inbox.abandon(ticket);
        }
    }
}

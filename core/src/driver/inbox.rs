//! The inbox: the channel that carries requests from the application's threads to the driver, and results back.
//!
//! One lock guards the message queue, the credits that bound it, the completion slots and the driver's waker. A sender
//! takes the lock twice per message, to submit and to read the result. The driver takes it twice per *round*. Nothing
//! is allocated once the buffers have grown.
//!
//! Three rules prevent deadlocks and lost wake-ups:
//!
//! * Wakers are collected under the lock and woken after it is released.
//! * No waker, message or result is dropped under the lock. A waker may hold the last reference to a task, a result
//!   may hold a delivery, and dropping either may re-enter the inbox.
//! * The driver registers its waker in the critical section that finds the queue empty, so every push is either seen
//!   or wakes the driver.
//!
//! Credit is granted in FIFO order: it is charged to the longest waiter before that waiter is woken.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;
use core::mem;
use core::ops::Deref;
use core::task::{Poll, Waker};

use super::wakers::{refresh, wake_unlocked};
use crate::id::{Id, Slab};
use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::sync::{Arc, Mutex};

mod future;
#[cfg(all(test, loom))]
mod loom;
mod pipeline;
#[cfg(all(test, not(loom)))]
mod tests;

use future::Phase;
pub(crate) use future::{Promise, Submit};
use pipeline::Outlet;
pub(crate) use pipeline::Pipeline;

/// Identifies one completion slot. The generation distinguishes it from earlier uses of the slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ticket {
    generation: u32,
    index: u32,
}

impl Id for Ticket {
    fn from_parts(index: u32, generation: u32) -> Self {
        Self { generation, index }
    }

    fn index(self) -> u32 {
        self.index
    }

    fn generation(self) -> u32 {
        self.generation
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}.{}", self.index, self.generation)
    }
}

/// The limits on messages between [`Inbox::submit`] and their completion. Both apply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credits {
    /// The number of messages. One message is always allowed.
    pub(crate) ops: usize,
    /// The total of the sizes that submitters declare. A larger message is admitted when nothing else is outstanding,
    /// because it would otherwise wait forever.
    pub(crate) bytes: usize,
}

/// The driver has stopped. Holds the value that was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Closed<T>(pub(crate) T);

/// The result of [`Inbox::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Taken {
    /// The number of messages taken. If zero, the waker is registered and the driver may sleep.
    pub(crate) messages: usize,
    /// Every [`Handle`] has been dropped, and all of their messages have been taken by this or an earlier call.
    pub(crate) last_handle_gone: bool,
}

/// Carries messages `M` from many threads to one driver, and results `R` back.
pub(crate) struct Inbox<M, R> {
    state: Mutex<State<M, R>>,
    handles: AtomicUsize,
}

impl<M, R> Inbox<M, R> {
    /// Creates an empty inbox with no [`Handle`].
    pub(crate) fn new(credits: Credits) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                queue: Vec::new(),
                sleeper: None,
                slots: Slab::new(),
                outlets: Slab::new(),
                credit: Credit { limit: credits, ops: 0, bytes: 0 },
                line: Line { tickets: VecDeque::new(), left: 0 },
                last_handle_gone: false,
                closed: false,
            }),
            handles: AtomicUsize::new(0),
        })
    }

    // The application's side.

    pub(crate) fn limits(&self) -> Credits {
        self.state.lock().credit.limit
    }

    /// The number of messages that the driver has yet to take.
    pub(crate) fn queued(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Queues a message that needs no credit and has no result.
    ///
    /// # Errors
    ///
    /// [`Closed`] with the message.
    pub(crate) fn push(&self, message: M) -> Result<(), Closed<M>> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Closed(message));
        }
        state.queue.push(message);
        wake_unlocked(state.sleeper.take(), state);
        Ok(())
    }

    /// Queues all messages of `batch` in order. `batch` is left empty and keeps its capacity.
    ///
    /// # Errors
    ///
    /// [`Closed`], with `batch` unchanged.
    pub(crate) fn push_all(&self, batch: &mut Vec<M>) -> Result<(), Closed<()>> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut state = self.state.lock();
        if state.closed {
            return Err(Closed(()));
        }
        state.queue.append(batch);
        wake_unlocked(state.sleeper.take(), state);
        Ok(())
    }

    /// Returns a future that waits for credit, submits the message and resolves with its result.
    ///
    /// `make` runs under the lock, so it must only build the message. Dropping the future before submission has no
    /// effect. After submission, the message is still processed and its result is discarded. The future borrows the
    /// inbox, because cloning an `Arc` per message would cost as much as a lock.
    pub(crate) fn submit<F>(&self, bytes: usize, make: F) -> Submit<'_, M, R, F>
    where
        F: FnOnce(Ticket) -> M,
    {
        Submit { inbox: self, phase: Phase::New { bytes, make } }
    }

    /// Queues a message without using credit, and returns a promise for its result. `make` runs under the lock.
    ///
    /// If the driver has stopped, `make` is not called and the promise resolves with [`Closed`].
    pub(crate) fn push_with_ticket(self: &Arc<Self>, make: impl FnOnce(Ticket) -> M) -> Promise<M, R> {
        let mut state = self.state.lock();
        if state.closed {
            drop(state);
            return self.promise(None);
        }
        let ticket = state.slots.insert(Slot::Pending { waker: None, cost: None });
        state.queue.push(make(ticket));
        wake_unlocked(state.sleeper.take(), state);
        self.promise(Some(ticket))
    }

    // The driver's side.

    /// Appends all queued messages to `into`. If there are none, registers `waker` to be woken once, by the next
    /// message or by the drop of the last handle. The driver may sleep only after a call that found no messages.
    pub(crate) fn take(&self, into: &mut Vec<M>, waker: &Waker) -> Taken {
        let mut state = self.state.lock();
        let messages = state.queue.len();
        let replaced = if messages == 0 { refresh(&mut state.sleeper, waker) } else { None };
        if into.is_empty() {
            mem::swap(into, &mut state.queue);
        } else {
            into.append(&mut state.queue);
        }
        let last_handle_gone = state.last_handle_gone;
        drop(state);
        drop(replaced);
        Taken { messages, last_handle_gone }
    }

    /// Frees the ticket's slot if its future was dropped. If this returns `true`, the ticket must not be completed.
    pub(crate) fn free_abandoned(&self, ticket: Ticket) -> bool {
        let mut state = self.state.lock();
        let cost = match state.slots.get(ticket) {
            Some(Slot::Abandoned { cost }) => *cost,
            _ => return false,
        };
        state.slots.remove(ticket);
        let mut wakers = Vec::new();
        state.credit.refund(cost);
        state.grant(&mut wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        true
    }

    /// Delivers each result of `batch` to the future that holds its ticket, grants the freed credit to waiting
    /// submitters, and empties `batch`.
    ///
    /// # Panics
    ///
    /// When a ticket is completed twice while the inbox is open.
    pub(crate) fn complete(&self, batch: &mut Completions<R>) {
        let Completions { results, wakers, unread } = batch;
        if results.is_empty() {
            return;
        }
        let mut stale = None;
        let mut state = self.state.lock();
        for (ticket, result) in results.drain(..) {
            if !state.resolve(ticket, result, wakers, unread) {
                stale = Some(ticket);
            }
        }
        state.grant(wakers);
        let closed = state.closed;
        drop(state);
        wakers.drain(..).for_each(Waker::wake);
        unread.clear();
        assert!(closed || stale.is_none(), "{stale:?} was completed twice");
    }

    /// Closes the inbox when the driver stops or panics. A second call has no effect.
    ///
    /// Every outstanding ticket resolves with a result from `remaining`, which runs under the lock and must only build
    /// it. Waiting and future submitters are refused. Returns the messages that were never taken; their tickets are
    /// resolved too.
    pub(crate) fn close(&self, mut remaining: impl FnMut() -> R) -> Vec<M> {
        let mut wakers = Vec::new();
        let mut unread = Vec::new();
        let mut state = self.state.lock();
        state.closed = true;
        let queue = mem::take(&mut state.queue);
        let sleeper = state.sleeper.take();
        let tickets: Vec<Ticket> = state.slots.keys().collect();
        for ticket in tickets {
            match state.slots.get(ticket) {
                Some(Slot::Pending { .. } | Slot::Pipelined { .. } | Slot::Abandoned { .. }) => {
                    state.resolve(ticket, remaining(), &mut wakers, &mut unread);
                }
                Some(Slot::Waiting { .. } | Slot::Granted { .. }) => state.refuse(ticket, &mut wakers),
                Some(Slot::Done(_)) | None => {}
            }
        }
        state.line = Line { tickets: VecDeque::new(), left: 0 };
        drop(state);
        drop(sleeper);
        wakers.into_iter().for_each(Waker::wake);
        drop(unread);
        queue
    }

    // Both sides.

    fn promise(self: &Arc<Self>, ticket: Option<Ticket>) -> Promise<M, R> {
        Promise { inbox: Arc::clone(self), ticket }
    }

    /// Takes the ticket's result and frees its slot, or registers `waker` if the result is not ready.
    fn poll_ticket(&self, ticket: Ticket, waker: &Waker) -> Poll<R> {
        let mut state = self.state.lock();
        if let Some(Slot::Pending { waker: stored, .. }) = state.slots.get_mut(ticket) {
            let replaced = refresh(stored, waker);
            drop(state);
            drop(replaced);
            return Poll::Pending;
        }
        match state.slots.remove(ticket) {
            Some(Slot::Done(result)) => Poll::Ready(result),
            _ => unreachable!("only its future frees a submitted slot, and {ticket:?} has one"),
        }
    }

    /// Handles the drop of the future that held `ticket`.
    fn abandon(&self, ticket: Ticket) {
        let mut wakers = Vec::new();
        let mut state = self.state.lock();
        let slot = match state.slots.get_mut(ticket) {
            Some(slot @ &mut Slot::Pending { cost, .. }) => Some(mem::replace(slot, Slot::Abandoned { cost })),
            Some(_) => {
                let slot = state.slots.remove(ticket);
                state.leave_line(slot.as_ref(), &mut wakers);
                slot
            }
            // The future was waiting for credit when the inbox closed.
            None => None,
        };
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        drop(slot);
    }

    fn last_handle_dropped(&self) {
        let mut state = self.state.lock();
        state.last_handle_gone = true;
        wake_unlocked(state.sleeper.take(), state);
    }
}

struct State<M, R> {
    queue: Vec<M>,
    /// The driver's waker while it sleeps. Code that takes it must wake it.
    sleeper: Option<Waker>,
    slots: Slab<Ticket, Slot<R>>,
    outlets: Slab<Ticket, Outlet<R>>,
    credit: Credit,
    line: Line,
    last_handle_gone: bool,
    closed: bool,
}

/// The state of a ticket. `cost` is the credit that it holds in bytes, or `None` for a message that uses no credit.
enum Slot<R> {
    /// Waiting for credit. The message has not been built yet.
    Waiting { waker: Waker, bytes: usize },
    /// Credit was granted and the submitter was woken.
    Granted { bytes: usize },
    /// Submitted, and a future awaits the result.
    Pending { waker: Option<Waker>, cost: Option<usize> },
    /// Submitted by a [`Pipeline`]. The result goes to its outlet, unless the pipeline was dropped.
    Pipelined { outlet: Ticket, tag: Ticket, bytes: usize },
    /// Submitted, and the future was dropped.
    Abandoned { cost: Option<usize> },
    /// Completed, and the result is unread. The credit has been refunded.
    Done(R),
}

impl<M, R> State<M, R> {
    /// Whether a new submitter can proceed: credit is available and no other submitter is waiting.
    fn may_submit(&self, bytes: usize) -> bool {
        self.line.is_empty() && self.credit.covers(bytes)
    }

    /// Stores a result and refunds the credit. Returns `false` if the ticket is not outstanding.
    fn resolve(&mut self, ticket: Ticket, result: R, wakers: &mut Vec<Waker>, unread: &mut Vec<R>) -> bool {
        match self.slots.get_mut(ticket) {
            Some(Slot::Pending { waker, cost }) => {
                wakers.extend(waker.take());
                self.credit.refund(*cost);
            }
            Some(&mut Slot::Pipelined { outlet, tag, bytes }) => {
                self.credit.refund(Some(bytes));
                self.slots.remove(ticket);
                match self.outlets.get_mut(outlet) {
                    Some(outlet) => wakers.extend(outlet.push(tag, result)),
                    None => unread.push(result),
                }
                return true;
            }
            Some(Slot::Abandoned { cost }) => {
                self.credit.refund(*cost);
                self.slots.remove(ticket);
                unread.push(result);
                return true;
            }
            _ => {
                unread.push(result);
                return false;
            }
        }
        if let Some(slot) = self.slots.get_mut(ticket) {
            *slot = Slot::Done(result);
        }
        true
    }

    /// Grants the available credit to waiting submitters in FIFO order.
    fn grant(&mut self, wakers: &mut Vec<Waker>) {
        while let Some(ticket) = self.line.first() {
            match self.slots.get_mut(ticket) {
                Some(slot @ &mut Slot::Waiting { bytes, .. }) => {
                    if !self.credit.covers(bytes) {
                        return;
                    }
                    self.credit.charge(bytes);
                    if let Slot::Waiting { waker, .. } = mem::replace(slot, Slot::Granted { bytes }) {
                        wakers.push(waker);
                    }
                    self.line.pop();
                }
                _ => self.line.pop_left(),
            }
        }
    }

    /// Frees a dropped future's place in the wait queue or its granted credit, so that the next waiter can proceed.
    fn leave_line(&mut self, slot: Option<&Slot<R>>, wakers: &mut Vec<Waker>) {
        match slot {
            Some(Slot::Waiting { .. }) => {
                self.line.left += 1;
                self.line.tidy(&self.slots);
            }
            Some(Slot::Granted { bytes }) => self.credit.refund(Some(*bytes)),
            _ => return,
        }
        self.grant(wakers);
    }

    /// Frees the slot of an unsubmitted message on close. Its future finds the slot missing and fails.
    fn refuse(&mut self, ticket: Ticket, wakers: &mut Vec<Waker>) {
        match self.slots.remove(ticket) {
            Some(Slot::Waiting { waker, .. }) => wakers.push(waker),
            // Its waker was woken by the grant.
            Some(Slot::Granted { bytes }) => self.credit.refund(Some(bytes)),
            _ => {}
        }
    }
}

struct Credit {
    limit: Credits,
    ops: usize,
    bytes: usize,
}

impl Credit {
    fn covers(&self, bytes: usize) -> bool {
        self.ops == 0 || (self.ops < self.limit.ops && self.bytes.saturating_add(bytes) <= self.limit.bytes)
    }

    /// Call only after [`covers`](Self::covers) returned `true`, so that the sum cannot overflow.
    fn charge(&mut self, bytes: usize) {
        self.ops += 1;
        self.bytes += bytes;
    }

    fn refund(&mut self, cost: Option<usize>) {
        if let Some(bytes) = cost {
            self.ops -= 1;
            self.bytes -= bytes;
        }
    }
}

/// The FIFO queue of submitters that wait for credit. Cancelled entries are counted in `left`, and removed once they
/// exceed half of the queue.
struct Line {
    tickets: VecDeque<Ticket>,
    left: usize,
}

impl Line {
    fn is_empty(&self) -> bool {
        self.tickets.len() == self.left
    }

    fn first(&self) -> Option<Ticket> {
        self.tickets.front().copied()
    }

    fn pop(&mut self) {
        self.tickets.pop_front();
    }

    fn pop_left(&mut self) {
        self.tickets.pop_front();
        self.left -= 1;
    }

    fn tidy<R>(&mut self, slots: &Slab<Ticket, Slot<R>>) {
        if self.left * 2 > self.tickets.len() {
            self.tickets.retain(|ticket| slots.contains(*ticket));
            self.left = 0;
        }
    }
}

/// A batch of results for [`Inbox::complete`], with its scratch buffers. The driver reuses one instance.
pub(crate) struct Completions<R> {
    results: Vec<(Ticket, R)>,
    wakers: Vec<Waker>,
    unread: Vec<R>,
}

impl<R> Completions<R> {
    pub(crate) fn new() -> Self {
        Self { results: Vec::new(), wakers: Vec::new(), unread: Vec::new() }
    }

    /// Adds the result of a message.
    pub(crate) fn push(&mut self, ticket: Ticket, result: R) {
        self.results.push((ticket, result));
    }

    /// How many results wait to be published.
    pub(crate) fn len(&self) -> usize {
        self.results.len()
    }
}

/// A counted reference to the inbox. The driver is notified when the last one is dropped. Promises and deliveries hold
/// plain `Arc`s instead, so that they can finish during shutdown.
pub(crate) struct Handle<M, R> {
    inbox: Arc<Inbox<M, R>>,
}

impl<M, R> Handle<M, R> {
    /// The first handle of an inbox. Further ones are clones.
    pub(crate) fn new(inbox: &Arc<Inbox<M, R>>) -> Self {
        let earlier = inbox.handles.fetch_add(1, Ordering::Relaxed);
        assert_eq!(earlier, 0, "an inbox has one first handle; clone it");
        Self { inbox: Arc::clone(inbox) }
    }
}

impl<M, R> Clone for Handle<M, R> {
    fn clone(&self) -> Self {
        // `self` is counted, so the count cannot be zero here whatever other threads drop.
        self.inbox.handles.fetch_add(1, Ordering::Relaxed);
        Self { inbox: Arc::clone(&self.inbox) }
    }
}

impl<M, R> Drop for Handle<M, R> {
    fn drop(&mut self) {
        if self.inbox.handles.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.inbox.last_handle_dropped();
        }
    }
}

impl<M, R> Deref for Handle<M, R> {
    type Target = Arc<Inbox<M, R>>;

    fn deref(&self) -> &Self::Target {
        &self.inbox
    }
}

//! The set of running handlers. Each is polled when it starts, and again whenever it is woken.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::panic::{AssertUnwindSafe, catch_unwind};

use smallvec::SmallVec;

use crate::driver::client::verdict::{IntoVerdict, panicked};
use crate::driver::message::{Mailbox, UNSTARTED};
use crate::driver::ready::ReadySet;
use crate::driver::telemetry::Handling;
use crate::id::DeliveryId;
use crate::op::Verdict;
use crate::sync::Arc;

/// The deliveries that one handler settles.
pub(in crate::driver) type Ids = SmallVec<DeliveryId, 1>;

/// A set of handlers. A slot keeps its waker and allocation after its handler ends, so handlers that finish in their
/// first poll reuse one slot and allocate nothing.
pub(super) struct Handlers<F> {
    ready: ReadySet,
    slots: Vec<Slot<F>>,
    free: Vec<u32>,
    running: usize,
    woken: Vec<u32>,
    /// Slots that were woken but not yet polled, possibly because an earlier turn ran out of budget.
    to_poll: VecDeque<u32>,
    /// Set if dropping a future does not end its handler. The future then resolves once the handler has ended.
    cancel: Option<fn(&F, Verdict)>,
    /// Set if a handler can settle its message without the runner.
    detach: Option<Detach<F>>,
}

type Detach<F> = fn(&F, &Arc<Mailbox>, DeliveryId);

struct Slot<F> {
    waker: Waker,
    ids: Ids,
    handler: Pin<Box<Option<F>>>,
    handling: Handling,
    is_overdue: bool,
}

impl<F> Handlers<F> {
    pub(super) fn new() -> Self {
        Self {
            ready: ReadySet::new(),
            slots: Vec::new(),
            free: Vec::new(),
            running: 0,
            woken: Vec::new(),
            to_poll: VecDeque::new(),
            cancel: None,
            detach: None,
        }
    }

    pub(super) fn cancel_with(&mut self, cancel: fn(&F, Verdict)) {
        self.cancel = Some(cancel);
    }

    pub(super) fn detach_with(&mut self, detach: Detach<F>) {
        self.detach = Some(detach);
    }

    /// Whether a handler that is within its timeout would go on if it were dropped.
    pub(super) fn may_go_on(&self) -> bool {
        self.cancel.is_some() && self.deliveries().any(|(_, is_overdue)| !is_overdue)
    }

    /// The message of a handler that obeys uses no attempt.
    pub(super) fn ask_all_to_stop(&self) {
        let Some(cancel) = self.cancel else { return };
        self.each().for_each(|(handler, _)| cancel(handler, UNSTARTED));
    }

    /// Lets the handlers send their own verdicts. Returns `false` if they cannot.
    pub(super) fn detach_all(&self, inbox: &Arc<Mailbox>) -> bool {
        let Some(detach) = self.detach else { return false };
        self.each().for_each(|(handler, delivery)| detach(handler, inbox, delivery));
        true
    }

    fn each(&self) -> impl Iterator<Item = (&F, DeliveryId)> {
        self.slots.iter().filter_map(|slot| slot.handler.as_ref().get_ref().as_ref().zip(slot.ids.first().copied()))
    }

    /// Returns the number of running handlers.
    pub(super) fn running(&self) -> usize {
        self.running
    }

    /// Queues the woken handlers for polling, and registers `waker` for the next wake-up.
    pub(super) fn collect_woken(&mut self, waker: &Waker) {
        self.ready.take(&mut self.woken, waker);
        self.to_poll.extend(self.woken.drain(..));
    }

    /// Iterates over the deliveries of all running handlers, each with whether its handler has timed out.
    pub(super) fn deliveries(&self) -> impl Iterator<Item = (DeliveryId, bool)> {
        self.slots.iter().flat_map(|slot| slot.ids.iter().map(|id| (*id, slot.is_overdue)))
    }

    /// Drops all handlers.
    pub(super) fn clear(&mut self) {
        for slot in &mut self.slots {
            slot.clear();
        }
        self.free = (0..self.slots.len() as u32).collect();
        self.running = 0;
        self.to_poll.clear();
    }

    /// Cancels the handler of `delivery`, if it is still running. When it has ended, `verdict` settles all its deliveries.
    pub(super) fn abort(&mut self, delivery: DeliveryId, verdict: &Verdict, verdicts: &mut Vec<(DeliveryId, Verdict)>) {
        let found = self.slots.iter_mut().zip(0u32..).find(|(slot, _)| slot.ids.contains(&delivery));
        let Some((slot, index)) = found else { return };
        if let Some((cancel, handler)) = self.cancel.zip(slot.handler.as_ref().get_ref().as_ref()) {
            slot.is_overdue = true;
            cancel(handler, verdict.clone());
        } else {
            slot.handling.finish(verdict);
            settle(&mut slot.ids, verdict.clone(), verdicts);
            slot.clear();
            self.free.push(index);
            self.running -= 1;
        }
    }

    fn free_slot(&mut self) -> u32 {
        self.free.pop().unwrap_or_else(|| {
            let index = self.slots.len() as u32;
            let waker = self.ready.waker(index);
            self.slots.push(Slot {
                waker,
                ids: Ids::new(),
                handler: Box::pin(None),
                handling: Handling::default(),
                is_overdue: false,
            });
            index
        })
    }
}

impl<F: Future<Output: IntoVerdict>> Handlers<F> {
    /// Calls a handler and polls it once. If it is pending, its deliveries are added to `started`.
    pub(super) fn start(
        &mut self,
        ids: Ids,
        handling: Handling,
        call: impl FnOnce() -> F,
        verdicts: &mut Vec<(DeliveryId, Verdict)>,
        started: &mut Vec<DeliveryId>,
    ) {
        let index = self.free_slot();
        let Some(slot) = self.slots.get_mut(index as usize) else { return };
        (slot.ids, slot.is_overdue) = (ids, false);
        slot.handling = handling;
        self.running += 1;
        // A panic can leave only the handler's own state inconsistent, not the runner's.
        let called = catch_unwind(AssertUnwindSafe(|| {
            let _entered = slot.handling.enter();
            slot.handler.as_mut().set(Some(call()));
        }));
        let polled = match called {
            Ok(()) => slot.poll(),
            Err(payload) => Poll::Ready(panicked(&*payload)),
        };
        match polled {
            Poll::Pending => started.extend_from_slice(&slot.ids),
            Poll::Ready(verdict) => self.end(index, verdict, verdicts),
        }
    }

    /// Polls one woken handler. Returns `false` if there is none.
    pub(super) fn poll_next_woken(&mut self, verdicts: &mut Vec<(DeliveryId, Verdict)>) -> bool {
        let Some(index) = self.to_poll.pop_front() else { return false };
        // The slot is empty if its handler was dropped after it was woken.
        if let Some(slot) = self.slots.get_mut(index as usize)
            && slot.handler.is_some()
            && let Poll::Ready(verdict) = slot.poll()
        {
            self.end(index, verdict, verdicts);
        }
        true
    }

    fn end(&mut self, index: u32, verdict: Verdict, verdicts: &mut Vec<(DeliveryId, Verdict)>) {
        let Some(slot) = self.slots.get_mut(index as usize) else { return };
        slot.handling.finish(&verdict);
        settle(&mut slot.ids, verdict, verdicts);
        self.free.push(index);
        self.running -= 1;
    }
}

impl<F> Slot<F> {
    /// Drops the handler, and ignores a panic in its destructor.
    fn clear(&mut self) {
        self.ids.clear();
        self.handling = Handling::default();
        let _ = catch_unwind(AssertUnwindSafe(|| self.handler.as_mut().set(None)));
    }
}

impl<F: Future<Output: IntoVerdict>> Slot<F> {
    /// Polls the handler, and drops it when it returns a verdict or panics.
    fn poll(&mut self) -> Poll<Verdict> {
        let Self { waker, handler, handling, .. } = self;
        let _entered = handling.enter();
        let polled = catch_unwind(AssertUnwindSafe(|| {
            let Some(future) = handler.as_mut().as_pin_mut() else { return Poll::Pending };
            let verdict = future.poll(&mut Context::from_waker(waker)).map(IntoVerdict::into_verdict);
            if verdict.is_ready() {
                handler.as_mut().set(None);
            }
            verdict
        }));
        polled.unwrap_or_else(|payload| {
            let verdict = panicked(&*payload);
            let _ = catch_unwind(AssertUnwindSafe(|| handler.as_mut().set(None)));
            Poll::Ready(verdict)
        })
    }
}

fn settle(ids: &mut Ids, verdict: Verdict, verdicts: &mut Vec<(DeliveryId, Verdict)>) {
    let mut ids = mem::take(ids).into_iter();
    if ids.len() > 1 {
        let last = ids.next_back();
        verdicts.extend(ids.map(|id| (id, verdict.clone())));
        verdicts.extend(last.map(|id| (id, verdict)));
    } else {
        verdicts.extend(ids.next().map(|id| (id, verdict)));
    }
}

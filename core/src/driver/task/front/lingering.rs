//! The handlers of runners that the engine no longer times: they have settled their message, or have timed out and cannot
//! be cancelled. A runner's verdict on the delivery shows that the handler has returned.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::id::{DeliveryId, SubId};
use crate::time::Mono;

#[derive(Default)]
pub(super) struct Lingering {
    handlers: BTreeMap<DeliveryId, Handler>,
    /// The timeouts that have not passed.
    deadlines: BTreeSet<(Mono, DeliveryId)>,
}

#[derive(Clone, Copy)]
struct Handler {
    sub: SubId,
    deadline: Mono,
    has_settled: bool,
}

impl Lingering {
    /// Adds a handler that has settled its message and times out at `deadline`, unless it already has.
    pub(super) fn on_settled(&mut self, sub: SubId, delivery: DeliveryId, deadline: Mono) {
        let handler = self.handlers.entry(delivery).or_insert_with(|| {
            self.deadlines.insert((deadline, delivery));
            Handler { sub, deadline, has_settled: true }
        });
        handler.has_settled = true;
    }

    pub(super) fn on_overdue(&mut self, sub: SubId, delivery: DeliveryId, now: Mono) {
        self.handlers.entry(delivery).or_insert(Handler { sub, deadline: now, has_settled: false });
    }

    /// Counts a handler that has timed out as stuck only from now on.
    pub(super) fn on_progress(&mut self, delivery: DeliveryId, now: Mono) {
        if let Some(handler) = self.handlers.get_mut(&delivery).filter(|handler| !handler.has_settled) {
            handler.deadline = now;
        }
    }

    /// Removes a handler. Returns its subscription, and whether it had settled its message.
    #[inline]
    pub(super) fn on_returned(&mut self, delivery: DeliveryId) -> Option<(SubId, bool)> {
        let handler = self.handlers.remove(&delivery)?;
        self.deadlines.remove(&(handler.deadline, delivery));
        Some((handler.sub, handler.has_settled))
    }

    pub(super) fn remove_all_of(&mut self, sub: SubId) {
        self.handlers.retain(|_, handler| handler.sub != sub);
        self.deadlines.retain(|(_, delivery)| self.handlers.contains_key(delivery));
    }

    pub(super) fn has_any_of(&self, sub: SubId) -> bool {
        self.handlers.values().any(|handler| handler.sub == sub)
    }

    /// The number of handlers whose messages are no longer in flight.
    pub(super) fn settled(&self) -> usize {
        self.handlers.values().filter(|handler| handler.has_settled).count()
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns a handler that has timed out since the last call.
    pub(super) fn next_overdue(&mut self, now: Mono) -> Option<(SubId, DeliveryId)> {
        self.deadline().filter(|at| *at <= now)?;
        let (_, delivery) = self.deadlines.pop_first()?;
        Some((self.handlers.get(&delivery)?.sub, delivery))
    }

    /// The earliest timeout of a subscription's handlers.
    pub(super) fn earliest_of(&self, sub: SubId) -> Option<Mono> {
        self.handlers.values().filter(|handler| handler.sub == sub).map(|handler| handler.deadline).min()
    }
}

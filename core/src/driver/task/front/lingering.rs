//! The handlers of runners that the engine does not time: they have settled their message, have timed out and cannot be
//! cancelled, or have the shorter timeout of a task. A runner's verdict on the delivery shows that the handler has returned.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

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
    timeout: Duration,
    deadline: Mono,
    has_settled: bool,
}

impl Lingering {
    /// Adds a handler that times out after `timeout`, unless it already has a deadline.
    pub(super) fn on_started(&mut self, sub: SubId, delivery: DeliveryId, timeout: Duration, now: Mono) {
        self.handlers.entry(delivery).or_insert_with(|| {
            self.deadlines.insert((now + timeout, delivery));
            Handler { sub, timeout, deadline: now + timeout, has_settled: false }
        });
    }

    /// Like [`on_started`](Self::on_started), for a handler that has settled its message.
    pub(super) fn on_settled(&mut self, sub: SubId, delivery: DeliveryId, timeout: Duration, now: Mono) {
        self.on_started(sub, delivery, timeout, now);
        self.handlers.entry(delivery).and_modify(|handler| handler.has_settled = true);
    }

    /// Returns the timeout that the handler has exceeded: its own, or else the `timeout` of its subscription.
    pub(super) fn on_overdue(&mut self, sub: SubId, delivery: DeliveryId, timeout: Duration, now: Mono) -> Duration {
        self.handlers.entry(delivery).or_insert(Handler { sub, timeout, deadline: now, has_settled: false }).timeout
    }

    pub(super) fn has(&self, delivery: DeliveryId) -> bool {
        self.handlers.contains_key(&delivery)
    }

    /// Counts a handler that has timed out as stuck only from now on.
    pub(super) fn on_progress(&mut self, delivery: DeliveryId, now: Mono) {
        if let Some(handler) = self.handlers.get_mut(&delivery).filter(|handler| !handler.has_settled) {
            handler.deadline = handler.deadline.max(now);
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

    /// The deadline and the timeout of the handler of `sub` whose second timeout ends first.
    pub(super) fn earliest_of(&self, sub: SubId) -> Option<(Mono, Duration)> {
        let all = self.handlers.values().filter(|handler| handler.sub == sub).map(|of| (of.deadline, of.timeout));
        all.min_by_key(|(deadline, timeout)| *deadline + *timeout)
    }
}

//! The timeouts of a subscription's running handlers.

use alloc::collections::VecDeque;

use crate::id::DeliveryId;
use crate::time::Mono;

/// A queue of handler deadlines. All handlers have the same timeout, so start order is deadline order. Finished
/// handlers are removed lazily, when they reach the front.
#[derive(Debug, Default)]
pub(crate) struct Running(VecDeque<(Mono, DeliveryId)>);

impl Running {
    /// Adds a handler. `held` is the number of in-flight deliveries, and `runs` tests whether one is still in flight.
    pub(crate) fn start(&mut self, until: Mono, delivery: DeliveryId, held: u32, runs: impl Fn(DeliveryId) -> bool) {
        self.0.push_back((until, delivery));
        self.forget_ended(&runs);
        // Finished handlers pile up behind a slow one, so remove them periodically.
        if self.0.len() > 2 * held as usize + 64 {
            self.0.retain(|(_, delivery)| runs(*delivery));
        }
    }

    /// Removes and returns a handler that has timed out.
    pub(crate) fn next_overdue(&mut self, now: Mono, runs: impl Fn(DeliveryId) -> bool) -> Option<DeliveryId> {
        self.forget_ended(&runs);
        let (_, delivery) = self.0.front().copied().filter(|(until, _)| *until <= now)?;
        self.0.pop_front();
        Some(delivery)
    }

    /// The earliest deadline.
    pub(crate) fn next(&self) -> Option<Mono> {
        self.0.front().map(|(until, _)| *until)
    }

    fn forget_ended(&mut self, runs: &impl Fn(DeliveryId) -> bool) {
        while self.0.front().is_some_and(|(_, first)| !runs(*first)) {
            self.0.pop_front();
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Id;

    #[test]
    fn overdue_handlers_are_reported_once_and_finished_ones_are_dropped() {
        let id = |n| DeliveryId::from_parts(n, 0);
        let mut running = Running::default();
        // Every handler but the first ends before the next one starts.
        for n in 0..1_000 {
            running.start(Mono(u64::from(n)), id(n), 2, |of| of == id(0) || of == id(n));
            assert!(running.len() <= 69);
        }
        assert_eq!(running.next(), Some(Mono(0)));
        let runs = |of| of == id(0) || of == id(999);
        assert_eq!(running.next_overdue(Mono(998), runs), Some(id(0)));
        assert_eq!(running.next_overdue(Mono(998), runs), None);
        assert_eq!(running.next(), Some(Mono(999)));
        assert_eq!(running.next_overdue(Mono(999), |_| false), None);
        assert_eq!(running.next(), None);
    }
}

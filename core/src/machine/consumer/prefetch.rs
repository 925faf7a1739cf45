//! Applies the [prefetch window](crate::session::Window) to a topic's reads and claims.

use super::{Consumer, Consumers};
use crate::id::SubId;
use crate::op::{Prefetch, Stale};
use crate::session::{Throttle, Window};
use crate::time::Mono;

/// One subscription's prefetch state.
#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    /// `None` until the application configures prefetch; all of `in_flight` is used then.
    window: Option<Window>,
    /// Entries of another consumer are being claimed, which suspends prefetch.
    taking_over: bool,
}

impl Prefetcher {
    pub(super) fn on_fetched(&mut self, bytes: u32, now: Mono) {
        if let Some(window) = &mut self.window {
            window.on_fetched(bytes.into(), now);
        }
    }

    pub(super) fn on_settled(&mut self, bytes: u32, now: Mono) {
        if let Some(window) = &mut self.window {
            window.on_settled(bytes.into(), now);
        }
    }

    pub(super) fn on_put_back(&mut self, bytes: u32, now: Mono) {
        if let Some(window) = &mut self.window {
            window.on_removed(bytes.into(), now);
        }
    }

    /// Returns whether this ends a pause.
    pub(super) fn throttle(&mut self, throttle: Throttle) -> bool {
        self.window.as_mut().is_some_and(|window| window.throttle(throttle))
    }

    /// Suspends prefetch until a flush finds no claim running.
    pub(super) fn suspend(&mut self) {
        self.taking_over = true;
    }
}

impl Consumers {
    pub(crate) fn set_prefetch(&mut self, sub: SubId, prefetch: Prefetch, now: Mono) -> Result<(), Stale> {
        let consumer = self.subs.mark(sub).ok_or(Stale)?;
        Window::configure(&mut consumer.prefetch.window, prefetch, consumer.credit.held(), now);
        Ok(())
    }
}

impl Consumer {
    /// Updates the window at the start of a flush.
    pub(super) fn update_window(&mut self, now: Mono) {
        if let Some(window) = &mut self.prefetch.window {
            window.update(now);
            self.prefetch.taking_over =
                self.prefetch.taking_over && self.readers.iter().any(|reader| reader.claims.is_running());
        }
    }

    /// Credit that is neither in use nor reserved.
    pub(super) fn free(&self) -> u32 {
        let limit = self.prefetch.window.as_ref().map_or(u32::MAX, |window| self.limit(window));
        self.credit.available(limit.min(self.spec.in_flight))
    }

    /// The credit to divide among the brokers.
    pub(super) fn total_credit(&self) -> u32 {
        self.prefetch.window.as_ref().map_or(u32::MAX, Window::expected_limit).min(self.spec.in_flight)
    }

    /// Whether there is too little credit for a blocking read on every stream. Tenant queues never have such reads.
    pub(super) fn is_scarce(&self) -> bool {
        self.total_credit() < self.dirty.streams
            || self.shortage.is_lasting()
            || self.tenancy.is_some()
            || self.round.is_some()
    }

    fn limit(&self, window: &Window) -> u32 {
        let blocked = self.queues.blocked();
        // A claim counts as a delivery. An entry that then waited for a handler would be charged with the next crash.
        if let Some(limit) = window.limit_without_prefetch(blocked).filter(|_| self.prefetch.taking_over) {
            return limit;
        }
        let limit = window.limit(blocked);
        if self.credit.held() >= limit || self.is_scarce() {
            return limit;
        }
        // A read reserves credit for empty streams too, which must not keep a handler idle.
        limit.saturating_add(self.dirty.streams.saturating_sub(1))
    }
}

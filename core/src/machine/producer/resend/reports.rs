//! Counts the sends that may be stored twice or not at all, and reports them in batches.

use alloc::format;
use core::time::Duration;

use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Timer};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// The delay of a report, in which it collects the other sends of the same incident.
const COLLECT: Duration = Duration::from_secs(1);
/// The shortest time between two reports.
const SPACING: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Reports {
    repeated: Count,
    lost: Count,
    expired: Count,
    not_before: Mono,
    /// Registered while a report is due.
    timer: Option<TimerSlot>,
}

#[derive(Debug, Default)]
struct Count {
    total: u64,
    unreported: u64,
    /// The broker of the unreported sends, if they all have the same.
    broker: Option<Endpoint>,
}

impl Reports {
    /// The numbers of repeated and of possibly lost sends since the start.
    #[cfg(feature = "std")]
    pub(super) fn totals(&self) -> (u64, u64) {
        (self.repeated.total, self.lost.total)
    }

    /// Counts a send that was stored after an attempt at `first` that may have stored it too.
    pub(super) fn on_repeated(&mut self, first: &Endpoint, cx: &mut Cx<'_>) {
        self.repeated.add(1, first);
        self.schedule(cx);
    }

    /// Counts sends that `broker` confirmed, and that were not stored again after its failover.
    pub(super) fn on_lost(&mut self, sends: u64, broker: &Endpoint, cx: &mut Cx<'_>) {
        if sends > 0 {
            self.lost.add(sends, broker);
            self.schedule(cx);
        }
    }

    /// Counts a send that `broker` confirmed, and that had expired when its failover called for a resend.
    pub(super) fn on_expired(&mut self, broker: &Endpoint, cx: &mut Cx<'_>) {
        self.expired.add(1, broker);
        self.schedule(cx);
    }

    /// Reports the sends that were counted since the last report.
    pub(super) fn flush(&mut self, cx: &mut Cx<'_>) {
        let Some(timer) = self.timer.take() else { return };
        cx.timers.remove(timer);
        self.not_before = cx.now.mono + SPACING;
        if let Some((sends, broker)) = self.repeated.take() {
            let message = format!(
                "{sends} message(s) were sent again after a lost confirmation or a failover, and may be stored twice"
            );
            let remedy = "make handlers idempotent, or deduplicate in the consumer (--dedupe)";
            cx.report(Diagnostic::warning("sends_repeated", message).with_broker(broker).with_remedy(remedy));
        }
        if let Some((sends, broker)) = self.expired.take() {
            let message =
                format!("{sends} message(s) that a failover may have lost have expired, and are not sent again");
            let remedy =
                "their jobs may have no status; to prevent this, have every replica confirm sends (--replicas)";
            cx.report(Diagnostic::warning("sends_expired", message).with_broker(broker).with_remedy(remedy));
        }
        if let Some((sends, broker)) = self.lost.take() {
            let message = format!(
                "up to {sends} confirmed message(s) may be lost: their primary failed or may have been replaced before \
                 its replicas were known to have them, and they were not stored again"
            );
            let remedy =
                "send the latest messages again; to prevent this, have every replica confirm sends (--replicas)";
            cx.report(Diagnostic::error("sends_possibly_lost", message).with_broker(broker).with_remedy(remedy));
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == Some(slot)
    }

    fn schedule(&mut self, cx: &mut Cx<'_>) {
        let timer = *self.timer.get_or_insert_with(|| cx.timers.register(Timer::SendReports));
        cx.timers.arm_no_later(timer, self.not_before.max(cx.now.mono + COLLECT));
    }
}

impl Count {
    fn add(&mut self, sends: u64, broker: &Endpoint) {
        if self.unreported == 0 {
            self.broker = Some(broker.clone());
        }
        self.broker.take_if(|known| known != broker);
        self.total += sends;
        self.unreported += sends;
    }

    fn take(&mut self) -> Option<(u64, Option<Endpoint>)> {
        (self.unreported > 0).then(|| (core::mem::take(&mut self.unreported), self.broker.take()))
    }
}

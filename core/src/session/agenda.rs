//! The scheduled tasks and handler timeouts of one subscription, multiplexed on one timer.

use alloc::collections::BTreeSet;

use super::Running;
use crate::effect::Cx;
use crate::id::DeliveryId;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// Tasks with their due times, and running handlers.
#[derive(Debug)]
pub(crate) struct Agenda<T> {
    tasks: BTreeSet<(Mono, T)>,
    running: Running,
    timer: TimerSlot,
}

impl<T: Copy + Ord> Agenda<T> {
    pub(crate) fn new(timer: TimerSlot) -> Self {
        Self { tasks: BTreeSet::new(), running: Running::default(), timer }
    }

    pub(crate) fn timer(&self) -> TimerSlot {
        self.timer
    }

    /// Schedules a task.
    pub(crate) fn plan(&mut self, at: Mono, task: T, cx: &mut Cx<'_>) {
        self.tasks.insert((at, task));
        self.arm(cx);
    }

    /// Schedules a task and cancels its other occurrences.
    pub(crate) fn plan_only(&mut self, at: Mono, task: T, cx: &mut Cx<'_>) {
        self.tasks.retain(|(_, planned)| *planned != task);
        self.plan(at, task, cx);
    }

    /// A handler has started; see [`Running::start`].
    pub(crate) fn start(
        &mut self,
        until: Mono,
        delivery: DeliveryId,
        held: u32,
        runs: impl Fn(DeliveryId) -> bool,
        cx: &mut Cx<'_>,
    ) {
        self.running.start(until, delivery, held, runs);
        self.arm(cx);
    }

    /// Removes and returns a handler that has timed out.
    pub(crate) fn next_overdue(&mut self, now: Mono, runs: impl Fn(DeliveryId) -> bool) -> Option<DeliveryId> {
        self.running.next_overdue(now, runs)
    }

    /// Removes and returns a due task. Call [`arm`](Self::arm) when none is left.
    pub(crate) fn next_due(&mut self, now: Mono) -> Option<T> {
        let due = self.tasks.first().copied().filter(|(at, _)| *at <= now)?;
        self.tasks.remove(&due);
        Some(due.1)
    }

    pub(crate) fn arm(&self, cx: &mut Cx<'_>) {
        let planned = self.tasks.first().map(|(at, _)| *at);
        if let Some(at) = planned.into_iter().chain(self.running.next()).min() {
            cx.timers.arm(self.timer, at);
        }
    }
}

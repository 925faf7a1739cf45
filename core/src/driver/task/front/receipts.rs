//! Receipts that the application awaits, each with a deadline.
//!
//! The engine keeps a settlement until its broker answers, which can take minutes. The receipt resolves as unconfirmed
//! after the response timeout. While a settlement is overdue, later receipts of that broker resolve at once, so a loop
//! waits once per outage and not once per prefetched message.

use alloc::collections::{BTreeMap, VecDeque};

use crate::driver::inbox::{Completions, Ticket};
use crate::driver::message::{Completion, Decision};
use crate::driver::task::routes::Routes;
use crate::id::{BrokerId, DeliveryId, SubId};
use crate::machine::consumer::JobName;
use crate::op::{Settled, Verdict};
use crate::time::Mono;

/// Settlements that stall together. A full broker can refuse retries and dead letters while it accepts acknowledgements.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    broker: Option<BrokerId>,
    needs_memory: bool,
}

impl Target {
    pub(super) fn new(broker: Option<BrokerId>, decision: &Decision) -> Self {
        let needs_memory = matches!(
            decision,
            Decision::Verdict(Verdict::Retry { .. } | Verdict::Reject { .. }) | Decision::Snooze { .. }
        );
        Self { broker, needs_memory }
    }
}

/// A settlement whose result the engine will report.
pub(super) struct Awaited {
    pub(super) target: Target,
    /// Absent once the settlement is overdue.
    pub(super) ticket: Option<Ticket>,
    pub(super) sub: Option<SubId>,
    pub(super) job: Option<JobName>,
}

pub(super) struct Receipts {
    pending: Routes<DeliveryId, Awaited>,
    /// Oldest first. Confirmed entries are removed when they reach the front.
    deadlines: VecDeque<(Mono, DeliveryId)>,
    overdue: BTreeMap<Target, usize>,
}

impl Receipts {
    pub(super) fn new() -> Self {
        Self { pending: Routes::new(), deadlines: VecDeque::new(), overdue: BTreeMap::new() }
    }

    /// Whether a new settlement would queue behind an overdue one.
    pub(super) fn is_stalled(&self, target: Target) -> bool {
        self.overdue.contains_key(&target) || self.overdue.contains_key(&Target { needs_memory: false, ..target })
    }

    pub(super) fn insert(&mut self, delivery: DeliveryId, awaited: Awaited, deadline: Mono) {
        self.pending.insert(delivery, awaited);
        self.deadlines.push_back((deadline, delivery));
    }

    /// The engine has a result.
    pub(super) fn resolve(&mut self, delivery: DeliveryId) -> Option<Awaited> {
        let awaited @ Awaited { target, ticket, .. } = self.pending.remove(delivery)?;
        if ticket.is_none()
            && let Some(count) = self.overdue.remove(&target).filter(|count| *count > 1)
        {
            self.overdue.insert(target, count - 1);
        }
        while self.deadlines.front().is_some_and(|(_, first)| self.pending.get_mut(*first).is_none()) {
            self.deadlines.pop_front();
        }
        Some(awaited)
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    pub(super) fn expire(&mut self, now: Mono, completions: &mut Completions<Completion>) {
        while let Some((at, delivery)) = self.deadlines.front().copied() {
            if let Some(Awaited { target, ticket, .. }) = self.pending.get_mut(delivery) {
                if at > now {
                    return;
                }
                if let Some(ticket) = ticket.take() {
                    *self.overdue.entry(*target).or_default() += 1;
                    completions.push(ticket, Completion::Settled(Settled::unconfirmed()));
                }
            }
            self.deadlines.pop_front();
        }
    }
}

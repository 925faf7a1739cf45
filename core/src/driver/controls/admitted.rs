//! The messages that a gate has passed to the application, until their handlers return.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::GateSource;
use super::admission::{AllowanceId, Grants};
use super::io::{GateTag, Io, Tag};
use super::tracking::{self, BATCH, FinalRecords, REFRESH, Update};
use super::waiting::Waiting;
use crate::diagnostic::Diagnostic;
use crate::driver::message::{Decision, Note, Queue, UNSTARTED};
use crate::id::{BrokerId, DeliveryId};
use crate::op::Verdict;
use crate::sync::Arc;
use crate::time::Mono;
use crate::topic::record::TrackedState::{Retrying, Running};
use crate::topic::run::REPLAYED;

/// Why a handler is asked to stop. A cancellation takes precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Interruption {
    PermitLost,
    Cancelled,
}

struct Started {
    /// The record of the running job. `None` unless it is tracked, and once its handler has settled it.
    record: Option<Update>,
    broker: BrokerId,
    grants: Grants,
    /// `None` unless it has one of its tenant's permits.
    tenant: Option<Vec<u8>>,
    result: Bytes,
    interruption: Option<Interruption>,
}

pub(super) struct Admitted {
    source: Arc<GateSource>,
    queue: Arc<Queue>,
    jobs: BTreeMap<DeliveryId, Started>,
    /// The tenants whose permits were freed since the last pass.
    freed: Vec<(BrokerId, Vec<u8>)>,
    refresh_at: Option<Mono>,
}

impl Admitted {
    pub(super) fn new(source: &Arc<GateSource>, queue: &Arc<Queue>) -> Self {
        Self {
            source: Arc::clone(source),
            queue: Arc::clone(queue),
            jobs: BTreeMap::new(),
            freed: Vec::new(),
            refresh_at: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn contains(&self, delivery: DeliveryId) -> bool {
        self.jobs.contains_key(&delivery)
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.refresh_at
    }

    /// Passes messages to the application.
    pub(super) fn admit(&mut self, messages: Vec<Waiting>, now: Mono) {
        let mut deliveries = Vec::with_capacity(messages.len());
        for Waiting { delivery, grants, .. } in messages {
            let mut record = Update::of(&self.source, &delivery, Running);
            if let Some(record) = &mut record {
                record.started = Some(now);
                record.is_replay = delivery.retry && delivery.field(REPLAYED.as_bytes()).is_some();
                self.refresh_at.get_or_insert(now + REFRESH);
            }
            let tenancy = self.source.tenancy.as_ref().filter(|_| grants.has_tenant_permit());
            let tenant = tenancy.map(|tenancy| tenancy.tenant_of(&delivery));
            let job =
                Started { record, broker: delivery.broker, grants, tenant, result: Bytes::new(), interruption: None };
            self.jobs.insert(delivery.delivery, job);
            deliveries.push(delivery);
        }
        self.queue.push(&mut deliveries, &mut Vec::new());
    }

    pub(super) fn note(&mut self, delivery: DeliveryId, note: Note) {
        let Some(Started { record: Some(record), result, .. }) = self.jobs.get_mut(&delivery) else { return };
        match note {
            Note::Progress(percent) => record.progress = Some(percent),
            Note::Result(new) => *result = new,
        }
    }

    /// Records a decision, and returns the one to give to the engine. The job keeps its place until it `has_returned`.
    pub(super) fn settle(
        &mut self,
        delivery: DeliveryId,
        decision: Decision,
        has_returned: bool,
        records: &mut FinalRecords,
    ) -> Decision {
        let Some(job) = self.jobs.get_mut(&delivery) else { return decision };
        let interruption = job.interruption.filter(|_| !matches!(decision, Decision::Verdict(Verdict::Done)));
        let decision = match interruption {
            Some(Interruption::Cancelled) => Decision::Skip,
            Some(Interruption::PermitLost) => Decision::Verdict(UNSTARTED),
            None => decision,
        };
        if let Some(record) = job.record.take() {
            records.push(record.after(&decision, &job.result));
        }
        if has_returned {
            self.freed.extend(self.jobs.remove(&delivery).and_then(|job| Some((job.broker, job.tenant?))));
            self.source.signals.forget(delivery);
        }
        decision
    }

    /// Asks a handler to stop. Returns `false` if it has been asked before, or has returned.
    fn interrupt(
        &mut self,
        delivery: DeliveryId,
        why: Interruption,
        records: &mut FinalRecords,
        io: &mut Io<'_>,
    ) -> bool {
        let Some(job) = self.jobs.get_mut(&delivery).filter(|job| job.interruption < Some(why)) else { return false };
        job.interruption = Some(why);
        self.source.signals.interrupt(delivery);
        if self.queue.interrupt(delivery) {
            let _ = match self.settle(delivery, Decision::Verdict(UNSTARTED), true, records) {
                Decision::Skip => io.engine.skip_cancelled(io.now, delivery, false),
                _ => io.engine.settle(io.now, delivery, UNSTARTED, false),
            };
        }
        true
    }

    /// Lets the tenants go on whose jobs have ended. The calls that return their permits must have been sent.
    pub(super) fn resume_tenants(&mut self, io: &mut Io<'_>) {
        self.freed.drain(..).for_each(|(broker, tenant)| io.engine.resume_tenant(self.source.sub, broker, &tenant));
    }

    /// Stops the handlers whose permits of the limit `name` have expired.
    pub(super) fn on_permits_lost(&mut self, of: AllowanceId, name: &str, records: &mut FinalRecords, io: &mut Io<'_>) {
        let all: Vec<_> = self.jobs.iter().filter(|(_, job)| job.grants.has_permit_of(of)).map(|(id, _)| *id).collect();
        let count = all.into_iter().filter(|job| self.interrupt(*job, Interruption::PermitLost, records, io)).count();
        if count > 0 {
            let message = format!("no broker has renewed the permits of the limit {name}; handlers cancelled: {count}");
            io.report(Diagnostic::warning("permit_lost", message).with_remedy("their messages are delivered again"));
        }
    }

    pub(super) fn on_cancelled(&mut self, delivery: DeliveryId, records: &mut FinalRecords, io: &mut Io<'_>) {
        let id = self.jobs.get(&delivery).and_then(|job| Some(job.record.as_ref()?.id));
        if let Some(id) = id.filter(|_| self.interrupt(delivery, Interruption::Cancelled, records, io)) {
            io.report(self.source.cancelled(id, "its handler is stopped"));
        }
    }

    /// Writes the records of the running jobs again, once a second. Looks for the marks of blocking retries too.
    pub(super) fn refresh(&mut self, io: &mut Io<'_>) {
        if self.refresh_at.take_if(|at| *at <= io.now.mono).is_none() {
            return;
        }
        for (broker, retries, call) in tracking::mark_queries(&self.source, io.engine.blocking_retries(self.source.sub))
        {
            io.send(broker, call, Tag::Gate(self.source.sub, GateTag::Blocking(retries)));
            self.refresh_at = Some(io.now.mono + REFRESH);
        }
        let mut by_broker: BTreeMap<BrokerId, Vec<(DeliveryId, Update)>> = BTreeMap::new();
        for (delivery, job) in &self.jobs {
            if let Some(record) = job.record.clone() {
                by_broker.entry(job.broker).or_default().push((*delivery, record));
                self.refresh_at = Some(io.now.mono + REFRESH);
            }
        }
        for mut jobs in by_broker.into_values() {
            while !jobs.is_empty() {
                let (deliveries, records): (Vec<_>, Vec<_>) = jobs.drain(..jobs.len().min(BATCH)).unzip();
                let tag = || Tag::Gate(self.source.sub, GateTag::Refresh(deliveries.clone()));
                tracking::ask_for_marks(&records, tag, io);
                // Without a broker, the next refresh tries again.
                tracking::write(&records, tag(), io);
            }
        }
    }

    /// Records the unsettled jobs as released, because their grace period has ended.
    pub(super) fn abandon(&self, records: &mut FinalRecords) {
        for record in self.jobs.values().filter_map(|job| job.record.clone()) {
            records.push(Update { state: Retrying, ..record });
        }
    }
}

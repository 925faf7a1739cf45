//! Delivers the record that ends each attempt of a tracked job.
//!
//! The engine sends a settlement until its message's store confirms it, and after that nothing would correct the job's status.
//! So a record is also kept until that store confirms it. Meanwhile another broker has a copy, which lookups find.
//!
//! A record precedes its settlement on one connection. If the server answers the record with `NOSCRIPT`, the settlement runs
//! first, and a crash in that round trip loses the record. The script's text prevents that, but is too large to send with
//! every job, so records carry it only while servers [lose their scripts](ScriptLosses).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::{BATCH, Update};
use crate::command::By;
use crate::driver::controls::GateSource;
use crate::driver::controls::io::{Io, Tag};
use crate::driver::controls::script::Response;
use crate::driver::message::Fault;
use crate::id::BrokerId;
use crate::mutant::Mutant;
use crate::op::Verdict;
use crate::output::Delivery;
use crate::sync::Arc;
use crate::time::Mono;
use crate::topic::record::TrackedState::{Cancelled, Dead, Done, Waiting};
use crate::topic::run::is_reusable;

/// The most bytes of results in one script.
const BATCH_BYTES: usize = 1 << 20;
/// The longest time for which copied records wait for their store, which may never return.
const STORE_WAIT: Duration = Duration::from_secs(600);
/// A shorter wait for a limit is not worth a write.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How long records carry the script's text after a `NOSCRIPT`.
const TEXT_FOR: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(in crate::driver::controls) struct FinalRecords {
    queued: Vec<Update>,
    /// The batches whose replies were lost since the last flush.
    unconfirmed: Vec<Batch>,
    /// The batches whose stores are unavailable.
    stranded: Vec<Batch>,
    losses: ScriptLosses,
}

/// Expects a server that has lost its scripts to lose them again, as when another application's scripts evict them.
#[derive(Default)]
struct ScriptLosses {
    /// The client's `NOSCRIPT` replies so far.
    count: u64,
    text_until: Mono,
}

impl ScriptLosses {
    /// How to send the script, given the current number of `NOSCRIPT` replies.
    fn update(&mut self, count: u64, now: Mono) -> By {
        if mem::replace(&mut self.count, count) != count {
            self.text_until = now + TEXT_FOR;
        }
        if now < self.text_until { By::Text } else { By::Sha1 }
    }
}

/// Records of one subscription and one broker.
#[derive(Default)]
struct Batch {
    records: Vec<Update>,
    /// The broker that has a copy, and until when the batch waits for its own.
    copy: Option<(BrokerId, Mono)>,
}

impl Batch {
    /// Writes the batch to its store, or else makes sure that a ready broker has a copy. Returns it if it must be kept.
    fn write(mut self, by: By, io: &mut Io<'_>) -> Option<Self> {
        let first = self.records.first().filter(|_| self.copy.is_none_or(|(_, until)| io.now.mono < until))?;
        if let Some(own) = io.brokers.with_store_of(io.engine, first.broker) {
            // If a failover undoes a success, deduplication skips the job instead of recording it again.
            if let Some(second) = first.source.spec.dedupe.and_then(|_| io.brokers.next_to(own)) {
                let done = self.records.iter().filter(|record| record.state == Done);
                let done = done.filter(|record| record.source.named_tasks().is_none() || is_reusable(record.id));
                // The second broker has no record of the start.
                let done: Vec<Update> = done.map(|record| Update { started: None, ..record.clone() }).collect();
                if let Some(call) = super::write_call(&done, by, io) {
                    io.send(second, call, Tag::Records(Vec::new()));
                }
            }
            io.send(own, super::write_call(&self.records, by, io)?, Tag::Records(self.records));
            return None;
        }
        if !self.copy.is_some_and(|(broker, _)| io.engine.is_ready(broker)) {
            let until = io.now.mono + STORE_WAIT.min(first.source.settings.track?.saturating_add(first.wait));
            self.copy = super::write(&self.records, Tag::Records(Vec::new()), io).map(|broker| (broker, until));
        }
        Some(self)
    }
}

impl FinalRecords {
    pub(crate) fn push(&mut self, record: Update) {
        self.queued.push(record);
    }

    /// Acknowledges, reports and records a cancelled job that has not started.
    pub(crate) fn skip(&mut self, source: &Arc<GateSource>, delivery: &Delivery, io: &mut Io<'_>) {
        let _ = io.engine.skip_cancelled(io.now, delivery.delivery, false);
        if let Some(record) = Update::of(source, delivery, Cancelled) {
            io.report(source.cancelled(record.id, "it is skipped"));
            self.push(record);
        }
    }

    /// Dead-letters and records a job that has arrived without an attempt left.
    pub(crate) fn dead_letter(&mut self, source: &Arc<GateSource>, delivery: &Delivery, io: &mut Io<'_>) {
        if source.named_tasks().is_some() {
            io.engine.discount_attempt(delivery.delivery);
        }
        if io.engine.settle(io.now, delivery.delivery, Verdict::Reject { reason: "deliveries".into() }, false).is_ok() {
            let (attempt, text) = (delivery.attempt - 1, "the delivery limit was reached".into());
            self.queued.extend(Update::of(source, delivery, Dead).map(|of| Update { attempt, text, ..of }));
        }
    }

    /// Snoozes and records a job that has not started. Returns whether the consumer still had it.
    pub(crate) fn snooze(
        &mut self,
        source: &Arc<GateSource>,
        delivery: &Delivery,
        wait: Duration,
        io: &mut Io<'_>,
    ) -> bool {
        let had_it = io.engine.snooze(io.now, delivery.delivery, wait, false).is_ok();
        self.queued.extend(Update::of(source, delivery, Waiting).filter(|_| had_it).map(|of| Update { wait, ..of }));
        had_it
    }

    /// Returns a job to its tenant queue, and records a long wait.
    pub(crate) fn put_back(&mut self, source: &Arc<GateSource>, delivery: &Delivery, wait: Duration, io: &mut Io<'_>) {
        if wait >= LONG_WAIT && io.engine.is_in_flight(delivery.delivery) {
            self.queued.extend(Update::of(source, delivery, Waiting).map(|record| Update { wait, ..record }));
        }
        io.engine.put_back(io.now, delivery.delivery, wait);
    }

    /// Writes the records, oldest first. A late one cannot undo the end of a run.
    pub(crate) fn flush(&mut self, io: &mut Io<'_>) {
        let by = self.losses.update(io.engine.stats().noscript, io.now.mono);
        let by = if io.engine.is_mutant(Mutant::RecordAlwaysByDigest) { By::Sha1 } else { by };
        let mut due = if io.has_fleet_changed { mem::take(&mut self.stranded) } else { Vec::new() };
        due.append(&mut self.unconfirmed);
        let mut open: BTreeMap<_, (Batch, usize)> = BTreeMap::new();
        for record in self.queued.drain(..) {
            let (batch, bytes) = open.entry((record.source.sub, record.broker)).or_default();
            *bytes += record.text.len();
            batch.records.push(record);
            if batch.records.len() >= BATCH || *bytes >= BATCH_BYTES {
                due.push(mem::take(batch));
                *bytes = 0;
            }
        }
        let batches = due.into_iter().chain(open.into_values().map(|(batch, _)| batch));
        self.stranded.extend(batches.filter_map(|batch| batch.write(by, io)));
    }

    pub(crate) fn on_response(&mut self, records: Vec<Update>, response: &Response, io: &mut Io<'_>) {
        match (&response.result, records.first()) {
            (_, None) => {}
            (Err(Fault::Unavailable), _) => self.unconfirmed.push(Batch { records, copy: None }),
            (_, Some(record)) => drop(super::cancelled(response, &record.source, io)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_carry_the_text_for_ten_minutes_after_each_loss() {
        let mut losses = ScriptLosses::default();
        let sent = [(0, 0), (1, 10), (1, 609), (1, 610), (3, 700), (4, 1_200), (4, 1_799), (4, 1_800)]
            .map(|(count, seconds)| losses.update(count, Mono::default() + Duration::from_secs(seconds)) == By::Text);
        assert_eq!(sent, [false, true, true, false, true, true, true, false]);
    }
}

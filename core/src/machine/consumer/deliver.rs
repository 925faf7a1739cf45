//! Turns the entries of a read or claim into deliveries.

use alloc::sync::Arc;

use super::claim;
use super::exclusive::Ownership;
use super::outcomes::EXPIRED;
use super::streams::{is_retry_stream, partition_of};
use super::{Charge, Consumer, Deliveries, Held, JobName, Location};
use crate::effect::Cx;
use crate::id::DeliveryId;
use crate::key::is_adopted;
use crate::mutant::Mutant;
use crate::op::Verdict;
use crate::output::{Delivery, Event, Warning};
use crate::reply::Entries;
use crate::topic::expires::has_expired;

/// An idle consumer would have read an entry within this time, in milliseconds.
pub(super) const WAITED_MS: u64 = 500;

/// The command that has returned a batch.
#[derive(Clone, Copy)]
pub(super) enum Via {
    /// The reply names its streams.
    Read,
    /// All entries are from this stream.
    Claim(u16),
    /// The same, through the [tenant queues](super::tenants).
    Take(u16),
}

impl Consumer {
    pub(super) fn deliver(
        &mut self,
        at: u32,
        mut batch: Entries,
        via: Via,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let streams = reader.streams.numbers_in(&batch);
        let claimed = if let Via::Claim(stream) | Via::Take(stream) = via { Some(stream) } else { None };
        if is_adopted(self.spec.topic.name()) {
            let partition = |named: &Option<u16>| claimed.or(*named) == Some(0);
            streams.iter().position(partition).into_iter().for_each(|stream| batch.set_adopted(stream));
        }
        batch.set_body_field(self.spec.topic.body_field());
        batch.compact();
        let batch = Arc::new(batch);
        reader.scan.on_fetched(batch.len());
        let server_ms = reader.session.server_ms(cx.now.mono);
        let mut expired = 0;
        for index in 0..batch.len() {
            let named = || streams.get(batch.stream(index)).copied().flatten();
            let Some(stream) = claimed.or_else(named) else { continue };
            let Some(reader) = self.readers.get_mut(at) else { return };
            let entry = batch.id(index);
            reader.streams.note_seen(stream, entry);
            match reader.ownership(stream) {
                // The entry stays pending until the partition's owner claims it.
                Ownership::Foreign => {}
                // The read was sent before the takeover finished, and the takeover will claim this entry in order.
                Ownership::Owned if claimed.is_none() && !reader.may_read(stream) => {}
                Ownership::Owned
                    if self.stop.is_none()
                        && has_expired(&batch, index, server_ms)
                        && self.tracks_for.is_none()
                        && !cx.mutant(Mutant::ExpiredDelivered) =>
                {
                    let mut outcome = self.outcomes.draft(&batch, index);
                    outcome.skip(EXPIRED);
                    let before = if is_retry_stream(stream) { delivered_before(&batch, index) } else { 0 };
                    let attempt = batch.deliveries(index).max(1).saturating_add(before);
                    reader.outbox.outcomes.insert(stream, entry, outcome.conclude(attempt, &Verdict::Done, false));
                    reader.outbox.ack(stream, entry);
                    expired += 1;
                }
                Ownership::Owned if self.stop.is_none() => {
                    if self.tenancy.is_none() || !self.turns_away((at, stream), (&batch, index), via, deliveries) {
                        self.accept(at, stream, &batch, index, deliveries, cx);
                    }
                }
                Ownership::Owned | Ownership::Draining => {
                    let due = self.claimed_retries.remove(&entry);
                    reader.outbox.release_undelivered(stream, entry, batch.deliveries(index), due);
                }
            }
        }
        if expired > 0 {
            self.report_expired(expired, cx);
        }
    }

    /// Reports that `count` messages had expired and were acknowledged without being delivered.
    pub(super) fn report_expired(&self, count: u32, cx: &mut Cx<'_>) {
        cx.stats.expired += u64::from(count);
        let (topic, group) = (self.spec.topic.name().into(), self.spec.group.clone());
        cx.event(Event::Warning(Warning::Expired { topic, group, count }.into()));
    }

    /// Records an entry as in flight, and delivers it unless it must wait for deduplication or in an ordering queue.
    pub(super) fn accept(
        &mut self,
        at: u32,
        stream: u16,
        batch: &Arc<Entries>,
        index: usize,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(broker) = reader.broker else { return };
        // Only the claim script reports a count. An entry from a read is on its first delivery.
        let count = batch.deliveries(index).max(1);
        // The handler of a waiting retry has returned, and the wait must not hold up other suspects.
        let due = if count > 1 { self.claimed_retries.remove(&batch.id(index)) } else { None };
        // The count includes this delivery.
        let suspect = count > claim::SUSPECT_FROM && due.is_none();
        if suspect {
            self.suspects += 1;
            self.holder.take();
        }
        self.credit.on_delivered();
        reader.held += 1;
        let (partition, retry, fence) = (partition_of(stream), is_retry_stream(stream), reader.fence(stream));
        let before = if retry { delivered_before(batch, index) } else { 0 };
        let attempt = count.saturating_add(before);
        let entry = batch.id(index);
        // The ids are in the future if the server's clock was ahead.
        let had_waited = reader.session.server_ms(cx.now.mono).unsigned_abs().abs_diff(entry.ms) >= WAITED_MS;
        if cx.mutant(Mutant::AckAtDelivery) {
            reader.outbox.ack(stream, entry);
        }
        let queue = if self.has_queues() { self.queue_of(at, partition, batch.field(index, b"key")) } else { None };
        let bytes = batch.size(index);
        self.prefetch.on_fetched(bytes, cx.now.mono);
        let delivery = deliveries.insert(Held {
            sub: self.id,
            reader: at,
            stream,
            entry,
            name: JobName::new(batch.field(index, b"id"), entry),
            had_waited,
            deliveries: count,
            attempt,
            bytes,
            was_interrupted: count > 1,
            suspect,
            started: false,
            charge: Charge::Usual,
            fenced: false,
            queue,
            location: Location::Delivered,
            outcome: self.outcomes.draft(batch, index),
        });
        if let Some(due) = due {
            self.queues.set_due(delivery, due);
        }
        let index = (index + usize::from(cx.mutant(Mutant::BatchIndex))) % batch.len();
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        let (sub, batch) = (self.id, batch.clone());
        let message =
            Delivery { delivery, sub, broker, partition, retry, deliveries: count, attempt, fence, batch, index };
        if let Some(why) = message.batch.body_fault(index as usize, message.writer()) {
            return self.reject_unreadable(delivery, why, deliveries, cx);
        }
        let is_exhausted = self.spec.has_no_attempt_for(attempt, count) && !self.has_named_tasks;
        if is_exhausted && self.reject_exhausted(delivery, deliveries, cx) {
            return;
        }
        cx.stats.delivered += 1;
        let location = match self.hold_back(&message, at, stream, cx) {
            true => Location::Deduplicating,
            false => self.dispatch(message, queue, cx),
        };
        if location != Location::Delivered
            && let Some(held) = deliveries.get_mut(delivery)
        {
            held.location = location;
        }
    }

    /// Dead-letters a message without running it. Returns `false` if that is left to the driver, which also records it.
    #[cold]
    fn reject_exhausted(&mut self, id: DeliveryId, deliveries: &mut Deliveries, cx: &mut Cx<'_>) -> bool {
        if let Some(held) = deliveries.get_mut(id) {
            held.attempt -= 1;
        }
        let Some(mut held) = self.tracks_for.is_none().then(|| deliveries.remove(id)).flatten() else { return false };
        self.settle(id, &mut held, Verdict::Reject { reason: "deliveries".into() }, false, cx);
        true
    }
}

/// How often a message was delivered before this entry was added to the retry stream.
fn delivered_before(batch: &Entries, index: usize) -> u32 {
    let attempt = batch.field(index, b"attempt").and_then(|n| core::str::from_utf8(n).ok()?.parse::<u32>().ok());
    attempt.map_or(0, |attempt| attempt.saturating_sub(1))
}

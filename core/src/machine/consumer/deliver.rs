//! From what a read or a claim has brought to what the application gets.

use alloc::sync::Arc;

use super::claim;
use super::exclusive::Ownership;
use super::streams::{is_retry_stream, partition_of};
use super::{Consumer, Deliveries, Held, Location};
use crate::effect::Cx;
use crate::mutant::Mutant;
use crate::output::{Delivery, Event, Warning};
use crate::reply::Entries;
use crate::topic::expires::has_expired;

impl Consumer {
    /// Hands a batch to the application: entries of the streams the batch names, or all of those a claim was for.
    pub(super) fn deliver(
        &mut self,
        at: u32,
        batch: Entries,
        claimed: Option<&claim::Job>,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let batch = Arc::new(batch);
        let Some(reader) = self.readers.get_mut(at) else { return };
        let streams = reader.streams.numbers_in(&batch);
        reader.scan.on_fetched(batch.len());
        let server_ms = reader.session.server_ms(cx.now.mono);
        let mut expired = 0;
        for index in 0..batch.len() {
            let named = || streams.get(batch.stream(index)).copied().flatten();
            let Some(stream) = claimed.map(claim::Job::stream).or_else(named) else { continue };
            let Some(reader) = self.readers.get_mut(at) else { return };
            let entry = batch.id(index);
            reader.streams.note_seen(stream, entry);
            match reader.ownership(stream) {
                // It stays pending: whoever has the partition takes it over.
                Ownership::Foreign => {}
                // It was asked for before what had been pending was taken over, and is taken over with that.
                Ownership::Owned if claimed.is_none() && !reader.may_read(stream) => {}
                Ownership::Owned
                    if self.stop.is_none()
                        && has_expired(&batch, index, is_retry_stream(stream), server_ms)
                        && !cx.mutant(Mutant::ExpiredDelivered) =>
                {
                    reader.outbox.ack(stream, entry);
                    expired += 1;
                }
                Ownership::Owned if self.stop.is_none() => self.accept(at, stream, &batch, index, deliveries, cx),
                Ownership::Owned | Ownership::Draining => reader.outbox.release_undelivered(stream, entry),
            }
        }
        if expired > 0 {
            self.report_expired(expired, cx);
        }
    }

    /// So many messages were acknowledged because they are of no use any more.
    pub(super) fn report_expired(&self, count: u32, cx: &mut Cx<'_>) {
        cx.stats.expired += u64::from(count);
        let (topic, group) = (self.spec.topic.name().into(), self.spec.group.clone());
        cx.event(Event::Warning(Warning::Expired { topic, group, count }.into()));
    }

    /// Takes an entry in hand, and hands it out if nothing is before it.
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
        // A first read does not say; the claim script does.
        let count = batch.deliveries(index).max(1);
        // This delivery is counted in.
        let suspect = count > claim::SUSPECT_FROM;
        self.suspects += u32::from(suspect);
        self.credit.on_delivered();
        reader.held += 1;
        let (partition, retry, fence) = (partition_of(stream), is_retry_stream(stream), reader.fence(stream));
        let before = if retry { delivered_before(batch, index) } else { 0 };
        let attempt = count.saturating_add(before);
        let entry = batch.id(index);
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
            deliveries: count,
            attempt,
            bytes,
            suspect,
            started: false,
            fenced: false,
            queue,
            location: Location::Delivered,
        });
        cx.stats.delivered += 1;
        let index = (index + usize::from(cx.mutant(Mutant::BatchIndex))) % batch.len();
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        let (sub, batch) = (self.id, batch.clone());
        let message =
            Delivery { delivery, sub, broker, partition, retry, deliveries: count, attempt, fence, batch, index };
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
}

/// How often a message had been delivered before its retry was put into the retry stream.
fn delivered_before(batch: &Entries, index: usize) -> u32 {
    let attempt = batch.field(index, b"attempt").and_then(|n| core::str::from_utf8(n).ok()?.parse::<u32>().ok());
    attempt.map_or(0, |attempt| attempt.saturating_sub(1))
}

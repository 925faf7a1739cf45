//! Applies a lease's changes to the partitions of one reader.
//!
//! - An *acquired* partition is read only after all its pending entries have been claimed, from any consumer and oldest
//!   first. The messages of a dead owner thus come before new ones, without delay and in order. An ordered group claims
//!   from the retry stream first, where a drain may have put older messages.
//! - A *draining* partition is no longer read, and its messages that have not reached the application are released, so
//!   the drain lasts as long as one handler and not the whole backlog in flight. The partition is given up only when
//!   none of its messages is in flight or unconfirmed, or the next owner would handle them concurrently.
//! - For a *lost* partition, queued settlements are dropped and messages in flight are fenced.

use alloc::vec::Vec;

use super::Partition;
use crate::effect::Cx;
use crate::id::DeliveryId;
use crate::machine::consumer::claim::Job;
use crate::machine::consumer::streams::{is_retry_stream, partition_of, retry_stream_of};
use crate::machine::consumer::{Consumer, Deliveries, Held};
use crate::mutant::Mutant;
use crate::op::Order;
use crate::output::{Event, PartitionChange, PartitionEvent};
use crate::topic::lease::{Change, Token};

impl Partition {
    fn may_take_over(&self) -> bool {
        !self.draining && !self.disputed && self.gate.is_none()
    }
}

impl Consumer {
    pub(super) fn on_change(&mut self, at: u32, change: Change, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        match change {
            Change::Acquired(partition, token) => self.acquire(at, partition, token, cx),
            Change::Lost(partition, token) => self.lose(at, partition, token, deliveries, cx),
            Change::Drain(partition) => self.drain(at, partition, deliveries, cx),
            Change::Resume(partition) => {
                let is_closed = self.partition_mut(at, partition).is_some_and(|held| held.gate.is_some());
                let gate = is_closed.then(|| self.new_gate(at, partition, cx)).flatten();
                if let Some(held) = self.partition_mut(at, partition) {
                    (held.draining, held.gate) = (false, gate);
                    // Entries that were released during the drain must be claimed before new ones are read.
                    held.taken = [false; 2];
                }
                if self.spec.order != Order::None {
                    // A drain that held the group may have created the retry stream.
                    self.poll_due(at, cx);
                }
                self.restart_read(at, cx);
            }
        }
    }

    fn acquire(&mut self, at: u32, partition: u32, token: Token, cx: &mut Cx<'_>) {
        let (topic, group) = (self.spec.topic.clone(), self.spec.group.clone());
        let gate = self.new_gate(at, partition, cx);
        let Some(reader) = self.readers.get_mut(at) else { return };
        // The lease may grant a partition before this consumer has learned that the topic grew.
        let grown = reader.grow(topic.name(), &group, partition as usize + 1);
        let reads = reader.fetch.last_read();
        if let Some(leases) = &mut reader.leases {
            let taken = [cx.mutant(Mutant::TakeoverSkipped); 2];
            let held = Partition { token, reads, taken, draining: false, disputed: false, gate };
            leases.partitions.insert(partition, held);
        }
        self.report_partition(at, partition, PartitionChange::Acquired(token), cx);
        if grown {
            self.ensure(at, cx);
        }
        // The previous owner's retries may be due, and only the partition's owner moves them.
        self.poll_due(at, cx);
    }

    fn lose(&mut self, at: u32, partition: u32, token: Token, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(leases) = &mut reader.leases else { return };
        leases.partitions.remove(&partition);
        reader.claims.cancel_partition(partition, true);
        if cx.mutant(Mutant::OldVerdictSent) {
            return;
        }
        reader.outbox.void_partition(partition);
        self.release_waiting(Some((at, partition)), true, deliveries, cx);
        let sub = self.id;
        let ours = |held: &Held| held.sub == sub && held.reader == at && partition_of(held.stream) == partition;
        for (delivery, held) in deliveries.iter_mut().filter(|(_, held)| ours(held)) {
            held.fenced = true;
            cx.event(Event::Fenced { sub, delivery });
        }
        self.report_partition(at, partition, PartitionChange::Lost(token), cx);
        self.restart_read(at, cx);
    }

    fn drain(&mut self, at: u32, partition: u32, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.claims.cancel_partition(partition, false);
        let reads = reader.fetch.last_read();
        if let Some(held) = self.partition_mut(at, partition) {
            held.draining = true;
            held.reads = reads;
        }
        self.release_waiting(Some((at, partition)), false, deliveries, cx);
        self.restart_read(at, cx);
    }

    /// Ends the outstanding read, because the set of readable streams has changed.
    fn restart_read(&mut self, at: u32, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.fetch.restart();
        }
        self.wake(at, cx);
    }

    fn report_partition(&self, at: u32, partition: u32, change: PartitionChange, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        let (topic, group) = (self.spec.topic.name().into(), self.spec.group.clone());
        let event =
            PartitionEvent { sub: self.id, topic, group, broker: reader.session.endpoint().clone(), partition, change };
        cx.event(Event::Partition(event.into()));
    }

    fn partition_mut(&mut self, at: u32, partition: u32) -> Option<&mut Partition> {
        self.readers.get_mut(at)?.leases.as_mut()?.partitions.get_mut(&partition)
    }

    /// Queues the takeover of each acquired stream, once no fenced message, claim or settlement from it is left in this
    /// reader.
    pub(super) fn take_over(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        if !reader.is_live() || self.stop.is_some() || reader.takes.is_running() {
            return;
        }
        let Some(leases) = &reader.leases else { return };
        let has_retries_first =
            self.spec.order != Order::None && self.tenancy.is_none() && !cx.mutant(Mutant::TakeoverOvertakesRetries);
        let streams =
            leases.partitions.iter().filter(|(_, held)| held.may_take_over()).flat_map(|(partition, held)| {
                let retry = retry_stream_of(*partition).unwrap_or(u16::MAX);
                let may_have_retries = reader.streams.exists(retry) || reader.buckets.is_looking_for(retry);
                let waits = has_retries_first && !held.taken[1] && may_have_retries;
                let streams = [(retry - 1, held.taken[0] || waits), (retry, held.taken[1])];
                let left = streams.into_iter().filter(|(stream, skips)| !skips && reader.streams.exists(*stream));
                left.map(|(stream, _)| (stream, held.reads))
            });
        let free = |stream: u16| {
            let fenced = deliveries.iter().any(|(_, held)| {
                held.fenced
                    && held.sub == self.id
                    && held.reader == at
                    && partition_of(held.stream) == partition_of(stream)
            });
            !fenced && !reader.claims.covers_stream(stream) && reader.outbox.unsettled(stream).is_empty()
        };
        let (begun, waiting): (Vec<_>, Vec<_>) = streams.partition(|(_, reads)| reader.fetch.has_finished(*reads));
        let begun: Vec<u16> = begun.into_iter().map(|(stream, _)| stream).filter(|stream| free(*stream)).collect();
        if !waiting.is_empty() {
            // The outstanding read may still take entries, so it must end first.
            self.wake(at, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        begun.into_iter().for_each(|stream| reader.claims.enqueue(Job::takeover(stream)));
    }

    /// Starts reading a stream whose pending entries have all been claimed.
    pub(in crate::machine::consumer) fn on_taken_over(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        if let Some(held) = self.partition_mut(at, partition_of(stream)) {
            let was_taken = core::mem::replace(&mut held.taken[usize::from(is_retry_stream(stream))], true);
            if !was_taken
                && self.spec.order != Order::None
                && self.tenancy.is_none()
                && let Some(reader) = self.readers.get_mut(at)
            {
                reader.begin_catch_up(stream);
            }
            self.restart_read(at, cx);
        }
    }

    /// Gives up the draining partitions that have no work left. Returns whether there were any.
    pub(super) fn release_drained(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) -> bool {
        let Some(reader) = self.readers.get(at).filter(|reader| !reader.takes.is_running()) else { return false };
        let Some(leases) = &reader.leases else { return false };
        let is_left = |partition: u32| {
            let held = |(_, held): (DeliveryId, &Held)| {
                held.sub == self.id && held.reader == at && !held.fenced && partition_of(held.stream) == partition
            };
            let streams = retry_stream_of(partition).map_or([0, 0], |retry| [retry - 1, retry]);
            let busy = streams
                .iter()
                .any(|stream| reader.claims.covers_stream(*stream) || !reader.outbox.unsettled(*stream).is_empty());
            busy || (deliveries.iter().any(held) && !cx.mutant(Mutant::ReleasedInHand))
        };
        let draining =
            leases.partitions.iter().filter(|(_, held)| held.draining && reader.fetch.has_finished(held.reads));
        let released: Vec<u32> = draining.map(|(partition, _)| *partition).filter(|of| !is_left(*of)).collect();
        let Some(leases) = self.readers.get_mut(at).and_then(|reader| reader.leases.as_mut()) else {
            return false;
        };
        let mut gone = Vec::new();
        for partition in released {
            gone.extend(leases.partitions.remove(&partition).map(|held| (partition, held.token)));
            leases.lease.released(cx.now.mono, partition);
        }
        for (partition, token) in &gone {
            self.report_partition(at, *partition, PartitionChange::Lost(*token), cx);
        }
        !gone.is_empty()
    }
}

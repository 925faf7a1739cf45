//! Partitions.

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

impl Consumer {
    pub(super) fn on_change(&mut self, at: u32, change: Change, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        match change {
            Change::Acquired(partition, token) => self.acquire(at, partition, token, cx),
            Change::Lost(partition, token) => self.lose(at, partition, token, deliveries, cx),
            Change::Drain(partition) => self.drain(at, partition, deliveries, cx),
            Change::Resume(partition) => {
                if let Some(held) = self.partition_mut(at, partition) {
                    held.draining = false;
                    // What was given back meanwhile comes before anything new.
                    held.taken = [false; 2];
                }
                self.restart_read(at, cx);
            }
        }
    }

    fn acquire(&mut self, at: u32, partition: u32, token: Token, cx: &mut Cx<'_>) {
        let (topic, group) = (self.spec.topic.clone(), self.spec.group.clone());
        let Some(reader) = self.readers.get_mut(at) else { return };
        // It may have been shared out before anybody here has heard that the topic has grown.
        let grown = reader.grow(topic.name(), &group, partition as usize + 1);
        let reads = reader.fetch.last_read();
        if let Some(leases) = &mut reader.leases {
            let taken = [cx.mutant(Mutant::TakeoverSkipped); 2];
            let held = Partition { token, reads, taken, draining: false, disputed: false };
            leases.partitions.insert(partition, held);
        }
        self.report_partition(at, partition, PartitionChange::Acquired(token), cx);
        if grown {
            self.ensure(at, cx);
        }
        // Retries of the one who had it before may be due, and only its owner moves them.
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

    /// The read under way names other streams than the next one will.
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

    /// Begins to take over what is pending in partitions that were acquired, whoever left it, if nobody here is busy with
    /// what came from there before.
    pub(super) fn take_over(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        if !reader.is_live() || self.stop.is_some() {
            return;
        }
        let Some(leases) = &reader.leases else { return };
        let streams = leases.partitions.iter().filter(|(_, held)| !held.draining && !held.disputed).flat_map(
            |(partition, held)| {
                let retry = retry_stream_of(*partition).unwrap_or(u16::MAX);
                let streams = [(retry - 1, held.taken[0]), (retry, held.taken[1])];
                let left = streams.into_iter().filter(|(stream, taken)| !taken && reader.streams.exists(*stream));
                left.map(|(stream, _)| (stream, held.reads))
            },
        );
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
            // What the read under way takes comes to its end first.
            self.wake(at, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        begun.into_iter().for_each(|stream| reader.claims.enqueue(Job::takeover(stream)));
    }

    /// Everything that was pending in a stream has been taken over: new entries are read.
    pub(in crate::machine::consumer) fn on_taken_over(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        if let Some(held) = self.partition_mut(at, partition_of(stream)) {
            let was_taken = core::mem::replace(&mut held.taken[usize::from(is_retry_stream(stream))], true);
            if !was_taken
                && self.spec.order != Order::None
                && let Some(reader) = self.readers.get_mut(at)
            {
                reader.begin_catch_up(stream);
            }
            self.restart_read(at, cx);
        }
    }

    /// Releases what has to go and nothing is left of here. Whether there was anything.
    pub(super) fn release_drained(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) -> bool {
        let Some(reader) = self.readers.get(at) else { return false };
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

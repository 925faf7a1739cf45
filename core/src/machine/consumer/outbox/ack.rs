//! Sends acknowledgements in batches.
//!
//! In competing mode they are plain `XACK`s, which succeed even if another consumer has claimed the entry: the
//! handler's work is done either way. Retries, dead letters and releases check the owner instead, because they would
//! take the message away from it. With exclusive partitions, a script first checks the lease token, once per batch.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::command::{Ack, Arg, Command};
use crate::effect::{Cx, TopicTag};
use crate::id::DeliveryId;
use crate::key;
use crate::machine::consumer::Consumer;
use crate::machine::consumer::streams::partition_of;
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Event, Warning};
use crate::reply::{ErrorReply, Reply, StreamId};
use crate::script::Script;
use crate::session::Counted;

/// The most ids in one `XACK` or script.
const MAX_IDS: usize = 1_000;
/// The most batches in one script.
const MAX_BATCHES: usize = 100;

/// One reader's acknowledgements that the broker has not confirmed.
#[derive(Debug, Default)]
pub(super) struct Acks {
    /// Unsent ids, indexed by stream.
    queued: Vec<Vec<StreamId>>,
    queued_len: usize,
    /// Unsent acknowledgements for which the application awaits [`Event::Settled`].
    awaited: Vec<(u16, StreamId, DeliveryId)>,
    /// Batches that await a reply, oldest first.
    sent: VecDeque<Batch>,
}

/// Ids of one stream that are acknowledged together.
#[derive(Debug)]
struct Batch {
    stream: u16,
    ids: Vec<StreamId>,
    /// The delivery to report the outcome for. Such a batch has one id.
    confirm: Option<DeliveryId>,
    /// The partition was lost after the batch was sent, so it is not sent again.
    void: bool,
}

impl Acks {
    pub(super) fn resize(&mut self, streams: usize) {
        self.queued.resize_with(streams, Vec::new);
    }

    pub(super) fn push(&mut self, stream: u16, id: StreamId) {
        if let Some(ids) = self.queued.get_mut(stream as usize) {
            ids.push(id);
            self.queued_len += 1;
        }
    }

    /// Queues an acknowledgement whose outcome is reported for `delivery`.
    pub(super) fn push_awaited(&mut self, stream: u16, id: StreamId, delivery: DeliveryId) {
        self.awaited.push((stream, id, delivery));
    }

    /// The number of ids that are queued or sent.
    pub(super) fn len(&self) -> usize {
        self.queued_len + self.awaited.len() + self.sent.iter().map(|batch| batch.ids.len()).sum::<usize>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued_len == 0 && self.awaited.is_empty() && self.sent.is_empty()
    }

    pub(super) fn awaits_reply(&self) -> bool {
        !self.sent.is_empty()
    }

    /// The ids of a stream that are queued or sent.
    pub(super) fn ids(&self, stream: u16) -> impl Iterator<Item = StreamId> {
        let sent = self.sent.iter().filter(move |batch| batch.stream == stream).map(|batch| &batch.ids);
        let awaited = self.awaited.iter().filter(move |(of, ..)| *of == stream).map(|(_, id, _)| id);
        self.queued.get(stream as usize).into_iter().chain(sent).flatten().chain(awaited).copied()
    }

    /// Moves the unsent acknowledgements of `other` to this queue.
    pub(super) fn append(&mut self, other: &mut Self) {
        for (ids, stream) in other.queued.iter_mut().zip(0u16..) {
            ids.drain(..).for_each(|id| self.push(stream, id));
        }
        other.queued_len = 0;
        self.awaited.append(&mut other.awaited);
    }

    pub(super) fn requeue_sent(&mut self, fenced: &mut Vec<DeliveryId>) {
        for batch in core::mem::take(&mut self.sent) {
            self.requeue(batch, fenced);
        }
    }

    /// Drops the unsent acknowledgements of a lost partition, adding the awaited ones to `fenced`.
    pub(super) fn void_partition(&mut self, partition: u32, fenced: &mut Vec<DeliveryId>) {
        let is_lost = |stream: u16| partition_of(stream) == partition;
        for (ids, _) in self.queued.iter_mut().zip(0u16..).filter(|(_, stream)| is_lost(*stream)) {
            self.queued_len = self.queued_len.saturating_sub(ids.len());
            ids.clear();
        }
        fenced.extend(self.awaited.extract_if(.., |(stream, ..)| is_lost(*stream)).map(|(.., delivery)| delivery));
        // A sent batch may have arrived in time, so its reply still decides the outcome.
        self.sent.iter_mut().filter(|batch| is_lost(batch.stream)).for_each(|batch| batch.void = true);
    }

    /// Takes the deliveries that the application waits for. Their acknowledgements stay.
    pub(super) fn take_confirmations(&mut self) -> Vec<DeliveryId> {
        let mut taken = Vec::new();
        for (stream, id, delivery) in core::mem::take(&mut self.awaited) {
            self.push(stream, id);
            taken.push(delivery);
        }
        taken.extend(self.sent.iter_mut().filter_map(|batch| batch.confirm.take()));
        taken
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn audit(&self, sub: crate::id::SubId) -> Result<(), alloc::string::String> {
        let queued = self.queued.iter().map(Vec::len).sum();
        crate::audit::same("credit", format_args!("{sub:?} acknowledgements to send"), self.queued_len, queued)
    }

    /// Removes all unsent acknowledgements, as batches.
    fn take_batches(&mut self) -> Vec<Batch> {
        let mut batches = Vec::new();
        if self.queued_len > 0 {
            self.queued_len = 0;
            for (ids, stream) in self.queued.iter_mut().zip(0u16..) {
                while !ids.is_empty() {
                    let rest = ids.split_off(ids.len().min(MAX_IDS));
                    batches.push(Batch { stream, ids: core::mem::replace(ids, rest), confirm: None, void: false });
                }
            }
        }
        // Awaited ids go one per batch, because `XACK` returns only a count and not which ids were still pending.
        let single =
            |(stream, id, delivery)| Batch { stream, ids: alloc::vec![id], confirm: Some(delivery), void: false };
        batches.extend(self.awaited.drain(..).map(single));
        batches
    }

    /// Queues a batch again. If its partition was lost, it is dropped and its delivery is added to `fenced`.
    fn requeue(&mut self, batch: Batch, fenced: &mut Vec<DeliveryId>) {
        if batch.void {
            return fenced.extend(batch.confirm);
        }
        for id in batch.ids {
            match batch.confirm {
                Some(delivery) => self.push_awaited(batch.stream, id, delivery),
                None => self.push(batch.stream, id),
            }
        }
    }
}

impl Consumer {
    pub(super) fn send_acks(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let batches = reader.outbox.acks.take_batches();
        if self.is_exclusive() && !cx.mutant(Mutant::AckUnasked) {
            return self.send_leased_acks(at, batches, cx);
        }
        for batch in batches {
            let Some(reader) = self.readers.get_mut(at) else { return };
            let Some(key) = reader.streams.key(batch.stream).cloned() else { continue };
            let ack = Ack { key, group: self.spec.group.clone(), ids: batch.ids.clone() };
            reader.outbox.acks.sent.push_back(batch);
            cx.stats.acks += 1;
            self.command(at, Command::Ack(ack), TopicTag::Ack, cx);
        }
    }

    /// Sends the batches that fit into one script, and requeues the rest. Only one script may be outstanding: after
    /// `NOSCRIPT` it is sent again and answered late, so the reply to a second script would be matched to the wrong
    /// batches.
    fn send_leased_acks(&mut self, at: u32, batches: Vec<Batch>, cx: &mut Cx<'_>) {
        let mut batches = batches.into_iter().peekable();
        let Some(reader) = self.readers.get_mut(at).filter(|_| batches.peek().is_some()) else { return };
        let mut keys = alloc::vec![key::owners(self.spec.topic.name(), &self.spec.group)];
        let mut args = alloc::vec![Arg::Text(self.spec.group.clone()), Arg::Text(self.name.clone())];
        let mut ids = 0;
        while let Some(batch) = batches.next_if(|next| keys.len() <= MAX_BATCHES && ids + next.ids.len() <= MAX_IDS) {
            let Some(key) = reader.streams.key(batch.stream).cloned() else { continue };
            ids += batch.ids.len();
            keys.push(key);
            args.push(partition_of(batch.stream).into());
            args.push(reader.token(batch.stream));
            args.push(u32::try_from(batch.ids.len()).unwrap_or(u32::MAX).into());
            args.extend(batch.ids.iter().map(|id| Arg::Id(*id)));
            reader.outbox.acks.sent.push_back(batch);
        }
        batches.for_each(|batch| reader.outbox.acks.requeue(batch, &mut reader.outbox.fenced));
        cx.stats.acks += 1;
        let count = u16::try_from(keys.len() - 1).unwrap_or(u16::MAX);
        self.command(at, Script::Ack.call(keys, args), TopicTag::LeasedAcks(count), cx);
    }

    pub(in crate::machine::consumer) fn on_acked(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        match reply {
            Reply::Error(error) => self.on_ack_refused(at, error, cx),
            other => self.on_confirmed(at, other.view().as_int(), cx),
        }
    }

    /// Handles the script's reply: for each batch the number acknowledged, or -1 if another member owns the partition.
    pub(in crate::machine::consumer) fn on_leased_acks(
        &mut self,
        at: u32,
        batches: u16,
        reply: &Reply,
        cx: &mut Cx<'_>,
    ) {
        let mut counts = reply.view().items().into_iter().flatten().map(|count| count.as_int());
        for _ in 0..batches {
            match reply {
                Reply::Error(error) => self.on_ack_refused(at, error, cx),
                _ => self.on_confirmed(at, counts.next().flatten(), cx),
            }
        }
    }

    fn on_confirmed(&mut self, at: u32, count: Option<i64>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(batch) = reader.outbox.acks.sent.pop_front() else { return };
        let sent = batch.ids.len() as u64;
        if count == Some(-1) {
            reader.on_fenced(batch.stream, cx.now.mono);
            cx.stats.fenced += sent;
        } else {
            // `XACK` does not count an entry again if it is repeated after a lost reply, so count the ids that were sent.
            self.tally.add(Counted::Acknowledged, sent);
            if !reader.outbox.outcomes.is_empty() {
                batch.ids.iter().for_each(|id| self.outcomes.confirm(reader.outbox.outcomes.remove(batch.stream, *id)));
            }
        }
        let acked = count.and_then(|n| u64::try_from(n).ok()).unwrap_or(0).min(sent);
        cx.stats.acked += acked;
        cx.stats.acked_elsewhere += sent - acked;
        if let Some(delivery) = batch.confirm {
            let result = if acked == sent { Settled::Ok } else { Settled::Fenced };
            cx.event(Event::Settled { delivery, result });
        } else {
            reader.outbox.ignored.add(sent - acked);
        }
        reader.wake_lease();
        self.note_acked(at, batch.stream, acked, cx);
    }

    fn on_ack_refused(&mut self, at: u32, error: &ErrorReply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(batch) = reader.outbox.acks.sent.pop_front() else { return };
        if error.class().is_transient_or_oom() {
            return reader.outbox.acks.requeue(batch, &mut reader.outbox.fenced);
        }
        let broker = reader.session.endpoint().clone();
        let warning = Warning::Refused { broker, what: "acknowledging (XACK)", error: error.text().into() };
        cx.event(Event::Warning(warning.into()));
        if let Some(delivery) = batch.confirm {
            cx.event(Event::Settled { delivery, result: Settled::Lost(error.text().into()) });
        }
    }

    pub(in crate::machine::consumer) fn on_ack_orphan(&mut self, at: u32, batches: u16, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        for _ in 0..batches {
            let Some(batch) = reader.outbox.acks.sent.pop_front() else { return };
            if !cx.mutant(Mutant::LostAckIsTold) {
                reader.outbox.acks.requeue(batch, &mut reader.outbox.fenced);
            } else if let Some(delivery) = batch.confirm {
                cx.event(Event::Settled { delivery, result: Settled::Ok });
            }
        }
    }
}

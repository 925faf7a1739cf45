//! Acknowledgements on their way to a broker: one batch in flight, and what is done meanwhile makes the next.
//!
//! Where partitions are shared, anybody may acknowledge anything: what was handled was handled. Where they are exclusive a
//! script compares the token first, once for all messages of a partition.

use alloc::vec::Vec;

use super::Consumer;
use super::reader::Reader;
use super::streams::partition_of;
use crate::command::{Ack, Arg, By, Command, Eval};
use crate::effect::{Cx, TopicTag};
use crate::id::DeliveryId;
use crate::key;
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Event, Warning};
use crate::reply::{ErrorReply, Reply, StreamId};
use crate::script::Script;

/// Ids in one `XACK`.
const IDS: usize = 1_000;
/// Batches of partitions in one script.
const BATCHES: usize = 100;

/// Ids by stream.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) streams: Vec<Vec<StreamId>>,
    pub(super) len: usize,
}

impl Batch {
    pub(super) fn resize(&mut self, streams: usize) {
        self.streams.resize_with(streams, Vec::new);
    }

    pub(super) fn push(&mut self, stream: u16, id: StreamId) {
        if let Some(ids) = self.streams.get_mut(stream as usize) {
            ids.push(id);
            self.len += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn append(&mut self, other: &mut Self) {
        for (ids, stream) in other.streams.iter_mut().zip(0u16..) {
            ids.drain(..).for_each(|id| self.push(stream, id));
        }
        other.len = 0;
    }

    /// Forgets what is in a stream.
    fn clear(&mut self, stream: u16) {
        if let Some(ids) = self.streams.get_mut(stream as usize) {
            self.len = self.len.saturating_sub(ids.len());
            ids.clear();
        }
    }
}

/// Acknowledgements whose answer is awaited.
#[derive(Debug)]
pub(super) struct Settling {
    pub(super) stream: u16,
    pub(super) ids: Vec<StreamId>,
    pub(super) tell: Option<DeliveryId>,
    /// Its partition was lost meanwhile: it is not said again.
    void: bool,
}

impl Reader {
    /// Acknowledgements, retries and dead letters that the broker has not confirmed.
    pub(super) fn unconfirmed(&self) -> usize {
        let acks = self.acks.len + self.told.len() + self.acking.iter().map(|sent| sent.ids.len()).sum::<usize>();
        acks + self.retries.len() + self.retrying.len() + self.deaths.len() + self.dying.len()
    }

    /// No answer will come: it is to be said again.
    pub(super) fn put_back(&mut self, settling: Settling) {
        if settling.void {
            return self.fenced.extend(settling.tell);
        }
        for id in settling.ids {
            match settling.tell {
                Some(delivery) => self.told.push((settling.stream, id, delivery)),
                None => self.acks.push(settling.stream, id),
            }
        }
    }

    /// Acknowledgements of a partition that was lost are not said any more, nor said again.
    pub(super) fn void_acks(&mut self, partition: u32) {
        let is_its = |stream: u16| partition_of(stream) == partition;
        for stream in (0..u16::try_from(self.streams.len()).unwrap_or(u16::MAX)).filter(|stream| is_its(*stream)) {
            self.acks.clear(stream);
        }
        for (_, _, delivery) in self.told.extract_if(.., |(stream, ..)| is_its(*stream)) {
            self.fenced.push(delivery);
        }
        // What is on its way may have come in time: the answer says so.
        self.acking.iter_mut().filter(|settling| is_its(settling.stream)).for_each(|settling| settling.void = true);
    }
}

impl Consumer {
    pub(super) fn send_acks(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let mut all: Vec<Settling> = Vec::new();
        if reader.acks.len > 0 {
            reader.acks.len = 0;
            for (ids, stream) in reader.acks.streams.iter_mut().zip(0u16..) {
                while !ids.is_empty() {
                    let rest = ids.split_off(ids.len().min(IDS));
                    all.push(Settling { stream, ids: core::mem::replace(ids, rest), tell: None, void: false });
                }
            }
        }
        // One by one, because the answer to a batch does not say which of its ids were somebody else's.
        let told = reader.told.drain(..);
        all.extend(told.map(|(stream, id, delivery)| {
            let (ids, tell) = (alloc::vec![id], Some(delivery));
            Settling { stream, ids, tell, void: false }
        }));
        if self.is_exclusive() && !cx.mutant(Mutant::AckUnasked) {
            return self.send_owned(at, all, cx);
        }
        for settling in all {
            let Some(reader) = self.readers.get_mut(at as usize) else { return };
            let Some(key) = reader.streams.key(settling.stream).cloned() else { continue };
            let ack = Ack { key, group: self.spec.group.clone(), ids: settling.ids.clone() };
            reader.acking.push_back(settling);
            cx.stats.acks += 1;
            self.command(at, Command::Ack(ack), TopicTag::Ack, cx);
        }
    }

    /// Acknowledges where the partitions are still this consumer's. One script at a time: one that the server had forgotten is
    /// answered late, and the answer to the next would be taken for its.
    fn send_owned(&mut self, at: u32, all: Vec<Settling>, cx: &mut Cx<'_>) {
        let mut all = all.into_iter().peekable();
        let Some(reader) = self.readers.get_mut(at as usize).filter(|_| all.peek().is_some()) else { return };
        let mut keys = alloc::vec![key::owners(self.spec.topic.name(), &self.spec.group)];
        let mut args = alloc::vec![Arg::Text(self.spec.group.clone()), Arg::Text(self.name.clone())];
        let mut ids = 0;
        while let Some(settling) = all.next_if(|next| keys.len() <= BATCHES && ids + next.ids.len() <= IDS) {
            let Some(key) = reader.streams.key(settling.stream).cloned() else { continue };
            ids += settling.ids.len();
            keys.push(key);
            args.push(partition_of(settling.stream).into());
            args.push(reader.token(settling.stream));
            args.push(u32::try_from(settling.ids.len()).unwrap_or(u32::MAX).into());
            args.extend(settling.ids.iter().map(|id| Arg::Id(*id)));
            reader.acking.push_back(settling);
        }
        all.for_each(|settling| reader.put_back(settling));
        cx.stats.acks += 1;
        let batches = u16::try_from(keys.len() - 1).unwrap_or(u16::MAX);
        let eval = Eval { script: Script::Ack, keys, args };
        self.command(at, Command::Eval(eval.into(), By::Sha1), TopicTag::Acks(batches), cx);
    }

    pub(super) fn on_acked(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        match reply {
            Reply::Error(error) => self.on_ack_refused(at, error, cx),
            other => self.on_confirmed(at, other.view().as_int(), cx),
        }
    }

    /// Of each batch how many were acknowledged, or -1: somebody else has the partition.
    pub(super) fn on_acks(&mut self, at: u32, batches: u16, reply: &Reply, cx: &mut Cx<'_>) {
        let mut counts = reply.view().items().into_iter().flatten().map(|count| count.as_int());
        for _ in 0..batches {
            match reply {
                Reply::Error(error) => self.on_ack_refused(at, error, cx),
                _ => self.on_confirmed(at, counts.next().flatten(), cx),
            }
        }
    }

    fn on_confirmed(&mut self, at: u32, count: Option<i64>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(settling) = reader.acking.pop_front() else { return };
        let sent = settling.ids.len() as u64;
        if count == Some(-1) {
            reader.doubt(settling.stream, cx.now.mono);
            cx.stats.fenced += sent;
        }
        let acked = count.and_then(|n| u64::try_from(n).ok()).unwrap_or(0).min(sent);
        cx.stats.acked += acked;
        cx.stats.acked_elsewhere += sent - acked;
        if let Some(delivery) = settling.tell {
            let result = if acked == sent { Settled::Ok } else { Settled::Fenced };
            cx.event(Event::Settled { delivery, result });
        }
        reader.stir();
        self.note_done(at, settling.stream, acked, cx);
    }

    fn on_ack_refused(&mut self, at: u32, error: &ErrorReply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(settling) = reader.acking.pop_front() else { return };
        if error.class().is_transient_or_oom() {
            return reader.put_back(settling);
        }
        let text = error.text().into();
        let warning =
            Warning::Refused { broker: reader.session.endpoint().clone(), what: "acknowledging (XACK)", error: text };
        cx.event(Event::Warning(warning.into()));
        if let Some(delivery) = settling.tell {
            cx.event(Event::Settled { delivery, result: Settled::Lost(error.text().into()) });
        }
    }

    pub(super) fn on_ack_orphan(&mut self, at: u32, batches: u16, cx: &mut Cx<'_>) {
        for _ in 0..batches {
            let reader = self.readers.get_mut(at as usize);
            let Some(settling) = reader.and_then(|reader| reader.acking.pop_front()) else { return };
            if !cx.mutant(Mutant::LostAckIsTold) {
                if let Some(reader) = self.readers.get_mut(at as usize) {
                    reader.put_back(settling);
                }
            } else if let Some(delivery) = settling.tell {
                cx.event(Event::Settled { delivery, result: Settled::Ok });
            }
        }
    }
}

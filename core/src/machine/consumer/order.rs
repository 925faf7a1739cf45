//! The order in which messages are handed out, and how many of one kind at a time.
//!
//! Entries come from a broker in the order of their stream. Where that is to be the order of handling, too, each belongs to a
//! *line*: that of its key, or of its partition. The first of a line is handed out, the others wait here until it is
//! settled. What waits is in hand like everything else: it takes credit, and a consumer that ends gives it back.
//!
//! A retry that blocks stays in its place: nothing of its line passes it. It is handed out again when its time has come, and
//! only then is the attempt written down on the broker, so that one that crashes its consumer counts once.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::exclusive::Ownership;
use super::streams::partition_of;
use super::{Consumer, Deliveries, Held, Task};
use crate::command::{Arg, By, Command, Eval};
use crate::effect::{Cx, TopicTag};
use crate::id::DeliveryId;
use crate::key;
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::op::{Order, Retry, Settled, Verdict};
use crate::output::{Delivery, Event};
use crate::script::Script;

/// Messages that are handled one after the other, or so many at a time. Two keys of one hash share a line: they wait for
/// each other, and nothing else comes of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    reader: u32,
    partition: u32,
    key: u64,
}

impl QueueId {
    /// The same line, where its data set is read now.
    pub(super) fn moved_to(self, reader: u32) -> Self {
        Self { reader, ..self }
    }
}

/// Messages in hand that nobody has been given yet.
#[derive(Debug, Default)]
pub(super) struct OrderingQueues {
    queues: BTreeMap<QueueId, QueueState>,
    /// Messages that wait in all of these queues.
    waiting: usize,
    /// Retries that block until their time.
    retrying: BTreeMap<DeliveryId, Delivery>,
    /// What the application has, where a retry must be able to hand it out again.
    delivered: BTreeMap<DeliveryId, Delivery>,
}

/// Where a message in hand is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// With the application.
    Delivered,
    /// With nobody until it is known that no other copy of it was handled.
    Deduplicating,
    /// Behind others of its line.
    Waiting,
    /// At the head of its line, until its retry is due.
    AwaitingRetry,
}

/// What a retry does to a message whose order matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Redelivery {
    /// It makes room for others.
    ViaBroker,
    /// It is handed out again here.
    InQueue,
    /// It is handed out again by whoever has the partition next.
    ByNextOwner,
}

#[derive(Debug, Default)]
struct QueueState {
    /// Of the line with the application.
    delivered: u32,
    waiting: VecDeque<Delivery>,
}

impl OrderingQueues {
    /// Joins the line. What comes back may be handed out at once.
    fn enter(&mut self, queue: QueueId, delivery: Delivery, limit: u32) -> Option<Delivery> {
        let state = self.queues.entry(queue).or_default();
        if state.delivered < limit {
            state.delivered += 1;
            return Some(delivery);
        }
        state.waiting.push_back(delivery);
        self.waiting += 1;
        None
    }

    /// One that was handed out is done with. The next, if there is one and its turn has come.
    fn leave(&mut self, queue: QueueId, limit: u32) -> Option<Delivery> {
        let state = self.queues.get_mut(&queue)?;
        // Two readers of one data set may have handed out as many each.
        let next = if state.delivered > limit { None } else { state.waiting.pop_front() };
        self.waiting -= usize::from(next.is_some());
        if next.is_none() {
            state.delivered = state.delivered.saturating_sub(1);
            if state.delivered == 0 {
                self.queues.remove(&queue);
            }
        }
        next
    }

    /// A data set is read by another reader from now on, which may have read some of it already.
    pub(super) fn move_all(&mut self, from: u32, to: u32) {
        let moving: Vec<QueueId> = self.queues.keys().filter(|queue| queue.reader == from).copied().collect();
        for queue in moving {
            let Some(mut state) = self.queues.remove(&queue) else { continue };
            let there = self.queues.entry(queue.moved_to(to)).or_default();
            there.delivered += state.delivered;
            // What was read first goes first.
            state.waiting.append(&mut there.waiting);
            there.waiting = state.waiting;
        }
    }

    /// How many wait behind others.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn waiting(&self) -> usize {
        assert_eq!(self.waiting, self.queues.values().map(|state| state.waiting.len()).sum::<usize>());
        self.waiting
    }

    /// Messages that a free handler cannot take: they wait for their turn or for their retry.
    pub(super) fn blocked(&self) -> u32 {
        u32::try_from(self.waiting + self.retrying.len()).unwrap_or(u32::MAX)
    }

    /// Takes out what nobody has been given: of one partition of a reader, or of all.
    fn take(&mut self, of: Option<(u32, u32)>, deliveries: &Deliveries) -> Vec<DeliveryId> {
        let matches = |reader, partition| of.is_none_or(|of| of == (reader, partition));
        let mut taken = Vec::new();
        for (_, state) in self.queues.iter_mut().filter(|(queue, _)| matches(queue.reader, queue.partition)) {
            taken.extend(state.waiting.drain(..).map(|delivery| delivery.delivery));
        }
        self.waiting -= taken.len();
        let retrying = self.retrying.keys().copied();
        let retrying = retrying
            .filter(|id| deliveries.get(*id).is_some_and(|held| matches(held.reader, partition_of(held.stream))));
        let retrying: Vec<DeliveryId> = retrying.collect();
        for id in &retrying {
            self.retrying.remove(id);
        }
        taken.extend(retrying);
        taken
    }
}

impl Consumer {
    /// The line that a message belongs to; none if it waits for nobody.
    pub(super) fn queue_of(&self, reader: u32, partition: u32, key: Option<&[u8]>) -> Option<QueueId> {
        let key = match (self.spec.order, self.spec.per_key) {
            (Order::Partition, _) => 0,
            (Order::Key, _) | (Order::None, Some(_)) => fnv1a(key?),
            (Order::None, None) => return None,
        };
        Some(QueueId { reader, partition, key })
    }

    /// Whether entries may have to wait for others of their line.
    pub(super) fn has_queues(&self) -> bool {
        self.spec.order != Order::None || self.spec.per_key.is_some()
    }

    /// Gives a message to the application, or keeps it until its turn has come. Where it is now.
    pub(super) fn dispatch(&mut self, delivery: Delivery, queue: Option<QueueId>, cx: &mut Cx<'_>) -> Location {
        let now = match queue {
            Some(queue) => self.queues.enter(queue, delivery, self.queue_concurrency(cx)),
            None => Some(delivery),
        };
        let Some(delivery) = now else { return Location::Waiting };
        self.emit_delivery(delivery, cx);
        Location::Delivered
    }

    /// How many of a line may be with the application at once.
    fn queue_concurrency(&self, cx: &Cx<'_>) -> u32 {
        let one = self.spec.order != Order::None && !cx.mutant(Mutant::NextAtOnce);
        if one { 1 } else { self.spec.per_key.unwrap_or(u32::MAX).max(1) }
    }

    fn emit_delivery(&mut self, delivery: Delivery, cx: &mut Cx<'_>) {
        if self.spec.retry == Retry::Block || self.spec.order != Order::None {
            self.queues.delivered.insert(delivery.delivery, delivery.clone());
        }
        cx.event(Event::Delivery(delivery));
    }

    /// A message that was given to the application is settled: the next of its line goes out.
    pub(super) fn advance_queue(&mut self, queue: Option<QueueId>, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let limit = self.queue_concurrency(cx);
        while let Some(next) = queue.and_then(|queue| self.queues.leave(queue, limit)) {
            if self.drop_expired(&next, deliveries, cx) {
                continue;
            }
            if let Some(held) = deliveries.get_mut(next.delivery) {
                held.location = Location::Delivered;
            }
            return self.emit_delivery(next, cx);
        }
    }

    /// What waited for its turn, or for its retry, may have expired meanwhile: then nobody is given it. Whether that is so.
    fn drop_expired(&mut self, delivery: &Delivery, deliveries: &mut Deliveries, cx: &mut Cx<'_>) -> bool {
        let id = delivery.delivery;
        if !self.expired_meanwhile(delivery, deliveries, cx) {
            return false;
        }
        let Some(held) = deliveries.remove(id) else { return false };
        self.note_verdict(id, &Verdict::Done);
        self.settle(id, &held, Verdict::Done, false, cx);
        self.report_expired(1, cx);
        true
    }

    /// Gives back what nobody was given: of a partition, or of all.
    pub(super) fn release_waiting(
        &mut self,
        of: Option<(u32, u32)>,
        lost: bool,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let mut all = self.queues.take(of, deliveries);
        all.extend(self.take_held_back(of));
        for id in all {
            let Some(mut held) = deliveries.remove(id) else { continue };
            held.fenced |= lost;
            let was_retrying = held.location == Location::AwaitingRetry;
            let verdict = Verdict::Release { started: held.started };
            self.note_verdict(id, &verdict);
            self.settle(id, &held, verdict, false, cx);
            if was_retrying {
                self.advance_queue(held.queue, deliveries, cx);
            }
        }
    }

    /// What a verdict means for the message's place.
    pub(super) fn redelivery(&mut self, id: DeliveryId, held: &Held, verdict: &Verdict, cx: &Cx<'_>) -> Redelivery {
        let blocks = self.spec.retry == Retry::Block && !cx.mutant(Mutant::BlockPasses);
        let retries = matches!(verdict, Verdict::Retry { .. }) && blocks;
        // Nobody else can have it, and what is behind it must not pass it.
        let ordered = held.queue.is_some() && self.spec.order != Order::None;
        let back = matches!(verdict, Verdict::Release { .. }) && ordered;
        let counts = !matches!(verdict, Verdict::Release { started: false });
        let last = counts && held.attempt >= self.spec.max_deliveries;
        if !(retries || back) || last || held.fenced {
            self.queues.delivered.remove(&id);
            return Redelivery::ViaBroker;
        }
        let reader = self.readers.get(held.reader);
        let ours = reader.is_some_and(|reader| reader.ownership(held.stream) == Ownership::Owned);
        if self.stop.is_none() && ours {
            return Redelivery::InQueue;
        }
        self.queues.delivered.remove(&id);
        if retries { Redelivery::ByNextOwner } else { Redelivery::ViaBroker }
    }

    /// Keeps a message in hand until its retry is due, or for a moment if it was given back: to whoever gives everything back
    /// it would come at once, and again. Its line waits for it.
    pub(super) fn retry_in_queue(
        &mut self,
        id: DeliveryId,
        held: Held,
        verdict: &Verdict,
        confirm: bool,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let Some(mut delivery) = self.queues.delivered.remove(&id) else { return };
        let (after, counts) = match verdict {
            Verdict::Retry { after, .. } => (after.unwrap_or_else(|| self.retry_delay(held.attempt)), true),
            Verdict::Release { started } => (self.spec.retry_base, *started),
            Verdict::Done | Verdict::Answer(_) | Verdict::Reject { .. } => return,
        };
        let due = cx.now.mono + after;
        let more = u32::from(counts);
        let (count, attempt) = (held.deliveries.saturating_add(more), held.attempt.saturating_add(more));
        // Started means here that it has been handled in vain.
        let again = deliveries.insert(Held {
            deliveries: count,
            attempt,
            started: counts,
            location: Location::AwaitingRetry,
            ..held
        });
        (delivery.delivery, delivery.deliveries, delivery.attempt) = (again, count, attempt);
        self.move_dedupe_lock(id, again);
        self.queues.retrying.insert(again, delivery);
        self.plan(due, Task::Redeliver(again), cx);
        cx.stats.blocked += 1;
        if confirm {
            cx.event(Event::Settled { delivery: id, result: Settled::Ok });
        }
    }

    /// The time of a retry that blocks has come.
    pub(super) fn redeliver(&mut self, id: DeliveryId, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(delivery) = self.queues.retrying.remove(&id) else { return };
        let queue = deliveries.get(id).and_then(|held| held.queue);
        if self.drop_expired(&delivery, deliveries, cx) {
            return self.advance_queue(queue, deliveries, cx);
        }
        let Some(held) = deliveries.get_mut(id) else { return };
        held.location = Location::Delivered;
        let counts = core::mem::take(&mut held.started);
        let (at, stream, entry, count) = (held.reader, held.stream, held.entry, held.deliveries);
        self.emit_delivery(delivery, cx);
        if !counts {
            return;
        }
        let Some(reader) = self.readers.get(at) else { return };
        let Some(key) = reader.streams.key(stream).cloned() else { return };
        let (group, me) = (Arg::Text(self.spec.group.clone()), Arg::Text(self.name.clone()));
        let partition = partition_of(stream).into();
        let args = alloc::vec![group, me, partition, reader.token(stream), entry.into(), count.into()];
        let keys = alloc::vec![key, key::owners(self.spec.topic.name(), &self.spec.group)];
        self.command(
            at,
            Command::Eval(Eval { script: Script::Note, keys, args }.into(), By::Sha1),
            TopicTag::CountDelivery,
            cx,
        );
    }
}

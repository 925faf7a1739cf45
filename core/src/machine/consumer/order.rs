//! Ordering queues, which limit how many messages of one key or partition are handled at a time.
//!
//! Entries arrive in stream order. If the subscription is ordered or limits concurrency per key, each message joins the
//! queue of its key or partition. The head of the queue is delivered, and the rest wait until it is settled. They wait
//! here and not in the application, so that they count against `in_flight` and can be released when the consumer stops
//! or hands over the partition.
//!
//! A blocking retry stays at the head of its queue and is delivered again when it is due. Only then is the attempt
//! recorded on the broker, so a crash during the delay costs no attempt, and a crash in the handler counts once. If
//! the message is released meanwhile, the broker keeps the rest of the delay for the next consumer.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::exclusive::Ownership;
use super::outcomes::EXPIRED;
use super::streams::partition_of;
use super::{Charge, Consumer, Deliveries, Held, Task, Tenancy};
use crate::command::{Arg, Eval};
use crate::effect::{Cx, TopicTag};
use crate::id::DeliveryId;
use crate::key;
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::op::{Order, Retry, Settled, Verdict};
use crate::output::{Delivery, Event};
use crate::script::Script;
use crate::session::Counted;
use crate::time::Mono;

/// Identifies an ordering queue. Keys with equal hashes share a queue, which costs only concurrency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    reader: u32,
    partition: u32,
    key: u64,
}

impl QueueId {
    /// The id of this queue after its store has moved to `reader`.
    pub(super) fn moved_to(self, reader: u32) -> Self {
        Self { reader, ..self }
    }
}

/// The ordering queues of one subscription.
#[derive(Debug, Default)]
pub(super) struct OrderingQueues {
    queues: BTreeMap<QueueId, QueueState>,
    /// The number of waiting messages in all queues.
    waiting: usize,
    /// Messages that block their queues until their retries are due.
    retrying: BTreeMap<DeliveryId, Delivery>,
    /// When the retries of those messages are due, and of claimed ones that have not reached the head of their queue.
    due: BTreeMap<DeliveryId, Mono>,
    /// Copies of delivered messages, kept if a retry or release may have to deliver them again.
    delivered: BTreeMap<DeliveryId, Delivery>,
}

/// Where a message in flight is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// The application has the message.
    Delivered,
    /// The message waits for its deduplication lookup, or behind one that does.
    Deduplicating,
    /// The message waits behind others in its ordering queue.
    Waiting,
    /// The message is at the head of its queue until its retry is due.
    AwaitingRetry,
}

/// How a message is delivered again, if its verdict calls for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Redelivery {
    /// The verdict goes to the broker as it is, and the message leaves its queue.
    ViaBroker,
    /// The message keeps its position, and this consumer delivers it again.
    InQueue,
    /// The message is released, and the partition's next owner delivers it again.
    ByNextOwner,
}

#[derive(Debug, Default)]
struct QueueState {
    /// The number of the queue's messages that were delivered and still occupy it.
    delivered: u32,
    waiting: VecDeque<Delivery>,
}

impl OrderingQueues {
    /// Adds a message to a queue that allows `limit` concurrent deliveries. Returns the message if it can be delivered
    /// now.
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

    /// Removes a settled message from a queue. Returns the next message if it can be delivered now.
    fn leave(&mut self, queue: QueueId, limit: u32) -> Option<Delivery> {
        let state = self.queues.get_mut(&queue)?;
        // After a merge the count can exceed the limit, because both readers may have delivered up to it.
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

    /// Merges the queues of reader `from` into those of `to`, after their store has moved.
    pub(super) fn move_all(&mut self, from: u32, to: u32) {
        let moving: Vec<QueueId> = self.queues.keys().filter(|queue| queue.reader == from).copied().collect();
        for queue in moving {
            let Some(mut state) = self.queues.remove(&queue) else { continue };
            let there = self.queues.entry(queue.moved_to(to)).or_default();
            there.delivered += state.delivered;
            // The old reader's messages were read first, so they go first.
            state.waiting.append(&mut there.waiting);
            there.waiting = state.waiting;
        }
    }

    /// The number of waiting messages, checked against a recount.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn waiting(&self) -> usize {
        assert_eq!(self.waiting, self.queues.values().map(|state| state.waiting.len()).sum::<usize>());
        self.waiting
    }

    /// Messages that a free handler cannot take: they wait for their turn or for their retry.
    pub(super) fn blocked(&self) -> u32 {
        u32::try_from(self.waiting + self.retrying.len()).unwrap_or(u32::MAX)
    }

    /// The messages that wait for their turn.
    pub(super) fn queued(&self) -> impl Iterator<Item = &Delivery> {
        self.queues.values().flat_map(|state| &state.waiting)
    }

    /// The messages that wait for their retry.
    #[cfg(feature = "std")]
    pub(super) fn retrying(&self) -> impl Iterator<Item = &Delivery> {
        self.retrying.values()
    }

    /// Removes the messages that wait for their turn in one queue.
    pub(super) fn take_followers(&mut self, queue: QueueId) -> Vec<DeliveryId> {
        let waiting = self.queues.get_mut(&queue).map(|state| core::mem::take(&mut state.waiting)).unwrap_or_default();
        self.waiting -= waiting.len();
        waiting.iter().map(|delivery| delivery.delivery).collect()
    }

    pub(super) fn set_due(&mut self, id: DeliveryId, due: Mono) {
        self.due.insert(id, due);
    }

    #[inline]
    pub(super) fn take_due(&mut self, id: DeliveryId) -> Option<Mono> {
        if self.due.is_empty() { None } else { self.due.remove(&id) }
    }

    /// Drops the copy of a message that will not be delivered again from its queue.
    pub(super) fn forget(&mut self, id: DeliveryId) {
        self.delivered.remove(&id);
    }

    /// Removes the messages that wait for their turn or their retry: those `of` one reader and partition, or all.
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
    /// The ordering queue of a message, or `None` if the message never waits for others.
    pub(super) fn queue_of(&self, reader: u32, partition: u32, key: Option<&[u8]>) -> Option<QueueId> {
        let key = match (self.spec.order, self.spec.per_key) {
            (Order::Partition, _) => 0,
            (Order::Key, _) | (Order::None, Some(_)) => fnv1a(key?),
            (Order::None, None) => return None,
        };
        Some(QueueId { reader, partition, key })
    }

    /// Whether the subscription uses ordering queues.
    pub(super) fn has_queues(&self) -> bool {
        self.spec.order != Order::None || self.spec.per_key.is_some()
    }

    /// Delivers a message, or queues it until its turn. Returns its new location.
    #[inline(always)]
    pub(super) fn dispatch(&mut self, delivery: Delivery, queue: Option<QueueId>, cx: &mut Cx<'_>) -> Location {
        let now = match queue {
            Some(queue) => self.queues.enter(queue, delivery, self.queue_concurrency(cx)),
            None => Some(delivery),
        };
        let Some(delivery) = now else { return Location::Waiting };
        self.emit_delivery(delivery, cx)
    }

    /// The most messages of one queue that the application may have at a time.
    fn queue_concurrency(&self, cx: &Cx<'_>) -> u32 {
        let one = self.spec.order != Order::None && !cx.mutant(Mutant::NextAtOnce);
        if one { 1 } else { self.spec.per_key.unwrap_or(u32::MAX).max(1) }
    }

    #[inline(always)]
    fn emit_delivery(&mut self, delivery: Delivery, cx: &mut Cx<'_>) -> Location {
        if self.spec.retry == Retry::Block || self.spec.order != Order::None {
            return self.emit_in_order(delivery, cx);
        }
        cx.event(Event::Delivery(delivery));
        Location::Delivered
    }

    /// Keeps a copy for a further attempt, or holds the message back until its retry is due.
    fn emit_in_order(&mut self, delivery: Delivery, cx: &mut Cx<'_>) -> Location {
        if let Some(&due) = self.queues.due.get(&delivery.delivery) {
            self.plan(due, Task::Redeliver(delivery.delivery), cx);
            self.queues.retrying.insert(delivery.delivery, delivery);
            return Location::AwaitingRetry;
        }
        self.queues.delivered.insert(delivery.delivery, delivery.clone());
        cx.event(Event::Delivery(delivery));
        Location::Delivered
    }

    /// Delivers the next message of a queue after one was settled.
    pub(super) fn advance_queue(&mut self, queue: Option<QueueId>, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let limit = self.queue_concurrency(cx);
        if queue.is_some() && self.tenancy.is_some() {
            self.readers.iter_mut().for_each(|reader| reader.takes.on_unblocked());
        }
        while let Some(next) = queue.and_then(|queue| self.queues.leave(queue, limit)) {
            if self.drop_expired(&next, deliveries, cx) {
                continue;
            }
            let (id, location) = (next.delivery, self.emit_delivery(next, cx));
            return deliveries.get_mut(id).into_iter().for_each(|held| held.location = location);
        }
    }

    /// Acknowledges a message instead of delivering it if it expired while it waited. Returns whether it had expired.
    fn drop_expired(&mut self, delivery: &Delivery, deliveries: &mut Deliveries, cx: &mut Cx<'_>) -> bool {
        let id = delivery.delivery;
        if !self.expired_meanwhile(delivery, deliveries, cx) {
            return false;
        }
        let Some(mut held) = deliveries.remove(id) else { return false };
        held.outcome.skip(EXPIRED);
        self.note_verdict(id, &Verdict::Done);
        self.settle(id, &mut held, Verdict::Done, false, cx);
        self.report_expired(1, cx);
        true
    }

    /// Releases the messages that the application does not have: those `of` one reader and partition, or all. If the
    /// partition is `lost`, they are dropped without a command.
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
            // A waiting retry already has the count of its next delivery.
            let verdict = Verdict::Release { started: false };
            self.unlock_if_released(id, &held, &verdict);
            self.note_verdict(id, &verdict);
            self.settle(id, &mut held, verdict, false, cx);
            if was_retrying {
                self.advance_queue(held.queue, deliveries, cx);
            }
        }
    }

    /// Decides whether a verdict keeps the message in its queue.
    pub(super) fn redelivery(&mut self, id: DeliveryId, held: &Held, verdict: &Verdict, cx: &Cx<'_>) -> Redelivery {
        let blocks = self.spec.retry == Retry::Block && !cx.mutant(Mutant::BlockPasses);
        let retries = matches!(verdict, Verdict::Retry { .. }) && blocks;
        // A released message of an ordered queue stays: no other consumer may take it, and later messages must not
        // overtake it.
        let ordered = held.queue.is_some() && self.spec.order != Order::None;
        let back = matches!(verdict, Verdict::Release { .. }) && ordered;
        if !(retries || back) || held.is_exhausted_by(verdict, &self.spec) || held.fenced {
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

    /// Keeps a message at the head of its queue until its retry is due. A released message waits for `retry_base`, or a
    /// handler that releases everything would cause a busy loop.
    pub(super) fn retry_in_queue(
        &mut self,
        id: DeliveryId,
        mut held: Held,
        verdict: &Verdict,
        confirm: bool,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let Some(mut delivery) = self.queues.delivered.remove(&id) else { return };
        let (after, counts) = match verdict {
            Verdict::Retry { after, .. } => {
                (after.unwrap_or_else(|| self.retry_delay(held.attempt)), held.charge != Charge::Snoozed)
            }
            Verdict::Release { started } => (self.spec.retry_base, *started),
            Verdict::Done | Verdict::Answer(_) | Verdict::Reject { .. } => return,
        };
        let due = cx.now.mono + after;
        let more = u32::from(counts);
        let (count, attempt) = (held.deliveries.saturating_add(more), held.attempt.saturating_add(more));
        // A handler that returns has not crashed, and a blocking retry can keep other suspects waiting for hours.
        let has_returned = matches!(verdict, Verdict::Retry { .. });
        if held.suspect && has_returned {
            self.suspects = self.suspects.saturating_sub(1);
            self.resume_suspects(cx);
        }
        self.outcomes.confirm(held.outcome.conclude_attempt(held.attempt, verdict));
        // While the message waits, `started` means that the last delivery counts as an attempt.
        let again = deliveries.insert(Held {
            deliveries: count,
            attempt,
            was_interrupted: held.was_interrupted && !has_returned,
            suspect: held.suspect && !has_returned,
            started: counts,
            charge: Charge::Usual,
            location: Location::AwaitingRetry,
            ..held
        });
        (delivery.delivery, delivery.deliveries, delivery.attempt) = (again, count, attempt);
        self.move_dedupe_lock(id, again);
        self.queues.retrying.insert(again, delivery);
        if has_returned {
            self.queues.set_due(again, due);
        }
        self.plan(due, Task::Redeliver(again), cx);
        cx.stats.blocked += 1;
        self.tally.add(Counted::Retried, u64::from(matches!(verdict, Verdict::Retry { .. })));
        if confirm {
            cx.event(Event::Settled { delivery: id, result: Settled::Ok });
        }
    }

    /// Delivers a message whose blocking retry is due, and records the attempt on the broker.
    pub(super) fn redeliver(&mut self, id: DeliveryId, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(delivery) = self.queues.retrying.remove(&id) else { return };
        self.queues.take_due(id);
        let queue = deliveries.get(id).and_then(|held| held.queue);
        if self.drop_expired(&delivery, deliveries, cx) {
            return self.advance_queue(queue, deliveries, cx);
        }
        let Some(held) = deliveries.get_mut(id) else { return };
        held.location = Location::Delivered;
        let counts = core::mem::take(&mut held.started);
        self.emit_delivery(delivery, cx);
        if !counts || self.tenancy.as_ref().is_some_and(Tenancy::has_limits) {
            return;
        }
        if let Some(eval) = self.count_script(held, held.deliveries) {
            self.command(held.reader, eval.into_command(), TopicTag::CountDelivery, cx);
        }
    }

    /// The script that sets the delivery count of a message on its broker.
    pub(super) fn count_script(&self, held: &Held, count: u32) -> Option<Eval> {
        let reader = self.readers.get(held.reader)?;
        let key = reader.streams.key(held.stream)?.clone();
        let (group, me) = (Arg::Text(self.spec.group.clone()), Arg::Text(self.name.clone()));
        let partition = partition_of(held.stream).into();
        let args = alloc::vec![group, me, partition, reader.token(held.stream), held.entry.into(), count.into()];
        let keys = alloc::vec![key, key::owners(self.spec.topic.name(), &self.spec.group)];
        Some(Eval { script: Script::Note, keys, args })
    }
}

//! The producer: tracks each send from submission until it is stored or fails.
//!
//! A send waits in the backlog until the engine's flush picks a broker for it. If the topic is not registered with that
//! broker yet, the message is parked until the broker reports the partition count.
//!
//! A message that was never written, or was refused with a transient error, is requeued ahead of all new messages, in
//! submission order. A message that may have been stored is resent or reported as ambiguous, depending on its policy.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

#[cfg(any(test, feature = "mutants"))]
mod audit;
mod entry;
mod keyed;
mod named;
mod outcome;
mod overtaken;
mod pushed;
mod reclaim;
mod registration;
mod replicated;
mod resend;
mod rotations;
mod runs;
mod topics;
mod trim;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use self::entry::{Due, delay_ms, extra_fields, schedule};
use self::keyed::{KeyQueues, KeyState};
use self::overtaken::Overtaken;
use self::reclaim::Reclaim;
use self::registration::{PARKED, PartitionStatus, Registration};
use self::replicated::Replication;
pub(crate) use self::replicated::SessionId;
use self::resend::Resends;
use self::rotations::Rotations;
use crate::command::{Add, Command, Extra};
use crate::config::{Endpoint, Limits};
use crate::effect::{Cx, Effect, Route, Timer};
use crate::id::{BrokerId, OpId, Slab, Table, TopicId};
use crate::key::Key;
use crate::list::ListSpec;
use crate::mutant::Mutant;
use crate::name::{MessageId, fnv1a};
use crate::op::{Call, Op, OpError, RejectReason, Rejected, Send, Stale};
use crate::output::Event;
use crate::rng::{Purpose, Rng, Seed};
use crate::send::{NotSent, Policy, Refused};
use crate::session::Balancer;
use crate::time::Mono;
use crate::timers::{TimerSlot, Timers};
use crate::topic::partitions::Count;
use crate::topic::registry::Registry;
use crate::topic::retention::VersionedRetention;
use crate::topic::run::{Run, is_reusable, name_hash};
use crate::topic::{Expires, Message, TopicSpec, When};

/// All accepted operations, from submission to completion.
#[derive(Debug)]
pub(crate) struct Producer {
    ops: Slab<OpId, Pending>,
    /// Messages to place again, ordered by submission regardless of the order in which they failed. They go before
    /// `backlog`.
    requeued: BTreeMap<u64, OpId>,
    backlog: VecDeque<OpId>,
    key_queues: KeyQueues,
    overtaken: Overtaken,
    /// The number of messages accepted so far.
    accepted: u64,
    /// The number of messages that are waiting to be sent. The queues may also hold the ids of finished operations.
    waiting: usize,
    waiting_bytes: u64,
    /// The deadlines of messages that could not be placed immediately.
    deadlines: BTreeSet<(Mono, OpId)>,
    timer: TimerSlot,
    /// The values are boxed, because a slab keeps the slots of its evicted topics.
    topics: Slab<TopicId, Box<Topic>>,
    /// Topics by the key of their first stream. The name is not unique, because a topic and a channel may share it.
    by_key: BTreeMap<Key, TopicId>,
    /// A cache of the most recently used topic. Most processes send to only a few topics.
    last: Option<(Arc<TopicSpec>, TopicId)>,
    /// Registered with the first topic.
    eviction_timer: Option<TimerSlot>,
    /// Whether a topic has been evicted, and its counts of untrimmed messages with it.
    has_evicted_topics: bool,
    brokers: Table<BrokerId, BrokerState>,
    rotations: Rotations,
    replication: Replication,
    resends: Resends,
    registry: Registry,
    ids: Rng,
    last_run: Run,
    /// New operations are rejected.
    is_closed: bool,
    /// The grace period of the shutdown has ended, so no message waits for a broker.
    is_grace_over: bool,
}

#[derive(Debug)]
struct Topic {
    spec: Arc<TopicSpec>,
    /// The known partition count, configured by the application or reported by a broker.
    count: Count,
    /// The known retention policy and its version.
    retention: VersionedRetention,
    /// The stream keys of the partitions, for the highest count on any broker.
    keys: Vec<Key>,
    /// When the topic was added, or last registered with any broker.
    used: Mono,
}

/// The producer's state for one broker since that broker last became ready.
#[derive(Debug)]
struct BrokerState {
    at: Endpoint,
    /// Server time minus local monotonic time.
    clock_offset_ms: i64,
    /// The topic registrations. The map is sparse, because with many topics most are sent to only a few brokers.
    registered: BTreeMap<TopicId, Registration>,
    /// One shared registration for all list queues.
    queues: Registration,
    /// One of the registrations has reached the limit of parked messages.
    crowded: bool,
    next_partition: u32,
    reclaim: Reclaim,
}

#[derive(Debug)]
enum Pending {
    Send(Sending),
    Call(BrokerId),
}

#[derive(Debug)]
struct Sending {
    to: To,
    /// The broker to which the message was sent, or for which it is parked.
    broker: Option<BrokerId>,
    /// The position in submission order.
    sequence: u64,
    key_state: KeyState,
    partition: u32,
    id: MessageId,
    /// The id is reusable, and `extra` has no run yet.
    needs_run: bool,
    body: Bytes,
    extra: Option<Arc<Extra>>,
    /// The hash of the key, or else of the [name](named) of a scheduled message.
    key_hash: Option<u64>,
    /// The earliest delivery time of a delayed message.
    due: Option<Due>,
    bytes: u64,
    policy: Policy,
    /// The number of replicas that must confirm the message; 0 for a plain send.
    replicas: u32,
    deadline: Mono,
    /// When the message expires and must no longer be sent.
    expires: Mono,
    /// The broker of an earlier attempt whose reply was lost. The message may already be stored there.
    ambiguous: Option<Box<Endpoint>>,
    /// The last `OOM` or other transient refusal, reported if the send times out.
    refused: Option<Box<Refused>>,
    /// The primary that confirmed the message before a failover. The application does not wait for this send.
    resent_from: Option<Box<Endpoint>>,
    queued: bool,
}

/// The destination of a message.
#[derive(Clone, Debug)]
enum To {
    Topic(TopicId),
    /// A list queue.
    List(Arc<ListSpec>),
}

impl Producer {
    /// Creates a producer. If `single` is set, only one message per key is in flight at a time.
    pub(crate) fn new(seed: Seed, client_name: &str, single: bool, timers: &mut Timers<Timer>) -> Self {
        Self {
            ops: Slab::new(),
            requeued: BTreeMap::new(),
            backlog: VecDeque::new(),
            key_queues: KeyQueues::new(single),
            overtaken: Overtaken::default(),
            accepted: 0,
            waiting: 0,
            waiting_bytes: 0,
            deadlines: BTreeSet::new(),
            timer: timers.register(Timer::Backlog),
            topics: Slab::new(),
            by_key: BTreeMap::new(),
            last: None,
            eviction_timer: None,
            has_evicted_topics: false,
            brokers: Table::default(),
            rotations: Rotations::new(0),
            replication: Replication::new(client_name.into()),
            resends: Resends::default(),
            registry: Registry::default(),
            ids: Rng::new(seed, Purpose::MessageIds),
            last_run: Run::default(),
            is_closed: false,
            is_grace_over: false,
        }
    }

    /// Validates a send and adds it to the backlog.
    pub(crate) fn submit_send(&mut self, send: Send, cx: &mut Cx<'_>) -> Result<OpId, Rejected<Op>> {
        if let Err(why) = self.admit(&send, &cx.config.limits) {
            return Err(Rejected { why, given: Op::Send(send) });
        }
        let Send { topic, message, policy, wait } = send;
        let bytes = message.len() as u64;
        let Message { mut body, attributes } = message;
        if cx.mutant(Mutant::BodyShort) {
            body.truncate(body.len().saturating_sub(1));
        }
        let mut deadline = cx.now.mono + wait.unwrap_or(cx.config.timing.send_init);
        let mut expires = Mono::NEVER;
        let (mut id, mut extra, mut key_hash, mut due) = (None, None, None, None);
        if let Some(attributes) = attributes {
            if let (Some(Expires::After(after)), When::Now) = (attributes.expires, attributes.when) {
                expires = cx.now.mono + after;
                deadline = deadline.min(expires);
            }
            (id, due) = (attributes.id, Due::of(attributes.when, attributes.key.is_some(), cx.now.mono));
            if let (Some(quiet), None, Some(_)) = (topic.debounce(), due, &attributes.key) {
                due = Some(Due::Debounced(delay_ms(quiet)));
            }
            key_hash = attributes.key.as_deref().map(fnv1a).or_else(|| due.and(id).and_then(name_hash));
            extra = extra_fields(*attributes);
            topic.run().into_iter().for_each(|run| runs::add_field(&mut extra, run));
        }
        let sending = Sending {
            needs_run: id.is_some_and(is_reusable) && topic.keeps().is_none() && topic.run().is_none(),
            replicas: topic.replicas(),
            to: To::Topic(self.topic_id(topic, cx)),
            broker: None,
            sequence: self.accepted,
            key_state: KeyState::Next,
            partition: 0,
            id: id.unwrap_or_else(|| self.new_id(cx)),
            body,
            extra,
            key_hash,
            due,
            bytes,
            policy,
            deadline,
            expires,
            ambiguous: None,
            refused: None,
            resent_from: None,
            queued: true,
        };
        Ok(self.accept(sending, cx))
    }

    fn new_id(&mut self, cx: &Cx<'_>) -> MessageId {
        let mut random = [0; 10];
        self.ids.fill(&mut random);
        MessageId::new(cx.now.wall, random)
    }

    /// Appends a message to the backlog.
    fn accept(&mut self, sending: Sending, cx: &mut Cx<'_>) -> OpId {
        self.accepted += 1;
        self.waiting += 1;
        self.waiting_bytes += sending.bytes;
        let op = self.ops.insert(Pending::Send(sending));
        self.drop_finished();
        self.backlog.push_back(op);
        cx.stats.ops += 1;
        op
    }

    /// Accepts a call and sends it.
    pub(crate) fn submit_call(&mut self, call: Box<Call>, cx: &mut Cx<'_>) -> Result<OpId, Rejected<Op>> {
        if self.is_closed {
            return Err(Rejected { why: RejectReason::Stopping, given: Op::Call(call) });
        }
        Ok(self.send_call(*call, cx))
    }

    /// Sends a call, even after [`close`](Self::close).
    pub(crate) fn send_call(&mut self, call: Call, cx: &mut Cx<'_>) -> OpId {
        let op = self.ops.insert(Pending::Call(call.broker));
        cx.stats.ops += 1;
        cx.effect(Effect::Command { broker: call.broker, command: call.command, route: Route::Op(op) });
        op
    }

    /// Completes an operation immediately: as not sent if it was never written, and otherwise as ambiguous. A later
    /// reply is ignored.
    pub(crate) fn cancel(&mut self, op: OpId, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let error = match self.ops.get(op).ok_or(Stale)? {
            Pending::Send(Sending { queued: true, ambiguous: None, .. }) => OpError::NotSent(NotSent::Cancelled),
            Pending::Send(Sending { ambiguous: Some(at), .. }) => OpError::Ambiguous((**at).clone()),
            Pending::Send(Sending { broker: Some(broker), .. }) | Pending::Call(broker) => {
                self.at(*broker).map_or(OpError::NotSent(NotSent::Cancelled), OpError::Ambiguous)
            }
            Pending::Send(Sending { broker: None, .. }) => OpError::NotSent(NotSent::Cancelled),
        };
        let error = if cx.mutant(Mutant::CancelNotSent) { OpError::NotSent(NotSent::Cancelled) } else { error };
        if cx.mutant(Mutant::CancelKeepsOp) {
            cx.event(Event::Done { op, result: Err(error) });
            return Ok(());
        }
        self.finish(op, Err(error), cx);
        Ok(())
    }

    /// Returns the next operation that needs a broker, with the hash of its key.
    pub(crate) fn next_waiting(&mut self) -> Option<(OpId, Option<u64>)> {
        loop {
            let op = *self.requeued.values().next().or_else(|| self.backlog.front())?;
            match self.ops.get(op) {
                Some(Pending::Send(sending)) if self.waits_for_key(sending) => self.hold(op),
                Some(Pending::Send(Sending { replicas: 1.., key_hash: None, .. })) => self.set_aside(op),
                Some(Pending::Send(sending)) => return Some((op, sending.key_hash)),
                // The operation finished while it was queued.
                _ => self.pop_waiting(),
            }
        }
    }

    /// The rotation of plain sends.
    pub(crate) fn balancer(&mut self) -> &mut Balancer {
        self.rotations.of(0)
    }

    /// Dequeues the operation returned by [`next_waiting`](Self::next_waiting) and returns its command for `broker`.
    /// Parks the operation instead if the broker has not reported the topic's partition count yet.
    pub(crate) fn place(&mut self, op: OpId, broker: BrokerId, cx: &mut Cx<'_>) -> Option<Command> {
        self.pop_waiting();
        self.place_on(op, broker, cx)
    }

    #[inline]
    fn place_on(&mut self, op: OpId, broker: BrokerId, cx: &mut Cx<'_>) -> Option<Command> {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return None };
        if !cx.mutant(Mutant::DeadlineSurvivesPlacement) {
            self.deadlines.remove(&(sending.deadline, op));
        }
        let topic = if let To::Topic(topic) = sending.to { topic } else { TopicId::QUEUES };
        if sending.needs_run {
            self.add_run(op, cx.now.mono);
        }
        self.assign(op, broker, cx.now.mono);
        if let Some(status) = self.register(topic, broker, cx) {
            return self.send_or_refuse(op, broker, status, cx);
        }
        match self.registration(topic, broker) {
            Some(registration) => {
                registration.parked.push(op);
                if registration.parked.len() >= PARKED {
                    // Send further messages to other brokers until this one replies.
                    self.set_crowded(broker, true, cx);
                }
            }
            None => self.place_again(op, cx),
        }
        None
    }

    fn send_or_refuse(
        &mut self,
        op: OpId,
        broker: BrokerId,
        status: PartitionStatus,
        cx: &mut Cx<'_>,
    ) -> Option<Command> {
        match status {
            PartitionStatus::Partitions(count) => self.send::<false>(op, broker, count, cx),
            PartitionStatus::Differs(theirs) => {
                let Some(Pending::Send(Sending { to: To::Topic(topic), ambiguous, .. })) = self.ops.get(op) else {
                    return None;
                };
                let (topic, ambiguous_at) = (*topic, ambiguous.clone());
                let differ = self.differ(topic, broker, theirs).map(|differ| OpError::Partitions(differ.into()));
                let error = ambiguous_at.map(|at| OpError::Ambiguous(*at)).or(differ);
                self.finish(op, Err(error.unwrap_or(OpError::NotSent(NotSent::NotReady))), cx);
                None
            }
        }
    }

    /// Returns the command that stores a message. A replicated message is passed to its session instead, which calls
    /// this again with `IN_SESSION` when it can write.
    fn send<const IN_SESSION: bool>(
        &mut self,
        op: OpId,
        broker: BrokerId,
        count: u32,
        cx: &mut Cx<'_>,
    ) -> Option<Command> {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return None };
        if !IN_SESSION && sending.replicas > 0 {
            self.enqueue_replicated(op, broker, count, cx);
            return None;
        }
        // The message is in flight from here on.
        sending.queued = false;
        self.waiting -= 1;
        self.waiting_bytes = self.waiting_bytes.saturating_sub(sending.bytes);
        let To::Topic(topic) = sending.to else { return pushed::command(sending, cx) };
        let topic = self.topics.get(topic)?;
        let count = u64::from(count).clamp(1, topic.keys.len() as u64);
        sending.partition = match (sending.key_hash, self.brokers.get_mut(broker)) {
            (Some(hash), _) => u32::try_from(hash % count).unwrap_or(0),
            (None, Some(contact)) => {
                contact.next_partition = contact.next_partition.wrapping_add(1);
                u32::try_from(u64::from(contact.next_partition) % count).unwrap_or(0)
            }
            (None, None) => 0,
        };
        let partition = sending.partition;
        let key = topic.keys.get(partition as usize).cloned()?;
        Some(match sending.due {
            Some(due) if !cx.mutant(Mutant::ScheduledAtOnce) => {
                schedule(topic.spec.name(), sending, due, cx.now.mono).into_command()
            }
            _ => {
                let (body, extra) = (sending.body.clone(), sending.extra.clone());
                let keep = topic.spec.keeps().filter(|_| !cx.mutant(Mutant::ChannelUncapped));
                Command::Add(Add { key, body, id: sending.id.0, extra, keep })
            }
        })
    }

    /// Counts a sent message towards the next trim of its partition.
    pub(crate) fn on_sent(&mut self, op: OpId, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(Pending::Send(Sending { to: To::Topic(topic), partition, .. })) = self.ops.get(op)
            && self.topics.get(*topic).is_some_and(|topic| topic.spec.keeps().is_none())
        {
            self.note_placed(*topic, broker, *partition, cx);
        }
    }

    /// Tracks the deadlines of the waiting operations and arms the timer. Called when no broker can take them.
    pub(crate) fn wait(&mut self, cx: &mut Cx<'_>) {
        // The backlog grows only at its end, so all deadlines before the first tracked one are tracked too.
        for op in self.backlog.iter().rev() {
            if let Some(Pending::Send(sending)) = self.ops.get(*op)
                && !self.deadlines.insert((sending.deadline, *op))
            {
                break;
            }
        }
        if let Some((at, _)) = self.deadlines.first()
            && !cx.mutant(Mutant::DeadlineUnarmed)
        {
            cx.timers.arm(self.timer, *at);
        }
    }

    pub(crate) fn on_deadline(&mut self, cx: &mut Cx<'_>) {
        let early = Duration::from_secs(u64::from(cx.mutant(Mutant::DeadlineEarly)));
        while let Some((at, op)) = self.deadlines.first().copied() {
            if at > cx.now.mono + early {
                if !cx.mutant(Mutant::DeadlineUnarmed) {
                    cx.timers.arm(self.timer, at);
                }
                return;
            }
            // Remove the deadline first, so that the loop ends regardless of the operation's state.
            self.deadlines.pop_first();
            self.fail(op, NotSent::NoBroker, cx);
        }
        cx.timers.disarm(self.timer);
    }

    /// Rejects new operations. Accepted ones go on as before.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Fails the messages that wait for a broker. Operations in flight may still finish.
    pub(crate) fn end_grace(&mut self, cx: &mut Cx<'_>) {
        self.is_grace_over = true;
        self.release_all_keys();
        while let Some((op, _)) = self.next_waiting() {
            self.fail(op, NotSent::Stopping, cx);
        }
        self.stop_replicated(cx);
    }

    /// Whether the application waits for a result. It does not wait for resends.
    pub(crate) fn has_unresolved(&self) -> bool {
        self.ops.len() > self.resends.open().0
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.ops.is_empty()
    }

    /// Whether a message is waiting because no broker could take it.
    pub(crate) fn is_waiting(&self) -> bool {
        self.deadlines.iter().any(|(_, op)| self.ops.contains(*op))
    }

    /// Fails all remaining operations at the end of the shutdown.
    pub(crate) fn abandon(&mut self, cx: &mut Cx<'_>) {
        self.abandon_replicated(cx);
        let open: Vec<OpId> = self.ops.keys().collect();
        for op in open {
            self.fail(op, NotSent::Stopping, cx);
        }
        self.abandon_journals(cx);
    }

    // ---- internals ----

    fn admit(&self, send: &Send, limits: &Limits) -> Result<(), RejectReason> {
        let message = &send.message;
        if let Some(attributes) = &message.attributes {
            if attributes.headers.len() > limits.headers as usize {
                return Err(RejectReason::TooManyHeaders(limits.headers));
            }
            if send.topic.keeps().is_some() && (attributes.when != When::Now || attributes.expires.is_some()) {
                return Err(RejectReason::TimedBroadcast);
            }
            if attributes.headers.iter().any(|(name, _)| name.is_empty()) {
                return Err(RejectReason::EmptyHeaderName);
            }
        }
        self.admit_body(message.body.len(), message.len(), limits)
    }

    /// Checks the size and backlog limits. `body` is the size of the body, and `len` also includes the attributes.
    fn admit_body(&self, body: usize, len: usize, limits: &Limits) -> Result<(), RejectReason> {
        if self.is_closed {
            return Err(RejectReason::Stopping);
        }
        if body > limits.body_bytes as usize {
            return Err(RejectReason::BodyTooLarge(limits.body_bytes));
        }
        let is_full = |(resends, resend_bytes): (usize, u64)| {
            let (waiting, bytes) =
                (self.waiting.saturating_sub(resends), self.waiting_bytes.saturating_sub(resend_bytes));
            waiting >= limits.backlog_ops as usize || (bytes + len as u64 > limits.backlog_bytes && waiting > 0)
        };
        if is_full((0, 0)) && is_full(self.resends.open()) {
            return Err(RejectReason::BacklogFull);
        }
        Ok(())
    }

    /// Removes finished operations from the queues, so that they do not pile up behind one that waits for a long time.
    fn drop_finished(&mut self) {
        if self.requeued.len() + self.backlog.len() > 2 * self.waiting + 64 {
            let ops = &self.ops;
            self.requeued.retain(|_, op| ops.contains(*op));
            self.backlog.retain(|op| ops.contains(*op));
        }
    }

    fn pop_waiting(&mut self) {
        if self.requeued.pop_first().is_none() {
            self.backlog.pop_front();
        }
    }
}

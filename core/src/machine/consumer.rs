//! The topic consumer. A subscription reads its topic's streams on every broker, keeps at most `in_flight` messages in
//! flight, and sends their settlements to the brokers they came from.
//!
//! [`Consumers`] is the interface to the engine. Each subscription is a [`Consumer`] with one
//! [`Reader`](reader::Reader) per store. A reader consists of parts that own their state, and logic that spans parts or
//! readers is in methods of `Consumer`.
//!
//! | step | modules |
//! | --- | --- |
//! | attach to a broker | [`readers`], [`register`], [`streams`], [`group_state`], [`exclusive`], [`mismatch`] |
//! | decide what to send | [`flush`], [`credit`], [`prefetch`], [`shortage`], [`throttle`], [`agenda`] |
//! | share the work in a large group | [`crowd`], [`wake`] |
//! | wait at little cost | [`quiet`] |
//! | get entries | [`fetch`], [`watch`], [`scan`], [`claim`], [`suspects`], [`released`], [`bucket`], [`tenants`], [`replies`] |
//! | deliver messages | [`bodies`], [`deliver`], [`dedupe`], [`order`] |
//! | settle and clean up | [`outbox`], [`outcomes`], [`trim`], [`stop`] |

#![allow(clippy::result_large_err, reason = "a refusal returns the argument, which is rare and costs one move")]

mod agenda;
#[cfg(any(test, feature = "mutants"))]
mod audit;
mod bodies;
mod bucket;
mod claim;
mod credit;
mod crowd;
mod dedupe;
mod deliver;
mod exclusive;
#[cfg(feature = "std")]
mod facts;
mod fetch;
mod flush;
mod group_state;
mod job_name;
mod mismatch;
mod order;
mod outbox;
mod outcomes;
mod prefetch;
mod quiet;
mod reader;
mod readers;
mod register;
mod released;
mod replies;
mod scan;
mod shortage;
mod stop;
mod streams;
mod suspects;
mod tenants;
mod throttle;
mod trim;
mod wake;
mod watch;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use agenda::Task;
pub(crate) use job_name::JobName;
use order::{Location, OrderingQueues, QueueId, Redelivery};
#[cfg_attr(not(feature = "std"), allow(unreachable_pub, reason = "the driver exports it"))]
pub use outcomes::JobOutcome;
use outcomes::{Draft, Outcomes};
use prefetch::Prefetcher;
use readers::Readers;
pub(crate) use tenants::Tenancy;

use crate::command::Command;
use crate::effect::{Client, Cx, Effect, Route, Timer, TopicTag};
use crate::id::{BrokerId, DeliveryId, Slab, SubId};
use crate::mutant::Mutant;
use crate::op::{Mode, Order, RejectReason, Rejected, Stale, Sub, Verdict};
use crate::output::Event;
use crate::reply::{Reply, StreamId};
use crate::rng::{Purpose, Rng, Seed};
use crate::session::{Contact, Credit, InFlight, Running, Stop, Subscriptions, Tally, WarningLimit};
use crate::time::Mono;
use crate::timers::TimerSlot;
use crate::topic::partitions::Count;
use crate::topic::registry::Registry;
use crate::topic::retention::VersionedRetention;

/// All topic subscriptions and their messages in flight.
#[derive(Debug)]
pub(crate) struct Consumers {
    subs: Subscriptions<Consumer, Held>,
    /// The brokers whose first connection attempt has neither succeeded nor failed yet.
    untried: BTreeSet<BrokerId>,
    /// When this client has listened for long enough to have heard of every broker.
    discovered_at: Mono,
    jitter: Rng,
    /// `service.incarnation`: the prefix of consumer names, which is unique to this process.
    name: Arc<str>,
    subscriptions: u64,
    /// The confirmed outcomes that the driver has not taken.
    outcomes: Vec<JobOutcome>,
}

/// One subscription.
#[derive(Debug)]
struct Consumer {
    id: SubId,
    spec: Sub,
    registry: Registry,
    /// The newest known partition count of the topic.
    count: Count,
    /// The newest known retention of the topic.
    retention: VersionedRetention,
    /// When the subscription was created. With `Start::Now`, a new group starts at this time.
    since: Mono,
    /// With `Start::Now`, how far this client's own sends had been confirmed by then.
    confirmed: BTreeMap<BrokerId, StreamId>,
    /// The consumer's name in the group. No other subscription ever has the same name.
    name: Arc<str>,
    readers: Readers,
    credit: Credit,
    prefetch: Prefetcher,
    /// Claims skip the entries that have few attempts left; see [`Throttle`](crate::session::Throttle).
    leaves_last_retries: bool,
    /// The last attempt after a crash arrives uncounted, and the driver counts it before the handler starts.
    counts_last_attempt_later: bool,
    shortage: shortage::Shortage,
    /// `None` unless a backlog is being claimed.
    round: Option<claim::Round>,
    /// While the entries of a claim are delivered, when the blocking retries among them are due.
    claimed_retries: BTreeMap<StreamId, Mono>,
    /// The number of [suspects](claim::SUSPECT_FROM) in flight.
    suspects: u32,
    holder: suspects::Holder,
    dirty: flush::Dirty,

    queues: OrderingQueues,
    gates: exclusive::Gates,
    running: Running,
    agenda: BTreeSet<(Mono, Task)>,
    stop: Option<Stop>,
    /// An operator has paused the group, so the consumer neither reads nor claims.
    paused: bool,
    /// The polls for due messages also ask whether their broker is draining.
    watches_drains: bool,
    /// How long the driver keeps the records of jobs, if it does. It then also drops the expired messages, to record them.
    tracks_for: Option<Duration>,
    /// Each message is a task with its own attempts, which the driver limits. Only unique names are deduplicated.
    has_named_tasks: bool,
    /// `None` unless the subscription reads through tenant queues.
    tenancy: Option<Tenancy>,
    timers: Timers,
    /// `None` unless the subscription deduplicates messages.
    dedupe: Option<dedupe::Dedupe>,
    unreadable_body_warnings: WarningLimit<60>,
    tally: Tally,
    outcomes: Outcomes,
}

#[derive(Debug)]
struct Timers {
    renew: TimerSlot,
    claim: TimerSlot,
    handler: TimerSlot,
    agenda: TimerSlot,
    stop: TimerSlot,
}

/// A message in flight: fetched and not yet settled.
#[derive(Debug)]
struct Held {
    sub: SubId,
    reader: u32,
    stream: u16,
    entry: StreamId,
    name: JobName,
    /// The entry had been on the broker for [`WAITED_MS`](deliver::WAITED_MS) when it was fetched.
    #[cfg_attr(not(feature = "std"), allow(dead_code, reason = "only the driver reads it"))]
    had_waited: bool,
    /// How often this stream entry has been delivered.
    deliveries: u32,
    /// How often the message has been delivered to this group, including its entries before a retry. Handlers, the
    /// delivery limit and the backoff all use this count, so a message that sometimes crashes its consumer gets no more
    /// attempts than one that only fails.
    attempt: u32,
    /// The size of the entry.
    bytes: u32,
    /// The previous attempt has ended without a verdict, as in a crash.
    #[cfg_attr(not(feature = "std"), allow(dead_code, reason = "only the driver reads it"))]
    was_interrupted: bool,
    suspect: bool,
    started: bool,
    charge: Charge,
    /// The consumer lost the partition's lease, so the verdict is discarded: another member may have handled the
    /// message since. The message keeps its credit until its handler returns, so that `in_flight` still bounds the
    /// running handlers.
    fenced: bool,
    /// The message's ordering queue, if it has one.
    queue: Option<QueueId>,
    location: Location,
    outcome: Draft,
}

/// Whether a delivery uses an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Charge {
    /// A retry uses one, and an interruption by a stop does not.
    Usual,
    /// An interruption uses one too. Otherwise a handler that cannot be cancelled would get its message for ever.
    Always,
    /// A retry uses none, because the message is only postponed.
    Snoozed,
}

impl Held {
    /// The entry's delivery count on the broker, depending on whether the present delivery `counts`.
    fn counted_deliveries(&self, counts: bool) -> u32 {
        self.deliveries.saturating_sub((!counts).into())
    }

    /// Whether `verdict` leaves the message without a further attempt.
    fn is_exhausted_by(&self, verdict: &Verdict, spec: &Sub) -> bool {
        let uses_attempt = matches!(verdict, Verdict::Retry { .. } | Verdict::Release { started: true });
        uses_attempt && self.charge != Charge::Snoozed && spec.is_last_attempt(self.attempt)
    }
}

/// The messages in flight of all topic subscriptions.
type Deliveries = Slab<DeliveryId, Held>;

impl InFlight for Held {
    fn sub(&self) -> SubId {
        self.sub
    }
}

/// The shortest `claim_idle` and `claim_period`. With a period of zero, a timer would fire forever within one input.
const MIN_PERIOD: Duration = Duration::from_millis(10);

impl Consumers {
    /// The part of the subscription and delivery id space that belongs to topics.
    const PART: u8 = 0;

    pub(crate) fn new(seed: Seed, name: Arc<str>, discovered_at: Mono) -> Self {
        let (subs, jitter) = (Subscriptions::part(Self::PART), Rng::new(seed, Purpose::Jitter));
        Self { subs, untried: BTreeSet::new(), discovered_at, jitter, name, subscriptions: 0, outcomes: Vec::new() }
    }

    pub(crate) fn subscribe(
        &mut self,
        spec: Sub,
        confirmed: BTreeMap<BrokerId, StreamId>,
        cx: &mut Cx<'_>,
    ) -> Result<SubId, Rejected<Sub>> {
        let why = if spec.topic.keeps().is_some() {
            Some(RejectReason::GroupOnChannel)
        } else if !crate::name::is_name(&spec.group) {
            Some(RejectReason::BadGroup)
        } else if spec.order != Order::None && spec.mode != Mode::Partitioned {
            Some(RejectReason::OrderNeedsPartitions)
        } else {
            self.subs.refuse(spec.in_flight, &cx.config.limits)
        };
        if let Some(why) = why {
            return Err(Rejected { why, given: spec });
        }
        let claim_idle = spec.claim_idle.max(MIN_PERIOD);
        let claim_period = spec.claim_period.max(MIN_PERIOD);
        // With a limit of zero, a message whose read reply was lost would be dead-lettered without reaching a handler.
        let max_deliveries = spec.max_deliveries.max(1).saturating_add(cx.mutant(Mutant::LimitOffByOne).into());
        let spec = Sub { claim_idle, claim_period, max_deliveries, ..spec };
        let spec = if cx.mutant(Mutant::GroupPerProcess) {
            Sub { group: alloc::format!("{}.{}", spec.group, self.name).into(), ..spec }
        } else {
            spec
        };
        self.subscriptions += 1;
        let name = alloc::format!("{}.{}", self.name, self.subscriptions).into();
        let holder = self.holder_for_new();
        let id = self.subs.insert_with(|id| Consumer { holder, confirmed, ..Consumer::new(id, spec, name, cx) });
        let known = self.subs.contacts();
        let Some((consumer, deliveries)) = self.subs.split_mut(id) else { return Ok(id) };
        for (broker, contact) in known {
            consumer.on_broker_ready(broker, &contact, deliveries, cx);
        }
        let (renew, claim) = (consumer.spec.claim_idle / 3, consumer.spec.claim_period);
        cx.timers.arm(consumer.timers.renew, cx.now.mono + renew);
        let claim = self.jittered(claim);
        if let Some(consumer) = self.subs.get(id) {
            cx.timers.arm(consumer.timers.claim, cx.now.mono + claim);
        }
        Ok(id)
    }

    /// Records that a handler has started on a delivery, and starts its timeout.
    pub(crate) fn started(&mut self, delivery: DeliveryId, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let sub = self.subs.sub_of(delivery).ok_or(Stale)?;
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        let held = deliveries.get_mut(delivery).ok_or(Stale)?;
        if !core::mem::replace(&mut held.started, true) {
            let until = cx.now.mono + consumer.spec.handler_timeout;
            if consumer.running.next().is_none() {
                cx.timers.arm(consumer.timers.handler, until);
            }
            consumer.running.start(until, delivery, consumer.credit.held(), |delivery| deliveries.contains(delivery));
        }
        Ok(())
    }

    /// Makes an interruption use an attempt, for every message that was delivered to the application.
    pub(crate) fn all_started(&mut self, sub: SubId) {
        for (_, held) in self
            .subs
            .deliveries_mut()
            .iter_mut()
            .filter(|(_, held)| held.sub == sub && held.location == Location::Delivered)
        {
            (held.started, held.charge) = (true, Charge::Always);
        }
    }

    /// Makes the retry of a delivery use no attempt.
    pub(crate) fn mark_snoozed(&mut self, delivery: DeliveryId) {
        self.subs.deliveries_mut().get_mut(delivery).into_iter().for_each(|held| held.charge = Charge::Snoozed);
    }

    pub(crate) fn settle(
        &mut self,
        id: DeliveryId,
        verdict: Verdict,
        confirm: bool,
        cx: &mut Cx<'_>,
    ) -> Result<(), Stale> {
        let (sub, reader) = self.subs.deliveries().get(id).map(|held| (held.sub, held.reader)).ok_or(Stale)?;
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        consumer.expire_leases(reader, deliveries, cx);
        let mut held = deliveries.remove(id).ok_or(Stale)?;
        let queue = held.queue;
        let verdict = match verdict {
            Verdict::Retry { reason, after: None } => {
                let most = u64::try_from(consumer.retry_delay(held.attempt).as_millis()).unwrap_or(u64::MAX);
                // Wait between half of the backoff and all of it, so that messages that failed together, for example
                // during an outage, do not return together.
                let after = Duration::from_millis(self.jitter.between(most - most / 2, most));
                Verdict::Retry { reason, after: Some(after) }
            }
            verdict => verdict,
        };
        let is_simple = matches!(verdict, Verdict::Done) && !held.suspect;
        let redelivery = consumer.redelivery(id, &held, &verdict, cx);
        if redelivery == Redelivery::InQueue {
            consumer.retry_in_queue(id, held, &verdict, confirm, deliveries, cx);
        } else {
            let started = held.charge != Charge::Snoozed;
            if let (Redelivery::ByNextOwner, Verdict::Retry { after: Some(after), .. }) = (redelivery, &verdict) {
                consumer.queues.set_due(id, cx.now.mono + *after);
                consumer.outcomes.confirm(held.outcome.conclude(held.attempt, &verdict, false));
            }
            let verdict = if redelivery == Redelivery::ViaBroker { verdict } else { Verdict::Release { started } };
            consumer.unlock_if_dead(id, &held, &verdict);
            consumer.unlock_if_released(id, &held, &verdict);
            consumer.note_verdict(id, &verdict);
            consumer.settle(id, &mut held, verdict, confirm, cx);
            if queue.is_some() {
                consumer.advance_queue(queue, deliveries, cx);
            }
        }
        self.mark_one(sub, reader, is_simple);
        Ok(())
    }

    /// The subscription and the broker of an unsettled delivery.
    #[cfg(feature = "std")]
    pub(crate) fn origin(&self, delivery: DeliveryId) -> Option<(SubId, Option<BrokerId>)> {
        let held = self.subs.deliveries().get(delivery)?;
        Some((held.sub, self.subs.get(held.sub)?.readers.get(held.reader)?.broker))
    }

    #[cfg(feature = "std")]
    pub(crate) fn in_flight(&self) -> usize {
        self.subs.deliveries().len()
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn tally_mut(&mut self, sub: SubId) -> Option<&mut Tally> {
        Some(&mut self.subs.get_mut(sub)?.tally)
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn holdings(&self, sub: SubId) -> Option<crate::session::Holdings> {
        let consumer = self.subs.get(sub)?;
        let leases = consumer.readers.iter().filter_map(|reader| reader.leases.as_ref());
        Some(crate::session::Holdings { in_flight: consumer.credit.held(), leases: leases.map(|of| of.held()).sum() })
    }

    pub(crate) fn unconfirmed(&self) -> u64 {
        self.subs.unconfirmed()
    }

    // ---- broker events ----

    pub(crate) fn on_broker_joined(&mut self, broker: BrokerId) {
        self.untried.insert(broker);
    }

    pub(crate) fn on_broker_ready(&mut self, broker: BrokerId, contact: Contact, cx: &mut Cx<'_>) {
        self.untried.remove(&broker);
        let (consumers, deliveries) = self.subs.split_all_mut();
        for consumer in consumers {
            consumer.on_broker_ready(broker, &contact, deliveries, cx);
        }
        self.subs.add_contact(broker, contact);
        self.mark_all();
    }

    pub(crate) fn on_broker_unready(&mut self, broker: BrokerId, now: Mono) {
        self.untried.remove(&broker);
        self.subs.remove_contact(broker);
        for (_, consumer) in self.subs.iter_mut() {
            consumer.readers.index_of(broker).into_iter().for_each(|at| consumer.note_outage(at));
            if let Some(reader) = consumer.readers.on_mut(broker) {
                reader.on_broker_unready(now);
            }
        }
        self.mark_all();
    }

    /// Records that a broker has left the fleet or has rejoined it.
    pub(crate) fn set_departed(&mut self, broker: BrokerId, departed: bool) {
        if let Some(contact) = self.subs.contact_mut(broker) {
            contact.set_departed(departed);
        }
        for (_, consumer) in self.subs.iter_mut() {
            if let Some(reader) = consumer.readers.on_mut(broker) {
                reader.session.set_departed(departed);
            }
        }
        self.mark_all();
    }

    /// Another live server has this broker's store id: its readers no longer follow the id to other brokers.
    pub(crate) fn mark_cloned(&mut self, broker: BrokerId) {
        self.subs.contact_mut(broker).into_iter().for_each(Contact::mark_cloned);
        let readers = self.subs.iter_mut().filter_map(|(_, consumer)| consumer.readers.on_mut(broker));
        readers.for_each(|reader| reader.session.mark_cloned());
        self.mark_all();
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.untried.remove(&broker);
        self.subs.remove_contact(broker);
        for (_, consumer) in self.subs.iter_mut() {
            consumer.detach(broker, cx);
        }
        self.mark_all();
    }

    /// Whether every subscription has finished with a broker: the last read found nothing, no message is in flight or
    /// pending, and no retry or scheduled message waits there.
    pub(crate) fn is_drained(&self, broker: BrokerId) -> bool {
        self.subs.iter().all(|(_, consumer)| consumer.is_drained(broker))
    }

    pub(crate) fn on_reader_ready(&mut self, sub: SubId, broker: BrokerId) {
        if let Some(reader) = self.subs.get_mut(sub).and_then(|consumer| consumer.readers.on_mut(broker)) {
            reader.session.on_read_ready();
            self.mark(sub);
        }
    }

    pub(crate) fn on_reader_lost(&mut self, sub: SubId, broker: BrokerId, client: Option<Client>) {
        if let Some(reader) = self.subs.get_mut(sub).and_then(|consumer| consumer.readers.on_mut(broker)) {
            reader.session.on_read_lost(client);
            self.mark(sub);
        }
    }

    pub(crate) fn on_answer(&mut self, sub: SubId, broker: BrokerId, tag: TopicTag, reply: Reply, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        if let TopicTag::Dedupe(number) = tag {
            consumer.on_lookup(number, Some(&reply), deliveries, cx);
            return self.mark(sub);
        }
        let Some(at) = consumer.readers.index_of(broker) else { return };

        consumer.expire_leases(at, deliveries, cx);
        let is_simple = matches!(tag, TopicTag::Read | TopicTag::Ack) && !matches!(reply, Reply::Error(_));
        consumer.on_reply(at, tag, &reply, deliveries, cx);
        let is_holder = consumer.holder.is_this();
        // These replies carry the server's time, which later subscriptions need too.
        if matches!(tag, TopicTag::Ensure | TopicTag::Due | TopicTag::Turn | TopicTag::Clock)
            && !matches!(reply, Reply::Error(_))
            && let Some(offset_ms) = consumer.readers.on(broker).map(|reader| reader.session.clock_offset_ms())
            && let Some(contact) = self.subs.contact_mut(broker)
        {
            contact.set_clock_offset(offset_ms);
        }
        if is_holder {
            self.update_holder(sub, cx);
        }
        self.mark_one(sub, at, is_simple);
    }

    pub(crate) fn on_orphan(&mut self, sub: SubId, broker: BrokerId, tag: TopicTag, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        if let TopicTag::Dedupe(number) = tag {
            consumer.on_lookup(number, None, deliveries, cx);
            return self.mark(sub);
        }
        let Some(at) = consumer.readers.index_of(broker) else { return };
        consumer.on_orphan(at, tag, cx);
        self.mark(sub);
    }

    // ---- timers ----

    pub(crate) fn on_renew_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        consumer.renew(deliveries, cx);
        consumer.renew_dedupe_locks();
        consumer.readers.iter_mut().for_each(|reader| reader.outbox.prune_outcomes());
        let period =
            if cx.mutant(Mutant::RenewSpins) { Duration::from_millis(1) } else { consumer.spec.claim_idle / 3 };
        cx.timers.arm(consumer.timers.renew, cx.now.mono + period);
    }

    pub(crate) fn on_claim_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some(consumer) = self.subs.get_mut(sub) else { return };
        consumer.scan_all(cx);
        consumer.report_outages(cx);
        let (slot, period) = (consumer.timers.claim, consumer.spec.claim_period);
        let next = self.jittered(period);
        cx.timers.arm(slot, cx.now.mono + next);
        self.mark(sub);
    }

    pub(crate) fn on_handler_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        while let Some(delivery) = consumer.running.next_overdue(cx.now.mono, |of| deliveries.contains(of)) {
            deliveries.get_mut(delivery).into_iter().for_each(|held| held.charge = Charge::Always);
            cx.event(Event::Overdue { sub, delivery });
        }
        if let Some(until) = consumer.running.next() {
            cx.timers.arm(consumer.timers.handler, until);
        }
    }

    pub(crate) fn on_agenda_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        if let Some((consumer, deliveries)) = self.subs.split_mut(sub) {
            consumer.on_agenda(deliveries, cx);
            self.mark(sub);
        }
    }

    /// Sends the settlements, claims and reads of all marked subscriptions. The engine calls this once per burst of
    /// inputs, before it outputs `Wait`, so a batch is exactly what the burst settled and needs no timer or threshold.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        while let Some(sub) = self.subs.next_marked() {
            if let Some((consumer, deliveries)) = self.subs.split_mut(sub) {
                if consumer.dirty.all {
                    consumer.merge_moved_readers(deliveries, cx.now.mono);
                }
                consumer.drive_leases(!self.untried.is_empty(), self.discovered_at, deliveries, cx);
                consumer.flush_dedupe(!self.untried.is_empty(), deliveries, cx);
                consumer.flush(deliveries, cx);
                consumer.outcomes.move_to(&mut self.outcomes);
                if consumer.holder.is_this() {
                    self.update_holder(sub, cx);
                }
            }
        }
    }

    pub(crate) fn has_dirty(&self) -> bool {
        self.subs.has_marked()
    }

    // ---- marking for the next flush ----

    /// Marks a subscription and all its readers for the next flush.
    fn mark(&mut self, sub: SubId) {
        self.mark_one(sub, 0, false);
    }

    /// Marks a subscription for the next flush: only reader `at` if the event is `simple`, and otherwise all readers.
    fn mark_one(&mut self, sub: SubId, at: u32, simple: bool) {
        match self.subs.mark(sub) {
            Some(consumer) if simple => consumer.mark_dirty(at),
            Some(consumer) => consumer.dirty.all = true,
            None => {}
        }
    }

    fn mark_all(&mut self) {
        self.subs.iter_mut().for_each(|(_, consumer)| consumer.dirty.all = true);
        self.subs.mark_all();
    }

    /// Varies a period by ±20%, so that consumers that started together do not scan together.
    fn jittered(&mut self, period: Duration) -> Duration {
        let us = u64::try_from(period.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(self.jitter.between(us - us / 5, us.saturating_add(us / 5)))
    }
}

impl Consumer {
    fn new(id: SubId, spec: Sub, name: Arc<str>, cx: &mut Cx<'_>) -> Self {
        let timers = Timers {
            renew: cx.timers.register(Timer::Renew(id)),
            claim: cx.timers.register(Timer::Claim(id)),
            handler: cx.timers.register(Timer::Handler(id)),
            agenda: cx.timers.register(Timer::Agenda(id)),
            stop: cx.timers.register(Timer::Stop(id)),
        };
        let dedupe = spec.dedupe.map(|_| dedupe::Dedupe::default());
        Self {
            id,
            registry: Registry::default(),
            count: spec.topic.stated().map(Count::stated).unwrap_or_default(),
            retention: VersionedRetention::stated(spec.topic.retention()),
            spec,
            since: cx.now.mono,
            confirmed: BTreeMap::new(),
            name,
            readers: Readers::default(),
            credit: Credit::default(),
            prefetch: Prefetcher::default(),
            leaves_last_retries: false,
            counts_last_attempt_later: false,
            shortage: shortage::Shortage::default(),
            round: None,
            claimed_retries: BTreeMap::new(),
            suspects: 0,
            holder: suspects::Holder::Vacant,
            dirty: flush::Dirty::default(),

            queues: OrderingQueues::default(),
            gates: exclusive::Gates::default(),
            running: Running::default(),
            agenda: BTreeSet::new(),
            stop: None,
            paused: false,
            watches_drains: dedupe.is_some(),
            tracks_for: None,
            has_named_tasks: false,
            tenancy: None,
            timers,
            dedupe,
            unreadable_body_warnings: WarningLimit::default(),
            tally: Tally::default(),
            outcomes: Outcomes::default(),
        }
    }

    fn is_drained(&self, broker: BrokerId) -> bool {
        let Some(at) = self.readers.index_of(broker) else { return true };
        // A paused group does not read, so it cannot know that the broker is empty.
        self.readers.get(at).is_none_or(|reader| reader.is_drained() && !self.paused && !self.is_awaited(reader))
    }

    /// Sends a command on the broker's shared command connection.
    fn command(&self, at: u32, command: Command, tag: TopicTag, cx: &mut Cx<'_>) {
        if let Some(broker) = self.readers.get(at).and_then(|reader| reader.broker) {
            cx.effect(Effect::Command { broker, command, route: Route::Consumer(self.id, tag) });
        }
    }

    /// Sends a command on this subscription's read connection.
    fn read_command(&self, at: u32, command: Command, tag: TopicTag, cx: &mut Cx<'_>) {
        if let Some(broker) = self.readers.get(at).and_then(|reader| reader.broker) {
            let route = Route::Consumer(self.id, tag);
            cx.effect(Effect::ReaderCommand { sub: self.id, broker, command, route });
        }
    }
}

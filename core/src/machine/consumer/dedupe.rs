//! Deduplication: brokers remember message ids for a while, so that a group handles a message once even if it was
//! stored twice.
//!
//! A message has two copies if the reply to a send was lost and the producer sent it again, often to another broker, or
//! if the application sent the same id twice. Before it delivers a copy, the consumer looks up the id on two *record
//! brokers*, chosen by a rendezvous hash of the id:
//!
//! - If another copy has been handled, this one is acknowledged.
//! - If another copy is in flight and has *locked* the id, this one is postponed until the lock would expire.
//! - Otherwise this copy takes the lock and is delivered.
//!
//! A lock lasts for `claim_idle` and is renewed together with the entry. If the consumer dies, the lock expires, and
//! one of the copies is delivered again.
//!
//! A message that a drain has moved counts as another copy, and may find its own lock. In an ordered group it must not be
//! overtaken, so a release frees the lock. After a crash, the message's partition waits until the lock would expire.
//!
//! There are two record brokers because the usual cause of a duplicate is an unavailable broker. If that was the first
//! record broker, the second takes its place. A message that cannot be looked up is delivered, because handling it
//! twice is better than never.
//!
//! A new process becomes ready on its brokers one by one, and the first may have no record. A subscription's first
//! lookups therefore wait until each known broker has answered or failed, for at most `Timing::connect`.
//!
//! On a full broker, records may exceed `maxmemory` by the larger of 4 MiB and 5% of it, plus one batch. Beyond that,
//! known ids are still skipped, but new ones are not recorded there.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::agenda::Task;
use super::outcomes::{Draft, EXPIRED};
use super::streams::partition_of;
use super::{Consumer, Deliveries, Held};
use crate::command::Arg;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Effect, Route, TopicTag};
use crate::id::DeliveryId;
use crate::key;
use crate::mutant::Mutant;
use crate::name::{MessageId, fnv1a};
use crate::op::{Order, Verdict};
use crate::output::Delivery;
use crate::reply::Reply;
use crate::script::Script;
use crate::session::WarningLimit;
use crate::time::Mono;
use crate::topic::expires::has_expired;
use crate::topic::run::is_reusable;
use crate::topic::stored::stored_ms;

/// The most message ids in one script.
const BATCH_IDS: usize = 500;
/// The interval at which a moved message of an ordered group looks for a lock again.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// The script's answer for an id that a full broker could not record.
const NOT_RECORDED: i64 = -2;

/// One subscription's deduplication state.
#[derive(Debug, Default)]
pub(super) struct Dedupe {
    /// Messages that were read and not yet delivered, in read order within each reader and stream.
    held_back: BTreeMap<Position, Check>,
    sequence: u64,
    /// Held-back messages whose lookup has not been sent.
    fresh: Vec<Position>,
    /// Those that are to be looked up again, each with the time.
    waiting: Vec<(Mono, Position)>,
    /// From when lookups are sent. `None` until the first message needs one.
    looks_up_from: Option<Mono>,
    /// Outstanding lookups by number, each with the record broker's reader and the messages.
    lookups: BTreeMap<u32, (u32, Vec<Position>)>,
    last_lookup: u32,
    /// Messages that passed the lookup and hold their locks.
    delivered: BTreeMap<DeliveryId, StoredCopy>,
    /// Updates for the record brokers: the copy, the record's time to live, and whether the message has been handled.
    to_record: Vec<(StoredCopy, Duration, bool)>,
    degraded_warnings: WarningLimit<300>,
}

/// The reader, the stream and a sequence number.
type Position = (u32, u16, u64);

#[derive(Debug)]
struct Check {
    delivery: Delivery,
    /// `None` if the message is not deduplicated and only waits for earlier ones.
    copy: Option<StoredCopy>,
    /// The number of outstanding replies, or [`NOT_SENT`] before the lookup.
    awaited: u8,
    /// The reader of the first record broker.
    best: u32,
    /// The remaining time of another copy's lock, or 0 if this copy got the lock. The first record broker's reply wins,
    /// because two copies may each have locked the id on one of the two brokers.
    elsewhere_ms: Option<u64>,
    done: bool,
    /// When the last reply arrived, and when the first lock that was found should have expired.
    answered_at: Mono,
    locked_until: Option<Mono>,
}

impl Check {
    /// When to look again, if the lock that was found may be the message's own, from before a drain moved it.
    fn next_lookup(&self) -> Option<Mono> {
        let is_moved = self.delivery.batch.field(self.delivery.index as usize, b"origin").is_some();
        let is_locked = !self.done && self.elsewhere_ms.is_some_and(|ms| ms > 0);
        let may_be_own = is_moved && is_locked && Some(self.answered_at) <= self.locked_until;
        may_be_own.then(|| self.answered_at + LOOK_AGAIN)
    }
}

const NOT_SENT: u8 = u8::MAX;

/// One stored copy of a message.
#[derive(Clone, Debug)]
struct StoredCopy {
    message: MessageId,
    /// The store, partition and entry id where the copy was first stored. Its retries have the same value.
    origin_id: Arc<str>,
}

impl Dedupe {
    /// Holds a delivery back until its lookup, and those of earlier messages in its stream, have finished. Returns
    /// false if it need not wait.
    ///
    /// A message is not looked up if it has no valid id, or if an operator replayed it and so wants it handled again.
    fn hold_back(&mut self, delivery: &Delivery, position: (u32, u16), store: &str, only_names: bool) -> bool {
        let field = |name: &[u8]| delivery.batch.field(delivery.index as usize, name);
        let text = |name: &[u8]| field(name).and_then(|text| core::str::from_utf8(text).ok());
        let is_replay = delivery.retry && text(b"attempt") == Some("1");
        // The `id` of a foreign entry is data, which different messages may share.
        let is_foreign = delivery.batch.is_foreign(delivery.index as usize);
        let message = text(b"id").and_then(MessageId::parse).filter(|_| !is_replay && !is_foreign);
        let message = message.filter(|id| !only_names || is_reusable(*id));
        let mut before = self.held_back.range((position.0, position.1, 0)..=(position.0, position.1, u64::MAX));
        if message.is_none() && before.next().is_none() {
            return false;
        }
        let origin = text(b"origin").map(String::from);
        let origin = origin.unwrap_or_else(|| format!("{}", delivery.entry()));
        let origin_id = format!("{store} {} {origin}", delivery.partition).into();
        self.sequence += 1;
        let position = (position.0, position.1, self.sequence);
        let check = Check {
            delivery: delivery.clone(),
            copy: message.map(|message| StoredCopy { message, origin_id }),
            awaited: if message.is_some() { NOT_SENT } else { 0 },
            best: u32::MAX,
            elsewhere_ms: None,
            done: false,
            answered_at: Mono(0),
            locked_until: None,
        };
        self.held_back.insert(position, check);
        self.fresh.extend(message.map(|_| position));
        true
    }

    /// Until when the fresh lookups wait for brokers that are connecting. Once one was sent, none waits again.
    fn lookups_wait_until(&mut self, is_connecting: bool, cx: &Cx<'_>) -> Option<Mono> {
        if self.fresh.is_empty() {
            return None;
        }
        let from = self.looks_up_from.get_or_insert(cx.now.mono + cx.config.timing.connect);
        if !is_connecting || cx.mutant(Mutant::ConnectingUnasked) {
            *from = cx.now.mono;
        }
        Some(*from).filter(|from| cx.now.mono < *from)
    }

    /// Frees the id of a message that is acknowledged without having been handled.
    pub(super) fn unlock(&mut self, id: DeliveryId) {
        self.to_record.extend(self.delivered.remove(&id).map(|copy| (copy, Duration::ZERO, false)));
    }

    fn on_verdict(&mut self, id: DeliveryId, verdict: &Verdict, window: Duration, lock_ttl: Duration) {
        let Some(copy) = self.delivered.remove(&id) else { return };
        match verdict {
            Verdict::Done | Verdict::Answer(_) => self.to_record.push((copy, window, true)),
            Verdict::Retry { after, .. } => {
                self.to_record.push((copy, lock_ttl.saturating_add(after.unwrap_or_default()), false));
            }
            // The lock stays as it is. A rejected message is not finished until it has been dead-lettered, and another
            // copy may be dead-lettered too. A released message takes the same lock again on its next delivery.
            Verdict::Reject { .. } | Verdict::Release { .. } => {}
        }
    }
}

impl Consumer {
    /// Holds back a message that was just read, if it must wait for deduplication. Returns whether it must.
    pub(super) fn hold_back(&mut self, delivery: &Delivery, at: u32, stream: u16, cx: &Cx<'_>) -> bool {
        let (Some(dedupe), Some(reader)) = (&mut self.dedupe, self.readers.get(at)) else { return false };
        // A moved message in the retry stream must stay ahead of the newer ones in the partition.
        let stream = if self.spec.order == Order::None { stream } else { stream & !1 };
        !cx.mutant(Mutant::CopiesUnasked)
            && dedupe.hold_back(delivery, (at, stream), reader.session.identity().copy_id(), self.has_named_tasks)
    }

    /// Removes the held-back messages: those `of` one reader and partition, or all.
    pub(super) fn take_held_back(&mut self, of: Option<(u32, u32)>) -> Vec<DeliveryId> {
        let Some(dedupe) = &mut self.dedupe else { return Vec::new() };
        let matches = |at: u32, stream: u16| of.is_none_or(|of| of == (at, partition_of(stream)));
        let positions: Vec<Position> =
            dedupe.held_back.keys().filter(|(at, stream, _)| matches(*at, *stream)).copied().collect();
        positions
            .iter()
            .filter_map(|position| dedupe.held_back.remove(position))
            .map(|check| check.delivery.delivery)
            .collect()
    }

    /// Moves a lock to the new delivery id of a message that is retried in its ordering queue.
    pub(super) fn move_dedupe_lock(&mut self, id: DeliveryId, again: DeliveryId) {
        if let Some(dedupe) = &mut self.dedupe
            && let Some(copy) = dedupe.delivered.remove(&id)
        {
            dedupe.delivered.insert(again, copy);
        }
    }

    /// Frees the id of a tracked job that a verdict dead-letters, so that the next run of its name starts at once.
    pub(super) fn unlock_if_dead(&mut self, id: DeliveryId, held: &Held, verdict: &Verdict) {
        let (Some(dedupe), Some(_)) = (&mut self.dedupe, self.tracks_for) else { return };
        let is_last = held.is_exhausted_by(verdict, &self.spec);
        if matches!(verdict, Verdict::Reject { .. }) || (is_last && matches!(verdict, Verdict::Retry { .. })) {
            dedupe.unlock(id);
        }
    }

    /// Frees the id of a message that an ordered group releases, because a drain may move it next.
    pub(super) fn unlock_if_released(&mut self, id: DeliveryId, held: &Held, verdict: &Verdict) {
        if let Some(dedupe) = &mut self.dedupe
            && self.spec.order != Order::None
            && matches!(verdict, Verdict::Release { .. })
            && !held.fenced
        {
            dedupe.unlock(id);
        }
    }

    /// Queues the record update for a verdict.
    #[inline]
    pub(super) fn note_verdict(&mut self, id: DeliveryId, verdict: &Verdict) {
        if let (Some(dedupe), Some(window)) = (&mut self.dedupe, self.spec.dedupe) {
            dedupe.on_verdict(id, verdict, window, self.spec.claim_idle);
        }
    }

    /// Queues the renewal of the locks of all delivered messages.
    pub(super) fn renew_dedupe_locks(&mut self) {
        let lock_ttl = self.spec.claim_idle;
        if let Some(dedupe) = &mut self.dedupe {
            dedupe.to_record.extend(dedupe.delivered.values().map(|copy| (copy.clone(), lock_ttl, false)));
        }
    }

    /// Sends the record updates and then the lookups, batched by broker. `is_connecting` says that a broker's first
    /// connection attempt is under way.
    pub(super) fn flush_dedupe(&mut self, is_connecting: bool, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(dedupe) = &mut self.dedupe else { return };
        dedupe.fresh.extend(dedupe.waiting.extract_if(.., |(at, _)| *at <= cx.now.mono).map(|(_, position)| position));
        let waits_until = dedupe.lookups_wait_until(is_connecting, cx);
        let fresh = if waits_until.is_some() { Vec::new() } else { core::mem::take(&mut dedupe.fresh) };
        let to_record = core::mem::take(&mut dedupe.to_record);
        if let Some(until) = waits_until {
            self.plan(until, Task::Flush, cx);
        }
        let mut records: BTreeMap<(u32, Duration), Vec<StoredCopy>> = BTreeMap::new();
        for (copy, keep, done) in to_record {
            let origin_id = if done { "".into() } else { copy.origin_id.clone() };
            for at in self.record_brokers(copy.message).into_iter().flatten() {
                records
                    .entry((at, keep))
                    .or_default()
                    .push(StoredCopy { message: copy.message, origin_id: origin_id.clone() });
            }
        }
        for ((at, keep), all) in records {
            all.chunks(BATCH_IDS).for_each(|some| self.send_dedupe(at, keep, some, Route::Discard, cx));
        }
        let mut ask: BTreeMap<u32, Vec<Position>> = BTreeMap::new();
        let mut alone = Vec::new();
        for position in fresh {
            let Some(message) = self.check(position).and_then(|check| Some(check.copy.as_ref()?.message)) else {
                continue;
            };
            let record_brokers = self.record_brokers(message);
            let awaited = record_brokers.iter().flatten().count();
            if let Some(check) = self.check(position) {
                check.awaited = u8::try_from(awaited).unwrap_or(0);
                check.best = record_brokers[0].unwrap_or(u32::MAX);
            }
            if awaited == 0 {
                alone.push(position);
            }
            record_brokers.into_iter().flatten().for_each(|at| ask.entry(at).or_default().push(position));
        }
        alone.into_iter().for_each(|position| self.pass_decided(position, deliveries, cx));
        for (at, positions) in ask {
            positions.chunks(BATCH_IDS).for_each(|some| self.send_lookup(at, some, cx));
        }
    }

    fn send_lookup(&mut self, at: u32, positions: &[Position], cx: &mut Cx<'_>) {
        let copies = positions.iter().filter_map(|position| self.check(*position)?.copy.clone());
        let copies: Vec<StoredCopy> = copies.collect();
        let Some(dedupe) = &mut self.dedupe else { return };
        dedupe.last_lookup = dedupe.last_lookup.wrapping_add(1);
        let number = dedupe.last_lookup;
        dedupe.lookups.insert(number, (at, positions.to_vec()));
        let route = Route::Consumer(self.id, TopicTag::Dedupe(number));
        self.send_dedupe(at, self.spec.claim_idle, &copies, route, cx);
    }

    fn send_dedupe(&self, at: u32, keep: Duration, copies: &[StoredCopy], route: Route, cx: &mut Cx<'_>) {
        let Some(broker) = self.readers.get(at).and_then(|reader| reader.broker) else { return };
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let keys = copies.iter().map(|copy| key::once(topic, group, copy.message)).collect();
        let keep = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX).clamp(1, 1 << 50);
        let mut args = alloc::vec![Arg::Int(keep)];
        args.extend(copies.iter().map(|copy| Arg::Text(copy.origin_id.clone())));
        cx.effect(Effect::Command { broker, command: Script::Once.call(keys, args), route });
    }

    /// Handles a record broker's reply to a lookup, or `None` if the reply was lost.
    pub(super) fn on_lookup(
        &mut self,
        number: u32,
        reply: Option<&Reply>,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let Some((at, positions)) = self.dedupe.as_mut().and_then(|dedupe| dedupe.lookups.remove(&number)) else {
            return;
        };
        let mut answers = reply.and_then(|reply| reply.view().items()).into_iter().flatten();
        for position in positions {
            let answer = answers.next().and_then(|answer| answer.as_int());
            if answer == Some(NOT_RECORDED) {
                self.warn_not_recorded(at, cx);
            }
            let Some(check) = self.check(position) else { continue };
            check.awaited = check.awaited.saturating_sub(1);
            check.done |= answer == Some(-1);
            if let Some(ms) = answer.and_then(|ms| u64::try_from(ms).ok())
                && (check.best == at || check.elsewhere_ms.is_none())
            {
                check.elsewhere_ms = Some(ms);
                check.answered_at = cx.now.mono;
                if ms > 0 {
                    check.locked_until.get_or_insert(cx.now.mono + Duration::from_millis(ms) + LOOK_AGAIN);
                }
            }
            if check.awaited == 0 {
                self.pass_decided(position, deliveries, cx);
            }
        }
    }

    fn warn_not_recorded(&mut self, at: u32, cx: &mut Cx<'_>) {
        if !self.dedupe.as_mut().is_some_and(|dedupe| dedupe.degraded_warnings.admit(cx.now.mono)) {
            return;
        }
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let message = format!("no memory to record message ids: group {group} of {topic} may handle duplicates");
        let broker = self.readers.get(at).map(|reader| reader.session.endpoint().clone());
        let remedy = "raise maxmemory or shorten the deduplication window";
        cx.report(Diagnostic::warning("dedupe_degraded", message).with_broker(broker).with_remedy(remedy));
    }

    /// Passes on a stream's messages whose lookups have finished, in read order.
    fn pass_decided(&mut self, position: Position, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let (at, stream, _) = position;
        loop {
            let Some(dedupe) = &mut self.dedupe else { return };
            let mut waiting = dedupe.held_back.range_mut((at, stream, 0)..=(at, stream, u64::MAX));
            let Some((&first, check @ Check { awaited: 0, .. })) = waiting.next() else { return };
            let may_wait =
                self.spec.order != Order::None && self.stop.is_none() && !cx.mutant(Mutant::OwnLockPostpones);
            if let Some(time) = check.next_lookup().filter(|_| may_wait) {
                // The reply may be old, if the message has waited behind another.
                let time = time.max(cx.now.mono + Duration::from_millis(1));
                (check.awaited, check.elsewhere_ms) = (NOT_SENT, None);
                dedupe.waiting.push((time, first));
                return self.plan(time, Task::Flush, cx);
            }
            let Some(check) = dedupe.held_back.remove(&first) else { return };
            self.decide(check, deliveries, cx);
        }
    }

    fn decide(&mut self, check: Check, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Check { delivery, copy, done, elsewhere_ms, .. } = check;
        let id = delivery.delivery;
        let wait_ms = elsewhere_ms.unwrap_or(0);
        // The message may have expired during the lookup.
        let expired = !done && self.expired_meanwhile(&delivery, deliveries, cx);
        if self.stop.is_none() && !done && !expired && wait_ms == 0 {
            if let (Some(dedupe), Some(copy)) = (&mut self.dedupe, copy) {
                cx.stats.unchecked += u64::from(elsewhere_ms.is_none());
                dedupe.delivered.insert(id, copy);
            }
            let location = self.dispatch(delivery, deliveries.get(id).and_then(|held| held.queue), cx);
            if let Some(held) = deliveries.get_mut(id) {
                held.location = location;
            }
            return;
        }
        // The message may have been released during the lookup.
        let Some(mut held) = deliveries.remove(id) else { return };
        if self.stop.is_some() {
            return self.settle(id, &mut held, Verdict::Release { started: false }, false, cx);
        }
        cx.stats.duplicates += u64::from(done);
        if expired {
            self.report_expired(1, cx);
            held.outcome.skip(EXPIRED);
        } else if !cx.mutant(Mutant::DuplicateHasOutcome) {
            // The other copy has the outcome.
            held.outcome = Draft::default();
        }
        if done || expired || cx.mutant(Mutant::CopyInHandAcked) {
            return self.settle(id, &mut held, Verdict::Done, false, cx);
        }
        let wait_ms = wait_ms.min(self.longest_wait_ms(&delivery, &held, cx).unwrap_or(u64::MAX));
        self.postpone(id, held, Duration::from_millis(wait_ms), cx);
    }

    /// The sender of a task awaits its result, which a postponed duplicate delays if the first copy fails.
    fn longest_wait_ms(&self, delivery: &Delivery, held: &Held, cx: &Cx<'_>) -> Option<u64> {
        let now_ms = self.readers.get(held.reader).filter(|_| self.has_named_tasks)?.session.server_ms(cx.now.mono);
        let now_ms = u64::try_from(now_ms).ok()?;
        let age_ms =
            now_ms.saturating_sub(stored_ms(&delivery.batch, delivery.index as usize, delivery.writer(), now_ms));
        Some((age_ms / 2).max(1_000))
    }

    pub(super) fn expired_meanwhile(&self, delivery: &Delivery, deliveries: &Deliveries, cx: &Cx<'_>) -> bool {
        let reader = deliveries.get(delivery.delivery).and_then(|held| self.readers.get(held.reader));
        let expired = |server_ms| has_expired(&delivery.batch, delivery.index as usize, server_ms);
        reader.is_some_and(|reader| expired(reader.session.server_ms(cx.now.mono)))
            && self.tracks_for.is_none()
            && !cx.mutant(Mutant::ExpiredDelivered)
    }

    /// The readers of a message's two record brokers, first choice first. Only ready brokers are considered.
    fn record_brokers(&self, message: MessageId) -> [Option<u32>; 2] {
        let hash = fnv1a(&message.0).rotate_left(32);
        let mut best: [Option<(u64, Reverse<i64>, u32)>; 2] = [None, None];
        let mut staying = None;
        for (reader, at) in self.readers.indexed().filter(|(reader, _)| reader.session.is_ready()) {
            let share = fnv1a(&(fnv1a(reader.session.identity().store_id().as_bytes()) ^ hash).to_le_bytes());
            // A clone has its original's share. The older server has the current locks, and must win in every process.
            let weight = (share, Reverse(reader.session.started_ms()), at);
            if !reader.buckets.is_draining() {
                staying = staying.max(Some(weight));
            }
            if best[0].is_none_or(|first| weight > first) {
                best = [Some(weight), best[0]];
            } else if best[1].is_none_or(|second| weight > second) {
                best[1] = Some(weight);
            }
        }
        // A drain copies the records once, so later ones need a broker that stays.
        if staying.is_some() && !best.contains(&staying) {
            best[1] = staying;
        }
        best.map(|broker| broker.map(|(.., at)| at))
    }

    fn check(&mut self, position: Position) -> Option<&mut Check> {
        self.dedupe.as_mut()?.held_back.get_mut(&position)
    }
}

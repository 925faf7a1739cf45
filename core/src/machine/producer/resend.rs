//! Sends confirmed messages again if a failover may have lost them.
//!
//! A primary confirms a send before its replicas have it, and goes on confirming after one of them was promoted. So the
//! producer keeps the recent sends to each broker with replicas in a [`Journal`]. The successor reports the offset at which
//! it left the old history, and later sends are queued again with their ids and their places in submission order. If no
//! successor appears, the replicas' last acknowledgements take the place of that offset.
//!
//! For a broker without replicas the journal is a counter, and a rare `INFO` notices a first replica.
//!
//! What is sent again depends on what the producer sees:
//!
//! - The successor: the sends after the offset of its promotion, and at most `MARK_EVERY` of earlier ones.
//! - Only the demotion: the sends that some replica had not acknowledged, to other brokers, after `SEEN_WITHIN`.
//! - Only an unreachable primary: the same after `FAILOVER_WITHIN`, if another broker is ready. If any send has a key,
//!   this happens before the keys move.
//!
//! All journals of a client share `Limits::backlog_bytes`, and each send counts 256 bytes more than its size. A close
//! whose grace period ends during a failover reports its sends as possibly lost. A producer that never saw the promoted
//! server as a replica, and cannot reach it before it restarts, resends only if the old primary still had a replication
//! backlog at the handshake, and fails within 30 s of it. It also misses the sends that another replica has acknowledged.
//!
//! `cli/tests/cli/failover/` tests this with real servers, announcers and Sentinel. Its control run, with neither
//! resends nor replicated sends, does lose messages.

mod journal;
mod reports;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use self::journal::{Journal, Missing, weight};
use self::reports::Reports;
use super::{Pending, Producer, Sending};
use crate::command::Command;
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Lineage, Replica, Route, Timer, is_same_process};
use crate::id::{BrokerId, OpId, Table};
use crate::mutant::Mutant;
use crate::reply::Reply;
use crate::send::Policy;
use crate::session::Identity;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// The shortest time between two marks. A failover repeats the sends of at most this time needlessly.
const MARK_EVERY: Duration = Duration::from_millis(100);
/// The same for a broker without replicas.
const MARK_EVERY_WITHOUT_REPLICAS: Duration = Duration::from_secs(5);
/// The time between two checks of kept sends, when no new ones are confirmed. Replicas acknowledge once a second.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long after its promotion a successor is seen: its announcer, or this client, dials it at least once a second.
const SEEN_WITHIN: Duration = Duration::from_millis(2_500);
/// How long after the loss of a primary or a replica a failover becomes visible, by a successor or by the demotion.
const FAILOVER_WITHIN: Duration = Duration::from_secs(15);
/// The shortest time for which a resend waits for a broker. A successor may lack replicas until the demotion.
const RESEND_WAIT: Duration = Duration::from_secs(20);
/// How many stores of removed brokers are remembered.
const REMEMBERED: usize = 64;

/// The producer's state for failovers.
#[derive(Debug, Default)]
pub(super) struct Resends {
    primaries: Table<BrokerId, Primary>,
    /// The stores that had replicas when their brokers were removed. Discovery removes a broker during a slow restart.
    removed_with_replicas: VecDeque<Arc<str>>,
    /// The size of all journals, which `Limits::backlog_bytes` bounds.
    kept_bytes: u64,
    /// The resends without a result, and their size in bytes.
    open: (usize, u64),
    reports: Reports,
}

/// The server that last answered for a broker.
#[derive(Debug)]
struct Primary {
    identity: Identity,
    /// The replication id at the last handshake.
    first_history: Arc<str>,
    journal: Journal,
    /// The sends confirmed before the last `INFO` was requested, and before the last one that was answered.
    asked: u64,
    marked: u64,
    is_asking: bool,
    asked_at: Mono,
    away_since: Option<Mono>,
    is_demoted: bool,
    /// The application waits to learn whether this many sends have survived.
    verifying: u64,
    timer: Option<TimerSlot>,
}

impl Resends {
    /// The resends without a result, and their size. They do not count towards the limits of the backlog.
    pub(super) fn open(&self) -> (usize, u64) {
        self.open
    }

    /// The sends in all journals.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Sending> {
        self.primaries.iter().flat_map(|(_, primary)| primary.journal.kept())
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.reports.owns_timer(slot) || self.primaries.iter().any(|(_, primary)| primary.timer == Some(slot))
    }

    /// Whether an earlier server of a store had replicas. The store's new journal remembers that from now on.
    fn recall_replicas(&mut self, store: &Arc<str>) -> bool {
        let was_removed = self.removed_with_replicas.contains(store);
        self.removed_with_replicas.retain(|other| other != store);
        was_removed
            || self.primaries.iter().any(|(_, known)| known.identity.store_id() == store && known.journal.keeps())
    }

    /// Puts the sends to a store with two primaries in doubt, because one of the two will discard its writes.
    fn note_rivals(&mut self, store: &str) {
        let serves = |primary: &Primary| primary.away_since.is_none() && **primary.identity.store_id() == *store;
        if !store.is_empty() && self.primaries.iter().filter(|(_, primary)| serves(primary)).count() > 1 {
            let rivals = self.primaries.iter_mut().filter(|(_, primary)| serves(primary));
            rivals.for_each(|(_, primary)| primary.journal.on_rival_seen());
        }
    }

    /// Changes a journal, and keeps the total size up to date.
    fn change<T>(&mut self, broker: BrokerId, change: impl FnOnce(&mut Journal) -> T) -> Option<T> {
        let journal = &mut self.primaries.get_mut(broker)?.journal;
        self.kept_bytes -= journal.kept_bytes();
        let result = change(journal);
        self.kept_bytes += journal.kept_bytes();
        Some(result)
    }

    #[cold]
    fn keep(&mut self, broker: BrokerId, sending: Sending, cx: &Cx<'_>) {
        let limit = cx.config.limits.backlog_bytes;
        // Room is made in the largest journal, so that a broker whose replica lags cannot displace the others.
        if self.kept_bytes + weight(&sending) > limit {
            let target = (limit - limit / 16).saturating_sub(weight(&sending));
            let largest = self.primaries.iter().max_by_key(|(_, primary)| primary.journal.kept_bytes());
            let largest = largest.map_or(broker, |(largest, _)| largest);
            self.shrink(largest, target);
        }
        self.change(broker, |journal| journal.keep(sending, cx.now.mono));
        self.shrink(broker, limit);
    }

    /// Drops a journal's oldest sends until all journals together have at most `bytes`, or that one is empty.
    fn shrink(&mut self, broker: BrokerId, bytes: u64) {
        let excess = self.kept_bytes.saturating_sub(bytes);
        self.change(broker, |journal| {
            let target = journal.kept_bytes().saturating_sub(excess);
            while journal.kept_bytes() > target {
                journal.drop_oldest();
            }
        });
    }
}

impl Primary {
    fn wake(&mut self, broker: BrokerId, at: Mono, cx: &mut Cx<'_>) {
        let timer = *self.timer.get_or_insert_with(|| cx.timers.register(Timer::Journal(broker)));
        // The engine's next deadline must be in the future.
        cx.timers.arm_no_later(timer, at.max(cx.now.mono + Duration::from_micros(1)));
    }

    /// Arms the timer for the next `INFO`, if one is needed.
    #[cold]
    fn schedule(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let pause = match (self.journal.confirmed() > self.marked, self.journal.keeps()) {
            _ if self.is_asking || self.away_since.is_some() || self.journal.history().is_empty() => return,
            _ if self.verifying > self.marked => Duration::ZERO,
            (true, true) => MARK_EVERY,
            (true, false) => MARK_EVERY_WITHOUT_REPLICAS,
            (false, _) if self.journal.kept_bytes() > 0 => CHECK_EVERY,
            (false, _) => return,
        };
        self.wake(broker, self.asked_at + pause, cx);
    }

    fn is_at_risk(&self) -> bool {
        self.journal.is_at_risk(self.journal.confirmed())
    }

    /// Whether a replica has disconnected so recently that its promotion may not be visible yet.
    fn may_be_replaced(&self, now: Mono) -> bool {
        self.journal.replica_missing_since().is_some_and(|since| now.since(since) < FAILOVER_WITHIN)
    }

    /// Until when the sends of an unreachable primary wait for its return or its successor.
    fn waits_until(&self, away_since: Mono, cx: &Cx<'_>) -> Mono {
        let is_urgent = self.is_demoted || self.journal.is_at_risk(self.verifying);
        let wait = if is_urgent { SEEN_WITHIN } else { FAILOVER_WITHIN };
        // Keyed messages must be queued again before their keys move, or later messages would overtake them.
        let rehome_after = cx.config.timing.rehome_after;
        away_since + if self.journal.has_keyed() { wait.min(rehome_after - rehome_after / 8) } else { wait }
    }
}

impl Producer {
    /// Counts a send that `broker` has confirmed, and returns whether its journal keeps sends.
    #[inline]
    pub(super) fn count_stored(&mut self, broker: BrokerId, cx: &mut Cx<'_>) -> bool {
        let Some(primary) = self.resends.primaries.get_mut(broker) else { return false };
        primary.journal.count();
        if primary.journal.confirmed() == primary.asked + 1 {
            primary.schedule(broker, cx);
        }
        primary.journal.keeps()
    }

    /// Removes a send that was repeated, or that the journal of `keeper` keeps. Returns whether the application still waits
    /// for its result.
    #[cold]
    pub(super) fn finish_in_doubt(
        &mut self,
        op: OpId,
        is_stored: bool,
        keeper: Option<BrokerId>,
        cx: &mut Cx<'_>,
    ) -> bool {
        let Some(Pending::Send(sending)) = self.ops.remove(op) else { return true };
        let is_resend = sending.resent_from.is_some();
        if is_resend {
            self.on_resent(&sending, is_stored, cx);
        }
        if let Some(first) = sending.ambiguous.as_ref().filter(|_| is_stored) {
            self.resends.reports.on_repeated(first, cx);
        }
        if let Some(broker) = keeper {
            self.resends.keep(broker, sending, cx);
        }
        !is_resend
    }

    /// Records the result of a resend. The application has had its result, so a failure can only be reported.
    fn on_resent(&mut self, sending: &Sending, is_stored: bool, cx: &mut Cx<'_>) {
        self.resends.open = (self.resends.open.0 - 1, self.resends.open.1 - sending.bytes);
        match sending.resent_from.as_ref().filter(|_| !is_stored) {
            Some(first) if cx.now.mono < sending.expires => self.resends.reports.on_lost(1, first, cx),
            Some(first) => self.resends.reports.on_expired(first, cx),
            None => {}
        }
    }

    /// Starts or resumes the journal of a ready broker, and sends again what its server lacks of earlier servers' sends.
    pub(crate) fn on_primary(&mut self, broker: BrokerId, identity: &Identity, lineage: &Lineage, cx: &mut Cx<'_>) {
        self.follow_successor(identity.store_id(), lineage, Some(broker), cx);
        let mut was_replaced = false;
        if let Some(known) = self.resends.primaries.get_mut(broker) {
            let (before, history) = (&known.identity, known.journal.history());
            let is_same_server = is_same_process(before.run_id(), identity.run_id())
                || (identity.run_id().is_empty() && before.store_id() == identity.store_id());
            let is_promoted =
                lineage.promoted_from().is_some() && ![history, &known.first_history].contains(&lineage.id());
            if is_same_server && !is_promoted && !known.is_demoted {
                (known.identity, known.first_history, known.away_since) =
                    (identity.clone(), lineage.id().clone(), None);
                known.schedule(broker, cx);
                return self.resends.note_rivals(identity.store_id());
            }
            was_replaced = known.is_demoted && !is_promoted && before.store_id() == identity.store_id();
            known.is_demoted |= is_promoted;
            let fork = lineage.fork_from(history);
            self.resend(broker, fork, cx);
        }
        self.remove_primary(broker, cx);
        let had_replicas = self.resends.recall_replicas(identity.store_id());
        let mut primary = Primary {
            identity: identity.clone(),
            first_history: lineage.id().clone(),
            journal: Journal::new(lineage, had_replicas, cx.now.mono),
            asked: 0,
            marked: 0,
            is_asking: false,
            asked_at: cx.now.mono,
            away_since: None,
            is_demoted: false,
            verifying: 0,
            timer: None,
        };
        if was_replaced {
            // Its successor is down or has restarted, and may still be the one that Sentinel keeps.
            primary.journal.on_rival_seen();
        }
        self.resends.primaries.insert(broker, primary);
        self.resends.note_rivals(identity.store_id());
    }

    /// Sends again what a promoted server lacks of the sends to the unreachable or demoted primaries of its store.
    pub(crate) fn follow_successor(&mut self, store: &str, new: &Lineage, except: Option<BrokerId>, cx: &mut Cx<'_>) {
        let is_replaced = |old: &Primary| {
            // A server that was not promoted may be a clone.
            let has_failed = old.away_since.is_some() && (new.promoted_from().is_some() || new.id().is_empty());
            **old.identity.store_id() == *store && (old.is_demoted || has_failed)
        };
        let replaced =
            self.resends.primaries.iter().filter(|(broker, old)| Some(*broker) != except && is_replaced(old));
        for broker in replaced.map(|(broker, _)| broker).collect::<Vec<_>>() {
            let Some(old) = self.resends.primaries.get_mut(broker) else { continue };
            old.is_demoted |= new.promoted_from().is_some();
            let fork = new.fork_from(old.journal.history());
            self.resend(broker, fork, cx);
        }
    }

    /// Handles a broker that has turned out to be a replica or a replaced primary.
    pub(crate) fn on_replica(&mut self, broker: BrokerId, replica: &Replica, cx: &mut Cx<'_>) {
        if let Some(old) = self.resends.primaries.get_mut(broker).filter(|old| !old.is_demoted) {
            old.is_demoted = true;
            old.wake(broker, cx.now.mono, cx);
        }
        let is_followed = |(other, primary): &(BrokerId, &Primary)| {
            let identity = &primary.identity;
            *other != broker
                && primary.away_since.is_none()
                && replica.follows(identity.endpoint(), identity.store_id())
        };
        let followed = self.resends.primaries.iter().find(is_followed).map(|(primary, _)| primary);
        if let Some(primary) = followed {
            self.resends.change(primary, |journal| journal.on_replica_seen(cx.now.mono));
        }
    }

    /// Handles the loss of a broker's command connection.
    pub(crate) fn on_disconnected(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(primary) = self.resends.primaries.get_mut(broker).filter(|it| it.away_since.is_none()) else { return };
        (primary.away_since, primary.is_asking, primary.asked) = (Some(cx.now.mono), false, primary.marked);
        if primary.is_at_risk() {
            primary.wake(broker, primary.waits_until(cx.now.mono, cx), cx);
        }
    }

    /// Requests a mark, or ends the wait for a successor. `has_others` is whether any broker accepts sends.
    pub(crate) fn on_journal_timer(&mut self, broker: BrokerId, has_others: bool, cx: &mut Cx<'_>) {
        let Some(primary) = self.resends.primaries.get_mut(broker) else { return };
        let now = cx.now.mono;
        match primary.away_since.map(|since| primary.waits_until(since, cx)) {
            None if primary.is_asking || primary.journal.history().is_empty() => {}
            None => {
                (primary.is_asking, primary.asked, primary.asked_at) = (true, primary.journal.confirmed(), now);
                let command = Command::Raw(["INFO".into(), "replication".into()].into());
                cx.effect(Effect::Command { broker, command, route: Route::Journal });
            }
            Some(_) if !primary.is_demoted && !primary.is_at_risk() => {}
            Some(until) if now < until => primary.wake(broker, until, cx),
            Some(_) if has_others || primary.is_demoted || primary.journal.is_at_risk(primary.verifying) => {
                self.resend(broker, None, cx);
            }
            Some(_) => primary.wake(broker, now + CHECK_EVERY, cx),
        }
    }

    /// Handles the reply to `INFO replication`.
    pub(crate) fn on_mark(&mut self, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(primary) = self.resends.primaries.get_mut(broker).filter(|it| it.is_asking) else { return };
        (primary.is_asking, primary.marked) = (false, primary.asked);
        let info = reply.view().as_str().filter(|_| reply.error().is_none());
        if let Some(lineage) = info.map(Lineage::parse).filter(|lineage| !lineage.id().is_empty()) {
            let is_promoted = lineage.id() != primary.journal.history() && lineage.promoted_from().is_some();
            if lineage.is_replica() || is_promoted {
                // The server has changed its role without closing the connection. A handshake sorts that out.
                return cx.effect(Effect::Restarted(broker));
            }
            let confirmed = primary.marked;
            self.resends.change(broker, |journal| journal.mark(&lineage, confirmed, cx.now.mono));
        }
        self.resends.primaries.get_mut(broker).into_iter().for_each(|primary| primary.schedule(broker, cx));
    }

    /// Whether a departed broker must stay known, because its successor may lack some of its sends.
    pub(crate) fn awaits_successor(&self, broker: BrokerId) -> bool {
        self.resends.primaries.get(broker).is_some_and(|primary| primary.away_since.is_some() && primary.is_at_risk())
    }

    pub(super) fn forget_primary(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.resend(broker, None, cx);
        self.remove_primary(broker, cx);
    }

    pub(crate) fn report_sends(&mut self, cx: &mut Cx<'_>) {
        self.resends.reports.flush(cx);
    }

    /// Reports the sends that a failover may still lose as possibly lost, at the end of the shutdown.
    pub(super) fn abandon_journals(&mut self, cx: &mut Cx<'_>) {
        let is_in_doubt = |primary: &Primary| primary.away_since.is_some() || primary.may_be_replaced(cx.now.mono);
        let in_doubt = self.resends.primaries.iter().filter(|(_, primary)| is_in_doubt(primary));
        for broker in in_doubt.map(|(broker, _)| broker).collect::<Vec<_>>() {
            self.resend(broker, None, cx);
        }
        self.report_sends(cx);
    }

    /// Queues the sends that the successor of `broker` may lack. `fork` is the last offset that it has, if that is known.
    fn resend(&mut self, broker: BrokerId, fork: Option<u64>, cx: &mut Cx<'_>) {
        let Some(old) = self.resends.primaries.get(broker) else { return };
        // Without a sign of a failover, only recent sends to a server with replicas are in doubt.
        let is_certain = old.is_demoted || fork.is_some();
        if !(is_certain || old.is_at_risk()) || cx.mutant(Mutant::ResendDropped) {
            return;
        }
        let at = old.identity.endpoint().clone();
        let Missing { kept, not_kept } =
            self.resends.change(broker, |journal| journal.take_missing(fork)).unwrap_or_default();
        self.resends.reports.on_lost(not_kept, &at, cx);
        for sending in kept {
            self.queue_again(sending, &at, cx);
        }
    }

    fn queue_again(&mut self, mut sending: Sending, from: &Endpoint, cx: &mut Cx<'_>) {
        if sending.policy == Policy::AtMostOnce {
            return self.resends.reports.on_lost(1, from, cx);
        }
        sending.deadline = sending.expires.min(cx.now.mono + cx.config.timing.send_init.max(RESEND_WAIT));
        (sending.broker, sending.refused, sending.queued) = (None, None, false);
        (sending.ambiguous, sending.resent_from) = (Some(Box::new(from.clone())), Some(Box::new(from.clone())));
        self.resends.open = (self.resends.open.0 + 1, self.resends.open.1 + sending.bytes);
        let op = self.ops.insert(Pending::Send(sending));
        self.requeue(op, cx);
    }

    pub(crate) fn remove_primary(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(primary) = self.resends.primaries.remove(broker) else { return };
        self.resends.kept_bytes -= primary.journal.kept_bytes();
        if primary.journal.keeps() {
            self.resends.removed_with_replicas.truncate(REMEMBERED - 1);
            self.resends.removed_with_replicas.push_front(primary.identity.store_id().clone());
        }
        if let Some(timer) = primary.timer {
            cx.timers.remove(timer);
        }
    }
}

impl Producer {
    /// Starts checking that no failover has overtaken the sends that are confirmed so far.
    pub(crate) fn verify_sends(&mut self, cx: &mut Cx<'_>) {
        for (broker, primary) in self.resends.primaries.iter_mut().filter(|(_, primary)| primary.is_at_risk()) {
            primary.verifying = primary.journal.confirmed();
            if primary.away_since.is_some() {
                primary.wake(broker, cx.now.mono, cx);
            }
            primary.schedule(broker, cx);
        }
    }

    /// Whether that check, or a resend, is under way. Sends count as safe if every replica was connected after them.
    pub(crate) fn is_verifying(&self, now: Mono) -> bool {
        let is_in_doubt = |primary: &Primary| {
            let journal = &primary.journal;
            let is_unmarked = primary.marked < primary.verifying && !journal.history().is_empty();
            // A demotion proves that there was a replica, even if `INFO` has never listed it.
            (primary.is_demoted && journal.lacks(journal.confirmed()))
                || (journal.is_at_risk(primary.verifying)
                    && (primary.away_since.is_some() || is_unmarked || primary.may_be_replaced(now)))
        };
        self.resends.open.0 > 0 || self.resends.primaries.iter().any(|(_, primary)| is_in_doubt(primary))
    }

    /// The numbers of repeated and of possibly lost sends since the start.
    #[cfg(feature = "std")]
    pub(crate) fn doubtful_sends(&self) -> (u64, u64) {
        self.resends.reports.totals()
    }
}

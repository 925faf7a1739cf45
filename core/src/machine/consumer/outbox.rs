//! Settlements on their way to a broker: acknowledgements, retries, dead letters and releases.
//!
//! Each reader has one batch of each kind outstanding, and verdicts that arrive meanwhile form the next batch. If a
//! reply is lost, the batch is queued again, so each of these commands must be safe to run twice.

mod ack;
mod copy_queue;
mod dead_letter;
mod put_back;
mod release;
mod renew;
mod retry;

use alloc::vec::Vec;
use core::time::Duration;

use self::ack::Acks;
use self::copy_queue::{CopyQueue, Queued};
use self::dead_letter::DeadLetter;
use self::put_back::PutBacks;
use self::release::Releases;
use self::retry::Retry;
use super::outcomes::Unconfirmed;
use super::stop::Membership;
use super::{Charge, Consumer, Held};
use crate::effect::Cx;
use crate::id::DeliveryId;
use crate::mutant::Mutant;
use crate::op::{Settled, Verdict};
use crate::output::Event;
use crate::reply::{Reply, StreamId};
use crate::session::Ignored;
use crate::time::Mono;

/// This many retries may wait in place on one broker before they reduce its credit. The client keeps only their ids.
const RETRIES_IN_PLACE: usize = 1_000;

/// One reader's settlements that the broker has not confirmed.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    acks: Acks,
    retries: CopyQueue<Retry>,
    /// The last batch of retries exceeded the broker's overdraft.
    overdrawn: bool,
    dead_letters: CopyQueue<DeadLetter>,
    releases: Releases,
    pub(super) put_backs: PutBacks,
    /// Renewal scripts that await a reply.
    renewals: usize,
    /// Deliveries whose verdicts were dropped with a lost partition, and which await [`Settled::Fenced`].
    fenced: Vec<DeliveryId>,
    ignored: Ignored,
    pub(super) outcomes: Unconfirmed,
}

impl Outbox {
    pub(super) fn resize(&mut self, streams: usize) {
        self.acks.resize(streams);
        self.releases.resize(streams);
    }

    /// Queues an acknowledgement that the application does not wait for.
    pub(super) fn ack(&mut self, stream: u16, id: StreamId) {
        self.acks.push(stream, id);
    }

    /// Queues the release of an entry that was fetched but never reached the application.
    pub(super) fn release_undelivered(&mut self, stream: u16, id: StreamId, deliveries: u32, due: Option<Mono>) {
        self.releases.push(stream, id, deliveries.saturating_sub(1), due);
    }

    /// Whether the broker has confirmed every settlement.
    pub(super) fn is_empty(&self) -> bool {
        let returns_nothing = self.releases.is_empty() && self.put_backs.is_empty();
        self.acks.is_empty() && self.retries.is_empty() && self.dead_letters.is_empty() && returns_nothing
    }

    /// The number of acknowledgements, retries and dead letters that the broker has not confirmed.
    pub(super) fn unconfirmed(&self) -> usize {
        self.acks.len() + self.retries.len() + self.dead_letters.len()
    }

    /// The entries of a stream whose settlements the broker has not confirmed.
    pub(super) fn unsettled(&self, stream: u16) -> Vec<StreamId> {
        self.unfinished(stream).chain(self.acks.ids(stream)).collect()
    }

    /// The [unsettled](Self::unsettled) entries of a stream that were not handled successfully.
    pub(super) fn unfinished(&self, stream: u16) -> impl Iterator<Item = StreamId> {
        let returned = self.releases.ids(stream).chain(self.put_backs.ids(stream));
        self.retries.ids(stream).chain(self.dead_letters.ids(stream)).chain(returned)
    }

    /// The number of retries and dead letters that count against the reader's credit because the broker refuses them.
    pub(super) fn stalled(&self) -> usize {
        let exempt = if self.overdrawn { RETRIES_IN_PLACE } else { 0 };
        self.retries.stalled().saturating_sub(exempt) + self.dead_letters.stalled()
    }

    pub(super) fn resume_retries(&mut self) {
        self.retries.resume();
    }

    pub(super) fn resume_dead_letters(&mut self) {
        self.dead_letters.resume();
    }

    /// Records that a renewal was answered, or that its reply was lost.
    pub(super) fn on_renewal_ended(&mut self) {
        self.renewals = self.renewals.saturating_sub(1);
    }

    /// Gives up on all outstanding replies. The settlements wait for the store to return.
    pub(super) fn on_detach(&mut self) {
        self.renewals = 0;
        self.requeue_sent();
    }

    /// Moves the settlements of `other` to this reader, first requeueing any that were sent but not confirmed.
    pub(super) fn absorb(&mut self, other: &mut Self) {
        other.requeue_sent();
        self.acks.append(&mut other.acks);
        self.retries.append(&mut other.retries);
        self.dead_letters.append(&mut other.dead_letters);
        self.releases.append(&mut other.releases);
        self.put_backs.append(&mut other.put_backs);
        self.outcomes.append(&mut other.outcomes);
    }

    /// Drops the queued settlements of a lost partition, and makes sure that those already sent are not sent again.
    pub(super) fn void_partition(&mut self, partition: u32) {
        self.acks.void_partition(partition, &mut self.fenced);
        self.retries.void_partition(partition, &mut self.fenced);
        self.dead_letters.void_partition(partition, &mut self.fenced);
        self.releases.void_partition(partition);
        self.put_backs.void_partition(partition);
    }

    /// Compares the counters with the queues.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn audit(&self, sub: crate::id::SubId) -> Result<(), alloc::string::String> {
        self.acks.audit(sub)?;
        self.releases.audit(sub)
    }

    /// Drops the outcomes of settlements that were refused or fenced, or whose partition was lost.
    pub(super) fn prune_outcomes(&mut self) {
        let mut outcomes = core::mem::take(&mut self.outcomes);
        outcomes.prune(|stream| self.unsettled(stream));
        self.outcomes = outcomes;
    }

    fn requeue_sent(&mut self) {
        self.acks.requeue_sent(&mut self.fenced);
        self.retries.requeue_sent(&mut self.fenced);
        self.dead_letters.requeue_sent(&mut self.fenced);
        self.releases.requeue_sent();
        self.put_backs.requeue_sent();
    }
}

impl Consumer {
    /// Schedules a retry for a duplicate whose other copy is in flight. It uses no attempt.
    pub(super) fn postpone(&mut self, id: DeliveryId, held: Held, after: Duration, cx: &mut Cx<'_>) {
        let verdict = Verdict::Retry { reason: "".into(), after: Some(after) };
        self.settle(id, &mut Held { charge: Charge::Snoozed, ..held }, verdict, false, cx);
    }

    /// Frees a message's credit and queues its settlement. If `confirm` is set, [`Event::Settled`] follows.
    pub(super) fn settle(&mut self, id: DeliveryId, held: &mut Held, verdict: Verdict, confirm: bool, cx: &mut Cx<'_>) {
        self.credit.on_settled_saturating(1 + u32::from(cx.mutant(Mutant::CreditFreedTwice)));
        self.prefetch.on_settled(held.bytes, cx.now.mono);
        if held.suspect {
            self.suspects = self.suspects.saturating_sub(1);
        }
        // Tenant queues do not keep a delay.
        let due =
            self.queues.take_due(id).filter(|_| self.tenancy.is_none() && !cx.mutant(Mutant::HandoverForgetsDelay));
        let confirm = confirm.then_some(id);
        let Some(reader) = self.readers.get_mut(held.reader) else { return };
        reader.held = reader.held.saturating_sub(1);
        if cx.mutant(Mutant::OutageKeepsCredit) && !reader.session.is_ready() {
            self.credit.leak(self.spec.in_flight);
        }
        reader.wake_lease();
        if held.fenced {
            cx.stats.fenced += 1;
            reader.outbox.ignored.add((confirm.is_none() && !matches!(verdict, Verdict::Release { .. })).into());
            if let Some(delivery) = confirm {
                let result = if cx.mutant(Mutant::FencedIsTold) { Settled::Ok } else { Settled::Fenced };
                cx.event(Event::Settled { delivery, result });
            }
            return if held.suspect {
                self.resume_suspects(cx)
            };
        }
        let (stream, entry) = (held.stream, held.entry);
        let is_last = held.is_exhausted_by(&verdict, &self.spec);
        let verdict = match verdict {
            Verdict::Reject { .. } if cx.mutant(Mutant::DeadLetterSkipped) => Verdict::Done,
            Verdict::Retry { .. } if is_last && cx.mutant(Mutant::DeadLetterSkipped) => Verdict::Done,
            Verdict::Release { .. } if cx.mutant(Mutant::ReleaseAcks) => Verdict::Done,
            Verdict::Retry { .. } if cx.mutant(Mutant::RetryAsRelease) => Verdict::Release { started: false },
            verdict => verdict,
        };
        let outbox = &mut reader.outbox;
        outbox.outcomes.insert(stream, entry, held.outcome.conclude(held.attempt, &verdict, is_last));
        match verdict {
            Verdict::Done | Verdict::Answer(_) => match confirm {
                Some(delivery) => outbox.acks.push_awaited(stream, entry, delivery),
                None => outbox.acks.push(stream, entry),
            },
            Verdict::Retry { reason, after } if !is_last => {
                let retry = Retry::new(held, after.unwrap_or(self.spec.retry_base), reason, cx);
                outbox.retries.push(Queued::new(held, confirm, retry));
            }
            Verdict::Retry { reason, .. } | Verdict::Reject { reason } => {
                outbox.dead_letters.push(Queued::new(held, confirm, DeadLetter::new(held, reason)));
            }
            Verdict::Release { started } => {
                outbox.releases.push(stream, entry, held.counted_deliveries(started), due);
                if let Some(delivery) = confirm {
                    cx.event(Event::Settled { delivery, result: Settled::Ok });
                }
            }
        }
        if reader.broker.is_none() {
            self.abandon_confirmations(held.reader, cx);
        }
        if held.suspect {
            self.resume_suspects(cx);
        }
    }

    /// Sends the next batch of each kind of settlement, where the previous one has been answered.
    pub(super) fn flush_outbox(&mut self, at: u32, cx: &mut Cx<'_>) {
        self.report_fenced(at, cx);
        let Some(reader) = self.readers.get(at) else { return };
        if !reader.session.is_ready()
            || reader.membership != Membership::Member
            || (self.is_exclusive() && reader.leases.is_none())
        {
            return;
        }
        if !reader.outbox.acks.awaits_reply() {
            self.send_acks(at, cx);
        }
        self.send_retries(at, cx);
        self.send_dead_letters(at, cx);
        self.send_releases(at, cx);
    }

    /// Reports [`Settled::Lost`] for every settlement that the application waits for. The settlements stay queued.
    pub(super) fn abandon_confirmations(&mut self, at: u32, cx: &mut Cx<'_>) {
        self.report_fenced(at, cx);
        let Some(reader) = self.readers.get_mut(at) else { return };
        let mut awaited = reader.outbox.acks.take_confirmations();
        awaited.extend(reader.outbox.retries.take_confirmations());
        awaited.extend(reader.outbox.dead_letters.take_confirmations());
        for delivery in awaited {
            let result = Settled::Lost("the subscription ended, or the broker left the fleet or lost its data".into());
            cx.event(Event::Settled { delivery, result });
        }
    }

    /// Passes the result of a retry or dead letter to the application if it waits for it, or else counts a fenced one.
    fn conclude(&mut self, at: u32, confirm: Option<DeliveryId>, result: Settled, cx: &mut Cx<'_>) {
        match (confirm, self.readers.get_mut(at)) {
            (Some(delivery), _) => cx.event(Event::Settled { delivery, result }),
            (None, Some(reader)) => reader.outbox.ignored.add((result == Settled::Fenced).into()),
            (None, None) => {}
        }
    }

    fn confirm_outcome(&mut self, at: u32, stream: u16, entry: StreamId) {
        self.outcomes.confirm(self.readers.get_mut(at).and_then(|reader| reader.outbox.outcomes.remove(stream, entry)));
    }

    fn report_fenced(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.outbox.ignored.report(self.spec.topic.name(), reader.session.endpoint(), cx);
        for delivery in reader.outbox.fenced.drain(..) {
            cx.event(Event::Settled { delivery, result: Settled::Fenced });
        }
    }

    /// Passes the reply to a batch of retries or dead letters on to the lease, which may be waiting to release the
    /// partition. Returns whether the broker refused the batch because another member owns the partition.
    fn check_fenced(&mut self, at: u32, stream: Option<u16>, reply: &Reply, cx: &Cx<'_>) -> bool {
        let fenced = has_status(reply, "fenced");
        if let Some(reader) = self.readers.get_mut(at) {
            reader.wake_lease();
            if let Some(stream) = stream.filter(|_| fenced) {
                reader.on_fenced(stream, cx.now.mono);
            }
        }
        fenced
    }
}

/// Whether a script refused the whole batch with this status, such as `oom`.
fn has_status(reply: &Reply, status: &str) -> bool {
    reply.view().items().and_then(|mut items| items.next()).and_then(|first| first.as_str()) == Some(status)
}

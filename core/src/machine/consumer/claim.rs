//! Claims pending entries: those of dead consumers, released ones, and this consumer's own after a lost reply.
//!
//! The [claim scan](super::scan) queues a [`Job`] for each consumer to claim from. A reader runs one job at a time,
//! page by page, within the free credit. The script decides by the server's idle times and delivery counts, and
//! dead-letters entries that have reached the delivery limit before any handler sees them.

mod rounds;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

pub(super) use self::rounds::Round;
use super::deliver::Via;
use super::exclusive::Ownership;
use super::reader::Reader;
use super::streams::partition_of;
use super::suspects::Holder;
use super::{Consumer, Deliveries, JobName, Task};
use crate::command::{Arg, Command};
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::mutant::Mutant;
use crate::op::{Order, Retry, Verdict};
use crate::output::{Event, Warning};
use crate::reply::{EntriesBuilder, ErrorClass, Reply, StreamId, View};
use crate::script::Script;
use crate::session::Counted;
use crate::time::Mono;

/// An entry that was delivered this often without being settled is a *suspect*: a suspected poison message, which may
/// have crashed its consumers.
///
/// An engine has [one suspect](super::suspects) in flight at a time. If it crashed with two, both would be charged
/// with the crash, and the harmless one would be dead-lettered too. Other suspects stay pending, and are claimed when
/// their turn comes.
pub(super) const SUSPECT_FROM: u32 = 2;
/// The most suspects in flight.
const SUSPECTS: u32 = 1;
/// The most entries in one claim script.
const PAGE: u32 = 100;

/// A claim of one consumer's pending entries in one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Job {
    stream: u16,
    from: Arc<str>,
    min_idle_ms: u64,
    cursor: Arc<str>,
    /// The credit reserved for the outstanding page.
    reserved: u32,
    /// The most suspects that the outstanding page may return.
    suspects: u32,
    /// The cursor is at an entry that has to wait, and ordering forbids skipping it.
    halted: bool,
    /// The job halted because the broker refused to dead-letter the entry, and not because it is a suspect.
    refused: bool,
    /// The partition was lost while a page was outstanding, so the reply is ignored.
    void: bool,
    /// The job has had its page of this [round](rounds).
    is_resting: bool,
}

/// The consumer name that makes the script claim from all consumers.
const ANY_CONSUMER: &str = "";
/// The consumer name that makes the script claim the entries that have no owner.
const NO_CONSUMER: &str = "@none";
/// The consumer name that makes the script claim from all consumers except `@waiting`.
const NOT_WAITING: &str = "@others";

impl Job {
    /// Claims the entries of consumer `from` that have been idle for at least `min_idle_ms`.
    pub(super) fn new(stream: u16, from: Arc<str>, min_idle_ms: u64) -> Self {
        Self {
            stream,
            from,
            min_idle_ms,
            cursor: "-".into(),
            reserved: 0,
            suspects: 0,
            halted: false,
            refused: false,
            void: false,
            is_resting: false,
        }
    }

    /// Claims all pending entries of a stream, regardless of idle time, after this member has acquired its partition.
    pub(super) fn takeover(stream: u16) -> Self {
        Self::new(stream, ANY_CONSUMER.into(), 0)
    }

    /// Claims the entries that `XNACK` has left without an owner.
    pub(super) fn unowned(stream: u16) -> Self {
        Self::new(stream, NO_CONSUMER.into(), 0)
    }

    fn is_from(&self, name: &str) -> bool {
        &*self.from == name
    }

    /// Whether the job may return entries that are pending under `name`.
    fn concerns(&self, name: &str) -> bool {
        self.is_from(name) || self.is_from(ANY_CONSUMER)
    }
}

/// One reader's queued and running claims.
#[derive(Debug, Default)]
pub(super) struct Claims {
    queued: VecDeque<Job>,
    /// The job whose claim script awaits a reply.
    running: Option<Job>,
    /// Entries may be orphaned: pending under this consumer's name without being in flight, usually because a reply was
    /// lost. No new entries are read until they have been claimed back.
    orphans: bool,
    /// More entries were orphaned during recovery, possibly before the claim cursor, so another pass is needed.
    more_orphans: bool,
    /// A claim of this consumer's own entries may have skipped suspects.
    skipped_own_suspects: bool,
    /// A claim of another consumer's entries may have skipped suspects.
    skipped_other_suspects: bool,
    /// The reply to a claim that could return a suspect was lost. Until this time, no other suspect is claimed.
    orphaned_suspect_until: Option<Mono>,
}

impl Claims {
    /// Queues a job, unless one for the same stream and consumer is queued. A running job does not count, because it
    /// misses entries that became claimable after its script ran.
    pub(super) fn enqueue(&mut self, job: Job) {
        if !self.queued.iter().any(|other| other.stream == job.stream && other.from == job.from) {
            self.queued.push_back(job);
        }
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.has_queued() && !self.is_running()
    }

    /// The credit reserved for the running job.
    pub(super) fn reserved(&self) -> u32 {
        self.running.as_ref().map_or(0, |job| job.reserved)
    }

    /// Whether a job for `stream` is queued or running.
    pub(super) fn covers_stream(&self, stream: u16) -> bool {
        self.queued.iter().chain(&self.running).any(|job| job.stream == stream)
    }

    /// Whether a job for the entries of consumer `name` is queued or running.
    fn covers_consumer(&self, name: &str) -> bool {
        self.queued.iter().chain(&self.running).any(|job| job.is_from(name))
    }

    pub(super) fn cancel_queued(&mut self) {
        self.queued.clear();
    }

    /// Cancels the queued jobs of a partition. If its lease is `lost`, the reply to its running job is ignored too.
    pub(super) fn cancel_partition(&mut self, partition: u32, lost: bool) {
        self.queued.retain(|job| partition_of(job.stream) != partition);
        if let Some(job) = self.running.as_mut().filter(|job| partition_of(job.stream) == partition) {
            job.void |= lost;
        }
    }

    /// Lets all halted jobs try again.
    pub(super) fn resume_all(&mut self) {
        self.resume(|_| true);
    }

    fn resume(&mut self, which: impl Fn(&Job) -> bool) {
        self.queued.iter_mut().filter(|job| which(job)).for_each(|job| job.halted = false);
    }

    /// Suspends reading until this consumer's orphaned entries have been claimed back.
    pub(super) fn start_recovery(&mut self) {
        self.orphans = true;
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.orphans
    }

    /// Takes over the recovery of another reader of the same store.
    pub(super) fn absorb(&mut self, other: &Self) {
        self.orphans |= other.orphans;
    }

    /// Whether suspects may have been left pending under this consumer's name on purpose.
    pub(super) fn has_skipped_own_suspects(&self) -> bool {
        self.skipped_own_suspects
    }

    /// Whether a claim waits for its turn to return a suspect.
    pub(super) fn has_skipped_suspects(&self) -> bool {
        self.skipped_own_suspects || self.skipped_other_suspects || self.queued.iter().any(|job| job.halted)
    }

    /// Whether the running claim may return a suspect, or a lost reply may have orphaned one.
    pub(super) fn may_bring_suspect(&self, now: Mono) -> bool {
        self.running.as_ref().is_some_and(|job| job.suspects > 0)
            || self.orphaned_suspect_until.is_some_and(|until| now < until)
    }
}

impl Consumer {
    /// While entries may be orphaned, kills the lost read connection so that it takes no more, and queues claims for
    /// them. Each flush calls this, so a recovery that fails is repeated.
    pub(super) fn recover(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.claims.is_recovering() || !reader.is_live() || self.stop.is_some() {
            return;
        }
        // After a server restart the connection is gone, and its client id may belong to another client.
        if let Some(client) = reader.session.take_stale_client() {
            if client.is_of(reader.session.identity().run_id()) {
                self.command(at, Command::Kill(client.id), TopicTag::Kill, cx);
            } else {
                self.on_killed(at, false, cx);
            }
        }
        if self.claim_own(at) {
            // End the outstanding read first, or the claim would also return the entries in its reply.
            self.wake(at, cx);
        }
    }

    /// Handles the outcome of `CLIENT KILL`. Unless the kill is `certain`, the old read may still be blocked on the
    /// server and take entries, so recovery runs again once that read must have timed out.
    pub(super) fn on_killed(&mut self, at: u32, certain: bool, cx: &mut Cx<'_>) {
        if !certain {
            let over = cx.now.mono + cx.config.timing.block + cx.config.timing.block_margin;
            self.plan(over, Task::Recover(at), cx);
        }
    }

    /// Queues claims for this consumer's own entries in every stream. Returns false if such a claim is already queued
    /// or running.
    fn claim_own(&mut self, at: u32) -> bool {
        let name = self.name.clone();
        let Some(reader) = self.readers.get_mut(at) else { return false };
        if reader.claims.covers_consumer(&name) {
            return false;
        }
        let streams: Vec<u16> = reader.readable().map(|(_, stream)| stream).collect();
        for stream in streams {
            reader.claims.enqueue(Job::new(stream, name.clone(), 0));
        }
        true
    }

    /// Starts recovery, or requests another pass if recovery has already started.
    pub(super) fn restart_recovery(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.claims.more_orphans = reader.claims.covers_consumer(&self.name);
            reader.claims.start_recovery();
        }
    }

    /// The entries of a stream that are in flight, from any reader of the same store. They are not orphans, even if
    /// they were read at the store's old address. With `detached`, the entries of detached readers are included.
    pub(super) fn held_of(
        &self,
        at: u32,
        stream: u16,
        detached: bool,
        deliveries: &Deliveries,
    ) -> impl Iterator<Item = StreamId> {
        let is_it = move |of: u32| of == at || self.shares_store(at, of) || (detached && self.is_detached(of));
        let held =
            deliveries.iter().map(|(_, held)| held).filter(move |held| held.sub == self.id && held.stream == stream);
        held.filter(move |held| is_it(held.reader)).map(|held| held.entry)
    }

    /// The entries of a stream with unconfirmed settlements, from any reader of the same store.
    pub(super) fn unsettled(&self, at: u32, stream: u16) -> Vec<StreamId> {
        let readers = self.readers.indexed().filter(|(_, of)| *of == at || self.shares_store(at, *of));
        readers.flat_map(|(reader, _)| reader.outbox.unsettled(stream)).collect()
    }

    fn shares_store(&self, at: u32, of: u32) -> bool {
        let both = (self.readers.get(at), self.readers.get(of));
        matches!(both, (Some(at), Some(of)) if at.shares_store(of))
    }

    fn is_detached(&self, of: u32) -> bool {
        self.readers.get(of).is_some_and(Reader::is_detached)
    }

    /// Sends the next page of the first job that can run, unless a page is outstanding.
    pub(super) fn flush_claims(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.is_live()
            || !reader.fetch.has_capacity()
            || reader.claims.running.is_some()
            || self.stop.is_some()
            || self.paused
        {
            return;
        }
        // Own entries wait for an outstanding read. Otherwise its entries would be claimed too, and handled twice.
        let reading = reader.fetch.is_taking_entries() || reader.takes.is_running();
        let own = self.name.clone();
        let can_go = |job: &Job| (!reading || !job.is_from(&own)) && !job.halted && !reader.claims.must_rest(job);
        let Some(next) = reader.claims.queued.iter().position(can_go) else { return };
        if reader.claims.queued.get(next).is_some_and(|job| !job.is_from(&own)) {
            self.prefetch.suspend();
        }
        let free = self.free();
        let Some(reader) = self.readers.get_mut(at) else { return };
        let page = PAGE.min(reader.fetch.limit()).min(free);
        if page == 0 {
            // Blocked reads on idle streams may have reserved all the credit.
            return self.reclaim_credit(true, cx);
        }
        let Some(mut job) = reader.claims.queued.remove(next) else { return };
        let Some(source) = reader.streams.key(job.stream).cloned() else { return };
        let token = reader.token(job.stream);
        job.reserved = page;
        // With tenant queues, claimed entries are put back, and the takes keep suspects apart.
        let has_tenants = self.tenancy.is_some();
        job.suspects = if has_tenants { page } else { self.suspects_allowed(at, job.concerns(&own), cx.now.mono) };
        if job.suspects > 0 && !has_tenants {
            self.holder.take();
        }
        self.credit.reserve(page);
        let topic = self.spec.topic.name();
        let keys = alloc::vec![source, key::dead_letters(topic), key::owners(topic, &self.spec.group)];
        let mut args = alloc::vec![
            Arg::Text(self.spec.group.clone()),
            Arg::Text(own.clone()),
            partition_of(job.stream).into(),
            token,
            if has_tenants && job.is_from(ANY_CONSUMER) { NOT_WAITING.into() } else { Arg::Text(job.from.clone()) },
            Arg::Int(i64::try_from(job.min_idle_ms).unwrap_or(i64::MAX)),
            Arg::Text(job.cursor.clone()),
            page.into(),
            self.spec.max_deliveries.into(),
            SUSPECT_FROM.into(),
            job.suspects.into(),
            if self.spec.order == Order::None { "" } else { "1" }.into()
        ];
        if !cx.mutant(Mutant::ClaimOwnInHand) {
            args.extend(self.ids_to_skip(at, &job, deliveries).into_iter().map(Arg::Id));
        }
        args.push("details".into());
        if self.counts_last_attempt_later {
            args.push("uncounted".into());
        }
        if self.has_named_tasks {
            args.push("tasks".into());
        }
        if self.leaves_last_retries {
            args.extend(self.spec.last_retries().map(|attempt| Arg::Text(alloc::format!("attempt {attempt}").into())));
        }
        args.extend(self.tracking_arg(cx.now.mono));
        if let Some(reader) = self.readers.get_mut(at) {
            reader.claims.running = Some(job);
        }
        self.command(at, Script::Claim.call(keys, args), TopicTag::Claim, cx);
    }

    /// Asks the script to record the jobs that it dead-letters, so that a lost reply loses no record.
    fn tracking_arg(&self, now: Mono) -> Option<Arg> {
        let lifetime_ms = self.tracks_for?.as_millis();
        let now_ms = self.readers.iter().map(|reader| reader.session.server_ms(now)).max()?;
        let ceiling = crate::topic::run::Run(now_ms.unsigned_abs().saturating_mul(1_000)).ceiling();
        Some(Arg::Text(alloc::format!("track {lifetime_ms} {ceiling}").into()))
    }

    /// The entries that the next page of `job` must leave, because this consumer still has them.
    fn ids_to_skip(&self, at: u32, job: &Job, deliveries: &Deliveries) -> Vec<StreamId> {
        // The script does not look before the cursor.
        let passed = job.cursor.strip_prefix('(').and_then(|id| StreamId::parse(id.as_bytes()));
        let ahead = |id: &StreamId| passed.is_none_or(|passed| *id > passed);
        if job.concerns(&self.name) {
            // A detached reader's store may be this store under an earlier id, so skip its entries too: a late delivery
            // is better than two concurrent ones.
            let held = self.held_of(at, job.stream, true, deliveries);
            return held.chain(self.unsettled(at, job.stream)).filter(ahead).collect();
        }
        // Another consumer may have claimed an entry whose handler still runs here. If it were claimed back, that
        // handler's retry would be accepted, and would reset the attempt count. Such entries are the oldest in flight,
        // so a page of ids is sent, however large the credit is.
        let mut held: Vec<StreamId> = self.held_of(at, job.stream, false, deliveries).filter(ahead).collect();
        held.sort_unstable();
        held.truncate(PAGE as usize);
        held
    }

    /// How many suspects a claim by reader `at` may return: none while one is in flight or may arrive from any broker.
    /// A claim of the reader's `own` entries ignores its own orphaned suspect, which it is about to recover.
    fn suspects_allowed(&self, at: u32, own: bool, now: Mono) -> u32 {
        if self.holder == Holder::Other {
            return 0;
        }
        let others = self.readers.indexed().filter(|(_, of)| !(own && *of == at));
        let asked = others.filter(|(reader, _)| reader.claims.may_bring_suspect(now)).map(|_| 1).sum();
        SUSPECTS.saturating_sub(self.suspects).saturating_sub(asked)
    }

    /// Resumes the claims of skipped suspects, if no suspect is in flight or requested.
    pub(super) fn resume_suspects(&mut self, cx: &mut Cx<'_>) {
        for at in self.readers.indices() {
            if self.suspects_allowed(at, true, cx.now.mono) == 0 {
                continue;
            }
            let of_others = self.suspects_allowed(at, false, cx.now.mono) > 0;
            let Some(reader) = self.readers.get_mut(at) else { continue };
            // Resume only jobs that may return a suspect. Any other would halt again at once, in a busy loop.
            reader.claims.resume(|job| !job.refused && (of_others || job.concerns(&self.name)));
            // A pass in progress may already be past the skipped suspects. This method runs again when it ends.
            if !reader.claims.covers_consumer(&self.name) {
                reader.claims.orphans |= core::mem::take(&mut reader.claims.skipped_own_suspects);
            }
            if core::mem::take(&mut reader.claims.skipped_other_suspects) {
                self.scan(at, cx);
            }
        }
    }

    /// Handles the reply of `claim.lua`.
    pub(super) fn on_claimed(&mut self, at: u32, reply: &Reply, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(job) = self.take_claim(at) else { return };
        if let Some(reader) = self.readers.get_mut(at) {
            reader.wake_lease();
        }
        if job.void {
            return;
        }
        let own = job.from == self.name;
        if let Reply::Error(error) = reply {
            return match error.class() {
                ErrorClass::NoGroup => self.rejoin(at, deliveries, cx),
                _ => self.back_off(at, "claiming pending entries (EVAL)", error, cx),
            };
        }
        let parts: Vec<View<'_>> = reply.view().items().into_iter().flatten().collect();
        let [cursor, got, dead, lost, details @ ..] = parts.as_slice() else {
            // The reply is `{fenced}`.
            return self.on_fenced(at, job.stream, cx.now.mono);
        };
        let count = |view: &View<'_>| u32::try_from(view.items().map_or(0, Iterator::count)).unwrap_or(u32::MAX);
        self.report(at, job.stream, count(dead), count(lost), cx);
        self.report_deaths(*dead, details.first(), cx);
        let mut builder = EntriesBuilder::new();
        if builder.claimed(*got).is_ok() {
            let entries = builder.finish();
            cx.stats.claimed += entries.len() as u64;
            self.tally.add(Counted::Claimed, entries.len() as u64);
            if self.spec.retry == Retry::Block && self.tenancy.is_none() {
                self.claimed_retries = due_times(details.get(2), cx.now.mono);
            }
            self.deliver(at, entries, Via::Claim(job.stream), deliveries, cx);
            self.claimed_retries.clear();
        } else {
            cx.stats.misshapen += 1;
        }
        // If no further suspect was allowed, the script may have skipped some.
        let may_have_skipped = self.tenancy.is_none() && (job.suspects == 0 || self.suspects > 0);
        let passed_over = details.get(1).and_then(|flag| flag.as_int()).map_or(may_have_skipped, |flag| flag == 1);
        let Some(reader) = self.readers.get_mut(at) else { return };
        if self.tenancy.is_some() {
            reader.takes.want();
        }
        reader.claims.skipped_own_suspects |= own && passed_over;
        reader.claims.skipped_other_suspects |= !own && passed_over;
        reader.fetch.grow_batch();
        match cursor.as_str() {
            Some(next) if !next.is_empty() => {
                // An inclusive cursor means that the script stopped at this entry.
                let halted = !next.starts_with('(');
                let refused = halted && !passed_over;
                if reader.ownership(job.stream) == Ownership::Owned {
                    let job = Job { cursor: next.into(), reserved: 0, suspects: 0, halted, refused, ..job };
                    self.continue_claim(at, job, cx);
                }
            }
            _ => {
                let (taken_over, stream) = (job.is_from(ANY_CONSUMER), job.stream);
                if own && !reader.claims.covers_consumer(&self.name) {
                    reader.claims.orphans = core::mem::take(&mut reader.claims.more_orphans);
                }
                if !reader.claims.orphans {
                    reader.claims.orphaned_suspect_until = None;
                }
                if taken_over {
                    self.on_taken_over(at, stream, cx);
                }
            }
        }
        self.resume_suspects(cx);
    }

    fn report_deaths(&mut self, entries: View<'_>, details: Option<&View<'_>>, cx: &mut Cx<'_>) {
        let details = details.and_then(|details| details.items()).into_iter().flatten();
        let is_unreported = cx.mutant(Mutant::CrashHasNoOutcome);
        let warning = |(entry, details): (View<'_>, View<'_>)| {
            let mut parts = details.items()?;
            let id = parts.next()?.as_bytes();
            let name = JobName::new(id, StreamId::parse(entry.as_bytes()?)?);
            let attempts = u32::try_from(parts.next()?.as_int()?).unwrap_or(u32::MAX);
            let mut outcome = self.outcomes.draft_of(id, parts.next().and_then(|task| task.as_bytes()));
            let outcome = outcome.conclude(attempts, &Verdict::Reject { reason: "deliveries".into() }, true);
            self.outcomes.confirm(outcome.filter(|_| !is_unreported));
            let reason = "deliveries: its last consumer crashed, or stopped without settling it";
            Some(self.dead_letter_warning(&name, attempts, reason, true))
        };
        entries.items().into_iter().flatten().zip(details).filter_map(warning).for_each(|warning| cx.report(warning));
    }

    pub(super) fn report(&mut self, at: u32, stream: u16, dead: u32, lost: u32, cx: &mut Cx<'_>) {
        self.note_acked(at, stream, u64::from(dead) + u64::from(lost), cx);
        cx.stats.dead += u64::from(dead);
        self.tally.add(Counted::DeadLettered, u64::from(dead));
        cx.stats.bodies_lost += u64::from(lost);
        let (topic, group) = (self.spec.topic.name(), &*self.spec.group);
        if dead > 0 {
            let warning = Warning::Dead { topic: topic.into(), group: group.into(), count: dead };
            cx.event(Event::Warning(warning.into()));
        }
        if lost > 0 {
            let warning = Warning::BodiesLost { topic: topic.into(), group: group.into(), count: lost };
            cx.event(Event::Warning(warning.into()));
        }
    }

    fn take_claim(&mut self, at: u32) -> Option<Job> {
        let job = self.readers.get_mut(at)?.claims.running.take()?;
        self.credit.unreserve(job.reserved);
        Some(job)
    }

    /// Handles a lost reply. The script may have run, so its entries may be orphaned now.
    pub(super) fn on_claim_orphan(&mut self, at: u32, now: Mono) {
        let Some(job) = self.take_claim(at) else { return };
        let idle = self.spec.claim_idle;
        self.restart_recovery(at);
        if let Some(reader) = self.readers.get_mut(at) {
            if job.suspects > 0 {
                // Wait until the suspect is recovered, but only for `claim_idle`: after that, another consumer can
                // claim it.
                reader.claims.orphaned_suspect_until = Some(now + idle);
            }
            reader.fetch.shrink_batch(job.reserved);
        }
    }
}

/// Reads the `{id, delay in ms}` of the claimed retries that are not yet due.
fn due_times(delays: Option<&View<'_>>, now: Mono) -> BTreeMap<StreamId, Mono> {
    let due = |delay: View<'_>| {
        let mut parts = delay.items()?;
        let id = StreamId::parse(parts.next()?.as_bytes()?)?;
        Some((id, now + Duration::from_millis(u64::try_from(parts.next()?.as_int()?).ok()?)))
    };
    delays.and_then(|delays| delays.items()).into_iter().flatten().filter_map(due).collect()
}

//! The claim scan: a periodic `XINFO CONSUMERS` on each stream, which finds pending entries to [claim](super::claim).
//!
//! The reply lists the group's consumers with their pending counts and idle times. The scan queues a claim for each
//! consumer that seems dead, notices entries that are orphaned under this consumer's own name, and deletes long unused
//! names. It does not show the entries that `XNACK` has left without an owner, so `XPENDING` follows on a server that has it.

use alloc::vec::Vec;
use core::time::Duration;

use super::claim::Job;
use super::{Consumer, Deliveries};
use crate::command::{Arg, Command};
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::mutant::Mutant;
use crate::name::{is_consumer_name, is_tagged};
use crate::reply::{ErrorClass, Reply, View};
use crate::script::{FREE, Script, WAITING};
use crate::time::Mono;

/// A consumer with no pending entries is deleted from the group after this idle time.
const REAP_AFTER_MS: i64 = 3_600_000;
/// The most consumers that one script deletes.
const REAP_BATCH: u32 = 100;

/// The progress and the latest results of one reader's claim scans.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// `XINFO CONSUMERS` commands that await a reply.
    outstanding: u32,
    /// The number of entries read or claimed so far.
    fetched: u64,
    /// When all streams were last scanned.
    began: Mono,
    streams: Vec<Findings>,
}

/// The result of the last scan of one stream.
#[derive(Clone, Copy, Debug, Default)]
struct Findings {
    /// Entries pending with other consumers.
    elsewhere: u64,
    /// The shortest idle time of a consumer from before release 0.1.2.
    older_idle: Option<Duration>,
    /// Entries pending with this consumer that it did not know of, and [`Scan::fetched`] at that time.
    unexplained: (u64, u64),
}

impl Scan {
    pub(super) fn resize(&mut self, streams: usize) {
        self.streams.resize(streams, Findings::default());
    }

    pub(super) fn on_fetched(&mut self, entries: usize) {
        self.fetched += entries as u64;
    }

    pub(super) fn fetched(&self) -> u64 {
        self.fetched
    }

    /// Records that a command was answered, or that its reply was lost.
    pub(super) fn on_command_ended(&mut self) {
        self.outstanding = self.outstanding.saturating_sub(1);
    }

    pub(super) fn on_detach(&mut self) {
        self.outstanding = 0;
    }

    /// Whether entries may be orphaned under this consumer's name, which only its own next scan can tell.
    fn has_unexplained(&self) -> bool {
        self.streams.iter().any(|found| found.unexplained.0 > 0)
    }

    pub(super) fn age(&self, now: Mono) -> Duration {
        now.since(self.began)
    }

    /// For how long no consumer from before release 0.1.2 had been active at the last scan, if one is listed.
    pub(super) fn older_idle(&self) -> Option<Duration> {
        self.streams.iter().filter_map(|found| found.older_idle).min()
    }

    pub(super) fn found_pending_elsewhere(&self) -> bool {
        self.streams.iter().any(|found| found.elsewhere > 0)
    }
}

impl Consumer {
    /// Starts a claim scan and a poll for due messages on every broker where no other member has the turn to.
    pub(super) fn scan_all(&mut self, cx: &mut Cx<'_>) {
        // The wait for an orphaned suspect may have ended.
        self.resume_suspects(cx);
        // A claim that halted because the broker refused a dead letter may succeed now.
        self.readers.iter_mut().for_each(|reader| reader.claims.resume_all());
        for at in self.readers.indices() {
            let has_doubt = self.readers.get(at).is_some_and(|reader| reader.scan.has_unexplained());
            if !has_doubt && self.is_quiet(at, cx.now.mono) {
                self.scan_quietly(at, cx);
            } else if has_doubt || !self.takes_turns(at, cx) {
                self.scan(at, cx);
                self.poll_due(at, cx);
            }
        }
    }

    /// The only consumer of a group scans just the first stream, where others enlist, until an entry that was fetched after
    /// its last full scan could become claimable.
    fn scan_quietly(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at).filter(|reader| reader.scan.outstanding == 0) else { return };
        let is_recent = reader.scan.age(cx.now.mono) < self.spec.claim_idle;
        if is_recent && reader.is_only_consumer() && !reader.scan.found_pending_elsewhere() {
            self.scan_stream(at, 0, cx);
            self.refresh_partition_count(at, cx);
        } else {
            self.scan(at, cx);
        }
        self.refresh_without_poll(at, cx);
    }

    pub(super) fn scan(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.is_live() || reader.scan.outstanding > 0 || self.stop.is_some() {
            return;
        }
        reader.scan.began = cx.now.mono;
        for stream in reader.readable().map(|(_, stream)| stream).collect::<Vec<_>>() {
            self.scan_stream(at, stream, cx);
        }
        self.refresh_partition_count(at, cx);
    }

    /// Scans one stream, even if a scan is outstanding.
    pub(super) fn scan_stream(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.is_live() || self.stop.is_some() {
            return;
        }
        let Some(key) = reader.streams.key(stream).cloned() else { return };
        reader.scan.outstanding = reader.scan.outstanding.saturating_add(1);
        let count = reader.session.has_xnack().then(|| Command::words(["XPENDING", key.as_str(), &self.spec.group]));
        self.command(at, Command::Consumers(key, self.spec.group.clone()), TopicTag::Scan(stream), cx);
        if let Some(count) = count {
            self.command(at, count, TopicTag::Unowned(stream), cx);
        }
    }

    /// Handles the reply `{pending entries, lowest id, highest id, {{consumer, its pending entries}…}}`.
    pub(super) fn on_pending_counted(&mut self, at: u32, stream: u16, reply: &Reply, cx: &mut Cx<'_>) {
        let mut parts = reply.view().items().into_iter().flatten();
        let Some(pending) = parts.next().and_then(View::as_int) else { return };
        let owners = parts.nth(2).and_then(View::items).into_iter().flatten();
        let owned = owners.filter_map(|owner| owner.items()?.nth(1)?.as_str()?.parse::<i64>().ok());
        if let Some(reader) = self.readers.get_mut(at).filter(|_| pending > owned.fold(0, i64::saturating_add)) {
            reader.claims.enqueue(Job::unowned(stream));
            self.raise_alarm(at, cx);
        }
    }

    pub(super) fn on_scanned(&mut self, at: u32, stream: u16, reply: &Reply, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        let claim_idle_ms = u64::try_from(self.spec.claim_idle.as_millis()).unwrap_or(u64::MAX);
        let own = self.name.clone();
        let (exclusive, is_adopted) = (self.is_exclusive(), key::is_adopted(self.spec.topic.name()));
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.scan.on_command_ended();
        let is_excused = cx.now.mono < reader.session.excuses_silence_until(self.spec.claim_idle)
            && !cx.mutant(Mutant::OutageIsSilence);
        if let Reply::Error(error) = reply {
            if error.class() == ErrorClass::NoGroup {
                self.rejoin(at, deliveries, cx);
            }
            return;
        }
        let (mut reap, mut claims, mut names, mut is_listed) = (false, false, 0, false);
        let (mut elsewhere, mut own_pending) = (0, 0);
        for consumer in reply.view().items().into_iter().flatten() {
            let Some((name, pending, idle_ms)) = read_consumer(consumer) else { continue };
            // Names such as `@free` are placeholders.
            names += usize::from(!name.starts_with('@'));
            is_listed |= name == &*own;
            let count = u64::try_from(pending).unwrap_or(0);
            let sum = if name == &*own { &mut own_pending } else { &mut elsewhere };
            // The counts come from the server, so the sum must not overflow.
            *sum = count.saturating_add(*sum);
            reap |= pending == 0 && name != FREE && name != &*own && idle_ms >= REAP_AFTER_MS;
            if pending == 0 || name == &*own || (name == WAITING && self.tenancy.is_some()) {
                continue;
            }
            // Other programs' workers renew nothing, and one that keeps reading may have given up on an entry. Most of
            // these claims find nothing, so they raise no alarm.
            if is_adopted && !is_excused && ![FREE, WAITING].contains(&name) && !is_consumer_name(name) {
                reader.claims.enqueue(Job::new(stream, name.into(), claim_idle_ms));
                claims |= u64::try_from(idle_ms).unwrap_or(0) >= claim_idle_ms;
                continue;
            }
            let min_idle_ms = match name {
                FREE | WAITING => 0,
                _ if cx.mutant(Mutant::ClaimAlive) => 0,
                // This member owns the partition. A former owner's read arrived after its lease had expired.
                _ if exclusive => 0,
                // The consumer has read or renewed recently, or has not had the time to reconnect.
                _ if is_excused || u64::try_from(idle_ms).unwrap_or(0) < claim_idle_ms => continue,
                _ => claim_idle_ms,
            };
            if !cx.mutant(Mutant::ClaimNever) {
                reader.claims.enqueue(Job::new(stream, name.into(), min_idle_ms));
                claims = true;
            }
        }
        if let Some(found) = reader.scan.streams.get_mut(stream as usize) {
            (found.elsewhere, found.older_idle) = (elsewhere, is_tagged(&own).then(|| older_idle(reply)).flatten());
        }
        if claims {
            self.raise_alarm(at, cx);
        }
        if stream == 0 {
            self.on_counted(at, names, is_listed, cx);
        }
        if reap {
            self.reap(at, stream, cx);
        }
        if !cx.mutant(Mutant::OrphansForgotten) {
            self.find_orphans(at, stream, own_pending, deliveries);
        }
    }

    /// Compares the number of entries pending under this consumer's name with those that it knows of. Starts recovery
    /// if the excess is more than outstanding commands can explain, or if it is unchanged over two scans with nothing
    /// fetched in between.
    fn find_orphans(&mut self, at: u32, stream: u16, pending: u64, deliveries: &Deliveries) {
        let held = self.held_of(at, stream, false, deliveries).count() as u64;
        let unsettled = self.unsettled(at, stream).len() as u64;
        let Some(reader) = self.readers.get_mut(at) else { return };
        if reader.claims.has_skipped_own_suspects() {
            // The excess may be suspects that were left pending on purpose.
            return;
        }
        let excess = pending.saturating_sub(held).saturating_sub(unsettled);
        let under_way = reader.fetch.reserved() + reader.claims.reserved() + reader.takes.reserved();
        let now = (excess, reader.scan.fetched);
        let found = reader.scan.streams.get_mut(stream as usize);
        let before = found.map(|found| core::mem::replace(&mut found.unexplained, now));
        let stands = excess > 0 && before == Some(now);
        if excess > u64::from(under_way) || stands {
            reader.claims.start_recovery();
        }
    }

    fn reap(&self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let Some(key) = self.readers.get(at).and_then(|reader| reader.streams.key(stream)).cloned() else {
            return;
        };
        let args = alloc::vec![
            Arg::Text(self.spec.group.clone()),
            Arg::Int(REAP_AFTER_MS),
            REAP_BATCH.into(),
            Arg::Text(self.name.clone()),
            FREE.into()
        ];
        self.command(at, Script::Reap.call(alloc::vec![key], args), TopicTag::Reap, cx);
    }
}

fn older_idle(reply: &Reply) -> Option<Duration> {
    let consumers = reply.view().items()?.filter_map(read_consumer);
    let older = consumers.filter(|(name, ..)| !is_tagged(name) && is_consumer_name(name));
    older.map(|(.., idle_ms)| Duration::from_millis(idle_ms.unsigned_abs())).min()
}

/// Parses the name, pending count and idle time of one consumer, in RESP2 or RESP3 and from any server version.
pub(super) fn read_consumer(view: View<'_>) -> Option<(&str, i64, i64)> {
    let mut name = None;
    let mut pending = None;
    let mut idle = None;
    for (key, value) in view.pairs()? {
        match key.as_str()? {
            "name" => name = value.as_str(),
            "pending" => pending = value.as_int(),
            "idle" => idle = value.as_int(),
            _ => {}
        }
    }
    Some((name?, pending?, idle?))
}

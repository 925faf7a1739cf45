//! Moves due messages from their buckets to the streams that consumers read. A broker has one bucket per partition for
//! a topic's scheduled messages, and one per partition and group for retries.
//!
//! Producers store scheduled messages and may then exit, and no notification reaches consumers. So a consumer polls for
//! the earliest due time of all buckets, with every claim scan and at least every 1.5 s ([`idle_poll`]). A message that
//! is scheduled further ahead than that is late by a few milliseconds. It polls every second while a message is due
//! within a minute, and for a minute afterwards. In a [crowd](super::crowd), only the member that has the turn polls.
//! On a [quiet](super::quiet) broker, a cheaper probe precedes each poll, and usually replaces it.
//!
//! A consumer moves its own retries when they are due. The polls find those of other consumers. If one is due before the
//! next scan, the consumer polls about a second after its due time at the latest, by when its owner should have moved it.
//!
//! A retry stream is created by the first retry that is moved to it, or earlier in a crowd. It is read once a move or a poll
//! has shown that it exists.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::exclusive::Ownership;
use super::streams::{is_retry_stream, partition_of, retry_stream_of};
use super::{Consumer, Task};
use crate::command::{Arg, Eval};
use crate::effect::{Cx, TopicTag};
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::output::{Event, Warning};
use crate::reply::{ErrorReply, Reply, View};
use crate::script::Script;
use crate::time::Mono;
use crate::topic::partitions::ENSURE_STREAMS;

/// A move runs this long after the due time, because the server's clock has millisecond resolution.
const SLACK: Duration = Duration::from_millis(5);
/// Move times are rounded up to a multiple of this, so that retries with similar due times share one move.
const GRID_US: u64 = 20_000;
/// The average time that another consumer is given to move its own retries.
const OWNER_GRACE: Duration = Duration::from_secs(1);
/// A scheduled message that is due within this time starts frequent polling, which lasts equally long.
const SOON: Duration = Duration::from_secs(60);
/// The period of frequent polling.
const BUSY_POLL: Duration = Duration::from_secs(1);
/// The shortest period of polls while nothing is due. A delay of one second is then at most half a second late.
const IDLE_POLL: Duration = Duration::from_millis(1_500);
/// How long a move waits after a transient error.
const MOVE_BACKOFF: Duration = Duration::from_secs(1);
/// The most entries and bytes in one move.
const MOVE_ENTRIES: u32 = 100;
const MOVE_BYTES: u32 = 1 << 20;
/// The most due buckets of each kind that one poll returns.
const DUE_BUCKETS: u32 = 100;

/// One reader's buckets, indexed by the stream that their messages move to.
#[derive(Debug, Default)]
pub(super) struct Buckets {
    all: Vec<Bucket>,
    /// For each outstanding poll, the absent retry streams that it checks.
    polls: VecDeque<Vec<u16>>,
    /// The time of the next poll, unless a claim scan comes first.
    next_poll: Option<Mono>,
    /// Until this time, the reader polls for scheduled messages every second.
    busy_until: Mono,
    /// The last poll found a scheduled message that is due by the next, which a probe would only delay.
    expects_due: bool,
    /// Whether the broker last reported waiting scheduled messages (index 0) and retries (index 1).
    non_empty: [bool; 2],
    /// An error reply has been reported. Later ones are not.
    warned: bool,
    /// Whether the last poll found the drain mark. Only a group that deduplicates asks.
    is_draining: bool,
}

/// The reader's state for one bucket.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    /// The time of the next planned move.
    next: Option<Mono>,
    /// The latest due time of the retries that this consumer stored in the bucket.
    own_until: Mono,
    /// A move script awaits its reply.
    moving: bool,
}

impl Buckets {
    /// Whether an outstanding poll checks that this absent retry stream exists.
    pub(super) fn is_looking_for(&self, stream: u16) -> bool {
        self.polls.iter().any(|streams| streams.contains(&stream))
    }

    pub(super) fn resize(&mut self, streams: usize) {
        self.all.resize(streams, Bucket::default());
    }

    /// Whether no message is known to wait in any bucket.
    pub(super) fn are_empty(&self) -> bool {
        self.non_empty == [false; 2] && self.all.iter().all(|bucket| bucket.next.is_none() && !bucket.moving)
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining
    }

    pub(super) fn expects_due(&self) -> bool {
        self.expects_due
    }

    /// How far ahead a probe looks for due `retries` or scheduled messages. `None` if none was waiting.
    pub(super) fn horizon(&self, retries: bool, claim_period: Duration, now: Mono) -> Option<Duration> {
        // Only a poll starts frequent polling.
        let horizon = if retries || now < self.busy_until { 2 * idle_poll(claim_period) } else { SOON };
        self.non_empty[usize::from(retries)].then_some(horizon)
    }

    /// Gives up on the outstanding polls and moves.
    pub(super) fn on_detach(&mut self) {
        self.polls.clear();
        self.all.iter_mut().for_each(|bucket| bucket.moving = false);
    }
}

/// The longest time between two polls. It grows with a `claim_period` above the default of 5 s, which thus remains the
/// setting for the load of an idle consumer.
fn idle_poll(claim_period: Duration) -> Duration {
    IDLE_POLL.max(claim_period / 10 * 3)
}

impl Consumer {
    /// Polls for due messages, and checks whether absent retry streams exist now.
    pub(super) fn poll_due(&mut self, at: u32, cx: &mut Cx<'_>) {
        self.send_due_poll(at, true, cx);
    }

    /// Polls for due messages, and with `streams_too` for absent retry streams.
    pub(super) fn send_due_poll(&mut self, at: u32, streams_too: bool, cx: &mut Cx<'_>) {
        let (topic, group) = (self.spec.topic.clone(), self.spec.group.clone());
        let Some(reader) = self.readers.get_mut(at) else { return };
        let polls = &reader.buckets.polls;
        // A poll between two scans checks no streams, so it does not replace the poll of a scan.
        let checks_more = streams_too && polls.iter().all(Vec::is_empty) && reader.streams.absent().next().is_some();
        if !reader.is_live() || !(polls.is_empty() || checks_more) || self.stop.is_some() {
            return;
        }
        let absent = reader.streams.absent().filter(|_| streams_too);
        let absent: Vec<(Key, u16)> = absent.map(|(key, stream)| (key.clone(), stream)).collect();
        let indexes =
            [key::retry_index(topic.name(), &group), key::delay_index(topic.name()), key::groups(topic.name())];
        let mut evals = Vec::new();
        for chunk in absent.chunks(ENSURE_STREAMS).chain(absent.is_empty().then_some(&[][..])) {
            let keys = indexes.iter().chain(chunk.iter().map(|(key, _)| key)).cloned().collect();
            let mut args = alloc::vec![Arg::Text(group.clone()), DUE_BUCKETS.into()];
            args.extend(self.watches_drains.then_some(Arg::Word("draining")));
            evals.push(Eval { script: Script::Due, keys, args });
            reader.buckets.polls.push_back(chunk.iter().map(|(_, stream)| *stream).collect());
        }
        for eval in evals {
            self.command(at, eval.into_command(), TopicTag::Due, cx);
        }
        // Planned here, so that the polls of all brokers keep sharing one wake-up.
        self.cancel_planned_poll(at);
        self.plan_idle_poll(at, cx);
    }

    fn cancel_planned_poll(&mut self, at: u32) {
        if let Some(next_poll) = self.readers.get_mut(at).and_then(|reader| reader.buckets.next_poll.take()) {
            self.agenda.remove(&(next_poll, Task::Due(at)));
        }
    }

    /// Plans the next poll after a probe. If a message is due sooner, the probe finds it, and a poll plans for that.
    pub(super) fn restart_poll_period(&mut self, at: u32, cx: &mut Cx<'_>) {
        self.cancel_planned_poll(at);
        self.plan_scheduled(at, None, cx);
        self.plan_idle_poll(at, cx);
    }

    fn plan_idle_poll(&mut self, at: u32, cx: &mut Cx<'_>) {
        if !self.takes_turns(at, cx) && !cx.mutant(Mutant::IdlePollSkipped) {
            self.plan_due(at, cx.now.mono + idle_poll(self.spec.claim_period), cx);
        }
    }

    /// Handles the reply `{{ms to the next retry, {due partitions…}}, {the same for scheduled messages}, {indices of
    /// the retry streams that exist…}, the group's registry entry, the server's time, 1 if its memory is full,
    /// and if the consumer watches drains 1 if the broker is draining}`.
    pub(super) fn on_due(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        // The planned poll was skipped if its time passed while this one was outstanding.
        self.plan_idle_poll(at, cx);
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(polls) = reader.buckets.polls.pop_front() else { return };
        if !polls.is_empty() {
            // A takeover may wait for this reply.
            reader.wake_lease();
        }
        if let Reply::Error(error) = reply {
            return self.bucket_refused(at, "polling for due messages (EVAL)", error, cx);
        }
        let parts: Vec<View<'_>> = reply.view().items().into_iter().flatten().collect();
        let [retries, scheduled, there, entry, server @ ..] = parts.as_slice() else { return };
        reader.session.set_clock(server.first().and_then(|ms| ms.as_int()), cx.now.mono);
        reader.probes.on_polled(cx.now.mono);
        reader.buckets.is_draining = server.get(2).and_then(|marked| marked.as_int()) == Some(1);
        for place in there.items().into_iter().flatten().filter_map(|place| usize::try_from(place.as_int()?).ok()) {
            if let Some(stream) = polls.get(place) {
                self.open_retry_stream(at, *stream, cx);
            }
        }
        self.on_due_of(at, *scheduled, false, cx);
        self.on_due_of(at, *retries, true, cx);
        if let Some(full) = server.get(1).and_then(|full| full.as_int()) {
            self.trim_if_due(at, full == 1, cx);
        }
        self.on_group_entry(at, entry.as_str(), cx);
    }

    fn on_due_of(&mut self, at: u32, answer: View<'_>, retries: bool, cx: &mut Cx<'_>) {
        let mut parts = answer.items().into_iter().flatten();
        let next_ms = parts.next().and_then(|ms| ms.as_int()).and_then(|ms| u64::try_from(ms).ok());
        let due = parts.next().and_then(|due| due.items());
        for partition in due.into_iter().flatten().filter_map(|of| of.as_str()?.parse().ok()) {
            let Some(stream) = retry_stream_of(partition) else { continue };
            self.move_due(at, if retries { stream } else { stream - 1 }, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.buckets.non_empty[usize::from(retries)] = next_ms.is_some();
        if !retries {
            return self.plan_scheduled(at, next_ms.map(Duration::from_millis), cx);
        }
        // The next claim scan finds retries that are due later.
        if let Some(next) = next_ms.map(Duration::from_millis).filter(|next| *next < self.spec.claim_period) {
            let share = u32::try_from(fnv1a(self.name.as_bytes()) % 100).unwrap_or(0);
            self.plan_due(at, cx.now.mono + next + OWNER_GRACE / 2 + OWNER_GRACE * share / 100, cx);
        }
    }

    /// Plans the next poll for scheduled messages, if one is due soon or was recently. Consumers are not notified when
    /// a producer schedules a message.
    fn plan_scheduled(&mut self, at: u32, next: Option<Duration>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if next.is_some_and(|next| next < SOON) {
            reader.buckets.busy_until = cx.now.mono + SOON;
        }
        reader.buckets.expects_due = next.is_some_and(|next| next <= BUSY_POLL);
        if cx.now.mono < reader.buckets.busy_until {
            let wait = next.map_or(BUSY_POLL, |next| (next + SLACK).min(BUSY_POLL));
            // Messages that are due now are already being moved, and the move repeats itself without a poll.
            let wait = if next == Some(Duration::ZERO) { BUSY_POLL } else { wait };
            self.plan_due(at, cx.now.mono + wait, cx);
        }
    }

    pub(super) fn on_due_orphan(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at) {
            // The reader polls again after its next registration.
            reader.buckets.polls.pop_front();
        }
    }

    pub(super) fn on_due_time(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.buckets.next_poll = None;
        let is_on_duty = reader.crowd.is_on_duty(cx.now.mono);
        if self.is_quiet(at, cx.now.mono) {
            self.probe(at, cx);
        } else if is_on_duty || !self.takes_turns(at, cx) {
            self.send_due_poll(at, false, cx);
        }
    }

    fn plan_due(&mut self, at: u32, when: Mono, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if reader.buckets.next_poll.is_some_and(|next_poll| next_poll <= when) {
            return;
        }
        if let Some(later) = reader.buckets.next_poll.replace(when) {
            self.agenda.remove(&(later, Task::Due(at)));
        }
        self.plan(when, Task::Due(at), cx);
    }

    // ---- moving ----

    /// Plans the move of a retry that this consumer has stored in a partition's bucket.
    pub(super) fn note_retry_scheduled(&mut self, at: u32, partition: u32, due: Mono, cx: &mut Cx<'_>) {
        let Some(stream) = retry_stream_of(partition) else { return };
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(bucket) = reader.buckets.all.get_mut(stream as usize) else { return };
        bucket.own_until = bucket.own_until.max(due);
        if cx.mutant(Mutant::RetryNever) {
            return;
        }
        reader.buckets.non_empty[1] = true;
        self.plan_move(at, stream, due + SLACK, cx);
    }

    fn plan_move(&mut self, at: u32, stream: u16, when: Mono, cx: &mut Cx<'_>) {
        let when = Mono(when.0.checked_next_multiple_of(GRID_US).unwrap_or(when.0));
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(bucket) = reader.buckets.all.get_mut(stream as usize) else { return };
        if bucket.next.is_some_and(|next| next <= when) {
            return;
        }
        if let Some(later) = bucket.next.replace(when) {
            self.agenda.remove(&(later, Task::Move(at, stream)));
        }
        self.plan(when, Task::Move(at, stream), cx);
    }

    pub(super) fn on_move_time(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(bucket) = reader.buckets.all.get_mut(stream as usize) else { return };
        if bucket.next.is_some_and(|next| next <= cx.now.mono) {
            // If the broker is unavailable, the poll after the next registration finds the due messages.
            bucket.next = None;
            self.move_due(at, stream, cx);
        }
    }

    fn move_due(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let (topic, group) = (self.spec.topic.clone(), self.spec.group.clone());
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.is_live() || self.stop.is_some() || !reader.streams.is_writable(stream) {
            return;
        }
        let unmoved = if is_retry_stream(stream) { Mutant::RetryNever } else { Mutant::ScheduledUnmoved };
        if cx.mutant(unmoved) {
            return;
        }
        if is_retry_stream(stream) && reader.ownership(stream) == Ownership::Foreign {
            // Only the partition's owner moves its retries.
            return;
        }
        // Any consumer may move scheduled messages.
        let token = if is_retry_stream(stream) { reader.token(stream) } else { "".into() };
        let Some(bucket) = reader.buckets.all.get_mut(stream as usize) else { return };
        if core::mem::replace(&mut bucket.moving, true) {
            return;
        }
        let shared = u16::from(is_retry_stream(stream) && cx.mutant(Mutant::RetryForAll));
        let Some(target) = reader.streams.key(stream - shared).cloned() else { return };
        let partition = partition_of(stream);
        let (bucket, group) = if is_retry_stream(stream) {
            (key::retry_bucket(topic.name(), partition, &group), Arg::Text(group.clone()))
        } else {
            (key::delay_bucket(topic.name(), partition), Arg::Word(""))
        };
        let owners = key::owners(topic.name(), &self.spec.group);
        let keys = alloc::vec![bucket.items, bucket.bodies, target, bucket.index, owners];
        let me = Arg::Text(self.name.clone());
        let args = alloc::vec![group, me, partition.into(), token, MOVE_ENTRIES.into(), MOVE_BYTES.into()];
        self.command(at, Script::Move.call(keys, args), TopicTag::Move(stream), cx);
    }

    /// Handles the reply `{entries moved, ms to the next or -1, entries without a body, non-empty buckets}`.
    pub(super) fn on_moved(&mut self, at: u32, stream: u16, reply: &Reply, cx: &mut Cx<'_>) {
        self.on_move_orphan(at, stream);
        if let Reply::Error(error) = reply {
            if error.class().is_transient_or_oom() {
                self.plan_move(at, stream, cx.now.mono + MOVE_BACKOFF, cx);
            }
            return self.bucket_refused(at, "moving due messages (EVAL)", error, cx);
        }
        let mut parts = reply.view().items().into_iter().flatten().map_while(|part| part.as_int());
        let (Some(moved), Some(next_ms)) = (parts.next(), parts.next()) else { return };
        let (bare, non_empty) = (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
        cx.stats.moved = cx.stats.moved.saturating_add(u64::try_from(moved).unwrap_or(0));
        let retries = is_retry_stream(stream);
        if retries && moved > 0 {
            self.open_retry_stream(at, stream, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.fetch.watch.peek_next();
        reader.buckets.non_empty[usize::from(retries)] = non_empty > 0;
        let own_until = reader.buckets.all.get(stream as usize).map_or(Mono(0), |bucket| bucket.own_until);
        let Ok(next_ms) = u64::try_from(next_ms) else { return };
        let next = cx.now.mono + Duration::from_millis(next_ms);
        if next_ms == 0 && (moved > 0 || bare > 0) {
            self.move_due(at, stream, cx);
        } else if next <= own_until + SLACK {
            // The next retry may be this consumer's own, and no other consumer would move it in time.
            self.plan_move(at, stream, next + SLACK, cx);
        }
    }

    pub(super) fn on_move_orphan(&mut self, at: u32, stream: u16) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if let Some(bucket) = reader.buckets.all.get_mut(stream as usize) {
            bucket.moving = false;
        }
    }

    fn bucket_refused(&mut self, at: u32, what: &'static str, error: &ErrorReply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !error.class().is_transient_or_oom() && !core::mem::replace(&mut reader.buckets.warned, true) {
            let warning =
                Warning::Refused { broker: reader.session.endpoint().clone(), what, error: error.text().into() };
            cx.event(Event::Warning(warning.into()));
        }
    }

    // ---- retry streams ----

    /// Starts reading a retry stream that is now known to exist.
    pub(super) fn open_retry_stream(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if cx.mutant(Mutant::RetryStreamUnread) || !reader.streams.open(stream) {
            return;
        }
        reader.fetch.watch.restart();
        if reader.leases.is_some() {
            // The stream's pending entries must be taken over before it is read.
            return reader.wake_lease();
        }
        // Entries from earlier reads of the stream may be orphaned.
        if reader.streams.was_read(stream) {
            reader.claims.start_recovery();
        }
        // Other consumers may have left pending entries, and this one may stop before its next claim scan.
        self.scan_stream(at, stream, cx);
        // The outstanding read does not include the stream.
        self.wake(at, cx);
    }

    /// Marks all retry streams as absent until the next poll finds them. An error such as `NOGROUP` does not reliably
    /// identify the missing stream.
    pub(super) fn close_retry_streams(&mut self, at: u32) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.streams.close_retry_streams();
        reader.restart_retry_takeover();
    }
}

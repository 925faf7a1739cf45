//! Schedules retries: one script copies each entry to the retry bucket of its group and partition, and acknowledges it.
//!
//! A scheduled retry is invisible to other groups, uses no credit and does not block trimming, so its delay can be of
//! any length. When it is due by the server's clock, [`bucket`](crate::machine::consumer::bucket) moves it to the
//! group's retry stream.
//!
//! On a full broker, the script writes past `maxmemory` up to an overdraft (`scripts/lib/memory.lua`), because
//! unlimited copies could double the broker's memory. Beyond the overdraft, a failed message stays pending and is
//! retried *in place*: when its delay is over, it is released and claimed again, which needs no copy. Waiting for
//! memory instead would deadlock, because a pending entry blocks the trim that frees memory.
//!
//! The overdraft is the larger of 1 MiB and 5% of `maxmemory` (1 MiB without `INFO`), plus one batch. It is reset when
//! the broker has free memory, or a day after its last use. From its third delivery, a message that is retried in place
//! is delivered on its own. If its consumer stops, it is claimed regardless of the delay. Beyond 1,000 such messages,
//! each counts against `in_flight` on that broker.
//!
//! A dead letter needs no overdraft: it adds one copy per rejecting group until the original is trimmed. Due retries,
//! due scheduled messages and list settlements only move a message.

use alloc::sync::Arc;
use core::time::Duration;

use super::copy_queue::BACKOFF;
use super::{Outbox, has_status};
use crate::command::Arg;
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::machine::consumer::outcomes::Outcomes;
use crate::machine::consumer::streams::{is_retry_stream, partition_of};
use crate::machine::consumer::{Charge, Consumer, Held, Task};
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Event, Warning};
use crate::reply::Reply;
use crate::script::Script;
use crate::session::Counted;
use crate::time::Mono;

/// The longest delay. Added to the server's time, it must still be exact as a Lua number.
const MAX_DELAY_MS: u64 = 1 << 50;
/// The most bytes of a handler's error that are stored with its retry.
const REASON_BYTES: usize = 256;

/// A retry to store in the retry bucket.
#[derive(Debug)]
pub(super) struct Retry {
    delay_ms: u64,
    /// When the delay ends, counted from the verdict.
    due: Mono,
    /// The deliveries of the entry that have used an attempt.
    deliveries: u32,
    /// The number of the attempt that the retry will be.
    attempt: u32,
    /// The start of the handler's error. Empty if the handler did not fail.
    reason: Arc<str>,
}

impl Retry {
    pub(super) fn new(held: &Held, delay: Duration, reason: Arc<str>, cx: &Cx<'_>) -> Self {
        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX).min(MAX_DELAY_MS);
        let delay_ms = delay_ms >> u32::from(cx.mutant(Mutant::BackoffHalved));
        let delay_ms = if cx.mutant(Mutant::RetryNotDue) { 0 } else { delay_ms };
        let counts = held.charge != Charge::Snoozed;
        let attempt = if cx.mutant(Mutant::AttemptForgotten) { 1 } else { held.attempt + u32::from(counts) };
        let due = cx.now.mono + Duration::from_millis(delay_ms);
        let reason = if reason.len() > REASON_BYTES {
            let end = (0..=REASON_BYTES).rfind(|end| reason.is_char_boundary(*end)).unwrap_or(0);
            alloc::format!("{}…", &reason[..end]).into()
        } else {
            reason
        };
        Self { delay_ms, due, deliveries: held.counted_deliveries(counts), attempt, reason }
    }
}

impl Outbox {
    /// Confirms the queued retries, which now happen with or without a copy, and releases those whose delay is over.
    fn retry_in_place(&mut self, outcomes: &mut Outcomes, cx: &mut Cx<'_>) {
        for delivery in self.retries.take_unsent_confirmations() {
            cx.event(Event::Settled { delivery, result: Settled::Ok });
        }
        if !self.outcomes.is_empty() {
            self.retries.unsent().for_each(|(stream, id)| outcomes.confirm(self.outcomes.remove(stream, id)));
        }
        let now = cx.now.mono;
        for retry in self.retries.extract_unsent(|retry| retry.due <= now) {
            self.releases.push(retry.stream, retry.id, retry.detail.deliveries, None);
        }
    }
}

impl Consumer {
    /// The backoff after attempt `n`, before jitter: `retry_base * 2^(n - 1)`, at most `retry_cap`.
    pub(in crate::machine::consumer) fn retry_delay(&self, attempt: u32) -> Duration {
        let doublings = attempt.saturating_sub(1).min(31);
        self.spec.retry_base.saturating_mul(1 << doublings).min(self.spec.retry_cap)
    }

    pub(super) fn send_retries(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if reader.outbox.overdrawn && reader.outbox.retries.is_backing_off() {
            return reader.outbox.retry_in_place(&mut self.outcomes, cx);
        }
        let Some(stream) = reader.outbox.retries.next_batch() else { return };
        let Some(source) = reader.streams.key(stream).cloned() else { return };
        let (topic, group, partition) = (self.spec.topic.name(), &self.spec.group, partition_of(stream));
        let bucket = key::retry_bucket(topic, partition, group);
        let keys = alloc::vec![source, bucket.items, bucket.bodies, bucket.index, key::owners(topic, group)];
        let batch = reader.outbox.retries.sent();
        let count = u32::try_from(batch.len()).unwrap_or(0);
        let me = Arg::Text(self.name.clone());
        let mut args = alloc::vec![Arg::Text(group.clone()), me, partition.into(), reader.token(stream), count.into()];
        // A partition and its retry stream share a bucket, and their entry ids may be equal.
        let tag = if is_retry_stream(stream) { "1" } else { "0" };
        for retry in batch {
            args.push(retry.id.into());
            args.push(Arg::Int(i64::try_from(retry.detail.delay_ms).unwrap_or(i64::MAX)));
            args.push(retry.detail.attempt.into());
            args.push(tag.into());
            args.push(0u32.into());
        }
        args.extend(batch.iter().map(|retry| Arg::Text(retry.detail.reason.clone())));
        self.command(at, Script::Retry.call(keys, args), TopicTag::Retry, cx);
    }

    /// Handles the reply: for each entry its due time, `gone` or `lost`; or `{oom}` or `{fenced}` for the whole batch.
    pub(in crate::machine::consumer) fn on_retried(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let outbox = &mut reader.outbox;
        outbox.overdrawn = has_status(reply, "oom");
        if outbox.overdrawn || matches!(reply, Reply::Error(error) if error.class().is_transient_or_oom()) {
            outbox.retries.back_off(&mut outbox.fenced);
            return self.plan(cx.now.mono + BACKOFF, Task::ResumeRetries(at), cx);
        }
        let sent = outbox.retries.finish_batch();
        if let Reply::Error(error) = reply {
            // The entries stay pending under this consumer's name until a claim scan finds them.
            let (broker, text) = (reader.session.endpoint().clone(), error.text());
            for delivery in sent.into_iter().filter_map(|retry| retry.confirm) {
                cx.event(Event::Settled { delivery, result: Settled::Lost(text.into()) });
            }
            let warning = Warning::Refused { broker, what: "scheduling retries (EVAL)", error: text.into() };
            return cx.event(Event::Warning(warning.into()));
        }
        self.check_fenced(at, sent.first().map(|retry| retry.stream), reply, cx);
        let mut results = reply.view().items().into_iter().flatten();
        let mut done = 0;
        let mut source = 0;
        for retry in sent {
            source = retry.stream;
            let result = match results.next().and_then(|one| one.as_str()) {
                Some("lost") => {
                    cx.stats.bodies_lost += 1;
                    Settled::Lost("the message was already trimmed from the stream".into())
                }
                Some(due) if due.bytes().all(|b| b.is_ascii_digit()) => {
                    cx.stats.deferred += 1;
                    done += 1;
                    self.confirm_outcome(at, retry.stream, retry.id);
                    let due = cx.now.mono + Duration::from_millis(retry.detail.delay_ms);
                    self.note_retry_scheduled(at, partition_of(retry.stream), due, cx);
                    Settled::Ok
                }
                _ => {
                    cx.stats.fenced += 1;
                    Settled::Fenced
                }
            };
            self.conclude(at, retry.confirm, result, cx);
        }
        self.tally.add(Counted::Retried, done);
        self.note_acked(at, source, done, cx);
    }

    pub(in crate::machine::consumer) fn on_retry_orphan(&mut self, at: u32, cx: &Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if cx.mutant(Mutant::RetryOrphanDropped) {
            reader.outbox.retries.take_sent();
        }
        reader.outbox.retries.requeue_sent(&mut reader.outbox.fenced);
    }
}

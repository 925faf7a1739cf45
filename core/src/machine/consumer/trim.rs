//! Trims streams: deletes the entries that every registered group has acknowledged, and those over the topic's limits.
//!
//! Each acknowledgement and each poll for due messages plans a trim, so quiet topics are trimmed too. While the broker
//! is full, both trim immediately. In a [crowd](super::crowd), the member that has the turn trims instead.
//!
//! On a [quiet](super::quiet) broker, a stream in which a trim found nothing to keep or delete is skipped until this consumer
//! acknowledges one of its entries, for five minutes at most.
//!
//! The script goes by the registry of groups, so a group whose consumers are offline keeps its unread entries. Unless
//! memory is nearly full, acknowledged entries stay for a minute, so that a group created a moment later still finds
//! them. A retry stream belongs to one group, and is trimmed regardless of the topic's retention.
//!
//! Memory is nearly full above 90% of `maxmemory`. A consumer trims at least every 15 s plus 1.2 times `claim_period`,
//! and when it stops. Redis removes whole stream nodes, so up to 100 small entries can remain.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use super::quiet::TRUSTED_FOR;
use super::reader::Reader;
use super::streams::is_retry_stream;
use super::{Consumer, Task};
use crate::command::Command;
use crate::effect::{Cx, Effect, Route, TopicTag};
use crate::key;
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::output::{Event, Warning};
use crate::reply::Reply;
use crate::script::Lua;
use crate::session::report_trim;
use crate::time::Mono;
use crate::topic::retention::{Trimmed, VersionedRetention, YOUNG_MS};

/// The average time from an acknowledgement to the trim that it causes.
const PERIOD: Duration = Duration::from_secs(10);
/// After this many acknowledgements, the trim does not wait for the period.
const EAGER_AFTER: u64 = 10_000;
/// For this long after the broker was found full, every acknowledgement is followed by a trim.
const URGENT_FOR: Duration = Duration::from_secs(10);
/// The shortest time between two trims of all streams on a full broker.
const FULL_PAUSE: Duration = Duration::from_secs(1);
/// This many acknowledged entries between two trims may take enough memory to matter if the broker fills up.
const MANY: u64 = 100;

/// When one reader trims its streams.
#[derive(Debug, Default)]
pub(super) struct Trim {
    /// Entries acknowledged since the last trim of all streams.
    acked: u64,
    /// A [`Task::Trim`] is on the agenda.
    planned: bool,
    /// Trim scripts that await a reply.
    outstanding: u32,
    /// When the broker was last found full.
    full_at: Option<Mono>,
    /// Until when the broker may keep [`MANY`] acknowledged entries, because they are young.
    keeps_many_until: Mono,
    /// The streams that need no trim while the broker is quiet, and until when.
    needless_until: BTreeMap<u16, Mono>,
    /// Streams to trim as soon as no trim is outstanding.
    urgent: BTreeSet<u16>,
    /// The subscription's retention has been offered to the broker.
    retention_stored: bool,
    /// An error reply has been reported. Later ones are not.
    warned: bool,
}

impl Trim {
    pub(super) fn on_detach(&mut self) {
        self.outstanding = 0;
    }

    /// Whether a trim is planned, or entries were acknowledged since the last one.
    pub(super) fn is_wanted(&self) -> bool {
        self.acked > 0 || self.planned
    }

    /// Whether the broker was full recently, or a trim would free many entries if it became full.
    pub(super) fn may_free_much(&self, now: Mono) -> bool {
        self.acked >= MANY || now < self.keeps_many_until || self.is_urgent(now)
    }

    fn is_urgent(&self, now: Mono) -> bool {
        self.full_at.is_some_and(|full_at| now < full_at + URGENT_FOR)
    }

    /// Takes over the acknowledgement count of another reader of the same store.
    pub(super) fn absorb(&mut self, other: &mut Self) {
        self.acked += core::mem::take(&mut other.acked);
    }
}

impl Consumer {
    /// Records that the broker has acknowledged `entries` entries of a stream, and starts or plans a trim.
    pub(super) fn note_acked(&mut self, at: u32, stream: u16, entries: u64, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if entries == 0 || reader.streams.key(stream).is_none() {
            return;
        }
        reader.trim.acked += entries;
        reader.trim.needless_until.remove(&stream);
        if reader.trim.acked >= EAGER_AFTER && reader.trim.outstanding == 0 {
            self.trim(at, cx);
        } else if reader.trim.is_urgent(cx.now.mono) {
            reader.trim.urgent.insert(stream);
            self.trim_urgent(at, cx);
        } else if !reader.trim.planned {
            self.plan_trim(at, cx);
        }
    }

    /// Trims now if the broker reported that it is `full`, and otherwise makes sure that a trim is planned.
    pub(super) fn trim_if_due(&mut self, at: u32, full: bool, cx: &mut Cx<'_>) {
        if !cx.mutant(Mutant::QuietNeverTrimmed) {
            self.plan_trim(at, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !core::mem::replace(&mut reader.trim.retention_stored, true)
            && let (Some(broker), Some(eval)) = (reader.broker, self.retention.store(self.spec.topic.name()))
        {
            cx.effect(Effect::Command { broker, command: eval.into_command(), route: Route::Discard });
        }
        if full && reader.trim.full_at.is_none_or(|full_at| cx.now.mono >= full_at + FULL_PAUSE) {
            reader.trim.full_at = Some(cx.now.mono);
            self.trim(at, cx);
        }
    }

    /// Trims the streams with new acknowledgements, once no trim is in flight.
    fn trim_urgent(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if reader.is_live() && reader.trim.outstanding == 0 {
            for stream in core::mem::take(&mut reader.trim.urgent) {
                self.trim_stream(at, stream, cx);
            }
        }
    }

    fn plan_trim(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.takes_turns(at, cx) {
            return;
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !core::mem::replace(&mut reader.trim.planned, true) {
            // Wait 0.5 to 1.5 periods, depending on the consumer's name, so that the consumers of a group take turns.
            let share = u32::try_from(fnv1a(self.name.as_bytes()) % 100).unwrap_or(0);
            self.plan(cx.now.mono + PERIOD / 2 + PERIOD * share / 100, Task::Trim(at), cx);
        }
    }

    pub(super) fn on_trim_time(&mut self, at: u32, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.trim.planned = false;
            if !self.takes_turns(at, cx) {
                self.trim(at, cx);
            }
        }
    }

    pub(super) fn trim(&mut self, at: u32, cx: &mut Cx<'_>) {
        let (now, is_quiet) = (cx.now.mono, self.is_quiet(at, cx.now.mono));
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.is_live() || reader.trim.outstanding > 0 {
            return;
        }
        if core::mem::take(&mut reader.trim.acked) >= MANY {
            reader.trim.keeps_many_until = now + Duration::from_millis(YOUNG_MS.into());
        }
        reader.trim.needless_until.retain(|_, until| is_quiet && now < *until);
        // A stopping consumer has released its partitions, so it trims all streams.
        let is_ours = |stream: &u16| self.stop.is_some() || reader.may_read(*stream);
        let is_needed = |stream: &u16| !reader.trim.needless_until.contains_key(stream);
        let streams: alloc::vec::Vec<u16> =
            reader.streams.existing().map(|(_, stream)| stream).filter(is_ours).filter(is_needed).collect();
        for stream in streams {
            self.trim_stream(at, stream, cx);
        }
    }

    pub(super) fn trim_stream(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let versioned = self.versioned_retention(cx);
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(source) = reader.streams.key(stream).cloned() else { return };
        reader.trim.outstanding += 1;
        let eval = if is_retry_stream(stream) {
            VersionedRetention::trim_retry_stream(source)
        } else {
            versioned.trim_partition(self.spec.topic.name(), source, YOUNG_MS)
        };
        self.command(at, eval.into_command(), TopicTag::Trim(stream), cx);
    }

    /// The topic's versioned retention, as changed by mutants.
    fn versioned_retention(&self, cx: &Cx<'_>) -> VersionedRetention {
        let VersionedRetention { version, retention } = self.retention;
        let retention = match retention.cap() {
            None if cx.mutant(Mutant::CapOnAll) => retention.and_max_len(10),
            Some(cap) if cx.mutant(Mutant::CapHalved) => retention.and_max_len(cap / 2),
            _ => retention,
        };
        VersionedRetention { version, retention }
    }

    pub(super) fn on_trimmed(&mut self, at: u32, stream: u16, reply: &Reply, cx: &mut Cx<'_>) {
        self.on_trim_orphan(at);
        if let Reply::Error(error) = reply {
            let Some(reader) = self.readers.get_mut(at) else { return };
            if !core::mem::replace(&mut reader.trim.warned, true) {
                let warning = Warning::Refused {
                    broker: reader.session.endpoint().clone(),
                    what: "trimming (EVAL)",
                    error: error.text().into(),
                };
                cx.event(Event::Warning(warning.into()));
            }
            return;
        }
        let mut own = VersionedRetention::default();
        let trimmed = Trimmed::read(reply.view(), if is_retry_stream(stream) { &mut own } else { &mut self.retention });
        if let Some(reader) = self.readers.get_mut(at) {
            if Trimmed::is_needless(reply.view()) {
                reader.trim.needless_until.insert(stream, cx.now.mono + TRUSTED_FOR);
            }
            report_trim(trimmed, self.spec.topic.name(), reader.session.endpoint(), cx);
        }
        match trimmed {
            Trimmed::Removed { .. } if trimmed.is_unfinished() => self.trim_stream(at, stream, cx),
            Trimmed::Removed { .. } if self.tenancy.is_some() => self.free_handled(at, stream, cx),
            // A registered group does not exist on the stream. Registering creates it.
            Trimmed::Missing if self.readers.get(at).is_some_and(Reader::is_live) => self.ensure(at, cx),
            Trimmed::Removed { .. } | Trimmed::Missing | Trimmed::Nothing => self.trim_urgent(at, cx),
        }
    }

    /// Deletes the handled entries that a trim has left, because older ones wait in [tenant queues](super::tenants).
    fn free_handled(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(source) = reader.streams.key(stream).cloned() else { return };
        reader.trim.outstanding += 1;
        let (topic, is_retry) = (self.spec.topic.name(), is_retry_stream(stream));
        let taken = key::taken(topic, &self.spec.group, stream);
        let keys = [taken, source, key::groups(topic), key::meta(topic)];
        let (keys, young_ms) = if is_retry { (&keys[..2], 0) } else { (&keys[..], YOUNG_MS) };
        let script = Command::script(Lua::FreeHandled, keys, &[&alloc::format!("{young_ms}")]);
        self.command(at, script, TopicTag::FreeHandled(stream), cx);
    }

    pub(super) fn on_freed(&mut self, at: u32, stream: u16, reply: &Reply, cx: &mut Cx<'_>) {
        if matches!(reply, Reply::Error(_)) {
            return self.on_trimmed(at, stream, reply, cx);
        }
        self.on_trim_orphan(at);
        if matches!(reply, Reply::Int(1)) { self.free_handled(at, stream, cx) } else { self.trim_urgent(at, cx) }
    }

    pub(super) fn on_trim_orphan(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.trim.outstanding = reader.trim.outstanding.saturating_sub(1);
        }
    }
}

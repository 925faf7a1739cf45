//! Registers the topic, the group and its streams on one broker, and recreates them if they were deleted.

use alloc::vec::Vec;
use core::time::Duration;

use super::streams::is_retry_stream;
use super::{Consumer, Deliveries, Task};
use crate::command::{Arg, Command};
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Effect, TopicTag};
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::op::{PartitionsDiffer, Start};
use crate::output::{Event, Warning};
use crate::reply::{ErrorClass, ErrorReply, Reply, StreamId, View};
use crate::script::Script;
use crate::time::Mono;
use crate::topic::partitions::{Count, ENSURE_STREAMS, REGISTER_AGAIN, registrations};
use crate::topic::stored::is_ahead;

/// How long a reader backs off after an error reply that is not transient.
const BACKOFF: Duration = Duration::from_secs(5);
/// How long a key of the wrong type is skipped before it is checked again.
const RECHECK: Duration = Duration::from_secs(60);
/// How long a reader backs off after a transient error reply.
const TRANSIENT_BACKOFF: Duration = Duration::from_secs(1);

/// The progress of one reader's registration.
#[derive(Debug, Default)]
pub(super) struct Registration {
    stage: Stage,
    /// `ensure` scripts that await a reply.
    ensures: u32,
    /// Another registration must follow the current one.
    repeat: bool,
    /// `TYPE` commands that await a reply.
    type_checks: usize,
    /// A `WRONGTYPE` reply to `ensure` has led to a type check, and no later reply to `ensure` has arrived.
    types_checked: bool,
    /// When the broker was last asked for the number of partitions.
    refreshed_at: Mono,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The broker is unavailable, or the registration has not been sent.
    #[default]
    New,
    ExpectEnsure,
    /// A command failed with `WRONGTYPE`, and `TYPE` was sent for each stream.
    ExpectTypes,
    /// Registered. The reader reads once its read connection is up and it has no orphaned entries to recover.
    Live,
    /// The broker replied with an error, or no partition key is a stream. The reader registers again later.
    BackingOff,
}

impl Registration {
    pub(super) fn is_complete(&self) -> bool {
        self.stage == Stage::Live
    }

    pub(super) fn is_backing_off(&self) -> bool {
        self.stage == Stage::BackingOff
    }

    /// Whether the broker was last asked at least [`REGISTER_AGAIN`] ago.
    pub(super) fn is_stale(&self, now: Mono) -> bool {
        now >= self.refreshed_at + REGISTER_AGAIN
    }

    pub(super) fn on_broker_ready(&mut self) {
        self.types_checked = false;
    }

    pub(super) fn on_broker_unready(&mut self) {
        self.stage = Stage::New;
    }

    pub(super) fn on_detach(&mut self) {
        self.ensures = 0;
        self.type_checks = 0;
    }

    pub(super) fn on_ensure_orphan(&mut self) {
        if self.stage == Stage::ExpectEnsure {
            self.stage = Stage::New;
            self.ensures = 0;
        }
    }

    pub(super) fn on_type_orphan(&mut self) {
        self.type_checks = 0;
    }
}

impl Consumer {
    /// Sends the `ensure` script, which registers the topic and the group and creates missing streams.
    pub(super) fn ensure(&mut self, at: u32, cx: &mut Cx<'_>) {
        let topic = self.spec.topic.clone();
        let group = self.spec.group.clone();
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.session.is_ready() || self.stop.is_some() {
            return;
        }
        reader.registration.stage = Stage::ExpectEnsure;
        reader.registration.refreshed_at = cx.now.mono;
        reader.grow(topic.name(), &group, topic.partitions().len().max(self.count.used() as usize));
        let partitions = reader.streams.existing().filter(|(_, stream)| !is_retry_stream(*stream));
        let keys: Vec<Key> = partitions.map(|(key, _)| key.clone()).collect();
        reader.registration.ensures = u32::try_from(keys.chunks(ENSURE_STREAMS).count()).unwrap_or(u32::MAX);
        let start = match self.spec.start {
            Start::Oldest if !cx.mutant(Mutant::StartNow) => alloc::string::String::from("0"),
            Start::Oldest | Start::Now => {
                // The start is in this broker's clock. A broker that was discovered after the subscription began gets a
                // margin, because a producer may have discovered it first.
                let is_prompt = cx.now.mono == self.since;
                let ms = reader.session.server_ms(self.since).saturating_sub(if is_prompt { 0 } else { 1_000 });
                let estimate = StreamId { ms: ms.try_into().unwrap_or(0), seq: 0 };
                // The estimate is a little early. An id that is ahead of the clock would be late on other brokers.
                let own = reader.broker.and_then(|broker| self.confirmed.get(&broker));
                let own = own.filter(|id| is_prompt && !is_ahead(id.ms, estimate.ms));
                alloc::format!("{}", own.map_or(estimate, |own| estimate.max(*own)))
            }
        };
        // Register all known groups. A group whose consumers are offline must exist on this broker before any entry is
        // acknowledged, or trimming would delete entries that it has not read.
        self.registry.claim(topic.name(), &group, &start);
        let mut args = self.count.args();
        args.extend(self.registry.args(topic.name(), Some((&group, &start))));
        for (names, args) in registrations(topic.name(), &keys, &args) {
            self.command(at, Script::Ensure.call(names, args), TopicTag::Ensure, cx);
        }
    }

    pub(super) fn on_ensured(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let was_typed = core::mem::take(&mut reader.registration.types_checked);
        if let Reply::Error(error) = reply {
            // Check only once: if the error repeats, the offending key is not one of the streams.
            if error.class() == ErrorClass::WrongType && !was_typed {
                reader.registration.types_checked = true;
                return self.check_types(at, cx);
            }
            return self.back_off(at, "registering a group (EVAL)", error, cx);
        }
        let count = Count::answered(reply).unwrap_or_default();
        let topic = self.spec.topic.clone();
        let groups = reply.view().items().and_then(|mut parts| parts.nth(2));
        let changed = self.registry.learn(topic.name(), groups) | self.count.learn(count);
        let deleted = self.registry.is_gone(topic.name(), &self.spec.group);
        if changed {
            self.apply_group_state(cx);
            self.propagate_registry(at, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader
            .session
            .set_clock(reply.view().items().and_then(|mut parts| parts.nth(5)).and_then(View::as_int), cx.now.mono);
        reader.registration.ensures = reader.registration.ensures.saturating_sub(1);
        if let Some(ours) = topic.stated().filter(|ours| count.contradicts(*ours))
            && reader.registration.ensures == 0
        {
            // A consumer can safely read all partitions, so it only warns. Producers must refuse to send.
            let (topic, broker) = (topic.name().into(), reader.session.endpoint().clone());
            let differ = PartitionsDiffer { topic, broker, ours, theirs: count.used() };
            cx.event(Event::Warning(Warning::Partitions(differ.into()).into()));
        }
        // Register again if the group was deleted, which recreates it, or if the broker knows more partitions.
        reader.registration.repeat |= deleted | reader.grow(topic.name(), &self.spec.group, count.used() as usize);
        if reader.registration.ensures > 0 || reader.registration.stage != Stage::ExpectEnsure {
            return;
        }
        if core::mem::take(&mut reader.registration.repeat) {
            return self.ensure(at, cx);
        }
        reader.registration.stage = Stage::Live;
        reader.fetch.restart();
        // A takeover that became due during the registration would otherwise wait for the next lease renewal.
        reader.wake_lease();
        self.join_sharing(at, cx);
        self.plan_next_check(at, cx);
        self.scan(at, cx);
        self.poll_due(at, cx);
    }

    /// Queries the partition count if it is stale, because an operator may have added partitions.
    pub(super) fn refresh_partition_count(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get(at).is_some_and(|reader| reader.registration.is_stale(cx.now.mono)) {
            self.query_partition_count(at, cx);
        }
    }

    pub(super) fn query_partition_count(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.registration.refreshed_at = cx.now.mono;
        self.command(at, Count::query(self.spec.topic.name()), TopicTag::PartitionCount, cx);
    }

    pub(super) fn on_partition_count(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        // Registration reports any problem with the key.
        let Some(count) = Count::read(reply) else { return };
        let Some(reader) = self.readers.get(at).filter(|reader| reader.is_live()) else { return };
        let from = u32::try_from(reader.streams.partitions()).unwrap_or(u32::MAX);
        let lags =
            self.count.learn(count) || (count.version, count.partitions) < (self.count.version, self.count.partitions);
        if count.used() > from {
            let (topic, broker) = (self.spec.topic.name().into(), reader.session.endpoint().clone());
            cx.event(Event::Warning(Warning::Grown { topic, broker, from, to: count.used() }.into()));
        }
        if count.used() > from || lags {
            self.ensure(at, cx);
        }
    }

    /// Registers again on all brokers but `from`, which reported groups or group changes that the others may lack.
    fn propagate_registry(&mut self, from: u32, cx: &mut Cx<'_>) {
        for at in self.readers.indices().filter(|at| *at != from) {
            self.reregister(at, cx);
        }
    }

    /// Registers again with the current registry, after the outstanding registration if there is one.
    pub(super) fn reregister(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if reader.is_live() {
            self.ensure(at, cx);
        } else {
            reader.registration.repeat |= reader.registration.stage == Stage::ExpectEnsure;
        }
    }

    /// Sends `TYPE` for each stream, because a `WRONGTYPE` error does not name the key.
    pub(super) fn check_types(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if reader.registration.type_checks > 0 {
            return;
        }
        reader.registration.stage = Stage::ExpectTypes;
        let named: Vec<(Key, u16)> =
            reader.streams.to_type_check().map(|(key, stream)| (key.clone(), stream)).collect();
        reader.registration.type_checks = named.len();
        for (key, stream) in named {
            self.command(at, Command::words(["TYPE", key.as_str()]), TopicTag::Type(stream), cx);
        }
    }

    pub(super) fn on_type(&mut self, at: u32, stream: u16, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if let Reply::Error(error) = reply {
            reader.registration.type_checks = 0;
            return self.back_off(at, "checking the type of a key (TYPE)", error, cx);
        }
        let wrong = !matches!(reply.view().as_str(), Some("stream" | "none"));
        if reader.streams.on_type_checked(stream, wrong) {
            let key = reader.streams.key(stream).map_or("a key", Key::as_str);
            let error = match key::behind_marker(key.as_bytes()) {
                Some(key) => alloc::format!("{:?} is not a stream and is skipped. Check the key", key.as_str()),
                None => {
                    let prefix = reader.session.key_prefix();
                    alloc::format!("{prefix}{key} is not a stream and is skipped. Delete or rename it")
                }
            };
            let warning =
                Warning::Refused { broker: reader.session.endpoint().clone(), what: "reading (XREADGROUP)", error };
            cx.event(Event::Warning(warning.into()));
        }
        reader.registration.type_checks = reader.registration.type_checks.saturating_sub(1);
        if reader.registration.type_checks > 0 || reader.registration.stage != Stage::ExpectTypes {
            return;
        }
        let none_is_good = reader.streams.existing().all(|(_, stream)| is_retry_stream(stream));
        if none_is_good {
            reader.registration.stage = Stage::BackingOff;
        }
        if reader.streams.has_wrong_type() {
            self.plan(cx.now.mono + RECHECK, Task::Recheck(at), cx);
        }
        if !none_is_good {
            self.ensure(at, cx);
        }
    }

    /// Checks again whether the keys of the wrong type have been deleted or replaced.
    pub(super) fn on_recheck_time(&mut self, at: u32, cx: &mut Cx<'_>) {
        match self.readers.get(at).map(|reader| reader.registration.stage) {
            Some(Stage::Live | Stage::BackingOff) => self.check_types(at, cx),
            Some(Stage::ExpectEnsure) => self.plan(cx.now.mono + RECHECK, Task::Recheck(at), cx),
            // The next registration, or the outstanding `TYPE` commands, will find out.
            Some(Stage::New | Stage::ExpectTypes) | None => {}
        }
    }

    /// Registers again after a backoff.
    pub(super) fn on_resume_time(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get(at).is_some_and(|reader| reader.registration.is_backing_off()) {
            self.ensure(at, cx);
        }
    }

    /// Recreates the group after a `NOGROUP` error, which may concern any of the streams.
    pub(super) fn rejoin(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        if self.readers.get(at).is_some_and(|reader| reader.registration.stage == Stage::Live) {
            self.close_retry_streams(at);
            self.restore_store_id(at, cx);
            self.register(at, deliveries, cx);
        }
    }

    /// Writes the store id again if it is missing. The command that deleted a stream or group, such as `FLUSHALL`, may
    /// have deleted the id too. The broker would then get a new id after its next restart, and the messages in flight
    /// would be treated as belonging to a lost store. A departed broker may have been wiped for another fleet, so it is only
    /// checked.
    pub(super) fn restore_store_id(&self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at).filter(|reader| !reader.session.identity().store_id().is_empty())
        else {
            return;
        };
        if reader.session.is_departed() {
            return reader.broker.into_iter().for_each(|broker| cx.effect(Effect::CheckStore(broker)));
        }
        let restore = Command::words(["SET", key::STORE, reader.session.identity().store_id(), "NX"]);
        self.command(at, restore, TopicTag::StoreId, cx);
    }

    /// Reports the loss if this consumer is the first to notice that the store id was missing. Otherwise a new client may have
    /// written another id already.
    pub(super) fn on_store_id_restored(&self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        if let Reply::Status(_) = reply {
            self.report_loss(at, "the broker's data was deleted, for example by FLUSHALL", cx);
        } else if let Some(broker) = self.readers.get(at).and_then(|reader| reader.broker) {
            cx.effect(Effect::CheckStore(broker));
        }
    }

    pub(super) fn on_rejoined(&self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        if *reply == Reply::Int(-1) {
            self.report_loss(
                at,
                &alloc::format!("a stream of topic {} was deleted or evicted", self.spec.topic.name()),
                cx,
            );
        }
    }

    fn report_loss(&self, at: u32, cause: &str, cx: &mut Cx<'_>) {
        let loss =
            Diagnostic::error("messages_lost", alloc::format!("{cause}, so any messages that waited there are lost"));
        let broker = self.readers.get(at).map(|reader| reader.session.endpoint().clone());
        cx.report(loss.with_broker(broker).with_remedy("send them again, or restore a backup on a new broker"));
    }

    /// Registers, first restoring the group's position. If a stream that was read has lost only its group, the group
    /// resumes before the oldest unfinished entry. A recreated stream is read from its start. So is one whose
    /// registry lacks the group, as after a failover: the group's retries and dead letters may be lost too.
    pub(super) fn register(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        // Tenant queues deliver out of stream order, so entries before the last one may be unfinished.
        for (key, stream, seen) in reader.streams.positions().filter(|_| self.tenancy.is_none()) {
            let unsettled = deliveries
                .iter()
                .filter(|(_, held)| held.sub == self.id && held.reader == at && held.stream == stream)
                .map(|(_, held)| held.entry)
                // Unconfirmed retries, dead letters and releases fail without the group, so read these entries again.
                .chain(reader.outbox.unfinished(stream))
                .map(before)
                .min();
            let group = Arg::Text(self.spec.group.clone());
            let args = alloc::vec![group, seen.into(), unsettled.unwrap_or(seen).into()];
            let keys = alloc::vec![key.clone(), key::groups(self.spec.topic.name())];
            self.command(at, Script::Rejoin.call(keys, args), TopicTag::Rejoin, cx);
        }
        self.ensure(at, cx);
    }

    /// Backs off after an error reply, and then registers again. Reports the error unless it is transient.
    pub(super) fn back_off(&mut self, at: u32, what: &'static str, error: &ErrorReply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.registration.stage = Stage::BackingOff;
        let transient = matches!(
            error.class(),
            ErrorClass::Loading
                | ErrorClass::Busy
                | ErrorClass::Misconf
                | ErrorClass::NoReplicas
                | ErrorClass::MasterDown
        );
        if !transient {
            let warning =
                Warning::Refused { broker: reader.session.endpoint().clone(), what, error: error.text().into() };
            cx.event(Event::Warning(warning.into()));
        }
        self.plan(cx.now.mono + if transient { TRANSIENT_BACKOFF } else { BACKOFF }, Task::Resume(at), cx);
    }
}

/// The id just before `id`. A group that starts there delivers `id` next.
fn before(id: StreamId) -> StreamId {
    match id.seq.checked_sub(1) {
        Some(seq) => StreamId { ms: id.ms, seq },
        None => StreamId { ms: id.ms.saturating_sub(1), seq: u64::MAX },
    }
}

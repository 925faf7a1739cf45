//! Pausing, resuming, resetting and deleting consumer groups.
//!
//! A change is a versioned entry in the topic's group registry, written to every ready broker. Producers and consumers
//! copy it to brokers that were unavailable, as they do with the group itself. Pauses have their own version, so a
//! pause on one broker and a reset on another do not undo each other.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::adopted::is_other_worker;
use super::parse::{self, pairs};
use super::{Access, Admin, Broker, PAGE, Scope, check, words};
use crate::command::{Arg, Command};
use crate::config::Endpoint;
use crate::driver::client::{Error, InUse};
use crate::key::{self, Key};
use crate::name::{is_name, parse_reader_name};
use crate::position::Position;
use crate::reply::{Reply, StreamId};
use crate::script::{FREE, Script, WAITING};
use crate::topic::BadName;
use crate::topic::partitions::{Count, registrations};
use crate::topic::registry::Registry;

/// The state of a consumer group, summed over the available brokers. Returned by [`Admin::groups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group's name.
    pub group: String,
    /// Whether the group is live, paused or unregistered.
    pub state: GroupState,
    /// The position at which the group was created or last reset: `0` for the oldest message, otherwise a stream entry
    /// id. Empty for an unregistered group.
    pub start: String,
    /// The number of messages delivered but not yet settled, including retries.
    pub pending: u64,
    /// The number of messages not yet delivered, including due retries. See
    /// [`Coverage::lag_is_lower_bound`](super::Coverage::lag_is_lower_bound).
    pub lag: u64,
    /// The number of retries that are not yet due.
    pub retrying: u64,
    /// The age of the group's oldest pending or undelivered message, in milliseconds.
    pub oldest_ms: Option<u64>,
    /// The consumers that are connected, have pending messages or were recently active, sorted by name.
    pub consumers: Vec<ConsumerStatus>,
}

/// Whether a consumer group is live, paused or unregistered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// The group's consumers, if any, receive messages.
    Live,
    /// The group's consumers receive no new messages until it is resumed.
    Paused,
    /// Another program created the group directly on the streams, so it is not in Flota's registry. Retention may
    /// delete messages that it has not read.
    Unregistered,
}

/// The state of a consumer, summed over the available brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerStatus {
    /// The consumer's name, in the form `SERVICE.INCARNATION.SUBSCRIPTION`.
    pub name: String,
    /// The number of brokers that the consumer is connected to. Zero means that it has disconnected, and other
    /// consumers will claim its pending messages, or that the brokers deny `CLIENT LIST`.
    pub connected: u32,
    /// The number of messages delivered to the consumer but not yet settled.
    pub pending: u64,
    /// Milliseconds since the consumer last read or renewed a message. `None` if it never has.
    pub idle_ms: Option<u64>,
}

impl ConsumerStatus {
    /// Whether the consumer is connected, or read a message in the last 5 s. The second test covers brokers that deny
    /// `CLIENT LIST`. The pseudo-consumer that holds released messages is never active.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.name != FREE && (self.connected > 0 || self.idle_ms.is_some_and(|idle_ms| idle_ms < 5_000))
    }
}

/// The effect of resetting or deleting a group on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupChange {
    /// The broker's address.
    pub address: Endpoint,
    /// The number of the topic's partitions on this broker.
    pub partitions: usize,
    /// The number of messages removed from the group's pending lists, excluding retries.
    pub pending: u64,
    /// The number of retries discarded.
    pub retries: u64,
}

impl Admin {
    /// Pauses a group. Returns `false` if it was already paused.
    ///
    /// Within one claim period its consumers stop reading and claiming messages. They still settle the messages in
    /// flight.
    ///
    /// # Errors
    ///
    /// [`Error::NoGroup`] if the group exists on no broker, and as [`groups`](Self::groups).
    pub async fn pause_group(&self, topic: &str, group: &str) -> Result<bool, Error> {
        self.turn(topic, group, true).await
    }

    /// Resumes a paused group. Returns `false` if it was not paused.
    ///
    /// # Errors
    ///
    /// As [`pause_group`](Self::pause_group).
    pub async fn resume_group(&self, topic: &str, group: &str) -> Result<bool, Error> {
        self.turn(topic, group, false).await
    }

    async fn turn(&self, topic: &str, group: &str, paused: bool) -> Result<bool, Error> {
        let (mut scope, mut registry) = self.known_group(topic, group, false).await?;
        // Registers the group if another program created it.
        registry.claim(topic, group, "0");
        let turned = registry.pause(topic, group, paused);
        // Written even if the state is unchanged, because a broker may have missed the earlier change.
        let args = &registry.args_of(topic, group, None);
        let record = &key::turn(topic, group);
        let write = |broker: Broker| async move {
            broker.register(topic, &[], args.clone()).await?;
            // Idle consumers notice this key sooner than the registry. If a full broker refuses it, they only take longer.
            let _ = broker.read(words(["SET", record.as_str(), "", "PX", "10000", "NX"]), |_| Some(())).await;
            Ok(())
        };
        scope.each(write).await?;
        Ok(turned)
    }

    /// Moves a group's read position, to replay or skip messages. The group then receives every retained message stored
    /// at or after `to`, and no earlier one.
    ///
    /// The group is destroyed and recreated on each stream, because moving only its position would leave earlier
    /// pending messages to be redelivered. Retries of messages stored before `to` are discarded. Later retries are
    /// kept, because their original entries may have been trimmed, so those messages may be delivered twice.
    ///
    /// Running consumers continue from the new position. An unavailable broker is updated when a producer or consumer
    /// of the topic next reaches it, but none of its retries are discarded.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if the group has consumers and `force` is false; [`Error::NoGroup`] if the group exists on no
    /// broker; and as [`groups`](Self::groups).
    pub async fn reset_group(
        &self,
        topic: &str,
        group: &str,
        to: Position,
        force: bool,
    ) -> Result<Vec<GroupChange>, Error> {
        let (mut scope, mut registry) = self.known_group(topic, group, false).await?;
        self.unused(&mut scope, topic, Some(group), force).await?;
        let prepare = |broker: Broker| async move {
            // Clear the deduplication keys on all brokers first, or replayed messages would be skipped as duplicates.
            broker.forget_handled(topic, group).await?;
            let now_ms = broker.now_ms().await?;
            Ok(to.start(now_ms))
        };
        let starts = scope.each(prepare).await?;
        // A broker resets only groups that are in its registry.
        registry.claim(topic, group, "0");
        let before = &registry.args_of(topic, group, None);
        let first_start = starts.first().map_or_else(|| "0".into(), text_of);
        registry.begin_anew(topic, group, &first_start);
        let registry = &registry;
        let reset = |broker: Broker, start: StreamId| async move {
            let partitions = broker.partitions(topic).await?;
            let pending = broker.pending(topic, &partitions, group).await?;
            let streams: Vec<Key> = partitions.iter().map(|partition| key::partition(topic, *partition)).collect();
            broker.end_skipped_jobs(topic, &partitions, group, start).await?;
            // Reset before discarding retries, so that an interruption loses nothing.
            broker.register(topic, &[], before.clone()).await?;
            broker.register(topic, &streams, registry.args_of(topic, group, Some(&text_of(&start)))).await?;
            let mut retries = 0u64;
            if start > StreamId::MIN {
                for partition in &partitions {
                    retries = retries.saturating_add(broker.skip_retries(topic, *partition, group, start).await?);
                }
            }
            Ok(GroupChange { address: broker.info.address, partitions: partitions.len(), pending, retries })
        };
        let mut starts = starts.into_iter();
        scope.each(|broker| reset(broker, starts.next().unwrap_or(StreamId::MIN))).await
    }

    /// Deletes a group with its read position, pending lists, retries and leases. Its dead letters are kept. A consumer
    /// that later uses the same name creates a new group.
    ///
    /// An unavailable broker learns of the deletion when a producer or consumer of the topic next reaches it. Repeat
    /// the call then to delete the group's remaining keys there.
    ///
    /// # Errors
    ///
    /// As [`reset_group`](Self::reset_group). With `force`, running consumers recreate the group.
    pub async fn delete_group(&self, topic: &str, group: &str, force: bool) -> Result<Vec<GroupChange>, Error> {
        let (mut scope, mut registry) = self.known_group(topic, group, true).await?;
        self.unused(&mut scope, topic, Some(group), force).await?;
        registry.delete(topic, group);
        let registry = &registry;
        let delete = |broker: Broker| async move {
            let partitions = broker.partitions(topic).await?;
            let pending = broker.pending(topic, &partitions, group).await?;
            let streams: Vec<Key> = partitions.iter().map(|partition| key::partition(topic, *partition)).collect();
            broker.register(topic, &streams, registry.args_of(topic, group, None)).await?;
            let mut retries = 0u64;
            for partition in &partitions {
                let (bucket, stream) =
                    (key::retry_bucket(topic, *partition, group), key::retry_stream(topic, *partition, group));
                let waiting = broker.read(words(["ZCARD", bucket.items.as_str()]), parse::number).await?;
                retries = retries.saturating_add(waiting).saturating_add(broker.length(&stream).await?);
            }
            let owned = key::of_group(topic, group, partitions.iter().copied());
            let (patterns, keys): (Vec<_>, Vec<_>) =
                owned.iter().map(String::as_str).partition(|key| key.contains('*'));
            broker.unlink(keys).await?;
            for pattern in patterns {
                broker.delete_keys(pattern, |_| true).await?;
            }
            Ok(GroupChange { address: broker.info.address, partitions: partitions.len(), pending, retries })
        };
        scope.each(delete).await
    }

    /// Returns the brokers and the topic's merged registry, or fails if the group does not exist. With `deleted`, a
    /// deleted group is accepted too, because it may have left keys on a broker that was unavailable.
    async fn known_group(&self, topic: &str, group: &str, deleted: bool) -> Result<(Scope, Registry), Error> {
        check(topic)?;
        if !is_name(group) {
            return Err(Error::Name(BadName(group.into())));
        }
        let mut scope = self.scope(Access::Change).await?;
        let registry = scope.registry(topic).await?;
        let is_registered = registry.groups(topic).any(|(name, live, ..)| name == group && (live || deleted));
        // Another program may have created the group directly on the streams.
        let is_on_streams = |broker: Broker| async move {
            for partition in broker.partitions(topic).await? {
                if broker.groups(&key::partition(topic, partition)).await?.iter().any(|its| its.name == group) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        if is_registered || scope.each(is_on_streams).await?.contains(&true) {
            return Ok((scope, registry));
        }
        Err(Error::NoGroup { topic: topic.into(), group: group.into() })
    }

    /// Fails if a topic, or one group of it, has consumers.
    pub(super) async fn unused(
        &self,
        scope: &mut Scope,
        topic: &str,
        group: Option<&str>,
        force: bool,
    ) -> Result<(), Error> {
        const LATELY_MS: u64 = 60_000;
        if force {
            return Ok(());
        }
        let readers = |broker: Broker| async move {
            match broker.readers(topic).await? {
                Some(readers) if key::is_adopted(topic) => {
                    let others = self.consumers_where(&broker, topic, |name, idle| is_other_worker(topic, name, idle));
                    Ok([readers, others.await?].concat())
                }
                Some(readers) => Ok(readers),
                // The broker denies `CLIENT LIST`.
                None => self.consumers_where(&broker, topic, |_, idle_ms| idle_ms < LATELY_MS).await,
            }
        };
        let readers = scope.each(readers).await?.into_iter().flatten();
        let consumers: BTreeSet<_> = readers.filter(|(of, _)| group.is_none_or(|group| group == of)).collect();
        if consumers.is_empty() {
            return Ok(());
        }
        Err(Error::InUse(Box::new(InUse { topic: topic.into(), consumers: consumers.into_iter().collect() })))
    }

    /// The group and name of each consumer that `is_wanted` accepts by its name and idle time in milliseconds.
    async fn consumers_where(
        &self,
        broker: &Broker,
        topic: &str,
        is_wanted: impl Fn(&str, u64) -> bool,
    ) -> Result<Vec<(String, String)>, Error> {
        let mut found = Vec::new();
        for partition in broker.partitions(topic).await? {
            for group in broker.groups(&key::partition(topic, partition)).await? {
                let holders = broker.consumers(&key::partition(topic, partition), &group.name).await?;
                let there =
                    holders.into_iter().filter(|(name, _, idle_ms)| name != WAITING && is_wanted(name, *idle_ms));
                found.extend(there.map(|(name, ..)| (group.name.clone(), name)));
            }
        }
        Ok(found)
    }
}

/// Formats a start position for the registry.
fn text_of(start: &StreamId) -> String {
    if *start == StreamId::MIN { "0".into() } else { start.to_string() }
}

impl Position {
    /// The last entry id that the group skips, given the broker's time `now_ms`.
    pub(super) fn start(self, now_ms: u64) -> StreamId {
        match self {
            Self::Start => StreamId::MIN,
            Self::Now => StreamId { ms: now_ms, seq: u64::MAX },
            Self::At(moment) => {
                let before = moment.on(now_ms).min(now_ms).checked_sub(1);
                before.map_or(StreamId::MIN, |ms| StreamId { ms, seq: u64::MAX })
            }
        }
    }
}

impl Scope {
    /// Merges the brokers' registries of a topic's groups.
    pub(super) async fn registry(&mut self, topic: &str) -> Result<Registry, Error> {
        let read = |broker: Broker| async move {
            broker.read(words(["HGETALL", key::groups(topic).as_str()]), |reply| Some(reply.clone())).await
        };
        let mut registry = Registry::default();
        for reply in self.each(read).await? {
            registry.learn(topic, Some(reply.view()));
        }
        Ok(registry)
    }
}

impl Broker {
    /// Writes registry entries to the broker, and applies them to the groups on `streams`.
    async fn register(&self, topic: &str, streams: &[Key], groups: Vec<Arg>) -> Result<(), Error> {
        let mut args = Count::default().args();
        args.extend(groups);
        let mut calls = registrations(topic, streams, &args);
        if calls.is_empty() {
            calls.push((alloc::vec![key::meta(topic), key::groups(topic)], args));
        }
        for (keys, args) in calls {
            self.eval(Script::Ensure, &keys, args, Count::answered).await?;
        }
        Ok(())
    }

    /// The group's pending count, summed over `partitions`.
    async fn pending(&self, topic: &str, partitions: &BTreeSet<u32>, group: &str) -> Result<u64, Error> {
        let mut pending = 0u64;
        for partition in partitions {
            let groups = self.groups(&key::partition(topic, *partition)).await?;
            let its = groups.iter().filter(|its| its.name == group).map(|its| its.pending);
            pending = its.fold(pending, u64::saturating_add);
        }
        Ok(pending)
    }

    /// The group and name of each consumer connected to a topic. `None` if `CLIENT LIST` is denied.
    pub(super) async fn readers(&self, topic: &str) -> Result<Option<Vec<(String, String)>>, Error> {
        let reader = |(name, ..): (String, u32, u32)| {
            let (consumer, of, group) = parse_reader_name(&name)?;
            (of == topic).then(|| (group.into(), consumer.into()))
        };
        Ok(self.connections().await?.map(|all| all.into_iter().filter_map(reader).collect()))
    }

    /// The name, idle seconds and age in seconds of each connection. `None` if `CLIENT LIST` is denied, as by `-@dangerous`.
    pub(super) async fn connections(&self) -> Result<Option<Vec<(String, u32, u32)>>, Error> {
        let reply = match self.admin.client.command(self.info.id, words(["CLIENT", "LIST"])).await {
            Err(Error::Op(crate::op::OpError::Refused(_))) => return Ok(None),
            other => other?,
        };
        let connection = |line: &str| {
            let field = |name| line.split(' ').find_map(|word| word.strip_prefix(name));
            Some((
                field("name=")?.into(),
                field("idle=")?.parse().ok()?,
                field("age=").and_then(|age| age.parse().ok()).unwrap_or(0),
            ))
        };
        Ok(Some(reply.view().as_str().unwrap_or_default().lines().filter_map(connection).collect()))
    }

    /// Name, pending and idle time of a group's consumers on one stream.
    pub(super) async fn consumers(&self, stream: &Key, group: &str) -> Result<Vec<(String, u64, u64)>, Error> {
        let command = Command::Consumers(stream.clone(), group.into());
        match self.read(command, parse::consumers).await {
            // The group was just deleted, or never existed on this stream.
            Err(Error::Op(crate::op::OpError::Refused(_))) => Ok(Vec::new()),
            other => other,
        }
    }

    /// Discards the retries of messages up to entry `until`, page by page, and returns their number.
    async fn skip_retries(&self, topic: &str, partition: u32, group: &str, until: StreamId) -> Result<u64, Error> {
        let (mut dropped, mut offset, mut after) = (0u64, 0i64, String::from("-"));
        loop {
            let bucket = key::retry_bucket(topic, partition, group);
            let keys = [key::retry_stream(topic, partition, group), bucket.items, bucket.bodies, bucket.index];
            let page = i64::try_from(PAGE).unwrap_or(i64::MAX);
            let args = alloc::vec![
                Arg::Text(group.into()),
                partition.into(),
                Arg::Id(until),
                Arg::Int(offset),
                Arg::Text(after.as_str().into()),
                Arg::Int(page)
            ];
            let (here, next_offset, next) = self.eval(Script::Skip, &keys, args, parse::skipped).await?;
            dropped = dropped.saturating_add(here);
            if next_offset < 0 && next.is_empty() {
                return Ok(dropped);
            }
            // For whichever of the two is exhausted, pass the highest position so that the script finds nothing more.
            offset = if next_offset < 0 { i64::from(u32::MAX) } else { next_offset };
            after = if next.is_empty() { format!("{}", StreamId::MAX) } else { next };
        }
    }

    /// Deletes the group's deduplication keys.
    async fn forget_handled(&self, topic: &str, group: &str) -> Result<u64, Error> {
        let prefix = key::once_prefix(topic, group);
        self.delete_keys(&format!("{prefix}*"), |name| name.starts_with(&prefix)).await
    }

    /// Deletes keys with `UNLINK`, which frees their memory in the background, a page at a time. Returns how many
    /// existed.
    pub(super) async fn unlink<'a>(&self, keys: impl IntoIterator<Item = &'a str>) -> Result<u64, Error> {
        let keys: Vec<&str> = keys.into_iter().collect();
        let mut deleted = 0u64;
        for chunk in keys.chunks(PAGE) {
            let command = words(core::iter::once("UNLINK").chain(chunk.iter().copied()));
            deleted = deleted.saturating_add(self.read(command, parse::number).await?);
        }
        Ok(deleted)
    }

    /// The consumer that holds each partition's lease. Empty if the group does not use leases.
    pub(super) async fn owners(&self, topic: &str, group: &str) -> Result<BTreeMap<u32, String>, Error> {
        if !is_name(group) {
            return Ok(BTreeMap::new());
        }
        let owner = |(partition, owner): (&str, &str)| {
            // `TOKEN MEMBER`
            Some((partition.parse().ok()?, String::from(owner.split_once(' ')?.1)))
        };
        let owners = |reply: &Reply| Some(pairs(reply)?.into_iter().filter_map(owner).collect());
        self.read(words(["HGETALL", key::owners(topic, group).as_str()]), owners).await
    }
}

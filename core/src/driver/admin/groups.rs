//! Groups: looked at, paused and resumed, set to another place, deleted.
//!
//! What is said of a group is written to every broker that is ready, in its registry; consumers and producers carry it to
//! those that were away.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::parse::{self, Group, pairs};
use super::{Access, Admin, Broker, PAGE, PartitionReport, Scope, check, words};
use crate::command::{Arg, By, Command, Eval};
use crate::config::Endpoint;
use crate::driver::client::{Error, InUse};
use crate::key::{self, Key};
use crate::name::{is_name, parse_reader_name};
use crate::position::Position;
use crate::reply::{Reply, StreamId};
use crate::script::Script;
use crate::topic::BadName;
use crate::topic::partitions::{Count, registrations};
use crate::topic::registry::Registry;

/// One group of a topic, over all brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// Its name.
    pub group: String,
    /// Whether it reads.
    pub state: GroupState,
    /// Where it started, or was set to: `0` for the oldest message, else an entry id, which begins with a time.
    pub start: String,
    /// Delivered and not settled, retries included.
    pub pending: u64,
    /// Not yet delivered, retries included. See [`Coverage::lag_is_lower_bound`](super::Coverage::lag_is_lower_bound).
    pub lag: u64,
    /// Retries whose time has not come.
    pub retrying: u64,
    /// The age of its oldest message that is pending or not yet delivered, in milliseconds.
    pub oldest_ms: Option<u64>,
    /// Its consumers by name: those that are connected, and those that hold something or were there lately.
    pub consumers: Vec<ConsumerStatus>,
}

/// Whether a group reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// It does, when it has consumers.
    Live,
    /// Its consumers read nothing new until it is resumed.
    Paused,
    /// It is on the streams, and not in the registry: somebody else made it. What it has not read may be removed.
    Unregistered,
}

/// One consumer of a group, over all brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerStatus {
    /// `SERVICE.INCARNATION.SUBSCRIPTION`.
    pub name: String,
    /// To how many brokers it is connected. Zero: it is gone, and what it holds will be taken over.
    pub connected: u32,
    /// What it holds.
    pub pending: u64,
    /// How long ago it last took or renewed a message, in milliseconds; none if it never has.
    pub idle_ms: Option<u64>,
}

/// What was done to a group on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupChange {
    /// The broker.
    pub address: Endpoint,
    /// On how many partitions it was.
    pub partitions: usize,
    /// Messages it had in hand there, retries not included: they are its no longer.
    pub pending: u64,
    /// Retries that were dropped.
    pub retries: u64,
}

impl Admin {
    /// The groups of a topic, sorted by name; those that were deleted are left out.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn groups(&self, topic: &str) -> Result<Vec<GroupStatus>, Error> {
        check(topic)?;
        let mut scope = self.scope(Access::Read).await?;
        let registry = scope.registry(topic).await?;
        let mut found: BTreeMap<String, GroupStatus> = BTreeMap::new();
        let mut consumers: BTreeMap<(String, String), ConsumerStatus> = BTreeMap::new();
        for (reports, sightings) in scope.each(|broker| self.groups_on(broker, topic)).await? {
            for (group, part) in sightings {
                let consumer = consumers.entry((group, part.name.clone())).or_default();
                consumer.name = part.name;
                consumer.connected += part.connected;
                consumer.pending = consumer.pending.saturating_add(part.pending);
                consumer.idle_ms = consumer.idle_ms.into_iter().chain(part.idle_ms).min();
            }
            for its in reports.into_iter().flat_map(|report| report.groups) {
                let status = found.entry(its.group.clone()).or_insert_with(|| GroupStatus::new(&its.group));
                status.pending = status.pending.saturating_add(its.pending);
                status.lag = status.lag.saturating_add(its.lag);
                status.retrying = status.retrying.saturating_add(its.retrying);
                status.oldest_ms = status.oldest_ms.max(its.oldest_ms);
            }
        }
        for (group, live, paused, start) in registry.groups(topic) {
            if live {
                let status = found.entry(group.into()).or_insert_with(|| GroupStatus::new(group));
                status.state = if paused { GroupState::Paused } else { GroupState::Live };
                status.start = start.into();
            }
        }
        for ((group, _), consumer) in consumers {
            if let Some(status) = found.get_mut(&group) {
                status.consumers.push(consumer);
            }
        }
        Ok(found.into_values().collect())
    }

    /// One broker's partitions, and its consumers by group: one item per connection and per stream.
    async fn groups_on(
        &self,
        broker: Broker,
        topic: &str,
    ) -> Result<(Vec<PartitionReport>, Vec<(String, ConsumerStatus)>), Error> {
        let (mut reports, mut consumers) = (Vec::new(), Vec::new());
        for (group, name) in broker.readers(topic).await?.unwrap_or_default() {
            consumers.push((group, ConsumerStatus { name, connected: 1, ..ConsumerStatus::default() }));
        }
        let now_ms = broker.read(Command::Time, parse::time).await?;
        for partition in self.partitions(&broker, Some(topic)).await?.remove(topic).unwrap_or_default() {
            let report = broker.partition(topic, partition, now_ms).await?;
            broker.holders(topic, &report, &mut consumers).await?;
            reports.push(report);
        }
        Ok((reports, consumers))
    }

    /// Pauses a group: its consumers hear of it within a claim period, read and claim nothing from then on, and settle what
    /// they have in hand. Whether it was not paused before.
    ///
    /// # Errors
    ///
    /// [`Error::NoGroup`] when no broker knows it, and as [`groups`](Self::groups).
    pub async fn pause_group(&self, topic: &str, group: &str) -> Result<bool, Error> {
        self.turn(topic, group, true).await
    }

    /// Lets a paused group go on. Whether it was paused.
    ///
    /// # Errors
    ///
    /// As [`pause_group`](Self::pause_group).
    pub async fn resume_group(&self, topic: &str, group: &str) -> Result<bool, Error> {
        self.turn(topic, group, false).await
    }

    async fn turn(&self, topic: &str, group: &str, paused: bool) -> Result<bool, Error> {
        let (mut scope, mut registry) = self.known_group(topic, group, false).await?;
        // Where somebody else made it.
        registry.claim(topic, group, "0");
        let turned = registry.pause(topic, group, paused);
        // Also where it is so already: a broker may not have heard of it.
        let args = &registry.args_of(topic, group, None);
        scope.each(|broker| async move { broker.register(topic, &[], args.clone()).await }).await?;
        Ok(turned)
    }

    /// Lets a group begin anew at another place: it is given each message that was stored there or later and is still
    /// there, and nothing earlier. What it had in hand is forgotten, so that what lies after that place is read again.
    /// Retries of messages stored before that place are dropped; later ones are kept, because their messages may be gone
    /// from the partitions, and may therefore be delivered twice.
    ///
    /// Consumers that are there go on from the new place. Brokers that are away follow when somebody who uses the topic
    /// meets them; what waits for a retry there is delivered.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] while it has consumers, unless `force` is set; [`Error::NoGroup`] when no broker knows it; and as
    /// [`groups`](Self::groups).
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
            // On every broker before anything comes again: what it has handled would be taken for another copy.
            broker.forget_handled(topic, group).await?;
            let now_ms = broker.read(Command::Time, parse::time).await?;
            Ok(to.start(now_ms))
        };
        let starts = scope.each(prepare).await?;
        // A broker lets begin anew only what it knows.
        registry.claim(topic, group, "0");
        let before = &registry.args_of(topic, group, None);
        let told = starts.first().map_or_else(|| "0".into(), text_of);
        registry.begin_anew(topic, group, &told);
        let registry = &registry;
        let reset = |broker: Broker, start: StreamId| async move {
            let partitions = self.partitions(&broker, Some(topic)).await?.remove(topic).unwrap_or_default();
            let pending = broker.pending(topic, &partitions, group).await?;
            let streams: Vec<Key> = partitions.iter().map(|partition| key::partition(topic, *partition)).collect();
            // Before anything is dropped: when this ends in the middle, nothing is missing.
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

    /// Deletes a group with everything that is only its own: its place, what it had in hand, its retries, its leases. Its
    /// dead letters stay. Whoever consumes under its name later begins a new one.
    ///
    /// Brokers that are away hear of it when somebody who uses the topic meets them; deleted again then, the group leaves
    /// nothing there either.
    ///
    /// # Errors
    ///
    /// As [`reset_group`](Self::reset_group). Consumers that are there would make it anew.
    pub async fn delete_group(&self, topic: &str, group: &str, force: bool) -> Result<Vec<GroupChange>, Error> {
        let (mut scope, mut registry) = self.known_group(topic, group, true).await?;
        self.unused(&mut scope, topic, Some(group), force).await?;
        registry.delete(topic, group);
        let registry = &registry;
        let delete = |broker: Broker| async move {
            let partitions = self.partitions(&broker, Some(topic)).await?.remove(topic).unwrap_or_default();
            let pending = broker.pending(topic, &partitions, group).await?;
            let streams: Vec<Key> = partitions.iter().map(|partition| key::partition(topic, *partition)).collect();
            broker.register(topic, &streams, registry.args_of(topic, group, None)).await?;
            let mut retries = 0u64;
            let mut keys = alloc::vec![
                key::retry_index(topic, group),
                key::lease(topic, group),
                key::lease_members(topic, group),
                key::lease_rank(topic, group),
                key::owners(topic, group),
            ];
            for partition in &partitions {
                let (bucket, stream) =
                    (key::retry_bucket(topic, *partition, group), key::retry_stream(topic, *partition, group));
                let waiting = broker.read(words(["ZCARD", bucket.items.as_str()]), parse::number).await?;
                retries = retries.saturating_add(waiting).saturating_add(broker.length(&stream).await?);
                keys.extend([bucket.items, bucket.bodies, stream]);
            }
            broker.unlink(keys.iter().map(Key::as_str)).await?;
            broker.forget_handled(topic, group).await?;
            Ok(GroupChange { address: broker.info.address, partitions: partitions.len(), pending, retries })
        };
        scope.each(delete).await
    }

    /// The brokers, and what they know of a topic's groups, this one among them. A deleted one may have left something on a
    /// broker that was away.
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
            for partition in self.partitions(&broker, Some(topic)).await?.remove(topic).unwrap_or_default() {
                if broker.groups(topic, partition).await?.iter().any(|its| its.name == group) {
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
        if force {
            return Ok(());
        }
        let readers = |broker: Broker| async move {
            match broker.readers(topic).await? {
                Some(readers) => Ok(readers),
                None => self.lately_there(&broker, topic).await,
            }
        };
        let readers = scope.each(readers).await?.into_iter().flatten();
        let consumers: BTreeSet<_> = readers.filter(|(of, _)| group.is_none_or(|group| group == of)).collect();
        if consumers.is_empty() {
            return Ok(());
        }
        Err(Error::InUse(Box::new(InUse { topic: topic.into(), consumers: consumers.into_iter().collect() })))
    }

    /// Who has taken something within the last minute, for servers that do not say who is connected.
    async fn lately_there(&self, broker: &Broker, topic: &str) -> Result<Vec<(String, String)>, Error> {
        const LATELY_MS: u64 = 60_000;
        let mut found = Vec::new();
        for partition in self.partitions(broker, Some(topic)).await?.remove(topic).unwrap_or_default() {
            for group in broker.groups(topic, partition).await? {
                let holders = broker.consumers(&key::partition(topic, partition), &group.name).await?;
                let there = holders.into_iter().filter(|(_, _, idle_ms)| *idle_ms < LATELY_MS);
                found.extend(there.map(|(name, ..)| (group.name.clone(), name)));
            }
        }
        Ok(found)
    }
}

/// As the registry writes it.
fn text_of(start: &StreamId) -> String {
    if *start == StreamId::MIN { "0".into() } else { start.to_string() }
}

impl Position {
    /// The last entry that the group does not get, by a clock that shows `now_ms`.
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

impl GroupStatus {
    fn new(group: &str) -> Self {
        Self {
            group: group.into(),
            state: GroupState::Unregistered,
            start: String::new(),
            pending: 0,
            lag: 0,
            retrying: 0,
            oldest_ms: None,
            consumers: Vec::new(),
        }
    }
}

impl Scope {
    /// Merges the brokers' registries of a topic's groups.
    async fn registry(&mut self, topic: &str) -> Result<Registry, Error> {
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
    /// Tells it of groups, and has them on these streams.
    async fn register(&self, topic: &str, streams: &[Key], groups: Vec<Arg>) -> Result<(), Error> {
        let mut args = Count::default().args();
        args.extend(groups);
        let mut calls = registrations(topic, streams, &args);
        if calls.is_empty() {
            calls.push((alloc::vec![key::meta(topic), key::groups(topic)], args));
        }
        for (keys, args) in calls {
            let eval = Eval { script: Script::Ensure, keys, args };
            self.read(Command::Eval(eval.into(), By::Sha1), Count::answered).await?;
        }
        Ok(())
    }

    async fn groups(&self, topic: &str, partition: u32) -> Result<Vec<Group>, Error> {
        self.read(words(["XINFO", "GROUPS", key::partition(topic, partition).as_str()]), parse::groups).await
    }

    /// What a group has in hand.
    async fn pending(&self, topic: &str, partitions: &BTreeSet<u32>, group: &str) -> Result<u64, Error> {
        let mut pending = 0u64;
        for partition in partitions {
            let groups = self.groups(topic, *partition).await?;
            let its = groups.iter().filter(|its| its.name == group).map(|its| its.pending);
            pending = its.fold(pending, u64::saturating_add);
        }
        Ok(pending)
    }

    /// The group and name of each consumer connected to a topic. `None` if `CLIENT LIST` is denied.
    async fn readers(&self, topic: &str) -> Result<Option<Vec<(String, String)>>, Error> {
        let reader = |(name, _): (String, u32)| {
            let (consumer, of, group) = parse_reader_name(&name)?;
            (of == topic).then(|| (group.into(), consumer.into()))
        };
        Ok(self.connections().await?.map(|all| all.into_iter().filter_map(reader).collect()))
    }

    /// The name and idle seconds of each connection. `None` if `CLIENT LIST` is denied, as it is by `-@dangerous`.
    pub(super) async fn connections(&self) -> Result<Option<Vec<(String, u32)>>, Error> {
        let reply = match self.admin.client.command(self.info.id, words(["CLIENT", "LIST"])).await {
            Err(Error::Op(crate::op::OpError::Refused(_))) => return Ok(None),
            other => other?,
        };
        let connection = |line: &str| {
            let field = |name| line.split(' ').find_map(|word| word.strip_prefix(name));
            Some((field("name=")?.into(), field("idle=")?.parse().ok()?))
        };
        Ok(Some(reply.view().as_str().unwrap_or_default().lines().filter_map(connection).collect()))
    }

    /// Adds who holds what of a partition, retries included.
    async fn holders(
        &self,
        topic: &str,
        report: &PartitionReport,
        consumers: &mut Vec<(String, ConsumerStatus)>,
    ) -> Result<(), Error> {
        for its in &report.groups {
            let group = its.group.as_str();
            let mut holders = self.consumers(&key::partition(topic, report.partition), group).await?;
            if is_name(group) {
                let retries = key::retry_stream(topic, report.partition, group);
                if self.length(&retries).await? > 0 {
                    holders.extend(self.consumers(&retries, group).await?);
                }
            }
            for (name, pending, idle_ms) in holders {
                consumers.push((group.into(), ConsumerStatus { name, connected: 0, pending, idle_ms: Some(idle_ms) }));
            }
        }
        Ok(())
    }

    /// Name, pending and idle time of a group's consumers on one stream.
    pub(super) async fn consumers(&self, stream: &Key, group: &str) -> Result<Vec<(String, u64, u64)>, Error> {
        let command = Command::Consumers(stream.clone(), group.into());
        match self.read(command, parse::consumers).await {
            // It was removed meanwhile, or never was on this stream.
            Err(Error::Op(crate::op::OpError::Refused(_))) => Ok(Vec::new()),
            other => other,
        }
    }

    /// Drops the retries of messages up to an entry, page by page.
    async fn skip_retries(&self, topic: &str, partition: u32, group: &str, until: StreamId) -> Result<u64, Error> {
        let (mut dropped, mut offset, mut after) = (0u64, 0i64, String::from("-"));
        loop {
            let bucket = key::retry_bucket(topic, partition, group);
            let keys =
                alloc::vec![key::retry_stream(topic, partition, group), bucket.items, bucket.bodies, bucket.index];
            let page = i64::try_from(PAGE).unwrap_or(i64::MAX);
            let args = alloc::vec![
                Arg::Text(group.into()),
                partition.into(),
                Arg::Id(until),
                Arg::Int(offset),
                Arg::Text(after.as_str().into()),
                Arg::Int(page)
            ];
            let eval = Eval { script: Script::Skip, keys, args };
            let (here, next_offset, next) = self.read(Command::Eval(eval.into(), By::Sha1), parse::skipped).await?;
            dropped = dropped.saturating_add(here);
            if next_offset < 0 && next.is_empty() {
                return Ok(dropped);
            }
            // What has been gone through to its end has nothing more after the highest place there can be.
            offset = if next_offset < 0 { i64::from(u32::MAX) } else { next_offset };
            after = if next.is_empty() { format!("{}", StreamId::MAX) } else { next };
        }
    }

    /// Forgets which messages a group has handled, where it tells copies apart.
    async fn forget_handled(&self, topic: &str, group: &str) -> Result<u64, Error> {
        let prefix = key::once_prefix(topic, group);
        self.delete_keys(&format!("{prefix}*"), |name| name.starts_with(&prefix)).await
    }

    /// Deletes keys, a hundred at a time. Their memory is freed by a thread of the server. How many there were.
    pub(super) async fn unlink<'a>(&self, keys: impl IntoIterator<Item = &'a str>) -> Result<u64, Error> {
        let keys: Vec<&str> = keys.into_iter().collect();
        let mut deleted = 0u64;
        for chunk in keys.chunks(PAGE) {
            let command = words(core::iter::once("UNLINK").chain(chunk.iter().copied()));
            deleted = deleted.saturating_add(self.read(command, parse::number).await?);
        }
        Ok(deleted)
    }

    /// Who owns which partition for a group, where partitions have owners.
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

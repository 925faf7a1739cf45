//! [`TopicReader`]: reads one topic on one broker.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::inventory::TopicKeys;
use super::model::{PartitionGroupSnapshot, PartitionSnapshot, ShardSnapshot, TopicKind};
use super::reader::Reader;
use super::shard::{Shard, Waiting};
use crate::driver::admin::adopted::is_other_worker;
use crate::driver::admin::paging::Lag;
use crate::driver::admin::parse::{self, Group};
use crate::driver::admin::pipeline::try_all;
use crate::driver::admin::{Broker, ConsumerStatus, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::is_name;
use crate::op::OpError;
use crate::reply::{ErrorClass, Reply, StreamId, Writer};
use crate::script::WAITING;
use crate::topic::MAX_PARTITIONS;
use crate::topic::retention::VersionedRetention;
use crate::topic::stored::is_ahead;

/// Partitions or groups of one topic that are read at a time.
pub(super) const IN_FLIGHT: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct TopicReader<'a> {
    reader: &'a Reader,
    broker: &'a Broker,
    topic: &'a str,
    keys: &'a TopicKeys,
    counts_only: bool,
}

/// The length and the groups of a stream.
struct Stream {
    key: Key,
    length: u64,
    groups: Vec<Group>,
}

/// The keys that a group has once per topic.
#[derive(Default)]
struct GroupKeys {
    owners: BTreeMap<u32, String>,
    partitions_with_retries: Vec<u32>,
}

/// One group in one partition.
struct Reading {
    figures: PartitionGroupSnapshot,
    consumers: Vec<ConsumerStatus>,
    position: u64,
}

impl<'a> TopicReader<'a> {
    pub(super) fn new(reader: &'a Reader, topic: &'a str, keys: &'a TopicKeys) -> Self {
        Self { reader, broker: reader.broker(), topic, keys, counts_only: false }
    }

    pub(super) async fn shard(self) -> Result<Shard, Error> {
        let mut shard = Shard::new(TopicKind::Topic, self.topic, None);
        let registry = words(["HGETALL", key::groups(self.topic).as_str()]);
        shard.registry = self.reader.optional("HGETALL", registry, |reply| Some(reply.clone())).await?;
        let (declared, retention) = self.meta().await?;
        shard.retention = Some(retention);
        let dead = self.broker.length(&key::dead_letters(self.topic)).await?;
        let scheduled = self.scheduled().await?;
        shard.overdue_ms = scheduled.overdue_ms;
        let streams: Vec<Key> = self.keys.partitions().iter().map(|n| key::partition(self.topic, *n)).collect();
        shard.added = self.reader.added(&streams).await?;
        let mut partitions = self.read_partitions(&mut shard).await?;
        if partitions.is_empty() && dead == 0 && scheduled.all == 0 {
            return Ok(shard);
        }
        let ungrouped = partitions.iter().filter(|partition| partition.groups.is_empty() && partition.length > 0);
        let reads = ungrouped.map(|partition| self.first_entry(partition)).collect();
        shard.first_entries = try_all(reads, IN_FLIGHT).await?.into_iter().flatten().collect();
        for partition in 0..declared {
            if let Err(at) = partitions.binary_search_by_key(&partition, |found| found.partition) {
                partitions.insert(at, PartitionSnapshot { partition, length: 0, groups: Vec::new() });
            }
        }
        shard.data = Some(ShardSnapshot::new(&self.broker.info.address, partitions, scheduled, dead));
        Ok(shard)
    }

    /// Reads the partitions without owners and consumers. It checks every retry bucket instead of trusting the index,
    /// because a drain loses what it does not count.
    pub(super) async fn counts(self) -> Result<Vec<PartitionSnapshot>, Error> {
        Self { counts_only: true, ..self }.read_partitions(&mut Shard::new(TopicKind::Topic, self.topic, None)).await
    }

    async fn first_entry(self, partition: &PartitionSnapshot) -> Result<Option<(u32, (StreamId, u64))>, Error> {
        let from_start = Group { name: String::new(), consumers: 0, pending: 0, last: StreamId::MIN, lag: None };
        let (key, now_ms) = (key::partition(self.topic, partition.partition), self.reader.now_ms());
        let Some(mut first) = self.broker.lag(&key, partition.length, &from_start).await?.first else {
            return Ok(None);
        };
        let age_ms = self.age_ms(&key, first, StreamId::MAX, Writer::Sender).await?;
        // The id is compared with the start of a group, which is a time.
        if is_ahead(first.ms, now_ms) {
            first.ms = now_ms.saturating_sub(age_ms);
        }
        Ok(Some((partition.partition, (first, age_ms))))
    }

    /// The age of the oldest message from `first` to `last`. Only its id remains of an entry that was trimmed.
    async fn age_ms(self, stream: &Key, first: StreamId, last: StreamId, writer: Writer) -> Result<u64, Error> {
        let age_ms = if self.counts_only { None } else { self.broker.age_ms(stream, first, last, writer).await? };
        Ok(age_ms.unwrap_or_else(|| self.reader.now_ms().saturating_sub(first.ms)))
    }

    /// The partition count of the Java layout, whose streams may not exist yet, and the retention.
    async fn meta(self) -> Result<(u32, VersionedRetention), Error> {
        let fields = |reply: &Reply| {
            let fields = parse::pairs(reply)?;
            let field = |wanted| fields.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
            let declared = field("partitionCount").and_then(|count| count.parse::<u32>().ok()).unwrap_or(0);
            Some((
                declared.min(MAX_PARTITIONS),
                field("retention").and_then(VersionedRetention::parse).unwrap_or(VersionedRetention::unset(self.topic)),
            ))
        };
        let command = words(["HGETALL", key::meta(self.topic).as_str()]);
        Ok(self.reader.optional("HGETALL", command, fields).await?.unwrap_or_default())
    }

    async fn scheduled(self) -> Result<Waiting, Error> {
        let partitions = self.indexed(&key::delay_index(self.topic)).await?;
        let buckets: Vec<Key> = partitions.into_iter().map(|n| key::delay_bucket(self.topic, n).items).collect();
        let reads = buckets.iter().map(|bucket| self.reader.waiting(bucket)).collect();
        let add = |sum: Waiting, part: Waiting| Waiting {
            all: sum.all.saturating_add(part.all),
            overdue: sum.overdue.saturating_add(part.overdue),
            overdue_ms: sum.overdue_ms.max(part.overdue_ms),
        };
        Ok(try_all(reads, IN_FLIGHT).await?.into_iter().fold(Waiting::default(), add))
    }

    /// The partitions in an index of scheduled messages or retries.
    async fn indexed(self, index: &Key) -> Result<Vec<u32>, Error> {
        let read = self.broker.read(words(["ZRANGE", index.as_str(), "0", "-1"]), parse::partitions).await;
        Ok(unless_missing(read)?.unwrap_or_default())
    }

    /// Returns the partitions, and adds the groups' consumers and positions to `shard`.
    async fn read_partitions(self, shard: &mut Shard) -> Result<Vec<PartitionSnapshot>, Error> {
        let numbers = self.keys.partitions();
        let reads = numbers.iter().map(|number| self.stream(key::partition(self.topic, *number))).collect();
        let streams = try_all(reads, IN_FLIGHT).await?;
        let streams: Vec<(u32, Stream)> = numbers.iter().zip(streams).filter_map(|(n, it)| Some((*n, it?))).collect();

        let names: BTreeSet<&str> =
            streams.iter().flat_map(|(_, stream)| &stream.groups).map(|group| group.name.as_str()).collect();
        let reads = names.iter().map(|name| self.group_keys(name)).collect();
        let keys = try_all(reads, IN_FLIGHT).await?;
        let keys: BTreeMap<&str, GroupKeys> = names.into_iter().zip(keys).collect();

        let mut reads = Vec::new();
        for (number, stream) in &streams {
            reads.extend(stream.groups.iter().map(|it| self.group(*number, stream, it, &keys[it.name.as_str()])));
        }
        let mut readings = try_all(reads, IN_FLIGHT).await?.into_iter();

        let mut partitions = Vec::new();
        for (partition, stream) in &streams {
            let mut groups = Vec::new();
            for Reading { figures, consumers, position } in readings.by_ref().take(stream.groups.len()) {
                shard.consumers.extend(consumers.into_iter().map(|consumer| (figures.group.clone(), consumer)));
                let sum = shard.positions.entry(figures.group.clone()).or_default();
                *sum = sum.wrapping_add(position);
                groups.push(figures);
            }
            partitions.push(PartitionSnapshot { partition: *partition, length: stream.length, groups });
        }
        self.reader.add_tenants(self.topic, &mut partitions).await?;
        Ok(partitions)
    }

    async fn stream(self, key: Key) -> Result<Option<Stream>, Error> {
        let groups = self.broker.groups(&key).await;
        let Some(groups) = unless_missing(groups)? else { return Ok(None) };
        Ok(Some(Stream { length: self.broker.length(&key).await?, key, groups }))
    }

    async fn group_keys(self, group: &str) -> Result<GroupKeys, Error> {
        // Flota creates no keys for a group that another program gave an invalid name.
        if self.counts_only || !is_name(group) {
            return Ok(GroupKeys::default());
        }
        let owners = unless_missing(self.broker.owners(self.topic, group).await)?.unwrap_or_default();
        Ok(GroupKeys { owners, partitions_with_retries: self.indexed(&key::retry_index(self.topic, group)).await? })
    }

    async fn group(self, partition: u32, stream: &Stream, group: &Group, keys: &GroupKeys) -> Result<Reading, Error> {
        let (topic, name) = (self.topic, group.name.as_str());
        let owner = keys.owners.get(&partition).cloned();
        let figures = PartitionGroupSnapshot { owner, ..PartitionGroupSnapshot::new(name) };
        let mut reading = Reading { figures, consumers: Vec::new(), position: 0 };
        self.add_stream(&mut reading, stream, group, Writer::Sender).await?;
        if (self.counts_only && is_name(name)) || keys.partitions_with_retries.contains(&partition) {
            let retries = self.reader.waiting(&key::retry_bucket(topic, partition, name).items).await?;
            (reading.figures.retrying, reading.figures.overdue_retries) = (retries.all, retries.overdue);
            reading.figures.undelivered_ms = reading.figures.undelivered_ms.max(retries.overdue_ms);
        }
        if is_name(name) && self.keys.may_have_retry_stream(name, partition) {
            self.add_retry_stream(&mut reading, key::retry_stream(topic, partition, name)).await?;
        }
        if reading.figures.lag_is_lower_bound {
            self.broker.admin.coverage.lock().add_capped(topic, name, &self.broker.info.address, partition);
        }
        Ok(reading)
    }

    async fn add_retry_stream(self, reading: &mut Reading, key: Key) -> Result<(), Error> {
        if self.broker.length(&key).await? == 0 {
            return Ok(());
        }
        let Some(stream) = self.stream(key).await? else { return Ok(()) };
        match stream.groups.iter().find(|group| group.name == reading.figures.group) {
            Some(group) => self.add_stream(reading, &stream, group, Writer::Flota).await?,
            None => reading.figures.lag = reading.figures.lag.saturating_add(stream.length),
        }
        Ok(())
    }

    /// Adds the group's figures in a partition or in a retry stream.
    async fn add_stream(
        self,
        reading: &mut Reading,
        stream: &Stream,
        group: &Group,
        writer: Writer,
    ) -> Result<(), Error> {
        let Lag { entries, capped, first } = self.broker.lag(&stream.key, stream.length, group).await?;
        let mut oldest = alloc::vec![first.map(|first| (first, StreamId::MAX))];
        if group.pending > 0 {
            let pending = unless_missing(self.broker.oldest_pending(&stream.key, &group.name).await)?.flatten();
            oldest.push(pending.map(|pending| (pending, pending)));
        }
        let has_consumers = group.consumers > 0 && (group.pending > 0 || !self.counts_only);
        let mut consumers =
            if has_consumers { self.broker.consumers(&stream.key, &group.name).await? } else { Vec::new() };
        // The entries in tenant queues are pending, but no consumer has received them.
        let mut waiting =
            consumers.extract_if(.., |(name, ..)| name == WAITING).next().map_or(0, |(_, count, _)| count);
        let mut pending = group.pending;
        if waiting > 0 {
            pending = consumers.iter().map(|(_, count, _)| *count).fold(0, u64::saturating_add);
            // Those that were sorted since the group was read are in `entries`.
            waiting = waiting.min(group.pending.saturating_sub(pending));
            let first = words(["XPENDING", stream.key.as_str(), &group.name, "-", "+", "1", WAITING]);
            let ids = unless_missing(self.broker.read(first, parse::pending).await)?;
            oldest.push(ids.and_then(|ids| Some((*ids.first()?, StreamId::MAX))));
        }
        for (first, last) in oldest.into_iter().flatten() {
            let age_ms = self.age_ms(&stream.key, first, last, writer).await?;
            reading.figures.oldest_ms = reading.figures.oldest_ms.max(Some(age_ms));
            if last == StreamId::MAX {
                // A retry or a replayed dead letter has waited only since it was added to the retry stream.
                let since_added = self.reader.now_ms().saturating_sub(first.ms);
                let waited_ms = if matches!(writer, Writer::Flota) { age_ms.min(since_added) } else { age_ms };
                reading.figures.undelivered_ms = reading.figures.undelivered_ms.max(waited_ms);
            }
        }
        for (name, pending, idle_ms) in consumers {
            let connected = is_other_worker(self.topic, &name, idle_ms).into();
            reading.consumers.push(ConsumerStatus { name, connected, pending, idle_ms: Some(idle_ms) });
        }
        let figures = &mut reading.figures;
        figures.waiting = figures.waiting.saturating_add(waiting);
        figures.lag = figures.lag.saturating_add(entries).saturating_add(waiting);
        figures.lag_is_lower_bound |= capped;
        figures.pending = figures.pending.saturating_add(pending);
        reading.position =
            reading.position.wrapping_add(group.last.ms.rotate_left(20) ^ group.last.seq).wrapping_add(waiting);
        Ok(())
    }
}

/// Maps the refusal for a key or group that was just deleted, or for a stray key of another type, to `None`.
fn unless_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Op(OpError::Refused(why)))
            if matches!(why.error.class(), ErrorClass::NoGroup | ErrorClass::WrongType)
                || why.error.text().contains("no such key") =>
        {
            Ok(None)
        }
        other => other.map(Some),
    }
}

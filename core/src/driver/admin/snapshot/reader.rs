//! [`Reader`]: reads the topics, channels and list queues of one broker.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::inventory::TopicKeys;
use super::model::{PartitionGroupSnapshot, PartitionSnapshot, ShardSnapshot, TopicKind};
use super::shard::{Shard, Waiting};
use super::topic::TopicReader;
use crate::command::Command;
use crate::driver::admin::pipeline::try_all;
use crate::driver::admin::queues::{Here, Lies};
use crate::driver::admin::scope::{is_outage, refusal, unless_refused};
use crate::driver::admin::{Broker, on, parse, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::reply::{ErrorClass, Reply};
use crate::script::Lua;
use crate::sync::Mutex;

/// Topics read at a time. With the partitions of each, at most 512 commands are in flight.
const TOPICS_IN_FLIGHT: usize = 32;
/// Streams per run of `added.lua`, which copies two entries of each.
const STREAMS_PER_SCRIPT: usize = 16;

/// By name, the idle milliseconds and the age in seconds of the connection that was active last.
type Connections = BTreeMap<String, (u64, u32)>;

#[derive(Debug)]
pub(in crate::driver::admin) struct Reader {
    broker: Broker,
    /// The broker's time when reading began.
    now_ms: u64,
    counts_added: bool,
    denied: Mutex<BTreeSet<String>>,
    connections: Mutex<Option<Arc<Connections>>>,
}

impl Reader {
    pub(super) async fn new(broker: Broker) -> Result<Self, Error> {
        let now_ms = broker.now_ms().await?;
        Ok(Self::at(broker, now_ms))
    }

    pub(in crate::driver::admin) fn at(broker: Broker, now_ms: u64) -> Self {
        Self { broker, now_ms, counts_added: false, denied: Mutex::new(BTreeSet::new()), connections: Mutex::new(None) }
    }

    /// Also reads [`Shard::added`], for rates.
    pub(super) fn counting_added(self, counts_added: bool) -> Self {
        Self { counts_added, ..self }
    }

    pub(super) fn broker(&self) -> &Broker {
        &self.broker
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The optional commands that the broker has refused.
    pub(super) fn denied(&self) -> BTreeSet<String> {
        self.denied.lock().clone()
    }

    pub(super) async fn topics(&self, topics: &BTreeMap<String, TopicKeys>) -> Result<Vec<Shard>, Error> {
        let reads = topics.iter().map(|(name, keys)| TopicReader::new(self, name, keys).shard()).collect();
        let mut shards = try_all(reads, TOPICS_IN_FLIGHT).await?;
        self.add_consumers(&mut shards).await?;
        self.add_throttled_groups(&mut shards).await?;
        Ok(shards)
    }

    /// Empty if `CLIENT LIST` is denied.
    pub(super) async fn connections(&self) -> Result<Arc<Connections>, Error> {
        if let Some(known) = self.connections.lock().clone() {
            return Ok(known);
        }
        let mut listed = self.broker.connections().await?.unwrap_or_else(|| {
            self.denied.lock().insert("CLIENT LIST".into());
            Vec::new()
        });
        // Of several values with one name, a map keeps the last.
        listed.sort_by_key(|(_, idle_s, _)| core::cmp::Reverse(*idle_s));
        let by_name =
            listed.into_iter().map(|(name, idle_s, age_s)| (name, (u64::from(idle_s) * 1_000, age_s))).collect();
        Ok(Arc::clone(self.connections.lock().insert(Arc::new(by_name))))
    }

    /// Counts the messages in some partitions of a topic, for a drain.
    pub(in crate::driver::admin) async fn partitions(
        &self,
        topic: &str,
        numbers: &BTreeSet<u32>,
    ) -> Result<Vec<PartitionSnapshot>, Error> {
        TopicReader::new(self, topic, &TopicKeys::with(numbers.clone())).counts().await
    }

    pub(super) async fn channels(&self, streams: &BTreeSet<String>) -> Result<Vec<Shard>, Error> {
        let names = streams.iter().filter_map(|stream| key::parse_broadcast(stream));
        let reads = names.map(|name| self.channel(name)).collect();
        try_all(reads, TOPICS_IN_FLIGHT).await
    }

    async fn channel(&self, name: &str) -> Result<Shard, Error> {
        let stream = key::broadcast(name);
        let partition =
            PartitionSnapshot { partition: 0, length: self.broker.length(&stream).await?, groups: Vec::new() };
        let mut data = ShardSnapshot::new(&self.broker.info.address, [partition].into(), Waiting::default(), 0);
        data.counts.unprocessed = 0;
        Ok(Shard { added: self.added(&[stream]).await?, ..Shard::new(TopicKind::Channel, name, Some(data)) })
    }

    pub(super) async fn queues(&self, prefix: &str, queues: Here) -> Result<Vec<Shard>, Error> {
        if !queues.is_empty() {
            // Otherwise each queue would list the connections.
            self.connections().await?;
        }
        let reads = queues.into_iter().map(|(name, counts)| self.queue(prefix, name, counts)).collect();
        try_all(reads, TOPICS_IN_FLIGHT).await
    }

    async fn queue(&self, prefix: &str, name: String, counts: Lies) -> Result<Shard, Error> {
        let Lies { length, in_hand: pending, scheduled, rejected } = counts;
        let scheduled = self.among(&Key::from(&*format!("{prefix}:{name}:delayed")), scheduled).await?;
        let consumers = PartitionGroupSnapshot { lag: length, pending, ..PartitionGroupSnapshot::new("") };
        // In-flight messages count towards the length, as in a topic.
        let partition =
            PartitionSnapshot { partition: 0, length: length.saturating_add(pending), groups: [consumers].into() };
        let data = ShardSnapshot::new(&self.broker.info.address, [partition].into(), scheduled, rejected);
        let mut shard = Shard { overdue_ms: scheduled.overdue_ms, ..Shard::new(TopicKind::Queue, &name, Some(data)) };
        if length > 0 || pending > 0 || scheduled.overdue > 0 {
            self.queue_attended_ms(&format!("{prefix}:{name}")).await?.into_iter().for_each(|ms| shard.attend("", ms));
        }
        Ok(shard)
    }

    /// Counts the members of a sorted set of due times.
    pub(super) async fn waiting(&self, set: &Key) -> Result<Waiting, Error> {
        let all = self.broker.read(words(["ZCARD", set.as_str()]), parse::number).await?;
        self.among(set, all).await
    }

    async fn among(&self, set: &Key, all: u64) -> Result<Waiting, Error> {
        let (overdue, mut due_ms) = (self.overdue(set, all).await?, None);
        if overdue > 0 {
            let first = self.broker.read(words(["ZRANGE", set.as_str(), "0", "0", "WITHSCORES"]), parse::first_score);
            due_ms = unless_refused(first.await)?.flatten();
        }
        Ok(Waiting { all, overdue, overdue_ms: due_ms.map_or(0, |due_ms| self.now_ms.saturating_sub(due_ms)) })
    }

    /// The number of due members in a set of `all` members: the rank of the first one that is not due. `ZCOUNT` would
    /// need a permission that consumers do not.
    async fn overdue(&self, set: &Key, all: u64) -> Result<u64, Error> {
        if all == 0 {
            return Ok(0);
        }
        let later = words(["ZRANGEBYSCORE", set.as_str(), &format!("({}", self.now_ms), "+inf", "LIMIT", "0", "1"]);
        let first = |reply: &Reply| Some(reply.view().items()?.next().and_then(|member| member.slice()));
        let member = match self.optional("ZRANGEBYSCORE", later, first).await? {
            Some(Some(member)) => member,
            Some(None) => return Ok(all),
            None => return Ok(0),
        };
        // The reply is nil if a consumer has just moved the member, and with it the earlier ones.
        let rank = |reply: &Reply| Some(parse::number(reply).unwrap_or(0));
        Ok(self.optional("ZRANK", on("ZRANK", set, [member]), rank).await?.unwrap_or(0).min(all))
    }

    /// The number of entries ever added to `streams`, if it is wanted and the server can tell.
    pub(super) async fn added(&self, streams: &[Key]) -> Result<Option<u64>, Error> {
        if !self.counts_added || self.denied.lock().contains("EVAL") {
            return Ok(None);
        }
        let mut sum = 0u64;
        for streams in streams.chunks(STREAMS_PER_SCRIPT) {
            let script = Lua::Added.call(streams, None);
            let Some(Some(added)) = self.optional("EVAL", script, |reply| Some(parse::number(reply))).await? else {
                return Ok(None);
            };
            sum = sum.saturating_add(added);
        }
        Ok(Some(sum))
    }

    /// Runs a command that the snapshot can do without. Returns `None` if the broker refuses it.
    pub(super) async fn optional<T>(
        &self,
        name: &str,
        command: Command,
        parse: impl FnOnce(&Reply) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        match self.broker.read(command, parse).await {
            Err(error) if refusal(&error).is_some() && !is_outage(&error) => {
                if matches!(refusal(&error), Some(ErrorClass::NoPerm | ErrorClass::UnknownCommand)) {
                    self.denied.lock().insert(name.into());
                }
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}

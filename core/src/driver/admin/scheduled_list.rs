//! Selecting scheduled messages by due time or id, and reading, running or cancelling the selection.
//!
//! A selection holds only ids and due times. Bodies are read afterwards, one per reply, so no reply is larger than a message.
//! Reading uses no script, because a monitoring user may not run any.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::scope::join_all;
use super::{Access, Admin, Broker, PAGE, Scope, check, parse, words};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::id::BrokerId;
use crate::key::{self, Key};
use crate::name::MessageId;
use crate::reply::{Reply, View, unpack_fields};

/// Members of a sorted set per reply.
const MEMBERS: usize = 1_000;
/// Messages per page. The size of a body is unknown until it is read.
const BODIES: usize = 8;

/// A message that waits on a broker until it is due. Returned by [`Admin::scheduled`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduledMessage {
    /// The message id, as accepted by [`Admin::cancel`].
    pub id: MessageId,
    /// The broker that stores the message.
    pub broker: Endpoint,
    /// The partition that the message moves to.
    pub partition: u32,
    /// When the message is due, in Unix milliseconds by the broker's clock.
    pub due_ms: u64,
    /// Whether the due time has passed. The message stays overdue until a consumer of the topic runs.
    pub overdue: bool,
    /// The body.
    pub body: Bytes,
    /// The message key, if any.
    pub key: Option<Bytes>,
    /// The header names and values, in the order sent. Headers whose name is not UTF-8 are omitted.
    pub headers: Vec<(String, Bytes)>,
}

/// Scheduled messages of one topic, sorted by due time. Created by [`Admin::earliest_scheduled`] and
/// [`Admin::find_scheduled`].
///
/// A message that is delivered or cancelled after it was selected is skipped.
#[derive(Debug)]
pub struct ScheduledSelection {
    topic: String,
    scope: Scope,
    /// The selected messages that have not been read.
    items: VecDeque<Item>,
    total: u64,
}

/// The location of a scheduled message. Items sort by due time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    due: Score,
    broker: BrokerId,
    partition: u32,
    id: MessageId,
    overdue: bool,
}

/// A due time in milliseconds, whose fraction keeps the order of arrival. Holds the bits of a double that is not
/// negative, which sort like the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score(u64);

impl Admin {
    /// Returns the topic's `limit` earliest scheduled messages over all brokers, sorted by due time. Retries are not
    /// included. This loads all their bodies into memory; [`earliest_scheduled`](Self::earliest_scheduled) does not.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn scheduled(&self, topic: &str, limit: usize) -> Result<Vec<ScheduledMessage>, Error> {
        let mut selection = self.earliest_scheduled(topic, limit).await?;
        let mut messages = Vec::new();
        while let Some(page) = selection.next_page().await? {
            messages.extend(page);
        }
        Ok(messages)
    }

    /// Selects the topic's `limit` earliest scheduled messages over all brokers, or all of them for `usize::MAX`.
    ///
    /// # Errors
    ///
    /// As [`scheduled`](Self::scheduled).
    pub async fn earliest_scheduled(&self, topic: &str, limit: usize) -> Result<ScheduledSelection, Error> {
        check(topic)?;
        let mut scope = self.scope(Access::Read).await?;
        let found = scope.each(|broker| broker.earliest_items(topic, limit)).await?;
        Ok(ScheduledSelection::new(topic, scope, found, limit))
    }

    /// Selects the topic's scheduled messages that have one of these ids, on any broker.
    ///
    /// # Errors
    ///
    /// As [`scheduled`](Self::scheduled).
    pub async fn find_scheduled(&self, topic: &str, ids: &[MessageId]) -> Result<ScheduledSelection, Error> {
        check(topic)?;
        let ids: Vec<MessageId> = BTreeSet::from_iter(ids).into_iter().copied().collect();
        let mut scope = self.scope(Access::Read).await?;
        let found = scope.each(|broker| broker.find_items(topic, &ids)).await?;
        Ok(ScheduledSelection::new(topic, scope, found, usize::MAX))
    }
}

impl ScheduledSelection {
    fn new(topic: &str, scope: Scope, found: Vec<(Vec<Item>, u64)>, limit: usize) -> Self {
        let total = found.iter().map(|(_, total)| *total).fold(0, u64::saturating_add);
        let mut items: Vec<Item> = found.into_iter().flat_map(|(items, _)| items).collect();
        items.sort_unstable();
        items.truncate(limit);
        Self { topic: topic.into(), scope, items: items.into(), total }
    }

    /// The number of the topic's scheduled messages on the available brokers, selected or not.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// The ids of the selected messages that have not been read. An id is repeated if several partitions or brokers have it.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = MessageId> {
        self.items.iter().map(|item| item.id)
    }

    /// Reads the next messages, at most 8. A page may be empty. Returns `None` after the last page.
    ///
    /// # Errors
    ///
    /// When no broker is available, or a broker refuses a command.
    pub async fn next_page(&mut self) -> Result<Option<Vec<ScheduledMessage>>, Error> {
        let items: Vec<Item> = self.items.iter().take(BODIES).copied().collect();
        if items.is_empty() {
            return Ok(None);
        }
        let pages = self.scope.each(|broker| broker.read_items(&self.topic, &items)).await?;
        self.items.drain(..items.len());
        let sorted: BTreeMap<Item, ScheduledMessage> = pages.into_iter().flatten().collect();
        Ok(Some(sorted.into_values().collect()))
    }

    /// Cancels the selected messages that have not been read, and returns how many were still scheduled.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a broker was missed, and as [`next_page`](Self::next_page). Messages on the other
    /// brokers are still cancelled.
    pub async fn cancel(mut self) -> Result<u64, Error> {
        let items = &*self.items.make_contiguous();
        let cancelled = self.scope.each(|broker| broker.cancel_items(&self.topic, items)).await?;
        self.scope.require_all()?;
        Ok(cancelled.into_iter().fold(0, u64::saturating_add))
    }

    /// Ends the delay of the selected messages that have not been read, and returns how many were still scheduled. It
    /// has the guarantees and delays of [`Admin::retry_now`].
    ///
    /// # Errors
    ///
    /// As [`cancel`](Self::cancel).
    pub async fn run_now(mut self) -> Result<u64, Error> {
        let (topic, items) = (&self.topic, &self.items);
        let run = |broker: Broker| async move {
            let mut done = 0;
            for item in items.iter().filter(|item| item.broker == broker.info.id) {
                done += broker.run_now(topic, item.partition, None, &item.id.to_string()).await?;
            }
            Ok(done)
        };
        let done = self.scope.each(run).await?;
        self.scope.require_all()?;
        Ok(done.into_iter().sum())
    }
}

impl Broker {
    /// The `limit` earliest items, and the number of all items.
    async fn earliest_items(self, topic: &str, limit: usize) -> Result<(Vec<Item>, u64), Error> {
        let now_ms = self.now_ms().await?;
        let buckets = self.delay_buckets(topic).await?;
        let mut items: Vec<Item> = Vec::new();
        for (partition, earliest) in &buckets {
            let cutoff = items.last().filter(|_| items.len() >= limit).map(|item| item.due);
            if cutoff.is_some_and(|cutoff| cutoff < *earliest) {
                break;
            }
            for (id, due) in self.members(&key::delay_bucket(topic, *partition).items, cutoff, limit).await? {
                items.extend(MessageId::parse(&id).map(|id| self.item(*partition, id, due, now_ms)));
            }
            if items.len() >= limit {
                items.sort();
                items.truncate(limit);
            }
        }
        Ok((items, self.count_items(topic, &buckets).await?))
    }

    /// The items with these ids, and the number of all items.
    async fn find_items(self, topic: &str, ids: &[MessageId]) -> Result<(Vec<Item>, u64), Error> {
        let now_ms = self.now_ms().await?;
        let buckets = self.delay_buckets(topic).await?;
        let mut items = Vec::new();
        for (partition, _) in &buckets {
            let bucket = key::delay_bucket(topic, *partition).items;
            for ids in ids.chunks(PAGE) {
                let score = |id: &MessageId| {
                    self.read(words(["ZSCORE", bucket.as_str(), &id.to_string()]), |reply| {
                        Some(Score::parse(reply.view()))
                    })
                };
                for (id, due) in ids.iter().zip(join_all(ids.iter().map(score).collect()).await) {
                    items.extend(due?.map(|due| self.item(*partition, *id, due, now_ms)));
                }
            }
        }
        Ok((items, self.count_items(topic, &buckets).await?))
    }

    fn item(&self, partition: u32, id: MessageId, due: Score, now_ms: u64) -> Item {
        Item { due, broker: self.info.id, partition, id, overdue: due.ms() <= now_ms }
    }

    /// The partitions that have scheduled messages, each with its earliest due time, sorted by that time.
    async fn delay_buckets(&self, topic: &str) -> Result<Vec<(u32, Score)>, Error> {
        let members = self.members(&key::delay_index(topic), None, usize::MAX).await?;
        Ok(members.into_iter().filter_map(|(partition, due)| Some((partition.parse().ok()?, due))).collect())
    }

    async fn count_items(&self, topic: &str, buckets: &[(u32, Score)]) -> Result<u64, Error> {
        let count = |(partition, _): &(u32, Score)| {
            self.read(words(["ZCARD", key::delay_bucket(topic, *partition).items.as_str()]), parse::number)
        };
        let counts = join_all(buckets.iter().map(count).collect()).await;
        counts.into_iter().try_fold(0u64, |sum, count| Ok(sum.saturating_add(count?)))
    }

    /// The first `limit` members of a sorted set with a score up to `until`. Pages continue at a score rather than a rank,
    /// because consumers remove the first members meanwhile.
    pub(super) async fn members(
        &self,
        set: &Key,
        until: Option<Score>,
        limit: usize,
    ) -> Result<Vec<(String, Score)>, Error> {
        let until = until.map_or_else(|| "+inf".into(), Score::to_text);
        let mut members: Vec<(String, Score)> = Vec::new();
        while members.len() < limit {
            let last = members.last().map(|(_, score)| *score);
            let from = last.map_or_else(|| "-inf".into(), Score::to_text);
            let ties = members.iter().rev().take_while(|(_, score)| Some(*score) == last).count().to_string();
            let count = MEMBERS.min(limit - members.len());
            let range =
                ["ZRANGEBYSCORE", set.as_str(), &from, &until, "WITHSCORES", "LIMIT", &ties, &count.to_string()];
            let page = self.read(words(range), parse_members).await?;
            let is_last = page.len() < count;
            members.extend(page);
            if is_last {
                break;
            }
        }
        Ok(members)
    }

    /// Reads those of `items` that this broker still has.
    async fn read_items(self, topic: &str, items: &[Item]) -> Result<Vec<(Item, ScheduledMessage)>, Error> {
        let own = items.iter().filter(|item| item.broker == self.info.id);
        let reads = own.clone().map(|item| {
            let bodies = key::delay_bucket(topic, item.partition).bodies;
            let decode = |reply: &Reply| Some(ScheduledMessage::decode(item, &self.info.address, reply.view()));
            self.read(words(["HGET", bodies.as_str(), &item.id.to_string()]), decode)
        });
        let mut messages = Vec::new();
        let results = join_all(reads.collect()).await;
        for (item, message) in own.zip(results) {
            messages.extend(message?.map(|message| (*item, message)));
        }
        Ok(messages)
    }

    /// Cancels those of `items` that this broker still has, and counts them.
    async fn cancel_items(self, topic: &str, items: &[Item]) -> Result<u64, Error> {
        let mut by_partition: BTreeMap<u32, Vec<MessageId>> = BTreeMap::new();
        for item in items.iter().filter(|item| item.broker == self.info.id) {
            by_partition.entry(item.partition).or_default().push(item.id);
        }
        let mut cancelled = 0u64;
        for (partition, ids) in by_partition {
            cancelled = cancelled.saturating_add(self.cancel_in(topic, partition, &ids).await?);
        }
        Ok(cancelled)
    }
}

impl ScheduledMessage {
    /// `None` if the message is gone, or is not a list of fields, in which case consumers discard it.
    fn decode(item: &Item, broker: &Endpoint, packed: View<'_>) -> Option<Self> {
        let fields = unpack_fields(packed.as_bytes()?)?;
        let field = |wanted: &[u8]| fields.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
        let header = |(name, value): &(&[u8], &[u8])| {
            let name = core::str::from_utf8(name.strip_prefix(b"h:")?).ok()?;
            Some((name.into(), Bytes::copy_from_slice(value)))
        };
        Some(Self {
            id: item.id,
            broker: broker.clone(),
            partition: item.partition,
            due_ms: item.due.ms(),
            overdue: item.overdue,
            body: Bytes::copy_from_slice(field(b"payload").unwrap_or_default()),
            key: field(b"key").map(Bytes::copy_from_slice),
            headers: fields.iter().filter_map(header).collect(),
        })
    }
}

impl Score {
    fn parse(view: View<'_>) -> Option<Self> {
        let score: f64 = view.as_str()?.parse().ok()?;
        Some(Self(if score > 0.0 { score.to_bits() } else { 0 }))
    }

    pub(super) fn ms(self) -> u64 {
        f64::from_bits(self.0) as u64
    }

    fn to_text(self) -> String {
        f64::from_bits(self.0).to_string()
    }
}

/// `WITHSCORES`: a flat list in RESP2, and a list of pairs in RESP3.
fn parse_members(reply: &Reply) -> Option<Vec<(String, Score)>> {
    let (mut items, mut members) = (reply.view().items()?, Vec::new());
    while let Some(item) = items.next() {
        let (member, score) = match item.items() {
            Some(mut pair) => (pair.next()?, pair.next()?),
            None => (item, items.next()?),
        };
        members.push((String::from_utf8_lossy(member.as_bytes()?).into(), Score::parse(score)?));
    }
    Some(members)
}

//! Reading a topic's messages without consuming them.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::dead::{headers, id};
use super::scope::{cause, is_outage, join_all};
use super::times::Cut;
use super::{Access, Admin, Broker, PAGE, check, parse};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::op::Start;
use crate::reply::{Entries, StreamId, Writer};
use crate::script::Script;
use crate::time::Wall;
use crate::topic::stored::stored_ms;

/// The time allowed for discovering a broker. A tail reads a new broker from this far back, to include messages stored
/// there after the tail began.
const MET_WITHIN_MS: u64 = 5_000;

/// A stored message, read without being consumed. Returned by [`Admin::peek`] and [`Tail::next`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The message id, or the entry id if the message has none.
    pub id: String,
    /// The entry id in the partition's stream.
    pub entry: StreamId,
    /// The broker that stores the message.
    pub broker: Endpoint,
    /// The partition that stores the message.
    pub partition: u32,
    /// The body, as [`Job::body`](crate::driver::Job::body) returns it.
    pub body: Bytes,
    /// The message key, if any.
    pub key: Option<Bytes>,
    /// The header names and values, in the order sent. Headers whose name is not UTF-8 are omitted.
    pub headers: Vec<(String, Bytes)>,
}

/// A reader that follows a topic without consuming it. Created by [`Admin::tail`].
#[derive(Debug)]
pub struct Tail {
    admin: Admin,
    topic: String,
    start: Start,
    /// Keyed by address, so that reading resumes at the same position when a broker returns.
    cursors: BTreeMap<String, Cursor>,
}

/// The position of a tail on one broker.
#[derive(Debug, Default)]
struct Cursor {
    /// The last entry read from each partition.
    last: Vec<StreamId>,
    /// The partition that the next read starts with, so that a busy one cannot use up every page.
    first: usize,
    /// Messages read but not yet returned. They survive a cancelled call.
    seen: Vec<(Wall, Seen)>,
}

impl Admin {
    /// Returns up to `most` of the oldest messages of each partition on each broker, without consuming them.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn peek(&self, topic: &str, most: usize) -> Result<Vec<Seen>, Error> {
        check(topic)?;
        let peek = |broker: Broker| async move {
            let mut seen = Vec::new();
            for partition in 0..broker.count(topic).await?.used() {
                let (stream, mut after, mut left) = (key::partition(topic, partition), StreamId::MIN, most);
                while left > 0 {
                    let page = broker.range(&stream, after, StreamId::MAX, left.min(PAGE)).await?;
                    seen.extend(
                        (0..page.entries.len())
                            .map(|at| Seen::read(&page.entries, at, partition, &broker.info.address)),
                    );
                    let Some(last) = page.last().filter(|_| page.more) else { break };
                    (after, left) = (last, left.saturating_sub(page.entries.len()));
                }
            }
            Ok(seen)
        };
        Ok(self.scope(Access::Read).await?.each(peek).await?.into_iter().flatten().collect())
    }

    /// Follows a topic on all brokers without consuming it. `start` selects all retained messages or only new ones.
    ///
    /// # Errors
    ///
    /// As [`peek`](Self::peek).
    pub async fn tail(&self, topic: &str, start: Start) -> Result<Tail, Error> {
        check(topic)?;
        let open = |broker: Broker| async move {
            let mut cursor = Cursor::default();
            if start == Start::Now {
                let partitions = broker.count(topic).await?.used();
                let keys: Vec<Key> = (0..partitions).map(|i| key::partition(topic, i)).collect();
                cursor.last = broker.eval(Script::Tail, &keys, Vec::new(), parse::ids).await?;
            }
            Ok((broker.info.address.to_string(), cursor))
        };
        let cursors = self.scope(Access::Read).await?.each(open).await?.into_iter().collect();
        Ok(Tail { admin: self.clone(), topic: topic.into(), start, cursors })
    }
}

impl Tail {
    /// The next stored messages, sorted by entry id: at most 1 MiB plus one message per broker. Does not wait for messages,
    /// so call it again at once after a non-empty result, and after a pause otherwise.
    ///
    /// A broker that fails is recorded in [`Admin::take_coverage`] and read again by the next call.
    ///
    /// # Errors
    ///
    /// When no broker becomes ready within `timing.send_init`, every broker refuses the read, or the client was closed. The
    /// tail keeps its position after an error.
    pub async fn next(&mut self) -> Result<Vec<Seen>, Error> {
        Ok(self.next_with_times().await?.into_iter().map(|(_, message)| message).collect())
    }

    /// Like [`next`](Self::next), with the time at which each message was first stored, by its broker's clock. The entry
    /// id does not tell that time after the clock was ahead, or if a drain has moved the message.
    ///
    /// # Errors
    ///
    /// As [`next`](Self::next).
    pub async fn next_with_times(&mut self) -> Result<Vec<(Wall, Seen)>, Error> {
        let mut scope = self.admin.scope(Access::Read).await?;
        let brokers: BTreeMap<String, Broker> =
            scope.brokers().iter().map(|broker| (broker.info.address.to_string(), broker.clone())).collect();
        for address in brokers.keys() {
            self.cursors.entry(address.clone()).or_default();
        }
        let mut reads = Vec::new();
        for (address, cursor) in &mut self.cursors {
            if let Some(broker) = brokers.get(address) {
                reads.push(cursor.read(broker, &self.topic, self.start));
            }
        }
        let results = join_all(reads).await;
        let all_refused = results.iter().all(|result| result.as_ref().is_err_and(|error| !is_outage(error)));
        for (broker, result) in brokers.values().zip(results) {
            match result {
                Err(error) if !all_refused => scope.miss(&broker.info, &cause(&error)),
                Err(error) => return Err(error),
                Ok(()) => scope.reached(&broker.info),
            }
        }
        let mut seen: Vec<_> = self.cursors.values_mut().flat_map(|cursor| cursor.seen.drain(..)).collect();
        seen.sort_by_key(|(_, message)| message.entry);
        Ok(seen)
    }
}

impl Cursor {
    async fn read(&mut self, broker: &Broker, topic: &str, start: Start) -> Result<(), Error> {
        let partitions = self.last.len().max(broker.count(topic).await?.used() as usize);
        if self.last.is_empty() && start == Start::Now {
            let since_ms = broker.now_ms().await?.saturating_sub(MET_WITHIN_MS);
            let streams: Vec<Key> = (0..).take(partitions).map(|i| key::partition(topic, i)).collect();
            let starts = streams.iter().map(|stream| broker.last_before(stream, since_ms, Cut::Position));
            self.last = join_all(starts.collect()).await.into_iter().collect::<Result<_, _>>()?;
        }
        // Partitions added by a growth contain only new messages.
        self.last.resize(partitions, StreamId::MIN);
        let mut order: Vec<(u32, &mut StreamId)> = (0..).zip(&mut self.last).collect();
        order.rotate_left(self.first);
        let streams: Vec<(Key, StreamId)> = order.iter().map(|(i, last)| (key::partition(topic, *i), **last)).collect();
        let pages = broker.ranges(&streams, StreamId::MAX, PAGE).await?;
        let is_idle = pages.iter().all(|page| page.entries.is_empty());
        let now_ms = if is_idle { 0 } else { broker.now_ms().await? };
        self.first = (self.first + pages.len()) % partitions;
        for ((partition, last), page) in order.into_iter().zip(pages) {
            *last = page.last().unwrap_or(*last);
            self.seen.extend((0..page.entries.len()).map(|at| {
                let stored = Wall(stored_ms(&page.entries, at, Writer::Sender, now_ms).try_into().unwrap_or(i64::MAX));
                (stored, Seen::read(&page.entries, at, partition, &broker.info.address))
            }));
        }
        Ok(())
    }
}

impl Seen {
    fn read(entries: &Entries, at: usize, partition: u32, broker: &Endpoint) -> Self {
        Self {
            id: id(entries, at),
            entry: entries.id(at),
            broker: broker.clone(),
            partition,
            body: entries.body_bytes(at, Writer::Sender),
            key: entries.field_slice(at, b"key"),
            headers: headers(entries, at),
        }
    }
}

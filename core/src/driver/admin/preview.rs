//! Counts what a change of retention or of a group's position would discard. Nothing here writes to a broker.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::letters::predecessor;
use super::parse::{self, Group};
use super::scope::is_denied;
use super::times::Cut;
use super::{Access, Admin, Broker, PAGE, PAGE_BYTES, check, word, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::is_name;
use crate::op::Retention;
use crate::position::Position;
use crate::reply::{Reply, StreamId, Writer};
use crate::script::Lua;
use crate::topic::BadName;
use crate::topic::retention::YOUNG_MS;
use crate::topic::stored::stored_ms;

/// The most entries that one command counts.
const COUNTED: u64 = 2_000;
/// The most commands for one count. It covers a million small entries.
const STEPS: u32 = 500;

/// The messages that a change would discard, summed over the available brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discarded {
    /// Messages that would be deleted or skipped, processed or not.
    pub messages: u64,
    /// The part of `messages` that a group has not acknowledged. In a topic without groups, that is all of them.
    pub unprocessed: u64,
    /// Whether the counts may be too low. Counting stops after a million entries or 500 MiB of one stream.
    pub is_lower_bound: bool,
}

impl Discarded {
    fn plus(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_add(other.messages),
            unprocessed: self.unprocessed.saturating_add(other.unprocessed),
            is_lower_bound: self.is_lower_bound || other.is_lower_bound,
        }
    }
}

impl Admin {
    /// Counts the stored messages that `retention` does not keep, without changing anything.
    ///
    /// [`retain`](Self::retain) may leave up to 100 of them in each partition for a later trim, because Redis trims by age in
    /// whole stream nodes.
    ///
    /// # Errors
    ///
    /// As [`topics`](Self::topics).
    pub async fn preview_retain(&self, topic: &str, retention: Retention) -> Result<Discarded, Error> {
        check(topic)?;
        let count = |broker: Broker| async move {
            let now_ms = broker.now_ms().await?;
            let mut sum = Discarded::default();
            for partition in broker.partitions(topic).await? {
                let mut stream = Stream::open(&broker, key::partition(topic, partition)).await?;
                sum = sum.plus(stream.beyond(retention, now_ms).await?);
            }
            Ok(sum)
        };
        Ok(self.scope(Access::Read).await?.each(count).await?.into_iter().fold(Discarded::default(), Discarded::plus))
    }

    /// Counts the unprocessed messages and retries that [`reset_group`](Self::reset_group) would skip, without changing
    /// anything. With [`Position::Now`], these are also the ones that [`delete_group`](Self::delete_group) would discard. An
    /// unknown group has none.
    ///
    /// # Errors
    ///
    /// As [`groups`](Self::groups).
    pub async fn preview_reset(&self, topic: &str, group: &str, to: Position) -> Result<Discarded, Error> {
        check(topic)?;
        if !is_name(group) {
            return Err(Error::Name(BadName(group.into())));
        }
        let count = |broker: Broker| async move {
            let now_ms = broker.now_ms().await?;
            let until = to.start(now_ms);
            let mut sum = Discarded::default();
            if until == StreamId::MIN {
                return Ok(sum);
            }
            for partition in broker.partitions(topic).await? {
                let mut stream = Stream::open(&broker, key::partition(topic, partition)).await?;
                stream.groups.retain(|its| its.name == group);
                let last = broker.last_before(&stream.key, until.ms.saturating_add(1), Cut::Position).await?;
                let entries = if stream.groups.is_empty() { 0 } else { stream.unprocessed(last).await? };
                let retries = broker.retries_until(topic, partition, group, until.ms, now_ms).await?;
                let messages = entries.saturating_add(retries);
                sum = sum.plus(Discarded { messages, unprocessed: messages, is_lower_bound: stream.is_capped });
            }
            Ok(sum)
        };
        Ok(self.scope(Access::Read).await?.each(count).await?.into_iter().fold(Discarded::default(), Discarded::plus))
    }
}

/// One stream and its groups.
struct Stream<'a> {
    broker: &'a Broker,
    key: Key,
    length: u64,
    groups: Vec<Group>,
    /// Whether a count stopped at [`STEPS`].
    is_capped: bool,
}

impl<'a> Stream<'a> {
    async fn open(broker: &'a Broker, key: Key) -> Result<Self, Error> {
        let length = broker.length(&key).await?;
        let groups = match length {
            0 => Vec::new(),
            _ => broker.groups(&key).await?,
        };
        Ok(Self { broker, key, length, groups, is_capped: false })
    }

    /// The oldest entries that `scripts/trim.lua` would delete under `retention`.
    async fn beyond(&mut self, retention: Retention, now_ms: u64) -> Result<Discarded, Error> {
        let older_than = |age_ms, cut| self.broker.last_before(&self.key, now_ms.saturating_sub(age_ms), cut);
        let mut until = match retention.age_cap_ms() {
            Some(age_ms) => older_than(age_ms, Cut::Age).await?,
            None => StreamId::MIN,
        };
        if retention.is_acked() {
            until = until.max(self.processed_until().await?.min(older_than(YOUNG_MS.into(), Cut::Acked).await?));
        }
        let (mut messages, _) = self.count(StreamId::MIN, until, u64::MAX).await?;
        let excess = retention.cap().map_or(0, |most| self.length.saturating_sub(most));
        if excess > messages {
            messages = excess;
            until = until.max(self.count(StreamId::MIN, StreamId::MAX, excess).await?.1);
        }
        let unprocessed = self.unprocessed(until).await?.min(messages);
        Ok(Discarded { messages, unprocessed, is_lower_bound: self.is_capped })
    }

    /// The id up to which every group has acknowledged every entry.
    async fn processed_until(&self) -> Result<StreamId, Error> {
        let mut until = self.delivered_until();
        for group in self.groups.iter().filter(|group| group.pending > 0) {
            until = self
                .broker
                .oldest_pending(&self.key, &group.name)
                .await?
                .map_or(until, |id| until.min(predecessor(id)));
        }
        Ok(until)
    }

    /// The id up to which every group has been given every entry.
    fn delivered_until(&self) -> StreamId {
        self.groups.iter().map(|group| group.last).min().unwrap_or(StreamId::MIN)
    }

    /// The number of entries up to `until` that some group has not acknowledged.
    async fn unprocessed(&mut self, until: StreamId) -> Result<u64, Error> {
        let delivered = self.delivered_until();
        let (undelivered, _) = self.count(delivered, until, u64::MAX).await?;
        Ok(undelivered.saturating_add(self.pending(delivered.min(until)).await?.len() as u64))
    }

    /// The ids up to `until` that are pending in some group. Entries that were already trimmed are left out.
    async fn pending(&mut self, until: StreamId) -> Result<BTreeSet<StreamId>, Error> {
        let mut ids = BTreeSet::new();
        if self.groups.iter().all(|group| group.pending == 0) {
            return Ok(ids);
        }
        let (_, first) = self.count(StreamId::MIN, StreamId::MAX, 1).await?;
        for group in self.groups.iter().filter(|group| group.pending > 0) {
            let mut after = predecessor(first);
            while after < until {
                let (from, to, count) = (format!("({after}"), format!("{until}"), format!("{COUNTED}"));
                let command = words(["XPENDING", self.key.as_str(), &group.name, &from, &to, &count]);
                let page = self.broker.read(command, parse::pending).await?;
                after = page.last().copied().filter(|last| *last > after).unwrap_or(until);
                ids.extend(page);
            }
        }
        Ok(ids)
    }

    /// Counts at most `most` entries after `after`, up to and including `until`. Also returns the last id counted.
    async fn count(&mut self, mut after: StreamId, until: StreamId, most: u64) -> Result<(u64, StreamId), Error> {
        let (mut total, mut more, mut steps) = (0_u64, self.length > 0, 0);
        while more && after < until && total < most {
            if steps == STEPS {
                self.is_capped = true;
                break;
            }
            let step = self.broker.count_step(&self.key, after, until, COUNTED.min(most - total)).await?;
            (total, more, after) = (total.saturating_add(step.entries), step.more, step.last.unwrap_or(after));
            steps += 1;
        }
        Ok((total, after))
    }
}

/// The result of one counting command.
struct Step {
    entries: u64,
    more: bool,
    last: Option<StreamId>,
}

impl Broker {
    async fn count_step(&self, stream: &Key, after: StreamId, until: StreamId, most: u64) -> Result<Step, Error> {
        let args = [word(format!("({after}")), word(until), word(most), word(PAGE_BYTES)];
        match self.read(Lua::CountEntries.call(core::slice::from_ref(stream), args), parse_step).await {
            Err(error) if is_denied(&error) => {
                let range = self.range(stream, after, until, usize::try_from(most).unwrap_or(PAGE)).await?;
                Ok(Step { entries: range.entries.len() as u64, more: range.more, last: range.last() })
            }
            other => other,
        }
    }

    /// The number of a group's unfinished retries of messages stored up to `until_ms`. See `scripts/skip.lua`.
    async fn retries_until(
        &self,
        topic: &str,
        partition: u32,
        group: &str,
        until_ms: u64,
        now_ms: u64,
    ) -> Result<u64, Error> {
        let bucket = key::retry_bucket(topic, partition, group);
        let waiting = self.read(words(["ZCARD", bucket.items.as_str()]), parse::number).await?;
        let stream = key::retry_stream(topic, partition, group);
        let (keys, mut seen, mut count) = ([bucket.items, bucket.bodies, stream.clone()], 0, 0);
        while seen < waiting {
            let script = Lua::RetryOrigins.call(&keys, [word(seen), word(PAGE), word(PAGE_BYTES), word(until_ms)]);
            let flags = |reply: &Reply| reply.view().items()?.map(parse::unsigned).collect::<Option<Vec<u64>>>();
            let skipped = self.read(script, flags).await?;
            seen = if skipped.is_empty() { waiting } else { seen + skipped.len() as u64 };
            count += skipped.iter().filter(|flag| **flag == 1).count() as u64;
        }
        let mut due = Stream::open(self, stream).await?;
        let (delivered, pending) = (due.delivered_until(), due.pending(StreamId::MAX).await?);
        let mut next = (due.length > 0).then(|| pending.first().map_or(delivered, |id| predecessor(*id)));
        while let Some(after) = next {
            let page = self.range(&due.key, after, StreamId::MAX, PAGE).await?;
            let is_skipped = |at: &usize| {
                let id = page.entries.id(*at);
                stored_ms(&page.entries, *at, Writer::Flota, now_ms) <= until_ms
                    && (id > delivered || pending.contains(&id))
            };
            count += (0..page.entries.len()).filter(is_skipped).count() as u64;
            next = page.last().filter(|_| page.more);
        }
        Ok(count)
    }
}

fn parse_step(reply: &Reply) -> Option<Step> {
    let mut parts = reply.view().items()?;
    let (entries, more) = (parse::unsigned(parts.next()?)?, parts.next()?.as_int()? == 1);
    Some(Step { entries, more, last: parts.next().and_then(parse::id) })
}

//! Reading and deleting the records of recurring jobs.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Access, Admin, Broker, check, parse, words};
use crate::driver::client::{Client, Error};
use crate::key::{self, Key};
use crate::reply::Reply;

impl Admin {
    /// Deletes the record of a [recurring job](crate::driver::Topic::recur) that you have retired, so that the doctor no longer
    /// reports it as stopped. Returns whether there was one. A running scheduler writes it again.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if the record may remain on an unavailable broker, and as [`topics`](Self::topics).
    pub async fn forget_schedule(&self, topic: &str, name: &str) -> Result<bool, Error> {
        [topic, name].into_iter().try_for_each(check)?;
        let (mut scope, member) = (self.scope(Access::Change).await?, &format!("{topic}:{name}"));
        let forget = |broker: Broker| async move {
            broker.read(words(["ZREM", key::SCHEDULES, member]), parse::any).await?;
            broker.read(words(["DEL", key::schedule(member).as_str()]), parse::number).await
        };
        let deleted = scope.each(forget).await?;
        scope.require_all()?;
        Ok(deleted.into_iter().any(|keys| keys > 0))
    }
}

/// One broker's record of a schedule. Ticks are Unix milliseconds, or 0 if there is none.
#[derive(Clone, Debug, Default)]
pub(in crate::driver) struct ScheduleRecord {
    /// The last tick that was sent or skipped.
    pub(in crate::driver) last: u64,
    /// The tick that the writer expected next. The writer may not have known `last` yet.
    pub(in crate::driver) next: u64,
    pub(in crate::driver) claim: u64,
    /// The last tick whose send has begun.
    pub(in crate::driver) sent: u64,
    /// The writer's schedule. Release 0.1.0 does not store it.
    pub(in crate::driver) identity: Option<String>,
    /// The remaining lifetime. The record with the longest was written last, whatever the brokers' clocks say.
    pub(in crate::driver) ttl_ms: u64,
}

/// The records of all available brokers, and the latest of their clocks in milliseconds.
pub(in crate::driver) async fn read_schedule(client: &Client, key: &Key) -> Result<(Vec<ScheduleRecord>, u64), Error> {
    let read = |broker: Broker| async move {
        let ttl_ms = broker.read(words(["PTTL", key.as_str()]), |reply| parse::number(reply).or(Some(0))).await?;
        let record = broker.read(words(["HGETALL", key.as_str()]), |reply| Some(parse_record(reply, ttl_ms))).await?;
        Ok((record, broker.now_ms().await?))
    };
    let all = client.admin().allow_partial().scope(Access::Read).await?.each(read).await?;
    let now_ms = all.iter().map(|(_, now_ms)| *now_ms).max().unwrap_or(u64::MAX);
    Ok((all.into_iter().filter_map(|(record, _)| record).collect(), now_ms))
}

fn parse_record(reply: &Reply, ttl_ms: u64) -> Option<ScheduleRecord> {
    let fields: BTreeMap<&str, &str> = parse::pairs(reply)?.into_iter().collect();
    let tick = |name: &str| fields.get(name)?.parse::<u64>().ok();
    let (last, next, claim) = (tick("last")?, tick("next").unwrap_or(0), tick("claim").unwrap_or(0));
    let identity = fields.get("schedule").map(|text| String::from(*text));
    // Release 0.1.0 sends every tick that it claims.
    Some(ScheduleRecord { last, next, claim, sent: tick("sent").unwrap_or(claim), identity, ttl_ms })
}

impl Broker {
    /// One of the ticks in a schedule's record.
    pub(super) async fn tick(&self, record: &Key, field: &str) -> Result<Option<u64>, Error> {
        let tick = |reply: &Reply| Some(reply.view().as_str().and_then(|ms| ms.parse().ok()));
        self.read(words(["HGET", record.as_str(), field]), tick).await
    }
}

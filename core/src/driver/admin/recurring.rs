//! Reading and deleting the records of recurring jobs.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::scope::unless_refused;
use super::{Access, Admin, Broker, check, parse, words};
use crate::driver::client::{Client, Error};
use crate::key::{self, Key};
use crate::reply::Reply;

/// How long a record outlives its last write.
pub(in crate::driver) const RECORD_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// A schedule counts as stopped after this silence. Schedulers report every 5 s, and the rest is for a deploy.
pub(super) const SILENT_MS: u64 = 30_000;
/// A record's age is read a few round trips before the time, so a heartbeat must be this much younger to count as later.
const AGE_ERROR_MS: u64 = 1_000;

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
            let record = key::schedule(member);
            let named = |reply: &Reply| Some(format!("{member} {}", reply.view().as_str().unwrap_or_default()));
            let named = unless_refused(broker.read(words(["HGET", record.as_str(), "schedule"]), named).await)?;
            broker
                .read(words(["ZREM", key::SCHEDULES, member].into_iter().chain(named.as_deref())), parse::any)
                .await?;
            broker.read(words(["DEL", record.as_str()]), parse::number).await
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
    /// The time since a scheduler wrote the record or sent a heartbeat.
    pub(in crate::driver) silent_ms: u64,
    /// If a heartbeat has followed the record, whether the last one was for the reader's schedule.
    pub(in crate::driver) is_own_heartbeat: Option<bool>,
}

/// The records of all available brokers, and the latest of their clocks in milliseconds.
pub(in crate::driver) async fn read_schedule(
    client: &Client,
    member: &str,
    identity: &str,
) -> Result<(Vec<ScheduleRecord>, u64), Error> {
    let (key, own) = (&key::schedule(member), &format!("{member} {identity}"));
    let read = |broker: Broker| async move {
        let Some(mut record) = broker.schedule_record(key).await? else { return Ok((None, broker.now_ms().await?)) };
        // In this order, a heartbeat between the two reads cannot make this schedule look like another.
        let (any_ms, own_ms) = (broker.last_ran(member).await?, broker.last_ran(own).await?);
        let now_ms = broker.now_ms().await?;
        let silent_ms = now_ms.saturating_sub(any_ms);
        if silent_ms.saturating_add(AGE_ERROR_MS) < record.silent_ms {
            (record.silent_ms, record.is_own_heartbeat) = (silent_ms, Some(own_ms >= any_ms));
        }
        Ok((Some(record), now_ms))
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
    let sent = tick("sent").unwrap_or(claim);
    let silent_ms = (RECORD_LIFETIME.as_millis() as u64).saturating_sub(ttl_ms);
    Some(ScheduleRecord { last, next, claim, sent, identity, ttl_ms, silent_ms, is_own_heartbeat: None })
}

impl Broker {
    /// The schedules in the index, as `TOPIC:NAME`, each with the time at which a scheduler last reported.
    pub(super) async fn schedule_members(&self) -> Result<Vec<(String, u64)>, Error> {
        let members = self.members(&key::SCHEDULES.into(), None, usize::MAX).await?.into_iter();
        Ok(members.filter(|(member, _)| !member.contains(' ')).map(|(member, seen)| (member, seen.ms())).collect())
    }

    pub(super) async fn schedule_record(&self, key: &Key) -> Result<Option<ScheduleRecord>, Error> {
        let ttl_ms = self.read(words(["PTTL", key.as_str()]), |reply| parse::number(reply).or(Some(0))).await?;
        self.read(words(["HGETALL", key.as_str()]), |reply| Some(parse_record(reply, ttl_ms))).await
    }

    /// The time of a member of the index of schedules, or 0.
    async fn last_ran(&self, member: &str) -> Result<u64, Error> {
        let time = |reply: &Reply| Some(reply.view().as_str().and_then(|ms| ms.parse().ok()).unwrap_or(0));
        Ok(unless_refused(self.read(words(["ZSCORE", key::SCHEDULES, member]), time).await)?.unwrap_or(0))
    }

    /// One of the ticks in a schedule's record.
    pub(super) async fn tick(&self, record: &Key, field: &str) -> Result<Option<u64>, Error> {
        let tick = |reply: &Reply| Some(reply.view().as_str().and_then(|ms| ms.parse().ok()));
        self.read(words(["HGET", record.as_str(), field]), tick).await
    }
}

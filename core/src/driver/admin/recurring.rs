//! Reading and deleting the records of recurring jobs.

use alloc::format;

use super::{Access, Admin, Broker, check, parse, words};
use crate::command::Command;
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

/// The latest sent tick, claimed tick and time of all available brokers, in milliseconds.
pub(in crate::driver) async fn read_schedule(client: &Client, record: &Key) -> Result<[Option<u64>; 3], Error> {
    let read = |broker: Broker| async move {
        // A claim that is read first has been finished if the last tick has reached it.
        let claimed = broker.tick(record, "claim").await?;
        Ok([broker.tick(record, "last").await?, claimed, Some(broker.read(Command::Time, parse::time).await?)])
    };
    let all = Admin { allows_partial: true, ..client.admin() }.scope(Access::Read).await?.each(read).await?;
    Ok([0, 1, 2].map(|field| all.iter().filter_map(|of| of[field]).max()))
}

impl Broker {
    /// One of the ticks in a schedule's record.
    pub(super) async fn tick(&self, record: &Key, field: &str) -> Result<Option<u64>, Error> {
        let tick = |reply: &Reply| Some(reply.view().as_str().and_then(|ms| ms.parse().ok()));
        self.read(words(["HGET", record.as_str(), field]), tick).await
    }
}

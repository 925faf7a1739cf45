//! Finding and cancelling scheduled messages.

use alloc::format;
use alloc::vec::Vec;

use super::{Access, Admin, Broker, check, parse, words};
use crate::command::Arg;
use crate::driver::client::Error;
use crate::key;
use crate::name::MessageId;
use crate::script::Script;

impl Admin {
    /// Cancels scheduled messages on any broker, and returns how many were cancelled. A message that is already due may
    /// have been delivered, and is then not counted.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a message was not found and may be on an unavailable broker, and as
    /// [`topics`](Self::topics). Messages found on the other brokers are still cancelled.
    pub async fn cancel(&self, topic: &str, messages: &[MessageId]) -> Result<u64, Error> {
        check(topic)?;
        let mut scope = self.scope(Access::Change).await?;
        let cancelled =
            scope.each(|broker| broker.cancel(topic, messages)).await?.into_iter().fold(0, u64::saturating_add);
        if cancelled < messages.len() as u64 {
            scope.require_all()?;
        }
        Ok(cancelled)
    }
}

impl Broker {
    pub(super) async fn cancel(self, topic: &str, messages: &[MessageId]) -> Result<u64, Error> {
        let mut cancelled = 0u64;
        for partition in self.partitions_with_scheduled(topic).await? {
            cancelled = cancelled.saturating_add(self.cancel_in(topic, partition, messages).await?);
        }
        Ok(cancelled)
    }

    pub(super) async fn cancel_in(&self, topic: &str, partition: u32, messages: &[MessageId]) -> Result<u64, Error> {
        let bucket = key::delay_bucket(topic, partition);
        let keys = [bucket.items, bucket.bodies, bucket.index, key::endings(topic)];
        let mut cancelled = 0u64;
        for chunk in messages.chunks(super::PAGE) {
            let mut args = alloc::vec![Arg::from(partition)];
            args.extend(chunk.iter().map(|id| Arg::Text(format!("{id}").into())));
            cancelled = cancelled.saturating_add(self.eval(Script::Cancel, &keys, args, parse::number).await?);
        }
        Ok(cancelled)
    }

    pub(super) async fn partitions_with_scheduled(&self, topic: &str) -> Result<Vec<u32>, Error> {
        let index = key::delay_index(topic);
        self.read(words(["ZRANGE", index.as_str(), "0", "-1"]), parse::partitions).await
    }
}

//! Checks for what librdkafka does not report: it waits in silence for a leader, a quota or the end of a transaction, and
//! does not read new partitions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{Consumer, StreamConsumer};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Offsets, end_offsets, partitions};
use super::native::Native;
use super::status::{Status, convert};
use crate::Error;
use crate::backend::Event;
use crate::retry::{retry, within};

/// The time between checks of the partitions, their leaders and open transactions.
const CHECK: Duration = Duration::from_secs(5);

pub(super) struct Monitor {
    cluster: Arc<Cluster>,
    consumer: Native<StreamConsumer<Status>>,
    topic: String,
    /// The high watermark of each assigned partition, from at least [`CHECK`] ago.
    stored: Offsets,
    findings: mpsc::Sender<Result<Option<Event>, Error>>,
}

impl Monitor {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        consumer: Native<StreamConsumer<Status>>,
        topic: &str,
        start: Offsets,
        findings: mpsc::Sender<Result<Option<Event>, Error>>,
    ) -> Self {
        Self { cluster, consumer, topic: topic.into(), stored: start, findings }
    }

    /// Runs until the subscriber ends. Every check sends a result, so the checks pause while the handler is busy, and
    /// their log lines do not pile up in the consumer's queue.
    pub(super) async fn run(mut self) {
        let mut is_held = false;
        loop {
            sleep(CHECK).await;
            let finding = match self.check(&mut is_held).await {
                Ok(Some(partition)) => {
                    is_held = true;
                    Ok(Some(Event::Interrupted(Error::unavailable(format_args!(
                        "an open transaction holds up partition {partition} of the Kafka topic until it ends"
                    )))))
                }
                Ok(None) => Ok(std::mem::take(&mut is_held).then_some(Event::Resumed)),
                Err(error) => Err(error),
            };
            if self.findings.send(finding).await.is_err() {
                return;
            }
        }
    }

    /// Returns a partition with a record that was stored at the last check, but is still unreadable.
    async fn check(&mut self, is_held: &mut bool) -> Result<Option<i32>, Error> {
        let (limit, assigned) = (self.cluster.timeout(), self.stored.len());
        let ((count, readable), stored) = {
            let mut lookup = pin!(retry(self.cluster.throttled_timeout(), || self.look_up()));
            loop {
                // This lookup uses other connections than the consumer, so its failure alone is no reason for a gap.
                let stored = self.cluster.high_watermarks(&self.topic, self.stored.keys().copied().collect());
                match tokio::join!(timeout(limit, &mut lookup), within(limit, stored)) {
                    (Ok(found), stored) => break (found?, stored),
                    (Err(_), Err(error)) => return Err(error),
                    (Err(_), Ok(_)) => *is_held = true,
                }
                let error =
                    Error::unavailable("Kafka answers, but not this subscriber; check the user's consumer_byte_rate");
                // Waiting for a busy handler would let the lookup expire.
                _ = self.findings.try_send(Ok(Some(Event::Interrupted(error))));
            }
        };
        if count != assigned {
            return Err(Error::unavailable(format_args!(
                "the Kafka topic changed from {assigned} to {count} partitions"
            )));
        }
        let held =
            self.stored.iter().find(|(partition, end)| readable.get(partition).is_some_and(|stable| stable < end));
        let held = held.map(|(partition, _)| *partition);
        self.stored.extend(stored.unwrap_or_default());
        Ok(held)
    }

    /// Returns the number of partitions and their last stable offsets, over the connections that the consumer fetches from.
    async fn look_up(&self) -> Result<(usize, Offsets), Error> {
        let (topic, timeout) = (self.topic.clone(), self.cluster.throttled_timeout());
        let found = self.consumer.run(move |consumer| match partitions(consumer.client(), &topic, timeout)? {
            found if found.is_empty() => Ok((0, Offsets::new())),
            found => Ok((found.len(), end_offsets(consumer, &topic, &found, timeout)?)),
        });
        found.await?.map_err(|error| convert(&error))
    }
}

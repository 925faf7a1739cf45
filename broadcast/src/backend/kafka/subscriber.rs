//! A consumer with assigned partitions, and the checks for what librdkafka does not report.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{Message, Offset, TopicPartitionList};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::cluster::{Cluster, Offsets, end_offsets, partitions};
use super::native::Native;
use super::status::{Status, convert};
use crate::Error;
use crate::backend::{Event, Source, async_trait};
use crate::retry::retry;

/// The time between checks of the partitions, their leaders and open transactions.
const CHECK: Duration = Duration::from_secs(5);
/// Only a fetch shows whether the user may read. Kafka answers one for this offset at once, and without records.
const BEYOND_THE_END: i64 = 1 << 62;

pub(super) struct Subscriber {
    consumer: Native<StreamConsumer<Status>>,
    status: Status,
    findings: mpsc::Receiver<Result<Event, Error>>,
    _monitor: AbortOnDropHandle<()>,
}

impl Subscriber {
    pub(super) async fn start(cluster: &Arc<Cluster>, topic: &str) -> Result<Self, Error> {
        let start = cluster.high_watermarks(topic, cluster.declare(topic).await?).await?;
        let mut config = cluster.config();
        config
            // librdkafka assigns partitions only with a group id. It looks up the group's coordinator, and nothing more.
            .set("group.id", "flota-broadcast")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            // Skipping deleted records must be a gap.
            .set("auto.offset.reset", "error")
            .set("isolation.level", "read_committed")
            .set("check.crcs", "true")
            .set("queued.max.messages.kbytes", "1024")
            .set("queued.min.messages", "10000")
            // The first fetch is meant to fail, so this pause delays the first message.
            .set("fetch.error.backoff.ms", "100")
            // The pause while the buffer is full. The default of 1 s would limit a subscriber to one buffer per second.
            .set("fetch.queue.backoff.ms", "10");
        let status = Status::default();
        let consumer: Native<StreamConsumer<Status>> = Native::create(&config, status.clone())?;
        // A quota can hold the reply back. A refusal then ends the subscription later.
        if let Some(partition) = start.keys().next() {
            assign(&consumer, topic, &[(*partition, BEYOND_THE_END)].into()).await?;
            timeout(cluster.timeout() / 2, check_readable(consumer.client(), &status)).await.unwrap_or(Ok(()))?;
        }
        assign(&consumer, topic, &start).await?;

        let (sender, findings) = mpsc::channel(1);
        let monitor = Monitor {
            cluster: Arc::clone(cluster),
            consumer: consumer.clone(),
            topic: topic.into(),
            assigned: start.into_keys().collect(),
        };
        Ok(Self { consumer, status, findings, _monitor: AbortOnDropHandle::new(tokio::spawn(monitor.run(sender))) })
    }
}

#[async_trait]
impl Source for Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        loop {
            let error = tokio::select! {
                biased;
                Some(finding) = self.findings.recv() => return finding,
                received = self.consumer.client().recv() => match received {
                    Ok(record) => return Ok(Event::Message(Bytes::copy_from_slice(record.payload().unwrap_or_default()))),
                    Err(error) => error,
                },
            };
            check_error(&error, &self.status)?;
        }
    }

    /// The brokers hold nothing but the connections.
    async fn close(self: Box<Self>) -> Result<(), Error> {
        Ok(())
    }
}

async fn assign(consumer: &Native<StreamConsumer<Status>>, topic: &str, offsets: &Offsets) -> Result<(), Error> {
    let mut assignment = TopicPartitionList::new();
    for (partition, offset) in offsets {
        assignment.add_partition_offset(topic, *partition, Offset::Offset(*offset)).map_err(|error| convert(&error))?;
    }
    consumer.run(move |consumer| consumer.assign(&assignment)).await?.map_err(|error| convert(&error))
}

/// Waits for the reply to a fetch from [`BEYOND_THE_END`].
async fn check_readable(consumer: &StreamConsumer<Status>, status: &Status) -> Result<(), Error> {
    loop {
        match consumer.recv().await {
            Ok(_) | Err(KafkaError::MessageConsumption(Code::AutoOffsetReset)) => return Ok(()),
            Err(error) => check_error(&error, status)?,
        }
    }
}

/// Fails if the consumer cannot continue after `error`.
fn check_error(error: &KafkaError, status: &Status) -> Result<(), Error> {
    if status.failure().is_none() && is_harmless(error) { Ok(()) } else { Err(status.explain(error)) }
}

/// Whether the consumer continues at its position: the error concerns one broker's connection, or the unused group.
fn is_harmless(error: &KafkaError) -> bool {
    use Code::{BrokerTransportFailure, GroupAuthorizationFailed, OperationTimedOut, Resolve};
    use Code::{CoordinatorLoadInProgress, CoordinatorNotAvailable, DestroyBroker, NotCoordinator};
    let code = error.rdkafka_error_code();
    matches!(code, Some(BrokerTransportFailure | DestroyBroker | OperationTimedOut | Resolve))
        || matches!(
            code,
            Some(CoordinatorLoadInProgress | CoordinatorNotAvailable | GroupAuthorizationFailed | NotCoordinator)
        )
}

/// librdkafka waits in silence for a leader or the end of a transaction, and does not read new partitions.
struct Monitor {
    cluster: Arc<Cluster>,
    consumer: Native<StreamConsumer<Status>>,
    topic: String,
    assigned: Vec<i32>,
}

impl Monitor {
    /// Runs until the subscriber ends.
    async fn run(self, findings: mpsc::Sender<Result<Event, Error>>) {
        let mut is_held = false;
        loop {
            let finding = match self.check().await {
                Ok(Some(partition)) => {
                    is_held = true;
                    Ok(Event::Interrupted(Error::unavailable(format_args!(
                        "an open transaction holds up partition {partition} of the Kafka topic until it ends"
                    ))))
                }
                Ok(None) if std::mem::take(&mut is_held) => Ok(Event::Resumed),
                Ok(None) => continue,
                Err(error) => Err(error),
            };
            if findings.send(finding).await.is_err() {
                return;
            }
        }
    }

    /// Returns a partition with a record that is stored, but still unreadable after [`CHECK`].
    async fn check(&self) -> Result<Option<i32>, Error> {
        // This lookup uses other connections than the consumer, so its failure is no reason for a gap.
        let stored = self.cluster.high_watermarks(&self.topic, self.assigned.clone());
        let (stored, ()) = tokio::join!(stored, sleep(CHECK));
        let (count, readable) = retry(self.cluster.timeout(), || self.look_up()).await?;
        if count != self.assigned.len() {
            let problem = format!("the Kafka topic changed from {} to {count} partitions", self.assigned.len());
            return Err(Error::unavailable(problem));
        }
        let is_held = |(partition, end): &(i32, i64)| readable.get(partition).is_some_and(|stable| stable < end);
        Ok(stored.unwrap_or_default().into_iter().find(is_held).map(|(partition, _)| partition))
    }

    /// Returns the number of partitions and their last stable offsets, over the connections that the consumer fetches from.
    async fn look_up(&self) -> Result<(usize, Offsets), Error> {
        let (topic, timeout) = (self.topic.clone(), self.cluster.timeout());
        let found = self.consumer.run(move |consumer| match partitions(consumer.client(), &topic, timeout)? {
            found if found.is_empty() => Ok((0, Offsets::new())),
            found => Ok((found.len(), end_offsets(consumer, &topic, &found, timeout)?)),
        });
        found.await?.map_err(|error| convert(&error))
    }
}

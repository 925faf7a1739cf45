//! A consumer with assigned partitions.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{Message, Offset, TopicPartitionList};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::cluster::{Cluster, Offsets};
use super::monitor::Monitor;
use super::native::Native;
use super::status::{Status, convert};
use crate::Error;
use crate::backend::{Event, Source, async_trait};

/// Only a fetch shows whether the user may read. Kafka answers one for this offset at once, and without records.
const BEYOND_THE_END: i64 = 1 << 62;

pub(super) struct Subscriber {
    consumer: Native<StreamConsumer<Status>>,
    status: Status,
    batch: Batch,
    findings: mpsc::Receiver<Result<Option<Event>, Error>>,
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
            .set("socket.timeout.ms", cluster.throttled_timeout().as_millis().to_string())
            // For `Status::log`.
            .set("debug", "topic")
            .set_log_level(RDKafkaLogLevel::Debug)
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
        let monitor = Monitor::new(Arc::clone(cluster), consumer.clone(), topic, start, sender);
        Ok(Self {
            consumer,
            status,
            batch: Batch::default(),
            findings,
            _monitor: AbortOnDropHandle::new(tokio::spawn(monitor.run())),
        })
    }
}

#[async_trait]
impl Source for Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(body) = self.batch.pop() {
                return Ok(Event::Message(body));
            }
            if let Some(error) = self.batch.error.take() {
                check_error(&error, &self.status)?;
            }
            tokio::select! {
                biased;
                Some(finding) = self.findings.recv() => {
                    if let Some(event) = self.status.failure().map_or(finding, Err)? {
                        return Ok(event);
                    }
                }
                () = self.batch.fill(self.consumer.client()) => {}
            }
        }
    }

    /// The brokers hold nothing but the connections.
    async fn close(self: Box<Self>) -> Result<(), Error> {
        Ok(())
    }
}

/// Records that were ready together. They share one allocation and one registration with the consumer.
#[derive(Default)]
struct Batch {
    bodies: Bytes,
    lengths: VecDeque<usize>,
    /// The error that followed the records.
    error: Option<KafkaError>,
}

impl Batch {
    const MAX_RECORDS: usize = 64;
    /// A message that the handler keeps also keeps its batch, so a batch ends once it has this size.
    const FULL_BYTES: usize = 4096;

    /// Waits only for the first record, so cancelling loses nothing.
    async fn fill(&mut self, consumer: &StreamConsumer<Status>) {
        let (mut records, mut bodies) = (consumer.stream(), Vec::new());
        let mut next = records.next().await;
        while let Some(Ok(record)) = next.take_if(|next| next.is_ok()) {
            let body = record.payload().unwrap_or_default();
            bodies.extend_from_slice(body);
            self.lengths.push_back(body.len());
            if self.lengths.len() < Self::MAX_RECORDS && bodies.len() < Self::FULL_BYTES {
                next = records.next().now_or_never().flatten();
            }
        }
        self.bodies = bodies.into();
        self.error = next.and_then(Result::err);
    }

    fn pop(&mut self) -> Option<Bytes> {
        self.lengths.pop_front().map(|length| self.bodies.split_to(length))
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

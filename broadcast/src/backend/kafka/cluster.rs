//! The clients that all channels of a [`Broker`](crate::Broker) share: a producer, and one for metadata and offsets.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::Client;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use tokio::time::timeout;

use super::native::Native;
use super::status::{Status, convert, convert_code};
use crate::Error;
use crate::backend::slot::Slot;

/// The range that every timeout setting of librdkafka accepts.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);
const LONGEST_TIMEOUT: Duration = Duration::from_secs(300);
/// How long Kafka may ignore a consumer's connection to enforce a quota. One fetch usually costs at most 11 s.
const LONGEST_THROTTLE: Duration = Duration::from_secs(30);
/// How long the first request of a connection runs before the client's errors are read. It doubles with each repetition.
const FIRST_WAIT: Duration = Duration::from_millis(250);
/// How long a request to create a topic runs alone. Without a controller, it waits for the whole timeout.
const CREATE_WAIT: Duration = Duration::from_millis(500);

/// An offset for each partition.
pub(super) type Offsets = BTreeMap<i32, i64>;

pub(super) struct Cluster {
    config: ClientConfig,
    timeout: Duration,
    is_idempotent: AtomicBool,
    connection: Slot<Connection>,
}

struct Connection {
    producer: Native<FutureProducer<Status>>,
    lookups: Native<BaseConsumer<Status>>,
    /// Shared by both clients.
    status: Status,
}

impl Cluster {
    /// `config` has the addresses and the credentials.
    pub(super) fn new(mut config: ClientConfig, timeout: Duration) -> Self {
        let timeout = timeout.clamp(SHORTEST_TIMEOUT, LONGEST_TIMEOUT);
        config
            .set("client.id", "flota-broadcast")
            .set("socket.timeout.ms", timeout.as_millis().to_string())
            .set("socket.connection.setup.timeout.ms", timeout.as_millis().to_string())
            .set("reconnect.backoff.max.ms", "2000")
            // `declare` chooses the number of partitions.
            .set("allow.auto.create.topics", "false")
            // By default, a missing topic is hidden for 30 s, in which a new one with other offsets could replace it.
            .set("topic.metadata.propagation.max.ms", "0");
        Self { config, timeout, is_idempotent: AtomicBool::new(true), connection: Slot::new() }
    }

    /// Returns the settings that all clients have in common.
    pub(super) fn config(&self) -> ClientConfig {
        self.config.clone()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The timeout for requests on a connection that fetches.
    pub(super) fn throttled_timeout(&self) -> Duration {
        LONGEST_TIMEOUT.min(self.timeout + LONGEST_THROTTLE)
    }

    pub(super) async fn connect(&self) -> Result<(), Error> {
        self.connection(|_| true).await.map(drop)
    }

    /// Creates the topic if it is missing, and returns its partitions.
    pub(super) async fn declare(&self, topic: &str) -> Result<Vec<i32>, Error> {
        let (name, timeout) = (topic.to_owned(), self.timeout);
        let found = self.look_up(move |client| partitions(client.client(), &name, timeout)).await?;
        if found.is_empty() { self.create(topic).await } else { Ok(found) }
    }

    /// Returns the high watermarks, which lie after the records of open transactions too.
    pub(super) async fn high_watermarks(&self, topic: &str, partitions: Vec<i32>) -> Result<Offsets, Error> {
        let (topic, timeout) = (topic.to_owned(), self.timeout);
        self.look_up(move |client| end_offsets(client, &topic, &partitions, timeout)).await
    }

    /// Writes to partition 0. Every subscriber reads all messages anyway, and one partition keeps them in order.
    pub(super) async fn produce(&self, topic: &str, body: &[u8]) -> Result<(), Error> {
        let connection = self.connection(|current| current.producer.client().client().fatal_error().is_none()).await?;
        let producer = connection.producer.client();
        let sent = producer.send(FutureRecord::<(), _>::to(topic).partition(0).payload(body), Duration::ZERO);
        let Err((error, _)) = connection.fail_if_cancelled(sent).await else { return Ok(()) };
        if let Some((code, reason)) = producer.client().fatal_error() {
            // Before version 2.8, Kafka requires a permission on the cluster for idempotence.
            let is_refused = matches!(code, Code::ClusterAuthorizationFailed | Code::UnsupportedFeature);
            if is_refused && self.is_idempotent.swap(false, Ordering::Relaxed) {
                tracing::warn!("Kafka refuses idempotent writes, so a message can arrive twice after a leader change");
            }
            return Err(Error::unavailable(reason));
        }
        let code = error.rdkafka_error_code();
        let is_missing =
            matches!(code, Some(Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicOrPartition));
        let is_denied = code == Some(Code::TopicAuthorizationFailed);
        // Later versions refuse idempotence to a user who may write no topic, and allow it with the first permission.
        self.is_idempotent.fetch_or(is_denied, Ordering::Relaxed);
        // The producer remembers these errors for minutes, also after an operator has removed their cause.
        if is_missing || is_denied {
            connection.status.fail(Error::unavailable("the connection to Kafka is being replaced"));
        }
        if is_missing {
            self.declare(topic).await?;
        }
        Err(convert(&error))
    }

    async fn create(&self, topic: &str) -> Result<Vec<i32>, Error> {
        let mut config = self.config();
        config.set("allow.auto.create.topics", "true");
        let admin = Native::<AdminClient<Status>>::create(&config, Status::default())?;
        // A replication factor of -1 selects the cluster's default.
        let new = NewTopic::new(topic, 1, TopicReplication::Fixed(-1));
        let options = AdminOptions::new().operation_timeout(Some(self.timeout / 2));
        let mut created = pin!(admin.client().create_topics([&new], &options));
        // With the setting above, this lookup creates the topic on a cluster that creates topics on first use.
        let look_up = async || {
            let (name, timeout) = (topic.to_owned(), self.timeout);
            admin.run(move |admin| partitions(admin.inner(), &name, timeout)).await
        };
        let created = match timeout(CREATE_WAIT, &mut created).await {
            Ok(created) => created,
            Err(_) => match look_up().await? {
                Ok(found) if !found.is_empty() => return Ok(found),
                _ => created.await,
            },
        };
        let failure = match created.map(|mut results| results.pop()) {
            Ok(Some(Err((_, code)))) if code != Code::TopicAlreadyExists => Some(convert_code(code)),
            Ok(_) => None,
            Err(error) => Some(convert(&error)),
        };
        match (look_up().await?, failure) {
            (Ok(found), _) if !found.is_empty() => Ok(found),
            (Err(KafkaError::MetadataFetch(Code::LeaderNotAvailable)), _) | (_, None) => {
                Err(Error::unavailable("the Kafka topic has no partitions yet"))
            }
            (_, Some(error)) => Err(error.context("the Kafka topic is missing, and creating it failed")),
        }
    }

    async fn look_up<T: Send + 'static>(
        &self,
        call: impl FnOnce(&BaseConsumer<Status>) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, Error> {
        let connection = self.connection(|_| true).await?;
        let result = connection.fail_if_cancelled(connection.lookups.run(with_errors(call))).await?;
        result.map_err(|error| connection.status.explain(&error))
    }

    /// Replaces a connection that has failed, or that does not suit the caller.
    async fn connection(&self, suits: fn(&Connection) -> bool) -> Result<Arc<Connection>, Error> {
        let is_usable = |connection: &Connection| suits(connection) && connection.status.failure().is_none();
        self.connection.get(is_usable, || self.open().boxed()).await
    }

    /// Starts from the bootstrap servers, and returns once a broker has answered.
    async fn open(&self) -> Result<Connection, Error> {
        let status = Status::default();
        let lookups: Native<BaseConsumer<Status>> =
            Native::create(self.config().set("isolation.level", "read_uncommitted"), status.clone())?;
        let mut wait = FIRST_WAIT;
        while let Err(error) = lookups.run(with_errors(move |client| client.fetch_metadata(None, wait))).await? {
            if status.failure().is_some() || wait == self.timeout {
                return Err(status.explain(&error));
            }
            wait = self.timeout.min(wait * 2);
        }
        let mut config = self.config();
        config
            .set("enable.idempotence", self.is_idempotent.load(Ordering::Relaxed).to_string())
            .set("acks", "all")
            // A message whose publish has failed must not be sent long afterwards.
            .set("message.timeout.ms", self.timeout.as_millis().to_string())
            .set("linger.ms", "0")
            // Kafka rejects a batch as a whole, so a large message must travel alone. The broker enforces the size limit.
            .set("batch.size", "16384")
            .set("message.max.bytes", "1000000000");
        Ok(Connection { producer: Native::create(&config, status.clone())?, lookups, status })
    }
}

impl Connection {
    /// Replaces the connection if a timeout cancels `call`. Kafka has no heartbeats, so a dead socket looks like a slow one.
    async fn fail_if_cancelled<T>(&self, call: impl Future<Output = T>) -> T {
        struct Guard<'a>(&'a Status);
        impl Drop for Guard<'_> {
            fn drop(&mut self) {
                self.0.fail(Error::unavailable("Kafka did not answer in time"));
            }
        }
        let guard = Guard(&self.status);
        let result = call.await;
        std::mem::forget(guard);
        result
    }
}

/// After `call`, passes the queued errors and log lines of a consumer without partitions to its [`Status`].
fn with_errors<T>(call: impl FnOnce(&BaseConsumer<Status>) -> T) -> impl FnOnce(&BaseConsumer<Status>) -> T {
    |client| {
        let result = call(client);
        // Without any wait, `poll` would stop at the first log line.
        while client.poll(Duration::from_millis(2)).is_some() {}
        result
    }
}

/// Returns the topic's partitions in order, or none if it is missing. Blocks.
pub(super) fn partitions(client: &Client<Status>, topic: &str, timeout: Duration) -> KafkaResult<Vec<i32>> {
    let metadata = client.fetch_metadata(Some(topic), timeout)?;
    let Some(topic) = metadata.topics().first() else { return Ok(Vec::new()) };
    if let Some(code) = topic.error().map(Code::from).filter(|code| *code != Code::UnknownTopicOrPartition) {
        return Err(KafkaError::MetadataFetch(code));
    }
    let mut found: Vec<_> = topic.partitions().iter().map(|partition| partition.id()).collect();
    found.sort_unstable();
    Ok(found)
}

/// Asks the leaders for the offset after the last record that the consumer's isolation level lets it read. Blocks.
pub(super) fn end_offsets(
    consumer: &impl Consumer<Status>,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> KafkaResult<Offsets> {
    let mut request = TopicPartitionList::new();
    for partition in partitions {
        request.add_partition_offset(topic, *partition, Offset::End)?;
    }
    let reply = consumer.offsets_for_times(request, timeout)?;
    let ends = reply.elements().into_iter().map(|end| match end.error().map(|()| end.offset())? {
        Offset::Offset(offset) => Ok((end.partition(), offset)),
        _ => Err(KafkaError::MetadataFetch(Code::LeaderNotAvailable)),
    });
    ends.collect()
}

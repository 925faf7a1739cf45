//! Kafka: a topic per channel. A subscriber fetches every partition from its end, without a group or commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use rskafka::BackoffConfig;
use rskafka::client::error::{Error as KafkaError, ProtocolError};
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::{Record, RecordAndOffset};
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::slot::Slot;
use super::tls::{self, TlsFiles};
use super::{Broadcast, Event, Fanout, Limits, Source, async_trait};
use crate::retry::within;
use crate::url::Url;
use crate::{Error, ErrorKind};

/// The most that a subscriber buffers per partition, unless a single record batch is larger.
const FETCH_BYTES: i32 = 1 << 20;
/// How long the broker holds a fetch that finds nothing.
const FETCH_WAIT_MS: u16 = 500;
/// How long rskafka retries a request, at the same offset. That covers a planned change of leader.
const CLIENT_RETRIES: Duration = Duration::from_secs(1);
/// The time between checks for new partitions. rskafka can only list all topics, which is costly on a large cluster.
const PARTITION_CHECK: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Kafka {
    bootstrap: Vec<String>,
    tls: Option<TlsFiles>,
    sasl: Option<SaslConfig>,
}

impl Kafka {
    pub(super) async fn open(mut url: Url, timeout: Duration) -> Result<Self, Error> {
        let tls = TlsFiles::take(&mut url, &["kafkas"])?;
        let mechanism = url.take("sasl")?;
        url.reject_others("sasl, tls_ca, tls_cert and tls_key")?;
        let servers = url.servers(9092)?;
        servers.reject_path()?;
        let bootstrap = servers.addresses();
        let sasl = match (servers.user, servers.password, mechanism) {
            (None, _, None) => None,
            (Some(user), Some(password), mechanism) => Some(sasl(mechanism, Credentials::new(user, password))?),
            _ => return Err(Error::invalid_url("SASL needs a user and a password, as in kafkas://USER:PASSWORD@HOST")),
        };
        let kafka = Self { bootstrap, tls, sasl };
        let connected = within(timeout, kafka.connect()).await;
        connected.map_err(|error| {
            error.context(format_args!("cannot connect to Kafka at {}", kafka.bootstrap.join(", ")))
        })?;
        Ok(kafka)
    }

    /// Starts from the bootstrap servers. An existing client only tries the brokers that it knows, which may all be gone.
    async fn connect(&self) -> Result<Client, Error> {
        let backoff = BackoffConfig { deadline: Some(CLIENT_RETRIES), ..BackoffConfig::default() };
        let mut builder =
            ClientBuilder::new(self.bootstrap.clone()).client_id("flota-broadcast").backoff_config(backoff);
        if let Some(files) = &self.tls {
            builder = builder.tls_config(Arc::new(tls_config(files)?));
        }
        if let Some(sasl) = &self.sasl {
            builder = builder.sasl_config(sasl.clone());
        }
        builder.build().await.map_err(convert)
    }
}

fn sasl(mechanism: Option<String>, credentials: Credentials) -> Result<SaslConfig, Error> {
    match mechanism.map(|name| name.to_ascii_lowercase()).as_deref() {
        None | Some("plain") => Ok(SaslConfig::Plain(credentials)),
        Some("scram-sha-256") => Ok(SaslConfig::ScramSha256(credentials)),
        Some("scram-sha-512") => Ok(SaslConfig::ScramSha512(credentials)),
        Some(_) => Err(Error::invalid_url("sasl must be plain, scram-sha-256 or scram-sha-512")),
    }
}

fn tls_config(files: &TlsFiles) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &files.ca {
        Some(ca) => tls::certificates("tls_ca", ca)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    #[allow(deprecated, reason = "uses the program's default provider, as the other clients do")]
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let Some((cert, key)) = &files.identity else { return Ok(builder.with_no_client_auth()) };
    let config = builder.with_client_auth_cert(tls::certificates("tls_cert", cert)?, tls::private_key(key)?);
    config.map_err(|error| tls::unreadable("tls_key", key, error))
}

#[async_trait]
impl Broadcast for Kafka {
    async fn declare(&self, name: &str, limits: Limits) -> Result<Arc<dyn Fanout>, Error> {
        let topic = Topic { kafka: self.clone(), name: name.into(), timeout: limits.timeout, producer: Slot::new() };
        topic.producer().await?;
        Ok(Arc::new(topic))
    }
}

struct Topic {
    kafka: Kafka,
    name: String,
    timeout: Duration,
    producer: Slot<Producer>,
}

/// Writes to partition 0. Every subscriber reads all messages anyway, and one partition keeps them in order.
struct Producer {
    partition: PartitionClient,
    broken: AtomicBool,
}

impl Topic {
    async fn producer(&self) -> Result<Arc<Producer>, Error> {
        let open = || async {
            let (client, _) = self.connect().await?;
            Ok(Producer { partition: self.partition(&client, 0).await?, broken: AtomicBool::new(false) })
        };
        self.producer.get(|producer| !producer.broken.load(Ordering::Relaxed), || open().boxed()).await
    }

    /// Connects, creates the topic if it is missing, and returns its partitions.
    async fn connect(&self) -> Result<(Client, Vec<i32>), Error> {
        let client = self.kafka.connect().await?;
        let mut found = partitions(&client, &self.name).await?;
        if found.is_empty() {
            self.create(&client).await?;
            found = partitions(&client, &self.name).await?;
        }
        if found.is_empty() {
            return Err(Error::unavailable("the Kafka topic has no partitions yet"));
        }
        Ok((client, found))
    }

    async fn create(&self, client: &Client) -> Result<(), Error> {
        // A replication factor of -1 selects the cluster's default.
        let created = client.controller_client().map_err(convert)?.create_topic(&self.name, 1, -1, 5_000).await;
        let Err(error) = created else { return Ok(()) };
        // Another service may have created it, or the cluster may create topics on first use.
        if self.partition(client, 0).await.is_ok() {
            return Ok(());
        }
        Err(convert(error).context("the Kafka topic is missing or not accessible, and creating it failed"))
    }

    async fn partition(&self, client: &Client, index: i32) -> Result<PartitionClient, Error> {
        client.partition_client(&self.name, index, UnknownTopicHandling::Error).await.map_err(convert)
    }
}

async fn partitions(client: &Client, topic: &str) -> Result<Vec<i32>, Error> {
    let topics = client.list_topics().await.map_err(convert)?;
    Ok(topics.into_iter().filter(|found| found.name == topic).flat_map(|found| found.partitions).collect())
}

/// Marks a producer as broken when its request fails or is cancelled by a timeout. rskafka has no heartbeats, and would keep
/// using a dead connection.
struct BreakOnDrop<'a>(&'a AtomicBool);

impl Drop for BreakOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[async_trait]
impl Fanout for Topic {
    async fn publish(&self, body: Bytes) -> Result<(), Error> {
        let producer = self.producer().await?;
        let record =
            Record { key: None, value: Some(body.into()), headers: [].into(), timestamp: SystemTime::now().into() };
        let guard = BreakOnDrop(&producer.broken);
        producer.partition.produce(vec![record], Compression::NoCompression).await.map_err(convert)?;
        std::mem::forget(guard);
        Ok(())
    }

    async fn subscribe(&self) -> Result<Box<dyn Source>, Error> {
        let (client, indexes) = self.connect().await?;
        let assign = async |index: i32| {
            let partition = self.partition(&client, index).await?;
            let end = partition.get_offset(OffsetAt::Latest).await.map_err(convert)?;
            Ok::<_, Error>((partition, end))
        };
        let assigned = try_join_all(indexes.iter().copied().map(assign)).await?;
        let (sender, batches) = mpsc::channel(1);
        let mut tasks = JoinSet::new();
        for (partition, end) in assigned {
            tasks.spawn(fetch(partition, end, self.timeout, sender.clone()));
        }
        tasks.spawn(watch_partitions(client, self.name.clone(), indexes.len(), self.timeout));
        Ok(Box::new(Subscriber { tasks, batches, batch: Vec::new().into_iter() }))
    }
}

/// Reads one partition until it fails or the subscriber stops.
async fn fetch(
    partition: PartitionClient,
    mut offset: i64,
    timeout: Duration,
    batches: mpsc::Sender<Vec<RecordAndOffset>>,
) -> Result<(), Error> {
    let wait = Duration::from_millis(FETCH_WAIT_MS.into());
    loop {
        let request =
            async { partition.fetch_records(offset, 1..FETCH_BYTES, FETCH_WAIT_MS.into()).await.map_err(convert) };
        let (records, end) = within(timeout.saturating_add(wait), request).await?;
        if let Some(last) = records.last() {
            offset = last.offset.saturating_add(1);
            if batches.send(records).await.is_err() {
                return Ok(());
            }
        } else if offset < end {
            // Only a transaction marker follows. rskafka hides its offset, and the broker would return it again at once.
            sleep(wait / 5).await;
        }
    }
}

/// Fails once the topic has other partitions, so that the subscriber starts over with all of them.
async fn watch_partitions(client: Client, topic: String, assigned: usize, timeout: Duration) -> Result<(), Error> {
    loop {
        sleep(PARTITION_CHECK).await;
        let count = within(timeout, partitions(&client, &topic)).await?.len();
        if count != assigned {
            return Err(Error::unavailable(format_args!(
                "the Kafka topic changed from {assigned} to {count} partitions"
            )));
        }
    }
}

struct Subscriber {
    /// Dropping the set aborts the tasks, which closes their connections.
    tasks: JoinSet<Result<(), Error>>,
    batches: mpsc::Receiver<Vec<RecordAndOffset>>,
    batch: std::vec::IntoIter<RecordAndOffset>,
}

#[async_trait]
impl Source for Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(next) = self.batch.next() {
                return Ok(Event::Message(next.record.value.unwrap_or_default().into()));
            }
            tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => ended.map_err(Error::unavailable)??,
                batch = self.batches.recv() => {
                    self.batch = batch.ok_or_else(|| Error::unavailable("fetching from Kafka failed"))?.into_iter();
                }
            }
        }
    }

    async fn close(mut self: Box<Self>) -> Result<(), Error> {
        self.tasks.shutdown().await;
        Ok(())
    }
}

fn convert(error: KafkaError) -> Error {
    use ErrorKind::{Refused, TooLarge, Unavailable};
    use ProtocolError as Code;
    let KafkaError::ServerError { protocol_error: code, error_message, .. } = error else {
        // rskafka merges the errors of its connection attempts into one text, with a prefix for each level of retries.
        let text = error.to_string();
        let cause = text.rsplit("Retry exceeded deadline. Source: ").next().unwrap_or(&text);
        let refused = cause.contains("Sasl handshake failed") || tls::is_rejection(cause);
        return Error::new(if refused { Refused } else { Unavailable }, cause);
    };
    let (kind, hint) = match code {
        Code::MessageTooLarge | Code::RecordListTooLarge => (TooLarge, "; see the topic's max.message.bytes"),
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => (Refused, "; check the ACLs"),
        Code::PolicyViolation | Code::InvalidTopicException | Code::InvalidRecord => (Refused, ""),
        Code::OffsetOutOfRange => (Unavailable, "; unread messages were deleted"),
        _ => (Unavailable, ""),
    };
    let detail = error_message.map(|message| format!(" ({message})")).unwrap_or_default();
    Error::new(kind, format_args!("Kafka answered {code}{detail}{hint}"))
}

#[cfg(test)]
mod tests {
    use rskafka::client::error::RequestContext;

    use super::*;

    /// The mock cluster of the contract suite has no size limit.
    #[test]
    fn a_message_over_the_topics_limit_is_too_large() {
        let error = convert(KafkaError::ServerError {
            protocol_error: ProtocolError::MessageTooLarge,
            error_message: None,
            request: RequestContext::Partition("prices".into(), 0),
            response: None,
            is_virtual: false,
        });
        assert_eq!(error.kind(), ErrorKind::TooLarge);
        assert_eq!(error.to_string(), "Kafka answered MessageTooLarge; see the topic's max.message.bytes");
    }
}

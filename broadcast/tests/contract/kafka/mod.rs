//! librdkafka's mock cluster, or the real cluster that `FLOTA_TEST_KAFKA` names.

mod faults;
mod gateway;
mod transactions;

use std::sync::{Arc, Mutex};

use flota_broadcast::ErrorKind;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{DefaultProducerContext, FutureProducer, FutureRecord};
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, UnknownTopicHandling};
use rskafka::record::Record;

use self::gateway::{FETCH, Gateway, SASL_HANDSHAKE};
use crate::proxy::Link;
use crate::recorder::{Recorder, Seen};
use crate::rig::{PATIENCE, Rig, assert_error, check_tls_and_login, open, unique_name};
use crate::servers::{Certificates, LOGIN};

contract!(Kafka);

type Mock = MockCluster<'static, DefaultProducerContext>;

/// The topic of [`Kafka::with_topic`].
const TOPIC: &str = "prices";

struct Kafka {
    bootstrap: String,
    mock: Option<Mock>,
    gateway: Gateway,
}

fn cluster() -> (Option<Mock>, String) {
    keep_openssl_at_exit();
    match std::env::var("FLOTA_TEST_KAFKA") {
        Ok(address) if !address.is_empty() => (None, address),
        _ => {
            let (mock, address) = mock_cluster();
            (Some(mock), address)
        }
    }
}

/// Starts the brokers 1 to 3, and returns the address of the first.
fn mock_cluster() -> (Mock, String) {
    keep_openssl_at_exit();
    let mock = MockCluster::new(3).unwrap();
    let address = mock.bootstrap_servers().split(',').next().unwrap().into();
    (mock, address)
}

/// The backend does the same, but only the first initialisation counts, and the tests create their own clients first.
fn keep_openssl_at_exit() {
    openssl_sys::init();
}

impl Kafka {
    /// Starts a mock cluster in which broker 1 leads the only partition of [`TOPIC`].
    async fn with_topic() -> Self {
        let (mock, bootstrap) = mock_cluster();
        mock.create_topic(TOPIC, 1, 3).unwrap();
        mock.partition_leader(TOPIC, 0, Some(1)).unwrap();
        Self { gateway: Gateway::start(&bootstrap, None).await, bootstrap, mock: Some(mock) }
    }

    fn mock(&self) -> &Mock {
        self.mock.as_ref().unwrap()
    }

    /// The settings of another application's client, which bypasses the gateway.
    fn foreign_client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.bootstrap);
        config
    }
}

impl Rig for Kafka {
    async fn start() -> Self {
        let (mock, bootstrap) = cluster();
        Self { gateway: Gateway::start(&bootstrap, None).await, bootstrap, mock }
    }

    async fn start_unshared() -> Option<Self> {
        Some(Self::start().await).filter(|rig| rig.mock.is_some())
    }

    fn url(&self) -> String {
        format!("kafka://127.0.0.1:{}", self.gateway.port())
    }

    fn direct_url(&self) -> Option<String> {
        Some(format!("kafka://{}", self.bootstrap))
    }

    fn set_link(&self, link: Link) {
        self.gateway.set(link);
    }

    fn received_bytes(&self) -> usize {
        self.gateway.received_bytes()
    }

    async fn restart(&mut self) {
        (self.mock, self.bootstrap) = cluster();
        self.gateway.redirect(&self.bootstrap);
    }

    /// Open connections that fetch, and every request so far that concerns a group or its offsets.
    async fn subscriber_state(&self, _: &str) -> usize {
        self.gateway.fetching_connections() + self.gateway.group_requests()
    }

    fn limits_size(&self) -> bool {
        self.mock.is_none()
    }

    /// The mock keeps 5 MB per partition.
    fn limits_backlog(&self) -> bool {
        self.mock.is_some()
    }
}

/// The mock has neither TLS nor SASL, so the gateway plays the server's part.
#[tokio::test(flavor = "multi_thread")]
async fn tls_and_login_come_from_the_url() {
    let ((_mock, bootstrap), certificates) = (cluster(), Certificates::new());
    let gateway = Gateway::start(&bootstrap, Some(&certificates)).await;
    check_tls_and_login("kafkas", gateway.port(), &certificates).await;

    let (port, cert, key) = (gateway.port(), &certificates.client.cert, &certificates.server.key);
    let error = flota_broadcast::connect(&format!("kafkas://127.0.0.1:{port}?tls_cert={cert}&tls_key={key}")).await;
    assert_error(&error.unwrap_err(), ErrorKind::InvalidUrl, &["tls_key"]);
}

/// The gateway offers only PLAIN, so this covers the choice of the mechanism and not the SCRAM exchange.
#[tokio::test(flavor = "multi_thread")]
async fn the_sasl_mechanism_comes_from_the_url() {
    let ((_mock, bootstrap), certificates) = (cluster(), Certificates::new());
    let gateway = Gateway::start(&bootstrap, Some(&certificates)).await;
    let (ca, client) = (certificates.authority.ca(), &certificates.client);
    let files = format!("tls_ca={ca}&tls_cert={}&tls_key={}", client.cert, client.key);
    let handshakes = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&handshakes);
    gateway.intercept(move |trip| {
        if trip.key == SASL_HANDSHAKE {
            record.lock().unwrap().push(trip.request.to_vec());
        }
    });
    for mechanism in ["scram-sha-256", "scram-sha-512"] {
        let url = format!("kafkas://{LOGIN}@127.0.0.1:{}?sasl={mechanism}&{files}", gateway.port());
        assert_error(&flota_broadcast::connect(&url).await.unwrap_err(), ErrorKind::Refused, &[]);
        let name = mechanism.to_uppercase();
        assert!(handshakes.lock().unwrap().iter().any(|request| request.ends_with(name.as_bytes())), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_partition_and_codec_is_read_from_the_end() {
    let (rig, name) = (Kafka::start().await, unique_name());
    // The mock creates four partitions on first use.
    if rig.mock.is_none() {
        let admin: AdminClient<_> = rig.foreign_client().create().unwrap();
        let topic = NewTopic::new(&name, 4, TopicReplication::Fixed(-1));
        admin.create_topics([&topic], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
    }
    // Before version 4.0, Kafka refuses an older fetch from a topic with `compression.type=zstd`.
    let oldest_fetch = Arc::new(Mutex::new(u8::MAX));
    let record = Arc::clone(&oldest_fetch);
    rig.gateway.intercept(move |trip| {
        let mut oldest = record.lock().unwrap();
        if trip.key == FETCH {
            *oldest = trip.version.min(*oldest);
        }
    });
    // librdkafka compresses only what becomes smaller.
    let body = |age: &str, index: i32| format!("{age} {index} ").repeat(100);
    let produce = async |age: &str| {
        for (index, codec) in (0..).zip(["gzip", "lz4", "snappy", "zstd"]) {
            let producer: FutureProducer = rig.foreign_client().set("compression.type", codec).create().unwrap();
            let body = body(age, index);
            producer.send(FutureRecord::<(), _>::to(&name).partition(index).payload(&body), PATIENCE).await.unwrap();
        }
    };
    produce("old").await;
    let mut recorder = Recorder::subscribe(&open(&rig.url(), &name).await).await;
    produce("new").await;
    let seen = [recorder.next().await, recorder.next().await, recorder.next().await, recorder.next().await];
    assert!((0..4).all(|index| seen.contains(&Seen::Message(body("new", index).into()))), "{seen:?}");
    assert_eq!(rig.gateway.group_requests(), 0);
    assert!(*oldest_fetch.lock().unwrap() >= 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn null_headers_and_null_values_are_readable() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let mut recorder = Recorder::subscribe(&open(&rig.url(), &name).await).await;
    let producer: FutureProducer = rig.foreign_client().create().unwrap();
    let headers = OwnedHeaders::new().insert(Header::<&str> { key: "trace", value: None });
    let record = || FutureRecord::<(), str>::to(&name).partition(0);
    producer.send(record().payload("with a header").headers(headers), PATIENCE).await.unwrap();
    producer.send(record(), PATIENCE).await.unwrap();
    recorder.expect(["with a header", ""]).await;
}

/// Services of the release 2210e824 use rskafka, and share topics with this version during an upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn records_are_exchanged_with_the_released_client() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let client = ClientBuilder::new(vec![rig.bootstrap.clone()]).build().await.unwrap();
    let released = client.partition_client(&name, 0, UnknownTopicHandling::Retry).await.unwrap();

    for (offset, body) in (0..).zip(["new", ""]) {
        channel.publish(body).await.unwrap();
        let record = released.fetch_records(offset, 1..1 << 20, 500).await.unwrap().0.remove(0).record;
        assert_eq!((record.key, record.value, record.headers.len()), (None, Some(body.into()), 0));
    }
    let timestamp = rskafka::chrono::DateTime::from_timestamp(1_800_000_000, 0).unwrap();
    let record = Record { key: None, value: Some("old".into()), headers: [].into(), timestamp };
    released.produce(vec![record], Compression::NoCompression).await.unwrap();
    recorder.expect(["new", "", "old"]).await;
}

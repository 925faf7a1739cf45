//! librdkafka's mock cluster, or the real cluster that `FLOTA_TEST_KAFKA` names.

mod gateway;

use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, UnknownTopicHandling};
use rskafka::record::Record;

use self::gateway::Gateway;
use crate::proxy::Link;
use crate::recorder::{Recorder, Seen};
use crate::rig::{Rig, blocking, check_tls_and_login, open, unique_name};
use crate::servers::{self, Certificates, Server};

contract!(Kafka);

struct Kafka {
    bootstrap: String,
    mock: Option<Server>,
    gateway: Gateway,
}

fn cluster() -> (Option<Server>, String) {
    match std::env::var("FLOTA_TEST_KAFKA") {
        Ok(address) if !address.is_empty() => (None, address),
        _ => {
            let (mock, address) = blocking(servers::kafka_mock);
            (Some(mock), address)
        }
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
        self.gateway.redirect(&self.bootstrap).await;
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
}

#[tokio::test(flavor = "multi_thread")]
async fn every_partition_is_read_from_its_end() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let client = ClientBuilder::new(vec![rig.bootstrap.clone()]).build().await.unwrap();
    // The mock creates four partitions on first use.
    if rig.mock.is_none() {
        client.controller_client().unwrap().create_topic(&name, 4, -1, 5_000).await.unwrap();
    }
    let produce = async |body: &str| {
        for index in 0..4 {
            let (value, timestamp) = (Some(format!("{body} {index}").into()), std::time::SystemTime::now().into());
            let partition = client.partition_client(&name, index, UnknownTopicHandling::Retry).await.unwrap();
            let compression =
                [Compression::Gzip, Compression::Lz4, Compression::Snappy, Compression::Zstd][index as usize];
            partition
                .produce(vec![Record { key: None, value, headers: [].into(), timestamp }], compression)
                .await
                .unwrap();
        }
    };
    produce("old").await;
    let mut recorder = Recorder::subscribe(&open(&rig.url(), &name).await).await;
    produce("new").await;
    let seen = [recorder.next().await, recorder.next().await, recorder.next().await, recorder.next().await];
    assert!((0..4).all(|index| seen.contains(&Seen::Message(format!("new {index}").into()))), "{seen:?}");
    assert_eq!(rig.gateway.group_requests(), 0);
}

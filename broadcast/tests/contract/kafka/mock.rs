//! What one node of a current Kafka cannot show, on librdkafka's mock cluster: leader changes, and older versions.

use std::time::Duration;

use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Code};

use super::{keep_openssl_at_exit, open_patiently};
use crate::recorder::{Recorder, Seen};
use crate::rig::open;

const TOPIC: &str = "prices";

/// Starts the brokers 1 to 3, and returns the URL of the first, which leads the only partition of [`TOPIC`].
fn start() -> (MockCluster<'static, DefaultProducerContext>, String) {
    keep_openssl_at_exit();
    let mock = MockCluster::new(3).unwrap();
    mock.create_topic(TOPIC, 1, 3).unwrap();
    mock.partition_leader(TOPIC, 0, Some(1)).unwrap();
    let url = format!("kafka://{}", mock.bootstrap_servers().split(',').next().unwrap());
    (mock, url)
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_changes_lose_and_repeat_nothing() {
    let (mock, url) = start();
    let channel = open_patiently(&url, TOPIC).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let mut bodies = Vec::new();
    for leader in [2, 3, 1, 3, 2] {
        for _ in 0..20 {
            let body = bodies.len().to_string();
            channel.publish(body.clone()).await.unwrap();
            bodies.push(body);
        }
        mock.partition_leader(TOPIC, 0, Some(leader)).unwrap();
    }
    channel.publish("last").await.unwrap();
    recorder.expect(bodies.into_iter().chain(["last".into()])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_after_the_leader_crashes_is_no_gap() {
    let (mock, url) = start();
    // Broker 1 is also the only one in the URL.
    let channel = open_patiently(&url, TOPIC).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("before").await.unwrap();
    recorder.expect(["before"]).await;

    mock.broker_down(1).unwrap();
    let election = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        mock.partition_leader(TOPIC, 0, Some(2)).unwrap();
    };
    tokio::join!(channel.publish("during"), election).0.unwrap();
    channel.publish("after").await.unwrap();
    recorder.expect(["during", "after"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stays_down_is_an_outage() {
    let (mock, _) = start();
    let channel = open(&format!("kafka://{}", mock.bootstrap_servers()), TOPIC).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    // The mock crashes on a fetch from a partition with no leader at all.
    mock.broker_down(1).unwrap();
    recorder.until_connected(false).await;
    mock.partition_leader(TOPIC, 0, Some(2)).unwrap();
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;
}

/// Before version 2.8, idempotence needs a permission on the cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_not_write_idempotently_can_publish() {
    let (mock, url) = start();
    mock.request_errors(Api::InitProducerId, &[Code::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED; 1_000]);
    let channel = open_patiently(&url, TOPIC).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    for body in ["a", "b"] {
        channel.publish(body).await.unwrap();
    }
    recorder.expect(["a", "b"]).await;
}

/// Before version 4.0, Kafka refuses an older fetch from a topic with `compression.type=zstd`.
#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_fetches_with_version_10_or_later() {
    let (mock, url) = start();
    mock.apiversion(Api::Fetch, Some(10), Some(11)).unwrap();
    let channel = open_patiently(&url, TOPIC).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("a").await.unwrap();
    recorder.expect(["a"]).await;
}

//! Quotas, leader changes and error replies, on the mock cluster.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_broadcast::{Channel, ErrorKind, Options};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Code};

use super::gateway::{FETCH, FIND_COORDINATOR, PRODUCE};
use super::{Kafka, TOPIC};
use crate::recorder::{Recorder, Seen};
use crate::rig::{PATIENCE, Rig, assert_error, eventually, open_with};

/// Opens the topic with a timeout that a busy machine does not reach.
async fn open_patiently(url: &str) -> Channel {
    open_with(url, TOPIC, Options::new().timeout(PATIENCE)).await
}

/// Over its quota, Kafka stores the record, confirms it with a throttle time, and ignores the connection for that long.
#[tokio::test(flavor = "multi_thread")]
async fn throttled_messages_are_stored_and_delivered_once() {
    const THROTTLE_MS: u32 = 200;
    let rig = Kafka::with_topic().await;
    let produced = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&produced);
    rig.gateway.intercept(move |trip| {
        // From these versions on, a header and a response end with a byte for tagged fields.
        let at = match trip.key {
            PRODUCE if count.fetch_add(1, Ordering::Relaxed) < 5 => {
                trip.response.len() - 4 - usize::from(trip.version >= 9)
            }
            FETCH => 4 + usize::from(trip.version >= 12),
            _ => return,
        };
        assert_eq!(trip.response[at..at + 4], [0; 4]);
        trip.response[at..at + 4].copy_from_slice(&THROTTLE_MS.to_be_bytes());
        trip.mute = Duration::from_millis(THROTTLE_MS.into());
    });
    let channel = open_patiently(&rig.url()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let bodies = ["a", "b", "c", "d", "e", "f"];
    for body in bodies {
        channel.publish(body).await.unwrap();
    }
    assert_eq!(produced.load(Ordering::Relaxed), bodies.len());
    recorder.expect(bodies).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_changes_lose_and_repeat_nothing() {
    let rig = Kafka::with_topic().await;
    let channel = open_patiently(&rig.direct_url().unwrap()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let mut bodies = Vec::new();
    for leader in [2, 3, 1, 3, 2] {
        for _ in 0..20 {
            let body = bodies.len().to_string();
            channel.publish(body.clone()).await.unwrap();
            bodies.push(body);
        }
        rig.mock().partition_leader(TOPIC, 0, Some(leader)).unwrap();
    }
    channel.publish("last").await.unwrap();
    recorder.expect(bodies.into_iter().chain(["last".into()])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_after_the_leader_crashes_is_no_gap() {
    let rig = Kafka::with_topic().await;
    // Broker 1 is also the only one in the URL.
    let channel = open_patiently(&rig.direct_url().unwrap()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("before").await.unwrap();
    recorder.expect(["before"]).await;

    rig.mock().broker_down(1).unwrap();
    let election = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        rig.mock().partition_leader(TOPIC, 0, Some(2)).unwrap();
    };
    tokio::join!(channel.publish("during"), election).0.unwrap();
    channel.publish("after").await.unwrap();
    recorder.expect(["during", "after"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stays_down_is_an_outage() {
    let rig = Kafka::with_topic().await;
    let channel = open_with(&format!("kafka://{}", rig.mock().bootstrap_servers()), TOPIC, Options::new()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    // The mock crashes on a fetch from a partition with no leader at all.
    rig.mock().broker_down(1).unwrap();
    recorder.until_connected(false).await;
    rig.mock().partition_leader(TOPIC, 0, Some(2)).unwrap();
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;
}

/// Kafka discards a repeated batch by its producer id and sequence number. The mock does not, so this compares the batches.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_confirmation_is_lost_keeps_its_sequence_number() {
    const BODY: &[u8] = b"only once";
    let rig = Kafka::with_topic().await;
    let identities = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&identities);
    rig.gateway.intercept(move |trip| {
        let Some(body) = trip.request.windows(BODY.len()).position(|bytes| bytes == BODY) else { return };
        // The producer id, epoch and sequence number precede the record count and the record's 6 bytes of framing.
        let mut identities = record.lock().unwrap();
        identities.push(trip.request[body - 24..body - 10].to_vec());
        if identities.len() == 1 {
            trip.response.clear();
        }
    });
    open_patiently(&rig.url()).await.publish(BODY).await.unwrap();
    let identities = identities.lock().unwrap();
    assert_eq!(identities[1..], identities[..1]);
    assert_ne!(identities[0][..8], [0xff; 8], "the batch has no producer id");
}

/// Before version 2.8, idempotence needs a permission on the cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_not_write_idempotently_can_publish() {
    let rig = Kafka::with_topic().await;
    rig.mock().request_errors(Api::InitProducerId, &[Code::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED; 1_000]);
    let channel = open_patiently(&rig.url()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    for body in ["a", "b"] {
        channel.publish(body).await.unwrap();
    }
    recorder.expect(["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_needs_no_permission_on_a_group() {
    let rig = Kafka::with_topic().await;
    rig.mock().request_errors(Api::FindCoordinator, &[Code::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 1_000]);
    let refusals = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&refusals);
    rig.gateway
        .intercept(move |trip| _ = count.fetch_add(usize::from(trip.key == FIND_COORDINATOR), Ordering::Relaxed));
    let channel = open_patiently(&rig.url()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    eventually("the lookup of the group is refused", async || refusals.load(Ordering::Relaxed) >= 2).await;
    channel.publish("a").await.unwrap();
    recorder.expect(["a"]).await;
    recorder.subscription.stop().await;
    eventually("the subscription is gone", async || rig.subscriber_state(TOPIC).await == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_message_is_a_clear_error_and_is_not_repeated() {
    let rig = Kafka::with_topic().await;
    let channel = open_patiently(&rig.url()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    for (code, kind, remedy) in [
        (Code::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE, ErrorKind::TooLarge, "max.message.bytes"),
        (Code::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED, ErrorKind::Refused, "ACLs"),
    ] {
        rig.mock().request_errors(Api::Produce, &[code]);
        assert_error(&channel.publish("rejected").await.unwrap_err(), kind, &[remedy]);
        channel.publish("accepted").await.unwrap();
        recorder.expect(["accepted"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_is_a_gap() {
    let rig = Kafka::with_topic().await;
    let channel = open_with(&rig.url(), TOPIC, Options::new()).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    rig.mock().topic_error(TOPIC, Code::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART).unwrap();
    recorder.until_connected(false).await;
    rig.mock().topic_error(TOPIC, Code::RD_KAFKA_RESP_ERR_NO_ERROR).unwrap();
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("after").await.unwrap();
    recorder.expect_after_gaps("after").await;
}

//! Creating topics, and an operator's changes to them.

use flota_broadcast::{ErrorKind, Options};
use rdkafka::admin::AdminOptions;
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{Offset, TopicPartitionList};

use super::{Kafka, open_patiently};
use crate::recorder::{Recorder, Seen};
use crate::rig::{PATIENCE, Rig, assert_error, open, open_with, try_open, unique_name};

#[tokio::test(flavor = "multi_thread")]
async fn services_that_start_together_create_one_partition() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let start = async |_| open_patiently(&rig.url(), &name).await.publish("a").await.unwrap();
    futures_util::future::join_all((0..4).map(start)).await;
    assert_eq!(rig.tool("GetOffsetShell", &format!("--topic {name}")), format!("{name}:0:4\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_colliding_name_is_a_clear_error() {
    let (rig, name) = (Kafka::start().await, unique_name());
    rig.create_topic(&name.replace('.', "_"), 1, &[]).await;
    assert_error(&try_open(&rig.url(), &name, Options::new()).await.unwrap_err(), ErrorKind::Refused, &["'.' and '_'"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_is_a_clear_error() {
    let (rig, name) = (Kafka::start().await, unique_name());
    rig.create_topic(&name, 1, &[("cleanup.policy", "compact")]).await;
    let error = open_patiently(&rig.url(), &name).await.publish("a").await.unwrap_err();
    assert_error(&error, ErrorKind::Refused, &["cleanup.policy"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_over_the_topics_limit_fails_alone() {
    let (rig, name) = (Kafka::start().await, unique_name());
    rig.create_topic(&name, 1, &[("max.message.bytes", "20000")]).await;
    let channel = open_patiently(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let (before, large, after) =
        tokio::join!(channel.publish("small"), channel.publish(vec![0; 30_000]), channel.publish("small"));
    assert_error(&large.unwrap_err(), ErrorKind::TooLarge, &["max.message.bytes"]);
    before.and(after).unwrap();
    channel.publish("last").await.unwrap();
    recorder.expect(["small", "small", "last"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_are_a_gap_and_are_read() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open_patiently(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    rig.tool("TopicCommand", &format!("--alter --topic {name} --partitions 3"));
    assert_eq!(recorder.next().await, Seen::Gap);

    let producer: FutureProducer = rig.foreign_client().create().unwrap();
    producer.send(FutureRecord::<(), _>::to(&name).partition(2).payload("added"), PATIENCE).await.unwrap();
    recorder.expect(["added"]).await;
    channel.publish("first").await.unwrap();
    recorder.expect(["first"]).await;
}

/// Deleting records moves the start of the log, as retention does.
#[tokio::test(flavor = "multi_thread")]
async fn deleted_unread_records_are_a_gap() {
    const COUNT: u8 = 100;
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open_with(&rig.url(), &name, Options::new().timeout(PATIENCE).handler_timeout(PATIENCE)).await;
    let mut recorder = Recorder::stalled(&channel).await;
    for number in 0..COUNT {
        channel.publish(vec![number; 100_000]).await.unwrap();
    }
    let mut all = TopicPartitionList::new();
    all.add_partition_offset(&name, 0, Offset::End).unwrap();
    rig.admin().delete_records(&all, &AdminOptions::new()).await.unwrap();

    let mut received = 0;
    while let Seen::Message(body) = recorder.next().await {
        assert_eq!(body[0], received);
        received += 1;
    }
    assert!(received < COUNT);
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_is_a_gap() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("before").await.unwrap();
    recorder.expect(["before"]).await;
    delete_topic(&rig, &name).await;
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publisher_creates_a_deleted_topic_again() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open(&rig.url(), &name).await;
    channel.publish("before").await.unwrap();
    rig.tool("TopicCommand", &format!("--delete --topic {name}"));
    channel.publish("after").await.unwrap();
    assert_eq!(rig.tool("GetOffsetShell", &format!("--topic {name}")), format!("{name}:0:1\n"));
}

/// The subscriber does not fetch while its buffer is full, and its position exists in the new topic too.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_replaced_during_a_stall_is_a_gap() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open_with(&rig.url(), &name, Options::new().handler_timeout(PATIENCE)).await;
    let mut recorder = Recorder::stalled(&channel).await;
    for _ in 0..50 {
        channel.publish(vec![0; 100_000]).await.unwrap();
    }
    delete_topic(&rig, &name).await;
    rig.create_topic(&name, 1, &[]).await;
    for _ in 0..50 {
        channel.publish("new").await.unwrap();
    }
    while recorder.next().await != Seen::Gap {}
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;
}

async fn delete_topic(rig: &Kafka, name: &str) {
    rig.admin().delete_topics(&[name], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
}

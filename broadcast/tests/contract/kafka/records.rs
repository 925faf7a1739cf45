//! Records that other clients write and read.

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, UnknownTopicHandling};
use rskafka::record::Record;

use super::Kafka;
use crate::recorder::{Recorder, Seen};
use crate::rig::{PATIENCE, Rig, open, unique_name};

#[tokio::test(flavor = "multi_thread")]
async fn every_partition_and_codec_is_read_from_the_end() {
    let (rig, name) = (Kafka::start().await, unique_name());
    rig.create_topic(&name, 4, &[]).await;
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
    let client = ClientBuilder::new(vec![rig.node.address()]).build().await.unwrap();
    let released = client.partition_client(&name, 0, UnknownTopicHandling::Retry).await.unwrap();

    for (offset, body) in (0..).zip(["new", ""]) {
        channel.publish(body).await.unwrap();
        let record = released.fetch_records(offset, 1..1 << 20, 500).await.unwrap().0.remove(0).record;
        assert_eq!((record.key, record.value, record.headers.len()), (None, Some(body.into()), 0));
    }
    let timestamp =
        rskafka::chrono::DateTime::from_timestamp(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed(), 0)
            .unwrap();
    let record = Record { key: None, value: Some("old".into()), headers: [].into(), timestamp };
    released.produce(vec![record], Compression::NoCompression).await.unwrap();
    recorder.expect(["new", "", "old"]).await;
}

//! Transactions of another application's producer.

use rdkafka::producer::{FutureProducer, FutureRecord, Producer};

use super::{Kafka, open_patiently};
use crate::recorder::Recorder;
use crate::rig::{PATIENCE, Rig, blocking, unique_name};

#[tokio::test(flavor = "multi_thread")]
async fn aborted_records_are_skipped() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let producer = transactional_producer(&rig);
    let channel = open_patiently(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    begin(&producer, &name, &["aborted", "aborted too"]).await;
    blocking(|| producer.abort_transaction(PATIENCE)).unwrap();
    begin(&producer, &name, &["committed"]).await;
    blocking(|| producer.commit_transaction(PATIENCE)).unwrap();
    channel.publish("plain").await.unwrap();
    recorder.expect(["committed", "plain"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_is_reported_and_replays_nothing_older() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let producer = transactional_producer(&rig);
    let channel = open_patiently(&rig.url(), &name).await;
    begin(&producer, &name, &["in the transaction"]).await;
    channel.publish("older").await.unwrap();
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("held").await.unwrap();
    recorder.until_connected(false).await;
    assert_eq!(recorder.subscription.stats().handled, 0);

    blocking(|| producer.commit_transaction(PATIENCE)).unwrap();
    recorder.until_connected(true).await;
    recorder.expect(["held"]).await;
}

fn transactional_producer(rig: &Kafka) -> FutureProducer {
    let producer: FutureProducer = rig.foreign_client().set("transactional.id", unique_name()).create().unwrap();
    blocking(|| producer.init_transactions(PATIENCE)).unwrap();
    producer
}

async fn begin(producer: &FutureProducer, topic: &str, bodies: &[&str]) {
    producer.begin_transaction().unwrap();
    for body in bodies {
        producer.send(FutureRecord::<(), _>::to(topic).partition(0).payload(*body), PATIENCE).await.unwrap();
    }
}

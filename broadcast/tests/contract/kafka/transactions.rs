//! Transactions of another application's producer.
//!
//! The mock cluster stores transactional records and their markers. Its replies have no last stable offset and no list of
//! aborted transactions, and its markers have no checksum, so the gateway adds those.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use rdkafka::types::RDKafkaApiKey as Api;

use super::gateway::{FETCH, LIST_OFFSETS, RoundTrip};
use super::{Kafka, TOPIC};
use crate::recorder::Recorder;
use crate::rig::{PATIENCE, Rig, blocking, open};

#[tokio::test(flavor = "multi_thread")]
async fn aborted_records_are_skipped() {
    // Two records and the marker.
    let (rig, _, producer) = start(Transactions { open_at: None, aborted: 0..3 }).await;
    let channel = open(&rig.url(), TOPIC).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    begin(&producer, &["aborted", "aborted too"]).await;
    blocking(|| producer.abort_transaction(PATIENCE)).unwrap();
    begin(&producer, &["committed"]).await;
    blocking(|| producer.commit_transaction(PATIENCE)).unwrap();
    channel.publish("plain").await.unwrap();
    recorder.expect(["committed", "plain"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_is_reported_and_replays_nothing_older() {
    let (rig, transactions, producer) = start(Transactions { open_at: Some(0), aborted: 0..0 }).await;
    let channel = open(&rig.url(), TOPIC).await;
    begin(&producer, &["in the transaction"]).await;
    channel.publish("older").await.unwrap();
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("held").await.unwrap();
    recorder.until_connected(false).await;
    assert_eq!(recorder.subscription.stats().handled, 0);

    blocking(|| producer.commit_transaction(PATIENCE)).unwrap();
    transactions.lock().unwrap().open_at = None;
    recorder.until_connected(true).await;
    recorder.expect(["held"]).await;
}

async fn start(transactions: Transactions) -> (Kafka, Arc<Mutex<Transactions>>, FutureProducer) {
    let rig = Kafka::with_topic().await;
    // The versions whose layout `Transactions` knows.
    rig.mock().apiversion(Api::Fetch, Some(0), Some(4)).unwrap();
    rig.mock().apiversion(Api::ListOffsets, Some(0), Some(3)).unwrap();
    let transactions = Arc::new(Mutex::new(transactions));
    let shared = Arc::clone(&transactions);
    rig.gateway.intercept(move |trip| shared.lock().unwrap().apply(trip));
    let producer: FutureProducer = rig.foreign_client().set("transactional.id", "billing").create().unwrap();
    blocking(|| producer.init_transactions(PATIENCE)).unwrap();
    (rig, transactions, producer)
}

async fn begin(producer: &FutureProducer, bodies: &[&str]) {
    producer.begin_transaction().unwrap();
    for body in bodies {
        producer.send(FutureRecord::<(), _>::to(TOPIC).partition(0).payload(*body), PATIENCE).await.unwrap();
    }
}

/// The state that Kafka shows to a client with the isolation level `read_committed`.
struct Transactions {
    /// The first offset of an open transaction.
    open_at: Option<i64>,
    /// The offsets of an aborted transaction.
    aborted: Range<i64>,
}

impl Transactions {
    fn apply(&self, trip: &mut RoundTrip) {
        // The header ends with the client id.
        let request = &trip.request[10 + usize::from(trip.request[9])..];
        match (trip.key, self.open_at) {
            (LIST_OFFSETS, Some(offset)) if request[4] == 1 => {
                let at = trip.response.len() - 8;
                trip.response[at..].copy_from_slice(&offset.to_be_bytes());
            }
            (FETCH, _) if request[16] == 1 => self.apply_to_fetch(trip),
            _ => {}
        }
    }

    /// The response has one partition, with at most one batch.
    fn apply_to_fetch(&self, trip: &mut RoundTrip) {
        const STABLE_OFFSET: usize = 32 + TOPIC.len();
        const ABORTED: usize = STABLE_OFFSET + 8;
        const BATCH: usize = ABORTED + 8;
        const CHECKSUM: usize = BATCH + 17;
        const PRODUCER_ID: usize = BATCH + 43;
        let response = &mut trip.response;
        let Some(first) = response.get(BATCH..BATCH + 8) else { return };
        let first = i64::from_be_bytes(first.try_into().unwrap());
        let checksum = crc32c(&response[CHECKSUM + 4..]);
        response[CHECKSUM..CHECKSUM + 4].copy_from_slice(&checksum.to_be_bytes());
        if let Some(stable) = self.open_at.filter(|stable| first >= *stable) {
            response.splice(STABLE_OFFSET.., [stable.to_be_bytes(), [0; 8]].concat());
            trip.mute = Duration::from_millis(100);
        } else if self.aborted.contains(&first) {
            let producer = &response[PRODUCER_ID..PRODUCER_ID + 8];
            let list = [&1_i32.to_be_bytes()[..], producer, &self.aborted.start.to_be_bytes()].concat();
            response.splice(ABORTED..ABORTED + 4, list);
        }
    }
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

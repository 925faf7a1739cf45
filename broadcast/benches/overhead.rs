//! Compares the throughput of this crate with the bare clients, on NATS, RabbitMQ and Kafka servers that it starts.
//!
//! `.ci/broadcast --bench [ROUNDS [TEXT]]`, where TEXT selects rows. Each round runs both sides back to
//! back, in alternating order. The result is the median of the rounds' ratios.
//!
//! The bare clients are `async-nats` with file storage, `lapin` and `rdkafka`. Both sides confirm every publish and have
//! one subscriber with the same prefetch and acknowledgements, but the bare loop has no retries, timeouts or gap
//! detection.

#![allow(clippy::unwrap_used, reason = "a benchmark")]

#[path = "../tests/servers/mod.rs"]
mod servers;

use std::hint::black_box;
use std::time::{Duration, Instant};

use async_nats::jetstream::{self, consumer, stream};
use flota_broadcast::{Bytes, Message, Outcome};
use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, ExchangeDeclareOptions, ExchangeDeleteOptions, QueueDeclareOptions,
};
use lapin::types::AMQPValue;
use lapin::{Connection, ConnectionProperties, ExchangeKind};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use tokio::sync::oneshot;

const BODY: Bytes = Bytes::from_static(&[b'x'; 64]);

#[derive(Clone, Copy)]
struct Workload {
    name: &'static str,
    messages: u64,
    /// Publishes in flight.
    concurrency: usize,
    /// Whether the subscriber waits until everything is published. Only its work is then timed.
    backlog: bool,
}

const WORKLOADS: [Workload; 3] = [
    Workload { name: "publish and receive, 1 in flight", messages: 3_000, concurrency: 1, backlog: false },
    Workload { name: "publish and receive, 64 in flight", messages: 30_000, concurrency: 64, backlog: false },
    Workload { name: "receive a backlog", messages: 50_000, concurrency: 64, backlog: true },
];

fn main() {
    let rounds = argument(0).map_or(21, |rounds| rounds.parse::<usize>().expect("a number of rounds")).max(1);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    println!("| Broker | Workload | This crate | Bare client | Ratio | Range |\n| --- | --- | --: | --: | --: | --: |");

    let port = flota_test_support::free_tcp_port();
    let server = servers::nats(port, servers::JETSTREAM);
    runtime.block_on(compare("NATS", format!("nats://127.0.0.1:{port}"), rounds, bare_nats));
    drop(server);

    let port = flota_test_support::free_tcp_port();
    let node = servers::RabbitMq::start(port, None);
    runtime.block_on(compare("RabbitMQ", format!("amqp://{}@127.0.0.1:{port}", servers::LOGIN), rounds, bare_rabbitmq));
    drop(node);

    let node = servers::KafkaNode::for_benchmark();
    runtime.block_on(compare("Kafka", format!("kafka://{}", node.address()), rounds, bare_kafka));
}

/// Skips the flags that cargo adds.
fn argument(index: usize) -> Option<String> {
    std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).nth(index)
}

async fn compare(broker: &str, url: String, rounds: usize, bare: impl AsyncFn(&str, &str, Workload) -> f64) {
    let selected = argument(1).unwrap_or_default();
    for workload in WORKLOADS.into_iter().filter(|workload| format!("{broker} {}", workload.name).contains(&selected)) {
        let (mut ours, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
        // Round 0 warms up.
        for round in 0..=rounds {
            let name = || format!("bench-{:x}", fastrand::u64(..));
            let (our_rate, bare_rate) = if round % 2 == 0 {
                (wrapped(&url, &name(), workload).await, bare(&url, &name(), workload).await)
            } else {
                let bare_rate = bare(&url, &name(), workload).await;
                (wrapped(&url, &name(), workload).await, bare_rate)
            };
            if round > 0 {
                ours.push(our_rate);
                theirs.push(bare_rate);
                ratios.push(our_rate / bare_rate);
            }
        }
        let [ours, theirs, ratio] = [&mut ours, &mut theirs, &mut ratios].map(|values| median(values));
        let (name, low, high) = (workload.name, ratios[0], ratios[rounds - 1]);
        println!("| {broker} | {name} | {ours:.0}/s | {theirs:.0}/s | {ratio:.2} | {low:.2}–{high:.2} |");
    }
}

/// Sorts `values`.
fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Returns messages per second. `start` releases the subscriber, and `received` ends with its last message.
async fn measure(
    workload: Workload,
    publish: impl AsyncFn(),
    start: oneshot::Sender<()>,
    received: impl Future,
) -> f64 {
    let publishes =
        futures_util::stream::iter(0..workload.messages).for_each_concurrent(workload.concurrency, |_| publish());
    let began;
    if workload.backlog {
        publishes.await;
        began = Instant::now();
        start.send(()).unwrap();
    } else {
        began = Instant::now();
        start.send(()).unwrap();
        publishes.await;
    }
    received.await;
    workload.messages as f64 / began.elapsed().as_secs_f64()
}

async fn wrapped(url: &str, name: &str, workload: Workload) -> f64 {
    let channel = flota_broadcast::connect(url).await.unwrap().channel(name).await.unwrap();
    let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
    let (mut started, mut finish, mut count) = (Some(started), Some(finish), 0);
    let handler = move |message: Message| {
        black_box(message.body());
        count += 1;
        if count == workload.messages + 1 {
            finish.take().unwrap().send(()).unwrap();
        }
        let started = started.take_if(|_| count > 1);
        async move {
            if let Some(started) = started {
                started.await?;
            }
            Ok(Outcome::Done)
        }
    };
    let subscription = channel.subscribe(handler).await.unwrap();
    // librdkafka connects on first use, so the first message is not timed.
    channel.publish(BODY).await.unwrap();
    subscription.until(|stats| stats.handled == 1).await;
    let rate = measure(workload, async || channel.publish(BODY).await.unwrap(), start, finished).await;
    let stats = subscription.stop().await;
    assert_eq!((stats.handled, stats.gaps), (workload.messages + 1, 0));
    rate
}

/// Confirmed publishes, and a pull consumer with the same stream and pull size as the backend's.
async fn bare_nats(url: &str, name: &str, workload: Workload) -> f64 {
    let jetstream = jetstream::new(async_nats::connect(url).await.unwrap());
    let retention = stream::RetentionPolicy::Interest;
    let config = stream::Config { name: name.into(), retention, max_messages: 100_000, ..Default::default() };
    let stream = jetstream.create_stream(config).await.unwrap();
    let config = consumer::pull::Config {
        deliver_policy: consumer::DeliverPolicy::New,
        ack_policy: consumer::AckPolicy::None,
        inactive_threshold: Duration::from_secs(30),
        memory_storage: true,
        ..Default::default()
    };
    let consumer = stream.create_consumer(config).await.unwrap();
    let mut messages = consumer.stream().max_messages_per_batch(1_024).messages().await.unwrap();
    let (start, started) = oneshot::channel();
    let subscriber = tokio::spawn(async move {
        // Like the handler, this waits on its first message.
        let mut started = Some(started);
        for _ in 0..workload.messages {
            black_box(&messages.next().await.unwrap().unwrap().payload);
            if let Some(started) = started.take() {
                started.await.unwrap();
            }
        }
    });
    let subject = async_nats::Subject::from(name);
    let publish = async || drop(jetstream.publish(subject.clone(), BODY).await.unwrap().await.unwrap());
    let rate = measure(workload, publish, start, async { subscriber.await.unwrap() }).await;
    stream.delete_consumer(&consumer.cached_info().name).await.unwrap();
    rate
}

/// Confirmed publishes, and a consumer with the same queue, prefetch and batched acknowledgements as the backend's.
async fn bare_rabbitmq(url: &str, name: &str, workload: Workload) -> f64 {
    let open = async || {
        Connection::connect(url, ConnectionProperties::default()).await.unwrap().create_channel().await.unwrap()
    };
    let (publisher, channel) = (open().await, open().await);
    let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
    publisher.exchange_declare(name.into(), ExchangeKind::Fanout, durable, Default::default()).await.unwrap();
    publisher.confirm_select(Default::default()).await.unwrap();
    let options = QueueDeclareOptions { exclusive: true, auto_delete: true, ..Default::default() };
    let mut arguments = lapin::types::FieldTable::default();
    arguments.insert("x-max-length".into(), AMQPValue::LongLongInt(110_000));
    let queue = channel.queue_declare("".into(), options, arguments).await.unwrap().name().clone();
    channel.queue_bind(queue.clone(), name.into(), "".into(), Default::default(), Default::default()).await.unwrap();
    channel.basic_qos(512, Default::default()).await.unwrap();
    let mut consumer =
        channel.basic_consume(queue, "".into(), BasicConsumeOptions::default(), Default::default()).await.unwrap();
    let (start, started) = oneshot::channel();
    let subscriber = tokio::spawn(async move {
        started.await.unwrap();
        for count in 1..=workload.messages {
            let delivery = consumer.next().await.unwrap().unwrap();
            black_box(&delivery.data);
            if count % 128 == 0 {
                delivery.ack(BasicAckOptions { multiple: true }).await.unwrap();
            }
        }
    });
    let publish = async || {
        let sent = publisher.basic_publish(name.into(), "".into(), Default::default(), &[b'x'; 64], Default::default());
        assert!(sent.await.unwrap().await.unwrap().is_ack());
    };
    let rate = measure(workload, publish, start, async { subscriber.await.unwrap() }).await;
    publisher.exchange_delete(name.into(), ExchangeDeleteOptions::default()).await.unwrap();
    rate
}

/// Idempotent publishes, and a consumer of an assigned partition with the same batches and buffer as the backend's.
async fn bare_kafka(url: &str, name: &str, workload: Workload) -> f64 {
    let config = |settings: &[(&str, &str)]| -> ClientConfig {
        let servers = [("bootstrap.servers", url.trim_start_matches("kafka://"))];
        servers.iter().chain(settings).map(|(key, value)| (key.to_string(), value.to_string())).collect()
    };
    let admin: AdminClient<_> = config(&[]).create().unwrap();
    let topic = NewTopic::new(name, 1, TopicReplication::Fixed(1));
    admin.create_topics([&topic], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
    let producer = config(&[("enable.idempotence", "true"), ("linger.ms", "0"), ("batch.size", "16384")]);
    let producer: FutureProducer = producer.create().unwrap();
    let publish = async || {
        let record = FutureRecord::<(), _>::to(name).partition(0).payload(&[b'x'; 64]);
        producer.send(record, Duration::ZERO).await.unwrap();
    };
    let consumer = config(&[
        ("group.id", "bench"),
        ("enable.auto.commit", "false"),
        ("enable.auto.offset.store", "false"),
        ("check.crcs", "true"),
        ("queued.max.messages.kbytes", "1024"),
        ("queued.min.messages", "10000"),
        ("fetch.queue.backoff.ms", "10"),
    ]);
    let consumer: StreamConsumer = consumer.create().unwrap();
    // librdkafka connects on first use, which must not be timed.
    publish().await;
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(name, 0, Offset::Offset(0)).unwrap();
    consumer.assign(&assignment).unwrap();
    consumer.recv().await.unwrap();
    let (start, started) = oneshot::channel();
    let subscriber = tokio::spawn(async move {
        started.await.unwrap();
        let mut messages = consumer.stream();
        for _ in 0..workload.messages {
            black_box(messages.next().await.unwrap().unwrap().payload());
        }
        drop(messages);
        consumer
    });
    // Closing the consumer must not be timed either.
    let mut finished = None;
    measure(workload, publish, start, async { finished = Some(subscriber.await.unwrap()) }).await
}

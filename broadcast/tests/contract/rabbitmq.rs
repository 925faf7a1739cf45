//! A RabbitMQ node. It is slow to start, so most tests share one.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use flota_broadcast::{ErrorKind, Options};
use flota_test_support::free_tcp_port;
use lapin::options::{BasicPublishOptions, ExchangeDeclareOptions, ExchangeDeleteOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Connection, ConnectionProperties, ExchangeKind};
use tokio::sync::Mutex;
use tracing::instrument::WithSubscriber;

use crate::proxy::{Link, Proxy};
use crate::recorder::{Recorder, Seen};
use crate::rig::{
    Rig, assert_error, blocking, check_tls_and_login, eventually, open, open_with, try_open, unique_name,
};
use crate::servers::{Certificates, LOGIN, RabbitMq};

contract!(Rabbit);

struct Rabbit {
    port: u16,
    node: Option<Arc<RabbitMq>>,
    proxy: Proxy,
    /// The queues that were ever bound to the test's exchanges.
    queues: Mutex<BTreeSet<String>>,
}

impl Rabbit {
    async fn on(port: u16, node: Arc<RabbitMq>) -> Self {
        Self { port, node: Some(node), proxy: Proxy::to(port).await, queues: Mutex::default() }
    }

    fn control(&self, arguments: &[&str]) -> String {
        blocking(|| self.node.as_ref().unwrap().control(arguments))
    }

    /// Creates a virtual host that no other test uses, and returns its name and its direct URL.
    fn add_vhost(&self, permitted: &str) -> (String, String) {
        let vhost = unique_name();
        self.control(&["add_vhost", &vhost]);
        self.control(&["set_permissions", "-p", &vhost, "app", permitted, permitted, permitted]);
        let url = format!("amqp://{LOGIN}@127.0.0.1:{}/{vhost}", self.port);
        (vhost, url)
    }

    async fn amqp(&self) -> lapin::Channel {
        let connection =
            Connection::connect(&self.direct_url().unwrap(), ConnectionProperties::default()).await.unwrap();
        connection.create_channel().await.unwrap()
    }
}

fn start_node() -> (u16, Arc<RabbitMq>) {
    let port = free_tcp_port();
    (port, Arc::new(RabbitMq::start(port, None)))
}

impl Rig for Rabbit {
    async fn start() -> Self {
        static SHARED: LazyLock<(u16, Arc<RabbitMq>)> = LazyLock::new(start_node);
        let (port, node) = blocking(|| SHARED.clone());
        Self::on(port, node).await
    }

    async fn start_unshared() -> Self {
        let (port, node) = blocking(start_node);
        Self::on(port, node).await
    }

    fn url(&self) -> String {
        format!("amqp://{LOGIN}@127.0.0.1:{}", self.proxy.port)
    }

    fn direct_url(&self) -> Option<String> {
        Some(format!("amqp://{LOGIN}@127.0.0.1:{}/%2f", self.port))
    }

    fn set_link(&self, link: Link) {
        self.proxy.set(link);
    }

    fn received_bytes(&self) -> usize {
        self.proxy.received_bytes()
    }

    async fn restart(&mut self) {
        blocking(|| {
            drop(self.node.take());
            self.node = Some(Arc::new(RabbitMq::start(self.port, None)));
        });
    }

    /// Queues that are or were bound to the channel's exchanges.
    async fn subscriber_state(&self, channel: &str) -> usize {
        let mut queues = self.queues.lock().await;
        let bindings = self.control(&["list_bindings", "source_name", "destination_name"]);
        let bindings = bindings.lines().filter_map(|line| line.split_once('\t'));
        let exchanges = [format!("{channel}-fanout"), format!("{channel}-fanout-dropped")];
        queues.extend(
            bindings.filter(|(source, _)| exchanges.iter().any(|name| name == source)).map(|(_, queue)| queue.into()),
        );
        let mut existing = 0;
        for queue in queues.iter() {
            let passive = QueueDeclareOptions { passive: true, ..Default::default() };
            let declared = self.amqp().await.queue_declare(queue.as_str().into(), passive, FieldTable::default()).await;
            // A queue that exists must be locked, because it is exclusive.
            let error = declared.unwrap_err().to_string();
            assert!(error.contains("RESOURCE_LOCKED") || error.contains("NOT_FOUND"), "{error}");
            existing += usize::from(error.contains("RESOURCE_LOCKED"));
        }
        existing
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_login_come_from_the_url() {
    let (port, certificates) = (free_tcp_port(), Certificates::new());
    let _node = blocking(|| RabbitMq::start(port, Some(&certificates)));
    check_tls_and_login("amqps", port, &certificates).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_nodes_and_a_virtual_host_come_from_the_url() {
    let rig = Rabbit::start().await;
    let url = format!("amqp://{LOGIN}@127.0.0.1:{},127.0.0.1:{}", free_tcp_port(), rig.port);
    // The first node to try is chosen at random.
    for _ in 0..8 {
        flota_broadcast::connect(&url).await.unwrap();
        let error = flota_broadcast::connect(&format!("{url}/shop")).await.unwrap_err();
        assert_error(&error, ErrorKind::Refused, &["vhost shop not found", "Connection refused"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exchange_of_another_type_is_refused_at_declaration() {
    let (rig, name) = (Rabbit::start().await, unique_name());
    let (exchange, options) =
        (format!("{name}-fanout"), ExchangeDeclareOptions { durable: true, ..Default::default() });
    rig.amqp()
        .await
        .exchange_declare(exchange.as_str().into(), ExchangeKind::Topic, options, FieldTable::default())
        .await
        .unwrap();
    let error = try_open(&rig.url(), &name, Options::new()).await.unwrap_err();
    assert_error(&error, ErrorKind::Conflict, &[&exchange, "not a durable fanout", "topic"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_exchange_is_declared_again_by_either_side() {
    let (rig, name) = (Rabbit::start().await, unique_name());
    let delete = async || {
        rig.amqp()
            .await
            .exchange_delete(format!("{name}-fanout").into(), ExchangeDeleteOptions::default())
            .await
            .unwrap();
    };
    let channel = open(&rig.url(), &name).await;
    delete().await;
    channel.publish("by the publisher").await.unwrap();

    let mut recorder = Recorder::subscribe(&channel).await;
    delete().await;
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("by the subscriber").await.unwrap();
    recorder.expect(["by the subscriber"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exchange_that_another_client_replaces_is_a_gap_for_every_subscriber() {
    let (rig, name) = (Rabbit::start().await, unique_name());
    let channel = open(&rig.url(), &name).await;
    let first = Recorder::subscribe(&channel).await;
    // The subscribers check at different times, so the second one finds the exchanges repaired.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut recorders = [first, Recorder::subscribe(&channel).await];

    let (amqp, exchange) = (rig.amqp().await, format!("{name}-fanout"));
    amqp.exchange_delete(exchange.as_str().into(), ExchangeDeleteOptions::default()).await.unwrap();
    let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
    amqp.exchange_declare(exchange.into(), ExchangeKind::Fanout, durable, FieldTable::default()).await.unwrap();
    for recorder in &mut recorders {
        assert_eq!(recorder.next().await, Seen::Gap);
    }
    // A subscriber that is reconnecting once more misses a message, and reports another gap.
    for recorder in &mut recorders {
        channel.publish("after").await.unwrap();
        while recorder.next().await == Seen::Gap {
            channel.publish("after").await.unwrap();
        }
    }
}

/// Since RabbitMQ 4.2, every bind is a write to the cluster's Raft log, even if the binding exists.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_subscriber_does_not_bind_at_every_check() {
    // The class and method ids of AMQP 0-9-1, and the reserved field that follows them.
    const QUEUE_DECLARE: &[u8] = &[0, 50, 0, 10, 0, 0];
    const QUEUE_BIND: &[u8] = &[0, 50, 0, 20, 0, 0];
    let rig = Rabbit::start().await;
    let (proxy, sent) = Proxy::recording(rig.port).await;
    let channel = open(&format!("amqp://{LOGIN}@127.0.0.1:{}", proxy.port), &unique_name()).await;
    let _recorder = Recorder::subscribe(&channel).await;
    let count = |method: &[u8]| sent.lock().unwrap().windows(method.len()).filter(|bytes| *bytes == method).count();
    let (declares, binds) = (count(QUEUE_DECLARE), count(QUEUE_BIND));
    assert!(binds > 0);
    eventually("the queue is checked twice", async || count(QUEUE_DECLARE) >= declares + 2).await;
    assert_eq!(count(QUEUE_BIND), binds);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_a_policy_drops_are_a_gap() {
    const COUNT: usize = 1_000;
    let rig = Rabbit::start().await;
    let (vhost, url) = rig.add_vhost("^(prices-fanout.*|amq\\.gen-.*)$");
    let channel = open_with(&url, "prices", Options::new().handler_timeout(Duration::MAX)).await;
    // Another application's publisher, which numbers nothing.
    let connection = Connection::connect(&url, ConnectionProperties::default()).await.unwrap();
    let foreign = connection.create_channel().await.unwrap();
    foreign.confirm_select(Default::default()).await.unwrap();
    for policy in [
        r#"{"max-length": 100}"#,
        r#"{"max-length-bytes": 100}"#,
        r#"{"message-ttl": 0}"#,
        r#"{"max-length": 100, "overflow": "reject-publish"}"#,
        r#"{"max-length": 100, "dead-letter-exchange": "amq.fanout", "dead-letter-routing-key": "dead"}"#,
    ] {
        println!("{policy}");
        rig.control(&["set_policy", "-p", &vhost, "--apply-to", "queues", "limit", ".*", policy]);
        let mut recorder = Recorder::stalled(&channel).await;
        for _ in 0..COUNT {
            let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
            let sent = foreign.basic_publish("prices-fanout".into(), "".into(), options, b"a price", properties);
            assert!(sent.await.unwrap().await.unwrap().is_ack());
        }
        // No further message is needed to reveal the loss.
        let mut received = 0;
        while recorder.next().await != Seen::Gap {
            received += 1;
        }
        assert!(received < COUNT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_permissions_of_the_first_release_suffice_with_a_warning() {
    let rig = Rabbit::start().await;
    let (_, url) = rig.add_vhost("^(prices-fanout|amq\\.gen-.*)$");
    let channel = open(&url, "prices").await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let logger = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
    let mut recorder = Recorder::subscribe(&channel).with_subscriber(logger).await;
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("policy") && log.contains("prices-fanout-dropped"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_message_does_not_fail_its_neighbours() {
    let rig = Rabbit::start().await;
    let channel = open_with(&rig.url(), &unique_name(), Options::new().max_message_bytes(usize::MAX)).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let (large, small) = tokio::join!(channel.publish(vec![0; 3_000_000]), channel.publish("small"));
    assert_error(&large.unwrap_err(), ErrorKind::TooLarge, &["3000000", "2000000"]);
    small.unwrap();
    recorder.expect(["small"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_memory_alarm_is_named_and_does_not_end_subscriptions() {
    let rig = Rabbit::start_unshared().await;
    let channel = open(&rig.url(), "prices").await;
    let mut recorder = Recorder::subscribe(&channel).await;
    rig.control(&["set_vm_memory_high_watermark", "0"]);
    // RabbitMQ announces the block only after a publish, and holds that message.
    assert_eq!(channel.publish("held").await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_error(&channel.publish("refused").await.unwrap_err(), ErrorKind::Unavailable, &["memory or disk alarm"]);
    rig.control(&["set_vm_memory_high_watermark", "0.4"]);
    channel.publish("after").await.unwrap();
    recorder.expect(["held", "after"]).await;
}

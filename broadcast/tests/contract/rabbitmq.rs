//! A RabbitMQ node. It is slow to start, so most tests share one.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use flota_broadcast::{ErrorKind, Options};
use flota_test_support::free_tcp_port;
use lapin::options::{ExchangeDeclareOptions, ExchangeDeleteOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{Connection, ConnectionProperties, ExchangeKind};
use tokio::sync::Mutex;

use crate::proxy::{Link, Proxy};
use crate::recorder::{Recorder, Seen};
use crate::rig::{Rig, assert_error, blocking, check_tls_and_login, open, open_with, try_open, unique_name};
use crate::servers::{Certificates, LOGIN, RabbitMq};

contract!(Rabbit);

struct Rabbit {
    port: u16,
    node: Option<Arc<RabbitMq>>,
    proxy: Proxy,
    /// The queues that were ever bound to the test's exchange.
    queues: Mutex<BTreeSet<String>>,
}

impl Rabbit {
    async fn on(port: u16, node: Arc<RabbitMq>) -> Self {
        Self { port, node: Some(node), proxy: Proxy::to(port).await, queues: Mutex::default() }
    }

    fn control(&self, arguments: &[&str]) -> String {
        blocking(|| self.node.as_ref().unwrap().control(arguments))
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

    async fn start_unshared() -> Option<Self> {
        let (port, node) = blocking(start_node);
        Some(Self::on(port, node).await)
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

    /// Queues that are or were bound to the exchange.
    async fn subscriber_state(&self, channel: &str) -> usize {
        let mut queues = self.queues.lock().await;
        let bindings = self.control(&["list_bindings", "source_name", "destination_name"]);
        queues.extend(
            bindings.lines().filter_map(|line| Some(line.strip_prefix(&format!("{channel}-fanout\t"))?.into())),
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
    let rig = Rabbit::start_unshared().await.unwrap();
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

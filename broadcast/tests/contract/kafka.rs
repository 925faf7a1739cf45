//! An Apache Kafka node. It is slow to start, so most tests share one.

mod faults;
mod gateway;
mod groups;
mod mock;
mod records;
mod security;
mod topics;
mod transactions;

use std::sync::{Arc, LazyLock};

use flota_broadcast::{Channel, Options};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;

use self::gateway::Gateway;
use crate::proxy::Link;
use crate::rig::{PATIENCE, Rig, blocking, open_with};
use crate::servers::{KafkaNode, LOGIN};

contract!(Kafka);

struct Kafka {
    node: Arc<KafkaNode>,
    gateway: Gateway,
}

impl Kafka {
    async fn on(node: Arc<KafkaNode>) -> Self {
        keep_openssl_at_exit();
        Self { gateway: Gateway::start(node.port).await, node }
    }

    /// The URL of a login with SASL PLAIN, which bypasses the gateway.
    fn url_of(&self, user: &str) -> String {
        format!("kafka://{}@127.0.0.1:{}", LOGIN.replace("app", user), self.node.sasl_port)
    }

    /// The settings of another application's client, which bypasses the gateway.
    fn foreign_client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.node.address());
        config
    }

    fn admin(&self) -> AdminClient<DefaultClientContext> {
        self.foreign_client().create().unwrap()
    }

    async fn create_topic(&self, name: &str, partitions: i32, settings: &[(&str, &str)]) {
        let topic = NewTopic { config: settings.into(), ..NewTopic::new(name, partitions, TopicReplication::Fixed(1)) };
        self.admin().create_topics([&topic], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
    }

    fn tool(&self, class: &str, arguments: &str) -> String {
        blocking(|| self.node.tool(class, arguments))
    }

    fn allow(&self, user: &str, topic: &str, operations: &[&str]) {
        let operations = operations.join(" --operation ");
        self.tool(
            "AclCommand",
            &format!("--add --allow-principal User:{user} --topic {topic} --operation {operations}"),
        );
    }
}

impl Rig for Kafka {
    /// The shared node creates topics only on request. The others also create them on first use, which is Kafka's default.
    async fn start() -> Self {
        static SHARED: LazyLock<Arc<KafkaNode>> =
            LazyLock::new(|| start_node("auto.create.topics.enable=false\nnum.partitions=3"));
        Self::on(blocking(|| SHARED.clone())).await
    }

    async fn start_unshared() -> Self {
        Self::on(start_node("")).await
    }

    fn url(&self) -> String {
        format!("kafka://127.0.0.1:{}", self.gateway.proxy.port)
    }

    fn direct_url(&self) -> Option<String> {
        Some(format!("kafka://{}", self.node.address()))
    }

    fn set_link(&self, link: Link) {
        self.gateway.proxy.set(link);
    }

    fn received_bytes(&self) -> usize {
        self.gateway.proxy.received_bytes()
    }

    async fn restart(&mut self) {
        self.node = start_node("");
        self.gateway.redirect(self.node.port);
    }

    /// Open connections that fetch, and every request so far that concerns a group or its offsets.
    async fn subscriber_state(&self, _: &str) -> usize {
        self.gateway.fetching_connections() + self.gateway.group_requests()
    }

    /// The topic's retention applies instead, which [`topics`] tests.
    fn limits_backlog(&self) -> bool {
        false
    }
}

fn start_node(settings: &str) -> Arc<KafkaNode> {
    Arc::new(blocking(|| KafkaNode::start(settings, None)))
}

/// The backend does the same, but only the first initialisation counts, and the tests create their own clients first.
fn keep_openssl_at_exit() {
    openssl_sys::init();
}

/// Opens a channel with a timeout that a busy machine does not reach.
async fn open_patiently(url: &str, name: &str) -> Channel {
    open_with(url, name, Options::new().timeout(PATIENCE)).await
}

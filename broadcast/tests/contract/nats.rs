//! A NATS server with JetStream.

use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy};
use async_nats::jetstream::stream::{Config, RetentionPolicy};
use async_nats::jetstream::{self, Context};
use flota_broadcast::{ErrorKind, Options};
use flota_test_support::free_tcp_port;
use futures_util::TryStreamExt;

use crate::proxy::{Link, Proxy};
use crate::recorder::{Recorder, Seen};
use crate::rig::{Rig, assert_error, blocking, check_tls_and_login, open, short_timeout, try_open};
use crate::servers::{self, Certificates, JETSTREAM, PASSWORD, Server};

contract!(Nats);

struct Nats {
    port: u16,
    server: Option<Server>,
    proxy: Proxy,
}

impl Nats {
    async fn jetstream(&self) -> Context {
        jetstream::new(async_nats::connect(self.direct_url().unwrap()).await.unwrap())
    }

    async fn create_stream(&self, name: &str, subjects: &[&str], config: Config) {
        let config =
            Config { name: name.into(), subjects: subjects.iter().map(ToString::to_string).collect(), ..config };
        self.jetstream().await.create_stream(config).await.unwrap();
    }
}

impl Rig for Nats {
    async fn start() -> Self {
        let port = free_tcp_port();
        let mut rig = Self { port, server: None, proxy: Proxy::to(port).await };
        rig.restart().await;
        rig
    }

    fn url(&self) -> String {
        format!("nats://127.0.0.1:{}", self.proxy.port)
    }

    fn direct_url(&self) -> Option<String> {
        Some(format!("nats://127.0.0.1:{}", self.port))
    }

    fn set_link(&self, link: Link) {
        self.proxy.set(link);
    }

    fn received_bytes(&self) -> usize {
        self.proxy.received_bytes()
    }

    async fn restart(&mut self) {
        blocking(|| {
            drop(self.server.take());
            self.server = Some(servers::nats(self.port, JETSTREAM));
        });
    }

    /// Consumers, and the messages that the stream keeps for them.
    async fn subscriber_state(&self, channel: &str) -> usize {
        let stream = self.jetstream().await.get_stream(channel.replace('.', "_")).await.unwrap();
        let state = &stream.cached_info().state;
        state.consumer_count + usize::try_from(state.messages).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_login_come_from_the_url() {
    let (port, certificates) = (free_tcp_port(), Certificates::new());
    let (ca, server) = (certificates.authority.ca(), &certificates.server);
    let tls =
        format!("tls {{ cert_file: {:?}, key_file: {:?}, ca_file: {ca:?}, verify: true }}", server.cert, server.key);
    let login = format!("authorization {{ user: app, password: {PASSWORD:?} }}");
    let _server = blocking(|| servers::nats(port, &[JETSTREAM, &tls, &login].join("\n")));
    check_tls_and_login("tls", port, &certificates).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_a_password_is_a_token() {
    let port = free_tcp_port();
    let _server = blocking(|| servers::nats(port, &format!("{JETSTREAM}\nauthorization {{ token: t0ken }}")));
    // The first server of the list is down.
    open(&format!("nats://t0ken@127.0.0.1:{},127.0.0.1:{port}", free_tcp_port()), "prices")
        .await
        .publish("a")
        .await
        .unwrap();
    let error = flota_broadcast::connect(&format!("nats://other@127.0.0.1:{port}")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stream_has_interest_retention_and_the_consumer_is_ephemeral() {
    let rig = Nats::start().await;
    let _recorder = Recorder::subscribe(&open(&rig.url(), "prices").await).await;
    let stream = rig.jetstream().await.get_stream("prices").await.unwrap();
    assert_eq!(stream.cached_info().config.retention, RetentionPolicy::Interest);
    let consumer = stream.consumers().try_next().await.unwrap().unwrap().config;
    assert_eq!((consumer.durable_name, consumer.inactive_threshold), (None, Duration::from_secs(30)));
    assert_eq!((consumer.deliver_policy, consumer.ack_policy), (DeliverPolicy::New, AckPolicy::None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limits_stream_is_used_as_it_is() {
    let rig = Nats::start().await;
    let config = Config { retention: RetentionPolicy::Limits, max_message_size: 100, ..Config::default() };
    rig.create_stream("prices", &["prices"], config).await;
    let channel = open(&rig.url(), "prices").await;
    channel.publish("old").await.unwrap();
    let mut recorder = Recorder::subscribe(&channel).await;
    assert_error(&channel.publish(vec![0; 101]).await.unwrap_err(), ErrorKind::TooLarge, &["101 bytes"]);
    channel.publish("new").await.unwrap();
    recorder.expect(["new"]).await;
    assert_eq!(rig.jetstream().await.get_stream("prices").await.unwrap().cached_info().state.messages, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conflicting_stream_is_refused_at_declaration() {
    let rig = Nats::start().await;
    rig.create_stream("jobs", &["jobs"], Config { retention: RetentionPolicy::WorkQueue, ..Config::default() }).await;
    rig.create_stream("events", &["events", "events.>"], Config::default()).await;
    for (name, words) in [
        ("jobs", ["\"jobs\"", "WorkQueue", "Interest or Limits"]),
        ("events", ["\"events\"", "events.>", "another channel name"]),
        ("events.eu", ["another NATS stream", "subject events.eu", "another channel name"]),
    ] {
        assert_error(&try_open(&rig.url(), name, Options::new()).await.unwrap_err(), ErrorKind::Conflict, &words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_scheme_gets_a_hint() {
    let rig = Nats::start().await;
    for scheme in ["tls", "amqp", "amqps", "kafka", "kafkas"] {
        let error = flota_broadcast::connect(&format!("{scheme}://127.0.0.1:{}", rig.port)).await.unwrap_err();
        assert_error(&error, ErrorKind::Unavailable, &["scheme matches"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_need_a_cluster() {
    let rig = Nats::start().await;
    let error = try_open(&format!("{}?replicas=3", rig.url()), "prices", Options::new()).await.unwrap_err();
    assert_error(&error, ErrorKind::Refused, &["replicas", "non-clustered"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_stream_is_created_again() {
    let rig = Nats::start().await;
    let channel = open(&rig.url(), "prices").await;
    rig.jetstream().await.delete_stream("prices").await.unwrap();
    channel.publish("by the publisher").await.unwrap();

    let mut recorder = Recorder::subscribe(&channel).await;
    rig.jetstream().await.delete_stream("prices").await.unwrap();
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("by the subscriber").await.unwrap();
    recorder.expect(["by the subscriber"]).await;
}

/// The probes share the server's queue of pulls with the real ones.
#[tokio::test(flavor = "multi_thread")]
async fn probes_do_not_disturb_a_busy_subscription() {
    let rig = Nats::start().await;
    let channel = open(&rig.url(), "prices").await;
    let mut recorder = Recorder::subscribe(&channel).await;
    let began = std::time::Instant::now();
    while began.elapsed() < Duration::from_secs(12) {
        futures_util::future::try_join_all((0..50).map(|_| channel.publish("x"))).await.unwrap();
        recorder.expect(["x"; 50]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_ignores_the_declaration_is_explained() {
    let denied =
        format!("{JETSTREAM}\nauthorization {{ users = [{{ user: u, password: p, permissions: {{ publish: x }} }}] }}");
    for (settings, kind, cause) in
        [("", ErrorKind::Unavailable, "nats-server -js"), (&denied, ErrorKind::Refused, "Permissions Violation")]
    {
        let port = free_tcp_port();
        let _server = blocking(|| servers::nats(port, settings));
        let options = short_timeout(4);
        let error = try_open(&format!("nats://u:p@127.0.0.1:{port}"), "prices", options).await.unwrap_err();
        assert_error(&error, kind, &[cause]);
    }
}

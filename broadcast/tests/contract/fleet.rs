//! A fleet of two Redis servers.

use std::time::Duration;

use flota_broadcast::backend::Fleet;
use flota_broadcast::{Broker, ErrorKind, Options};
use flota_test_support::{free_tcp_port, free_udp_port};
use tokio::net::UdpSocket;
use tokio_util::task::AbortOnDropHandle;

use crate::proxy::{Link, Proxy};
use crate::recorder::{Recorder, Seen};
use crate::rig::{PATIENCE, Rig, assert_error, blocking, check_tls_and_login, open, open_with, short_timeout, soon};
use crate::servers::{self, Certificates, Server};
use crate::suite::run_example;

contract!(Redis);

struct Redis {
    ports: [u16; 2],
    servers: Vec<Server>,
    proxies: [Proxy; 2],
}

impl Rig for Redis {
    const KEEPS_POSITION: bool = true;

    async fn start() -> Self {
        let ports = [free_tcp_port(), free_tcp_port()];
        let mut rig =
            Self { ports, servers: Vec::new(), proxies: [Proxy::to(ports[0]).await, Proxy::to(ports[1]).await] };
        rig.restart().await;
        rig
    }

    fn url(&self) -> String {
        format!("redis://127.0.0.1:{},127.0.0.1:{}", self.proxies[0].port, self.proxies[1].port)
    }

    fn direct_url(&self) -> Option<String> {
        Some(format!("redis://127.0.0.1:{},redis://127.0.0.1:{}", self.ports[0], self.ports[1]))
    }

    fn set_link(&self, link: Link) {
        self.proxies.iter().for_each(|proxy| proxy.set(link));
    }

    fn received_bytes(&self) -> usize {
        self.proxies.iter().map(Proxy::received_bytes).sum()
    }

    async fn restart(&mut self) {
        blocking(|| {
            self.servers.clear();
            self.servers.extend(self.ports.map(|port| servers::redis(port, None)));
        });
    }

    /// Read connections, consumer groups, and keys other than the channel's stream and the server's store id.
    async fn subscriber_state(&self, channel: &str) -> usize {
        let stream = format!("stream:broadcast:{channel}");
        let count = |port: u16| {
            let lines = |command: &[&str], is_state: &dyn Fn(&str) -> bool| {
                let output =
                    std::process::Command::new("redis-cli").args(["-p", &port.to_string()]).args(command).output();
                String::from_utf8(output.unwrap().stdout).unwrap().lines().filter(|line| is_state(line)).count()
            };
            lines(&["CLIENT", "LIST"], &|client| client.contains(":broadcast"))
                + lines(&["XINFO", "GROUPS", &stream], &|field| field == "name")
                + lines(&["KEYS", "*"], &|key| ![&stream, "streaming:mq:store", ""].contains(&key))
        };
        blocking(|| self.ports.map(count).iter().sum())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_login_come_from_the_url() {
    let (port, certificates) = (free_tcp_port(), Certificates::new());
    let _server = blocking(|| servers::redis(port, Some(&certificates)));
    check_tls_and_login("rediss", port, &certificates).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_applies_to_every_listed_broker() {
    let rig = Redis::start().await;
    let [a, b] = rig.ports;
    for port in [a, b] {
        let command = ["-p", &port.to_string(), "CONFIG", "SET", "requirepass", "pw"];
        assert_eq!(std::process::Command::new("redis-cli").args(command).output().unwrap().stdout, b"OK\n");
    }
    let mut recorder =
        Recorder::subscribe(&open(&format!("redis://:pw@127.0.0.1:{a},127.0.0.1:{b}"), "prices").await).await;
    open(&format!("redis://:pw@127.0.0.1:{b}"), "prices").await.publish("on the second broker").await.unwrap();
    recorder.expect(["on the second broker"]).await;

    let error =
        flota_broadcast::connect(&format!("redis://:pw@127.0.0.1:{a},redis://127.0.0.1:{b}")).await.unwrap_err();
    assert_error(&error, ErrorKind::Refused, &[&b.to_string()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_is_reported_before_the_messages_that_follow_it() {
    let rig = Redis::start().await;
    let options = Options::new().backlog(100).timeout(PATIENCE);
    let publisher = open_with(&format!("redis://127.0.0.1:{}", rig.ports[0]), "prices", options.clone()).await;
    let mut recorder = Recorder::subscribe(&open_with(&rig.url(), "prices", options).await).await;
    for _ in 0..3 {
        rig.set_link(Link::Cut);
        recorder.until_connected(false).await;
        futures_util::future::try_join_all((0..500).map(|_| publisher.publish("x"))).await.unwrap();
        publisher.publish("last").await.unwrap();
        rig.set_link(Link::Up);
        assert_eq!(recorder.next().await, Seen::Gap);
        while recorder.next().await != Seen::Message("last".into()) {}
        recorder.until_connected(true).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn channels_interoperate_with_the_flota_client() {
    let rig = Redis::start().await;
    let client = flota_tokio::connect_url(&rig.url()).await.unwrap();
    soon("both brokers are ready", client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 2))
        .await
        .unwrap();
    let channel = Broker::new(Fleet::new(client.clone()), Options::new()).channel("prices").await.unwrap();
    let (mut recorder, mut listener) = (Recorder::subscribe(&channel).await, client.subscribe("prices").await.unwrap());

    client.publish("prices", "from the client").await.unwrap();
    recorder.expect(["from the client"]).await;
    assert_eq!(soon("a message arrives", listener.next()).await.unwrap().body(), b"from the client");
    channel.publish("from the channel").await.unwrap();
    assert_eq!(soon("a message arrives", listener.next()).await.unwrap().body(), b"from the channel");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_never_returns_is_a_gap_and_the_other_carries_on() {
    let mut rig = Redis::start().await;
    let mut recorder = Recorder::subscribe(&open_with(&rig.url(), "prices", short_timeout(3)).await).await;
    // Each handle prefers one broker, so almost certainly some prefer the one that dies.
    let broker = flota_broadcast::connect(&rig.url()).await.unwrap();
    let handles = futures_util::future::try_join_all((0..20).map(|_| broker.channel("prices"))).await.unwrap();

    blocking(|| drop(rig.servers.pop()));
    assert_eq!(recorder.next().await, Seen::Gap);
    assert!(recorder.subscription.stats().connected);
    for handle in handles {
        handle.publish("after").await.unwrap();
        recorder.expect(["after"]).await;
    }
    // A new service can start too.
    open(&rig.url(), "prices").await.publish("new").await.unwrap();
    recorder.expect(["new"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_runs_on_a_discovered_fleet() {
    let (rig, port) = (Redis::start().await, free_udp_port());
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.set_broadcast(true).unwrap();
    let brokers = rig.ports;
    let _announcer = AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            for broker in brokers {
                let datagram = format!("imq-broker\t00000000-0000-4000-8000-{broker:012}\tup\t127.0.0.1:{broker}\t1");
                socket.send_to(datagram.as_bytes(), ("127.255.255.255", port)).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }));
    run_example("flota://", &[("FLOTA_DISCOVER", format!("127.255.255.255:{port}"))]).await;
}

//! A lasting stall on a real server produces one warning with broker, cause and remedy, and one recovery.

use std::time::Duration;

use flota_tokio::config::Announce;
use flota_tokio::diagnostic::Level;
use flota_tokio::{Client, Config, Diagnostic, Diagnostics, Options, Request, connect_with};

use crate::support::{Redis, announce, discovery, free_udp_port, require_redis, within};

struct Watched {
    client: Client,
    diagnostics: Diagnostics,
}

impl Watched {
    async fn new(config: Config) -> Self {
        let client = connect_with(Options::from(config).stall_after(Duration::from_millis(500))).await.unwrap();
        Self { diagnostics: client.diagnostics(), client }
    }

    async fn ready(server: &Redis) -> Self {
        let watched = Self::new(Config::brokers([server.address.to_string()]).unwrap()).await;
        within(watched.client.ready()).await.unwrap();
        watched
    }

    /// Asserts the code and a part of the text of the next warning.
    async fn expect(&mut self, code: &str, text: &str) -> Diagnostic {
        loop {
            let next = within(self.diagnostics.next()).await.unwrap();
            if next.level() >= Level::Warn && next.code() != "risky_setting" {
                assert!(next.code() == code && next.to_string().contains(text), "{next:?}");
                return next;
            }
        }
    }
}

#[tokio::test]
async fn a_dead_broker_is_reported_and_so_is_its_recovery() {
    require_redis!();
    let mut server = Redis::start();
    let mut watched = Watched::ready(&server).await;
    server.kill();
    let warning = watched.expect("broker_unavailable", &server.address.to_string()).await;
    assert!(warning.remedy().is_some());
    assert_eq!(watched.client.stalls().await.unwrap().len(), 1);
    server.start_again();
    // The server has no persistence.
    watched.expect("store_replaced", "another store id").await;
    watched.expect("recovered", "available again").await;
    assert_eq!(watched.client.stalls().await.unwrap(), []);
}

#[tokio::test]
async fn full_memory_is_reported_and_so_is_its_recovery() {
    require_redis!();
    let server = Redis::start();
    let mut watched = Watched::ready(&server).await;
    let topic = watched.client.topic("t");
    within(topic.send("first")).await.unwrap();
    server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    let send = tokio::spawn(async move { topic.send("second").await });
    watched.expect("memory_full", "maxmemory").await;
    server.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    watched.expect("recovered", "accepts messages").await;
    send.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_refused_read_connection_is_reported_as_a_read_stall() {
    require_redis!();
    let server = Redis::start();
    let mut watched = Watched::ready(&server).await;
    let mut operator = server.connect();
    operator.ask(&["CONFIG", "SET", "maxclients", "2"]);
    let _jobs = watched.client.topic("t").group("g").subscribe().await.unwrap();
    assert!(watched.expect("read_stalled", "maxclients").await.message().contains("topic t for group g"));
    tokio::spawn(watched.client.service("s").serve(|_: Request| async { String::new() }));
    watched.expect("read_stalled", "requests").await;
    operator.ask(&["CONFIG", "SET", "maxclients", "100"]);
    watched.expect("recovered", "reading").await;
    watched.expect("recovered", "reading").await;
}

#[tokio::test]
async fn a_forbidden_read_command_is_reported_as_a_read_stall() {
    require_redis!();
    let server = Redis::start();
    let mut watched = Watched::ready(&server).await;
    server.ask(&["ACL", "SETUSER", "default", "-xreadgroup", "-xread"]);
    let _jobs = watched.client.topic("t").group("g").subscribe().await.unwrap();
    watched.expect("read_stalled", "NOPERM").await;
    let _news = within(watched.client.subscribe("news")).await.unwrap();
    watched.expect("read_stalled", "broadcasts").await;
    server.ask(&["ACL", "SETUSER", "default", "+@all"]);
    watched.expect("recovered", "reading").await;
    watched.expect("recovered", "reading").await;
}

#[tokio::test]
async fn an_empty_fleet_is_reported_until_a_broker_is_announced() {
    require_redis!();
    let (server, port) = (Redis::start(), free_udp_port());
    let mut watched = Watched::new(discovery(port)).await;
    let _jobs = watched.client.topic("t").group("g").subscribe().await.unwrap();
    watched.expect("no_broker", &port.to_string()).await;
    announce(server.address, port);
    watched.expect("recovered", "found").await;
}

#[tokio::test]
async fn a_failed_announcement_is_reported() {
    require_redis!();
    let server = Redis::start();
    let announce = Announce {
        name: "fleet".into(),
        advertise: server.address.into(),
        interval: Duration::from_millis(100),
        // The system refuses to send to port 0.
        to: vec!["127.255.255.255:0".parse().unwrap()],
        transport: flota_core::announce::Transport::Plain,
    };
    let config = Config { announce: Some(announce), brokers: vec![server.address.into()], ..Config::default() };
    Watched::new(config).await.expect("announce_failed", "127.255.255.255:0").await;
}

#[tokio::test]
async fn the_first_diagnostics_stream_gets_earlier_events() {
    let config = Config::brokers([format!("127.0.0.1:{}", crate::support::free_tcp_port())]).unwrap();
    let client = connect_with(config).await.unwrap();
    within(client.until(|fleet| fleet.iter().any(|broker| broker.unready.is_some()))).await.unwrap();
    let mut diagnostics = client.diagnostics();
    for code in ["broker_announced", "broker_unready"] {
        assert_eq!(within(diagnostics.next()).await.unwrap().code(), code);
    }
}

#[tokio::test]
async fn a_departed_dead_broker_does_not_hide_an_empty_fleet() {
    require_redis!();
    let (mut server, port) = (Redis::start(), free_udp_port());
    let client = connect_with(discovery(port)).await.unwrap();
    let announcer = crate::support::Announcer::start(server.address, port, 1, Duration::from_secs(1));
    within(client.topic("t").send("held")).await.unwrap();
    let mut jobs = client.topic("t").group("g").subscribe().await.unwrap();
    let _held = within(jobs.next()).await.unwrap();
    server.kill();
    announcer.down();
    within(client.until(|fleet| fleet.iter().any(|broker| broker.leaving && !broker.ready))).await.unwrap();
    let stalls = client.stalls().await.unwrap();
    assert!(stalls.iter().any(|stall| stall.code() == "no_broker"), "{stalls:?}");
}

//! Host names behind a slow resolver, and names with several TLS servers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use flota_core::driver::net::{Lookup, Net};
use flota_core::driver::{self, Alarm};
use flota_core::time::Now;
use flota_test_support::certs::Authority;
use flota_tokio::config::Endpoint;
use flota_tokio::{Client, Options, Tls, Tokio};
use tokio::time::sleep;

use crate::connect::fixtures::{NAME, Secured};
use crate::support::{Redis, require_redis, within};

/// Answers every lookup with `records` after `delay`.
struct Dns {
    runtime: Tokio,
    records: Vec<SocketAddr>,
    delay: Duration,
}

impl Net for Dns {
    type Stream = <Tokio as Net>::Stream;
    type Dial = <Tokio as Net>::Dial;
    type Socket = <Tokio as Net>::Socket;
    type Alarm = <Tokio as Net>::Alarm;

    fn now(&self) -> Now {
        self.runtime.now()
    }

    fn dial(&mut self, to: &Endpoint) -> Self::Dial {
        let Endpoint::Name(host, port) = to else { return self.runtime.dial(to) };
        let lookup = self.resolve(host, *port).unwrap();
        Box::pin(async move { Tokio::default().dial(&lookup.await?[0].into()).await })
    }

    fn resolve(&mut self, _: &str, _: u16) -> Option<Lookup> {
        let (records, delay) = (self.records.clone(), self.delay);
        Some(Box::pin(async move {
            sleep(delay).await;
            if records.is_empty() { Err(io::Error::other("no such name")) } else { Ok(records) }
        }))
    }
}

fn connect(options: Options, records: &[SocketAddr], delay: Duration) -> Client {
    let net = Dns { runtime: Tokio::default(), records: records.to_vec(), delay };
    let (driver, client) =
        driver::connect_with(options, net, Alarm::new(Default::default()), |_| unreachable!()).unwrap();
    tokio::spawn(driver);
    client
}

/// Longer than `Timing::connect`.
const SLOW: Duration = Duration::from_millis(2_500);

#[tokio::test]
async fn a_slow_lookup_does_not_count_as_connect_time() {
    require_redis!();
    let mut server = Redis::start();
    let client = connect(Options::from_url(NAME).unwrap(), &[server.address], SLOW);
    within(client.until(|fleet| fleet.iter().any(|broker| broker.ready || broker.unready.is_some()))).await.unwrap();
    assert_eq!(client.fleet()[0].unready, None);

    // Read connections and redials must not wait for a lookup either.
    server.kill();
    within(client.until(|fleet| !fleet[0].ready)).await.unwrap();
    server.start_again();
    within(client.topic("t").send("a")).await.unwrap();
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    assert_eq!(within(jobs.next()).await.unwrap().body(), b"a");
}

#[tokio::test]
async fn a_slow_failed_lookup_is_reported_as_such() {
    let client = connect(Options::from_url(NAME).unwrap(), &[], SLOW);
    within(client.until(|fleet| fleet.iter().any(|broker| broker.unready.is_some()))).await.unwrap();
    let detail = client.fleet()[0].unready.clone().unwrap().detail;
    assert!(detail.contains("does not resolve: no such name"), "{detail}");
}

#[tokio::test]
async fn every_server_behind_a_name_gets_the_settings_of_its_url() {
    require_redis!();
    let ca = Authority::new();
    let identity = ca.issue("server", &[NAME]);
    let servers = [(); 2].map(|()| Secured::with(&ca, &identity, &["--tls-auth-clients", "no", "--requirepass", "pw"]));
    let options =
        Options::from_url(&format!("rediss://:pw@{NAME}./2")).unwrap().tls_for_urls(Tls::new().ca_file(ca.ca()));
    let client = connect(options, &servers.each_ref().map(|server| server.tls), Duration::ZERO);
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready && !broker.leaving).count() == 2))
        .await
        .unwrap();
    for server in &servers {
        let mut wire = server.redis.connect();
        wire.ask(&["AUTH", "pw"]);
        let keyspace = wire.ask(&["INFO", "keyspace"]).remove(0);
        assert!(keyspace.contains("db2:") && !keyspace.contains("db0:"), "{keyspace}");
    }
}

//! Host names with several addresses, on real servers and with DNS records that the test controls.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use flota_core::driver::net::{Lookup, Net};
use flota_core::driver::{self, Alarm};
use flota_core::time::Now;
use flota_tokio::config::{Endpoint, Placement};
use flota_tokio::{Client, Config, Message, Tokio};

use crate::support::{Proxy, Redis, client_of, free_tcp_port, require_redis, stream, within};

const NAME: &str = "brokers.test:6379";

type Records = Arc<Mutex<Vec<SocketAddr>>>;

struct WithRecords(Tokio, Records);

impl Net for WithRecords {
    type Stream = <Tokio as Net>::Stream;
    type Dial = <Tokio as Net>::Dial;
    type Socket = <Tokio as Net>::Socket;
    type Alarm = <Tokio as Net>::Alarm;

    fn now(&self) -> Now {
        self.0.now()
    }

    fn dial(&mut self, to: &Endpoint) -> Self::Dial {
        match to {
            Endpoint::Ip(_) => self.0.dial(to),
            Endpoint::Name(..) => self.0.dial(&self.1.lock().unwrap()[0].into()),
        }
    }

    fn resolve(&mut self, _: &str, _: u16) -> Option<Lookup> {
        Some(Box::pin(std::future::ready(Ok(self.1.lock().unwrap().clone()))))
    }
}

async fn connect(addresses: &[SocketAddr], placement: Placement) -> (Client, Records) {
    let records = Arc::new(Mutex::new(addresses.to_vec()));
    let config = Config { placement, ..Config::brokers([NAME]).unwrap() };
    let (runtime, alarm) = (WithRecords(Tokio::default(), records.clone()), Alarm::new(Default::default()));
    let (driver, client) = driver::connect(config, runtime, alarm, |_| unreachable!("discovery is off")).unwrap();
    tokio::spawn(driver);
    within(client.ready()).await.unwrap();
    (client, records)
}

/// Waits until exactly these servers take sends.
async fn uses(client: &Client, servers: &[Redis]) {
    let done = client.until(|fleet| {
        let present = || fleet.iter().filter(|broker| !broker.leaving);
        let is_used = |server: &Redis| present().any(|broker| broker.ready && broker.address == server.address.into());
        present().count() == servers.len() && servers.iter().all(is_used)
    });
    within(done).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fleet_follows_the_records_and_removed_servers_are_still_read() {
    require_redis!();
    let change = async |from: std::ops::Range<usize>, to: std::ops::Range<usize>| {
        let servers = Redis::several(3, &[]);
        let addresses: Vec<_> = servers.iter().map(|server| server.address).collect();
        let (client, records) = connect(&addresses[from.clone()], Placement::Rehome).await;
        assert_eq!(client.fleet().len(), from.len());
        let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
        *records.lock().unwrap() = addresses[to.clone()].to_vec();
        uses(&client, &servers[to.clone()]).await;
        for server in servers[..to.end].chunks(1) {
            within(client_of(server).await.topic("t").send("a")).await.unwrap();
            within(jobs.next()).await.unwrap().done();
        }
        assert_eq!(client.fleet().len(), to.end);
    };
    tokio::join!(change(0..1, 0..2), change(0..2, 1..3), change(0..1, 1..2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_with_one_server_stays_one_broker_under_that_name() {
    require_redis!();
    for options in [&[][..], &["--user", "default", "on", "nopass", "~*", "+@all", "-info"]] {
        let server = Redis::with(options);
        let proxy = Proxy::to(server.address);
        for second in [proxy.address, (Ipv6Addr::LOCALHOST, free_tcp_port()).into()] {
            let (client, _) = connect(&[server.address, second], Placement::Rehome).await;
            let fleet: Vec<_> = client.fleet().iter().map(|broker| broker.address.to_string()).collect();
            assert_eq!(fleet, [NAME]);
            assert!(!within(client.admin().cancel_drain(&NAME.parse().unwrap())).await.unwrap());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_placement_does_not_depend_on_the_order_of_the_records() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (one, _) = connect(&[servers[0].address, servers[1].address], Placement::Strict).await;
    let (other, _) = connect(&[servers[1].address, servers[0].address], Placement::Strict).await;
    for key in 0..20 {
        for client in [&one, &other] {
            within(client.topic("t").send(Message::new("a").key(key.to_string()))).await.unwrap();
        }
        assert_eq!(servers[0].count(&["XLEN", &stream("t", 0)]) % 2, 0);
    }
}

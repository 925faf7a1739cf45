//! Restarts, cloned stores and load balancers: each message is acknowledged on the server that holds it.

use std::collections::BTreeSet;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use flota_core::diagnostic::Diagnostic;
use flota_core::key::STORE;
use flota_tokio::op::Order;
use flota_tokio::{Client, Config, Diagnostics, Message, Request, Subscription, connect};

use crate::support::{
    Redis, announce, client_of, discovery, eventually, free_udp_port, has_run, require_redis, stream, within,
};

/// Server options that permit and forbid `INFO`.
const WITH_AND_WITHOUT_INFO: [&[&str]; 2] = [&[], NO_INFO];
const NO_INFO: &[&str] = &["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-info"];

fn clones(options: &[&str]) -> Vec<Redis> {
    let servers = Redis::several(2, options);
    servers.iter().for_each(|server| drop(server.ask(&["SET", STORE, "cloned"])));
    servers
}

/// A TCP load balancer that takes the servers in turn.
fn balancer(servers: Vec<SocketAddr>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for (client, server) in listener.incoming().zip(servers.iter().cycle()) {
            let (Ok(client), Ok(server)) = (client, TcpStream::connect(server)) else { return };
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
            }
        }
    });
    address
}

async fn reported(diagnostics: &mut Diagnostics, code: &str) -> Diagnostic {
    loop {
        let diagnostic = within(diagnostics.next()).await.unwrap();
        if diagnostic.code() == code {
            return diagnostic;
        }
    }
}

async fn send(client: &Client, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let message = Message::new(number.to_string());
        let message = if number % 2 == 0 { message.key(number.to_string()) } else { message };
        within(client.topic("t").send(message)).await.unwrap();
    }
}

/// Acknowledges the next messages, which must be exactly these.
async fn handle(jobs: &mut Subscription, numbers: std::ops::Range<u32>) {
    let mut seen = BTreeSet::new();
    for _ in numbers.clone() {
        let job = within(jobs.next()).await.unwrap();
        seen.insert(String::from_utf8_lossy(job.body()).parse::<u32>().unwrap());
        job.done();
    }
    assert_eq!(seen, numbers.collect());
}

fn stored(server: &Redis) -> u64 {
    server.count(&["XLEN", &stream("t", 0)])
}

async fn nothing_pending(server: &Redis) {
    eventually(|| server.ask(&["XPENDING", &stream("t", 0), "g"]), |pending| pending[0] == "0").await;
}

/// Restarts a server that had no store id at first contact, while a consumer holds its messages.
async fn restart_unnamed(keeps_data: bool, order: Order) {
    let mut servers =
        Redis::several(1, if keeps_data { &["--appendonly", "yes", "--appendfsync", "always"] } else { &[] });
    send(&client_of(&servers).await, 0..4).await;
    servers[0].ask(&["DEL", STORE]);
    servers[0].ask(&["CONFIG", "SET", "maxmemory", "1"]);
    let client = client_of(&servers).await;
    servers[0].ask(&["CONFIG", "SET", "maxmemory", "0"]);
    let group = client.topic("t").group("g").order(order).dedupe(Duration::from_secs(600));
    let group = if keeps_data { group } else { group.claim_after(Duration::from_secs(3)) };
    let mut jobs = within(group.subscribe()).await.unwrap();
    let first = within(jobs.next()).await.unwrap();
    assert_eq!(servers[0].count(&["EXISTS", STORE]), 0);
    servers[0].kill();
    servers[0].start_again();
    eventually(|| has_run(&servers[0], "eval"), |registered| *registered).await;
    let settled = within(first.done().into_future()).await;
    if keeps_data {
        assert!(matches!(settled, Ok(flota_tokio::op::Settled::Ok)), "{settled:?}");
        handle(&mut jobs, 1..4).await;
    }
    send(&client, 4..5).await;
    loop {
        let job = within(jobs.next()).await.unwrap();
        let is_new = job.body() == b"4";
        assert!(is_new || !keeps_data, "a message was delivered twice");
        job.done();
        if is_new {
            return nothing_pending(&servers[0]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_gets_its_id_after_a_restart_keeps_its_deliveries() {
    require_redis!();
    tokio::join!(restart_unnamed(true, Order::None), restart_unnamed(true, Order::Key));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_without_an_id_that_restarts_empty_is_read_again() {
    require_redis!();
    tokio::join!(restart_unnamed(false, Order::None), restart_unnamed(false, Order::Key));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_gets_no_sends_until_its_store_id_is_deleted() {
    require_redis!();
    for options in WITH_AND_WITHOUT_INFO {
        let servers = [clones(options).remove(0), clones(options).remove(0)];
        let port = free_udp_port();
        let client = connect(discovery(port)).await.unwrap();
        let mut diagnostics = client.diagnostics();
        announce(servers[0].address, port);
        send(&client, 0..1).await;
        announce(servers[1].address, port);
        let warning = reported(&mut diagnostics, "duplicate_store").await;
        assert_eq!(warning.broker(), Some(&servers[1].address.into()));
        assert!(warning.message().contains(&servers[0].address.to_string()));

        send(&client, 1..20).await;
        let only_first = client_of(&servers[..1]).await;
        let serving = tokio::spawn(only_first.service("s").serve(|_: Request| async { "ok".to_string() }));
        for _ in 0..2 {
            within(client.call("s", "")).await.unwrap();
            within(client.publish("news", "a")).await.unwrap();
        }
        #[cfg(feature = "lists")]
        for _ in 0..2 {
            within(client.list("q").push("a")).await.unwrap();
        }
        serving.abort();
        assert_eq!(servers.each_ref().map(stored), [20, 0]);
        assert_eq!(servers[1].count(&["LLEN", "imq:q"]) + servers[1].count(&["XLEN", "stream:broadcast:news"]), 0);

        servers[1].ask(&["DEL", STORE]);
        reported(&mut diagnostics, "duplicate_store_resolved").await;
        send(&client, 20..40).await;
        assert!(stored(&servers[1]) > 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_group_reads_both_clones() {
    require_redis!();
    let run = async |options| {
        let servers = clones(options);
        send(&client_of(&servers[..1]).await, 0..10).await;
        send(&client_of(&servers[1..]).await, 10..20).await;
        let client = client_of(&servers).await;
        let mut jobs = within(client.topic("t").group("g").order(Order::Key).subscribe()).await.unwrap();
        handle(&mut jobs, 0..20).await;
        nothing_pending(&servers[0]).await;
        nothing_pending(&servers[1]).await;
    };
    tokio::join!(run(&[]), run(NO_INFO));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_client_sends_to_one_clone_and_fails_over_to_the_other() {
    require_redis!();
    let mut servers = clones(&[]);
    let mut config = Config::brokers(servers.iter().map(|server| server.address.to_string())).unwrap();
    config.timing.rehome_after = Duration::from_millis(200);
    let client = crate::support::client_with(config).await;
    send(&client, 0..10).await;
    servers.sort_by_key(stored);
    assert_eq!(stored(&servers[0]), 0);
    servers[1].kill();
    send(&client, 10..20).await;
    assert_eq!(stored(&servers[0]), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_load_balancer_reads_stay_on_the_command_connections_server() {
    require_redis!();
    for options in WITH_AND_WITHOUT_INFO {
        let servers = clones(options);
        for (at, numbers) in [0..10, 10..20].into_iter().enumerate() {
            send(&client_of(&servers[at..=at]).await, numbers).await;
            servers[at].ask(&["XGROUP", "CREATE", &stream("t", 0), "g", "0"]);
        }
        let address = balancer(servers.iter().map(|server| server.address).collect());
        let client = crate::support::client_with(Config::brokers([address]).unwrap()).await;
        let mut diagnostics = client.diagnostics();
        servers[1].ask(&["CONFIG", "SET", "maxmemory", "1"]);
        let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
        reported(&mut diagnostics, "server_mismatch").await;
        handle(&mut jobs, 0..10).await;
        nothing_pending(&servers[0]).await;
        nothing_pending(&servers[1]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_addresses_of_one_server_count_once_without_info() {
    require_redis!();
    let server = Redis::with(NO_INFO);
    let config = Config::brokers([server.address.to_string(), balancer(vec![server.address])]).unwrap();
    let client = connect(config).await.unwrap();
    within(client.until(|fleet| matches!(fleet, [only] if only.ready))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_info_or_set_can_still_listen() {
    require_redis!();
    let servers = clones(NO_INFO);
    servers[0].ask(&["ACL", "SETUSER", "default", "-set"]);
    let client = client_of(&servers[..1]).await;
    let mut news = within(client.subscribe("news")).await.unwrap();
    within(client.publish("news", "a")).await.unwrap();
    assert!(within(news.next()).await.is_some());
}

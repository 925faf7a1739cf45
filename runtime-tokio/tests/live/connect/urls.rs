//! Per-broker settings from URLs, and password files.

use std::fs;
use std::time::Duration;

use flota_test_support::certs::Authority;
use flota_tokio::{Options, connect_url, connect_with};

use crate::connect::fixtures::{Secured, mutual_tls, ready, refusal, reported};
use crate::support::{Redis, announce, discovery, eventually, free_udp_port, require_redis, stream, within};

#[tokio::test]
async fn each_broker_has_its_own_scheme_login_and_database() {
    require_redis!();
    let ca = Authority::new();
    let (plain, secured) = (Redis::with(&["--requirepass", "p#1/@"]), Secured::start(&ca));
    secured.redis.ask(&["ACL", "SETUSER", "app", "on", ">two", "~*", "&*", "+@all"]);
    let urls = format!("valkey://:p%231%2F%40@{}/3, rediss://app:two@{}/5", plain.address, secured.tls);
    let client = ready(Options::from_url(&urls).unwrap().tls_for_urls(mutual_tls(&ca))).await;
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    assert!(within(client.topic("t").send_all(["a", "b", "c", "d"])).await.iter().all(Result::is_ok));
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(within(jobs.next()).await.unwrap());
    }
    for (server, database) in [(&plain, "3"), (&secured.redis, "5")] {
        let mut wire = server.connect();
        wire.ask(&["AUTH", "p#1/@"]);
        assert_eq!(wire.ask(&["DBSIZE"]), ["0"]);
        wire.ask(&["SELECT", database]);
        assert_eq!(wire.ask(&["XLEN", &stream("t", 0)]), ["2"]);
    }
    assert!(secured.redis.ask(&["CLIENT", "LIST"])[0].contains("user=app"));
    assert!(!format!("{client:?} {:?}", client.inspect().await.unwrap()).contains("two"));
}

#[tokio::test]
async fn a_database_that_does_not_exist_is_refused_before_anything_is_written() {
    require_redis!();
    let server = Redis::start();
    let why = refusal(Options::from_url(&format!("redis://{}/99", server.address)).unwrap()).await;
    assert!(why.detail.starts_with("cannot select database 99: "), "{why:?}");
    assert_eq!(server.count(&["DBSIZE"]), 0);
}

#[tokio::test]
async fn a_list_consumer_listens_for_expiry_in_its_own_database() {
    require_redis!();
    let server = Redis::with(&["--notify-keyspace-events", "Ex"]);
    let client = connect_url(&format!("redis://{}/4", server.address)).await.unwrap();
    let _mails = within(client.list("l").subscribe()).await.unwrap();
    eventually(|| server.ask(&["PUBSUB", "CHANNELS"]), |channels| channels == &["__keyevent@4__:expired"]).await;
}

#[tokio::test]
async fn a_discovered_broker_does_not_get_the_password_of_a_url() {
    require_redis!();
    let [fixed, announced] = [(); 2].map(|()| Redis::with(&["--requirepass", "pw"]));
    let port = free_udp_port();
    let url = format!("redis://:pw@{}", fixed.address).parse().unwrap();
    let client = ready(Options::from(discovery(port)).brokers([url]).unwrap()).await;
    announce(announced.address, port);
    within(client.until(|fleet| fleet.len() == 2 && (fleet[1].ready || fleet[1].unready.is_some()))).await.unwrap();
    assert!(client.fleet()[1].unready.as_ref().unwrap().detail.starts_with("NOAUTH"));
}

#[tokio::test]
async fn a_password_is_not_repeated_from_a_servers_error() {
    require_redis!();
    let server = Redis::with(&["--rename-command", "HELLO", "", "--rename-command", "AUTH", ""]);
    let why = refusal(Options::from_url(&format!("redis://:secret@{}", server.address)).unwrap()).await;
    assert!(why.detail.contains("unknown command") && !why.detail.contains("secret"), "{why:?}");
}

#[tokio::test]
async fn a_password_file_is_read_again_while_it_is_rejected() {
    require_redis!();
    let (server, folder) = (Redis::with(&["--requirepass", "first"]), Authority::new());
    let file = folder.path("password");
    fs::write(&file, "\u{feff}first\r\n").unwrap();
    let mut options = Options::from_url(&server.address.to_string()).unwrap().password_file("", &file);
    // Only the changed file can cause a redial after a rejection.
    options.config_mut().timing.backoff_cap = Duration::from_secs(3_600);
    let client = ready(options).await;
    let mut diagnostics = client.diagnostics();
    let mut admin = server.connect();
    admin.ask(&["AUTH", "first"]);
    let mut rotate = |password| {
        admin.ask(&["CONFIG", "SET", "requirepass", password]);
        admin.ask(&["CLIENT", "KILL", "TYPE", "normal"]);
    };

    fs::write(&file, "second\n").unwrap();
    rotate("second");
    reported(&mut diagnostics, "password_reloaded").await;
    within(client.topic("t").send("the file changed first")).await.unwrap();

    fs::remove_file(&file).unwrap();
    rotate("third");
    assert!(reported(&mut diagnostics, "password_reload_failed").await.message().contains(&file));
    fs::write(&file, "third").unwrap();
    within(client.topic("t").send("the server changed first")).await.unwrap();

    let endless = Options::from_url("localhost").unwrap().password_file("", "/dev/zero");
    assert!(connect_with(endless).await.unwrap_err().to_string().contains("larger than"));
}

//! The client on embedded brokers: what applications do, without a server.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use flota_sim::embedded::{self, Embedded, Fleet, Options};
use flota_test_support::wait::within;
use flota_test_support::{Folder, free_tcp_port};
use flota_tokio::topic::Message;
use flota_tokio::{BrokerInfo, Client, Config, Letters, Subscription, connect};

#[tokio::test(flavor = "current_thread")]
async fn a_new_client_is_ready_on_a_current_thread_runtime() {
    let ready = |fleet: &[BrokerInfo]| fleet.iter().filter(|broker| broker.ready).count();
    let owned = within(embedded::client()).await.unwrap();
    assert_eq!(ready(&Client::fleet(&owned)), 1);
    let fleet = Fleet::start(3).unwrap();
    assert_eq!(ready(&within(fleet.client()).await.unwrap().fleet()), 3);
}

#[tokio::test]
async fn a_message_is_sent_and_handled() {
    let flota = embedded::client().await.unwrap();
    let orders = flota.topic("orders");
    within(orders.send("4 apples")).await.unwrap();
    let mut billing = within(orders.group("billing").subscribe()).await.unwrap();
    let job = within(billing.next()).await.unwrap();
    assert_eq!(job.body(), b"4 apples");
    within(job.done()).await.unwrap();
}

#[tokio::test]
async fn a_failed_message_is_retried_and_a_rejected_one_is_dead_lettered() {
    let flota = embedded::client().await.unwrap();
    let orders = flota.topic("orders");
    within(orders.send("bad")).await.unwrap();
    let group = orders.group("billing").retry(Duration::from_millis(10), Duration::from_millis(20));
    let mut billing = within(group.subscribe()).await.unwrap();
    let job = within(billing.next()).await.unwrap();
    assert_eq!(job.attempt(), 1);
    within(job.retry("not now")).await.unwrap();
    let job = within(billing.next()).await.unwrap();
    assert_eq!((job.attempt(), job.body()), (2, &b"bad"[..]));
    within(job.reject("never")).await.unwrap();
    let dead = within(flota.admin().dead_letters("orders", Letters::all())).await.unwrap();
    assert_eq!(dead.len(), 1);
}

#[tokio::test]
async fn messages_spread_over_three_brokers_and_are_all_delivered() {
    let fleet = Fleet::start(3).unwrap();
    let client = within(fleet.client()).await.unwrap();
    let topic = client.topic("orders");
    let results = within(topic.send_all((0..300).map(|n| Message::new(n.to_string())))).await;
    let brokers: BTreeSet<_> = results.into_iter().map(|stored| stored.unwrap().broker).collect();
    assert_eq!(brokers.len(), 3);
    let mut jobs = within(topic.group("billing").subscribe()).await.unwrap();
    let mut seen = BTreeSet::new();
    while seen.len() < 300 {
        let job = within(jobs.next()).await.unwrap();
        seen.insert(job.body().to_vec());
        drop(job.done());
    }
}

/// It is woken to ask a connection for a sign of life, and by the answer. Nothing else happens, however long it takes.
#[tokio::test]
async fn a_client_of_a_hundred_idle_brokers_is_woken_by_its_timers_only() {
    const BROKERS: u64 = 100;
    let fleet = Fleet::start(BROKERS as usize).unwrap();
    let mut config = fleet.config();
    config.timing.idle_ping = Duration::from_millis(500);
    let client = connect(config).await.unwrap();
    let ready = |fleet: &[BrokerInfo]| fleet.iter().filter(|broker| broker.ready).count() as u64 == BROKERS;
    within(client.until(ready)).await.unwrap();
    let before = within(client.inspect()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = within(client.inspect()).await.unwrap();

    let rounds = after.at.since(before.at).as_millis() as u64 / 500 + 1;
    let (asked, turns) = (after.stats.commands - before.stats.commands, after.turns - before.turns);
    println!("{asked} commands and {turns} turns in {rounds} rounds");
    assert!((BROKERS..=BROKERS * rounds).contains(&asked), "{asked} commands to {BROKERS} brokers in {rounds} rounds");
    // One more is that of the second look.
    assert!(turns <= 2 * asked + 1, "{turns} turns for {asked} commands");
}

#[tokio::test]
async fn a_broker_that_was_killed_comes_back_with_its_messages() {
    let (folder, address) = (Folder::new(), ([127, 0, 0, 1], free_tcp_port()).into());
    let options = Options { address, dir: Some(folder.path().into()), ..Options::default() };
    let broker = Embedded::start(options.clone()).unwrap();
    let client = connect(Config::brokers([address.to_string()]).unwrap()).await.unwrap();
    let topic = client.topic("orders");
    for n in 0..10 {
        within(topic.send(n.to_string())).await.unwrap();
    }
    broker.kill();
    within(client.until(|fleet| fleet.iter().all(|broker| !broker.ready))).await.unwrap();
    let _broker = Embedded::start(options).unwrap();
    let mut jobs = within(topic.group("billing").subscribe()).await.unwrap();
    let mut seen = Vec::new();
    while seen.len() < 10 {
        let job = within(jobs.next()).await.unwrap();
        seen.push(String::from_utf8(job.body().to_vec()).unwrap());
        drop(job.done());
    }
    assert_eq!(seen, (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
}

/// Waits until the client sees exactly `count` ready brokers.
async fn until_ready(client: &Client, count: usize) {
    within(client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == count)).await.unwrap();
}

/// Receives and acknowledges `count` messages, and returns their bodies.
async fn receive(jobs: &mut Subscription, count: usize) -> BTreeSet<String> {
    let mut bodies = BTreeSet::new();
    for _ in 0..count {
        let job = within(jobs.next()).await.unwrap();
        bodies.insert(String::from_utf8(job.body().to_vec()).unwrap());
        within(job.done()).await.unwrap();
    }
    bodies
}

#[tokio::test]
async fn sends_avoid_a_stopped_broker_and_its_messages_arrive_after_the_restart() {
    for stop in [Fleet::stop_broker, Fleet::kill_broker] {
        let fleet = Fleet::start(3).unwrap();
        let client = within(fleet.client()).await.unwrap();
        let address = fleet.brokers()[1].address().into();
        let stopped = client.fleet().iter().find(|broker| broker.address == address).unwrap().id;
        let topic = client.topic("orders");
        let (mut stranded, mut reachable) = (BTreeSet::new(), BTreeSet::new());
        for body in (0..30).map(|n| format!("before {n}")) {
            let stored = within(topic.send(body.clone())).await.unwrap();
            if stored.broker == stopped { &mut stranded } else { &mut reachable }.insert(body);
        }
        assert!(!stranded.is_empty());

        stop(&fleet, 1).unwrap();
        until_ready(&client, 2).await;
        for body in (0..30).map(|n| format!("during {n}")) {
            assert_ne!(within(topic.send(body.clone())).await.unwrap().broker, stopped);
            reachable.insert(body);
        }
        let mut jobs = within(topic.group("billing").subscribe()).await.unwrap();
        assert_eq!(receive(&mut jobs, reachable.len()).await, reachable);

        fleet.restart_broker(1).unwrap();
        assert_eq!(receive(&mut jobs, stranded.len()).await, stranded);
    }
}

#[tokio::test]
async fn a_restart_keeps_acknowledgements_and_an_empty_restart_loses_messages() {
    let flota = embedded::client().await.unwrap();
    let topic = flota.topic("orders");
    let next = async |expected: &str| {
        let mut jobs = within(topic.group("billing").subscribe()).await.unwrap();
        assert_eq!(receive(&mut jobs, 1).await, BTreeSet::from([expected.to_string()]));
        within(jobs.close(Duration::from_secs(5))).await.unwrap();
    };
    let restart = async |restart: fn(&Fleet, usize) -> std::io::Result<()>| {
        flota.fleet().kill_broker(0).unwrap();
        until_ready(&flota, 0).await;
        restart(flota.fleet(), 0).unwrap();
        until_ready(&flota, 1).await;
    };
    within(topic.send("acknowledged")).await.unwrap();
    next("acknowledged").await;
    within(topic.send("kept")).await.unwrap();
    restart(Fleet::restart_broker).await;
    next("kept").await;

    within(topic.send("lost")).await.unwrap();
    restart(Fleet::restart_broker_empty).await;
    within(topic.send("new")).await.unwrap();
    // One broker delivers in order, so "lost" would have come first.
    next("new").await;
}

#[tokio::test]
async fn a_stopped_broker_closes_connections_and_keeps_its_port() {
    let fleet = Fleet::start(2).unwrap();
    let address = fleet.brokers()[0].address();
    fleet.stop_broker(0).unwrap();
    assert_eq!(fleet.brokers().iter().map(Embedded::is_running).collect::<Vec<_>>(), [false, true]);
    assert_eq!(TcpListener::bind(address).unwrap_err().kind(), ErrorKind::AddrInUse);
    let mut connection = TcpStream::connect(address).unwrap();
    connection.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    assert_eq!(connection.read(&mut [0]).unwrap(), 0);

    // A new client does not wait for the stopped broker.
    let client = within(fleet.client()).await.unwrap();
    assert_eq!(client.fleet().iter().filter(|broker| broker.ready).count(), 1);
    fleet.restart_broker(0).unwrap();
    assert!(fleet.brokers()[0].is_running());
    until_ready(&client, 2).await;

    // Dropping joins the thread of a stopped broker too.
    fleet.kill_broker(1).unwrap();
    drop(fleet);
    until_ready(&client, 0).await;
}

#[tokio::test]
async fn misuse_of_stop_and_restart_is_an_error_and_deletes_nothing() {
    let flota = embedded::client().await.unwrap();
    let (fleet, topic) = (flota.fleet(), flota.topic("orders"));
    within(topic.send("kept")).await.unwrap();
    let error = |result: std::io::Result<()>| {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        error.to_string()
    };
    assert_eq!(error(fleet.stop_broker(1)), "cannot stop broker 1: the index is out of range for a fleet of 1");
    let running = "cannot restart broker 0: it is still running; call stop_broker or kill_broker first";
    assert_eq!(error(fleet.restart_broker(0)), running);
    assert_eq!(error(fleet.restart_broker_empty(0)), running);
    fleet.stop_broker(0).unwrap();
    assert_eq!(error(fleet.kill_broker(0)), "cannot kill broker 0: it is already stopped");
    until_ready(&flota, 0).await;
    fleet.restart_broker(0).unwrap();
    let mut jobs = within(topic.group("billing").subscribe()).await.unwrap();
    assert_eq!(receive(&mut jobs, 1).await, BTreeSet::from(["kept".to_string()]));
}

//! Brokers that are no longer announced to a client, but still reachable.

use std::time::Duration;

use flota_tokio::{Client, Config, connect};
use tokio::time::sleep;

use crate::support::{Announcer, Redis, client_of, discovery, eventually, free_udp_port, require_redis, within};

const INTERVAL: Duration = Duration::from_millis(100);
/// Long enough for an empty read and several checks of the departed broker.
const QUIET: Duration = Duration::from_secs(6);

fn impatient(port: u16) -> Config {
    let mut config = discovery(port);
    config.timing.drain = Duration::from_millis(500);
    config
}

async fn until_fleet(client: &Client, wanted: &[(&Redis, bool)]) {
    let wanted: Vec<_> = wanted.iter().map(|(server, leaving)| (server.address(), true, *leaving)).collect();
    let state = || client.fleet().iter().map(|it| (it.address.to_string(), it.ready, it.leaving)).collect::<Vec<_>>();
    eventually(state, |state| *state == wanted).await;
}

#[tokio::test]
async fn readers_keep_a_quiet_departed_broker_until_it_is_unreachable() {
    require_redis!();
    let (mut server, port) = (Redis::start(), free_udp_port());
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(connect(impatient(port)).await.unwrap());
    }
    let announcer = Announcer::start(server.address, port, 1, INTERVAL);
    for client in &clients {
        until_fleet(client, &[(&server, false)]).await;
    }
    let [consumer, subscriber, reads_nothing] = &clients[..] else { unreachable!() };
    let mut jobs = within(consumer.topic("t").group("g").subscribe()).await.unwrap();
    let mut news = within(subscriber.subscribe("news")).await.unwrap();
    announcer.down();
    until_fleet(reads_nothing, &[]).await;
    sleep(QUIET).await;

    let producer = client_of(std::slice::from_ref(&server)).await;
    within(producer.topic("t").send("job")).await.unwrap();
    within(producer.publish("news", "item")).await.unwrap();
    within(within(jobs.next()).await.unwrap().done()).await.unwrap();
    assert_eq!(within(news.next()).await.unwrap().body(), b"item");

    sleep(QUIET).await;
    server.kill();
    until_fleet(consumer, &[]).await;
    until_fleet(subscriber, &[]).await;
}

#[tokio::test]
async fn an_announced_broker_takes_the_place_of_an_empty_departed_one() {
    require_redis!();
    let (old, new, port) = (Redis::start(), Redis::start(), free_udp_port());
    let mut config = impatient(port);
    config.limits.brokers = 1;
    let client = connect(config).await.unwrap();
    let announcer = Announcer::start(old.address, port, 1, INTERVAL);
    until_fleet(&client, &[(&old, false)]).await;
    let _jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    announcer.down();
    let _announcer = Announcer::start(new.address, port, 2, INTERVAL);
    until_fleet(&client, &[(&new, false)]).await;
}

#[tokio::test]
async fn a_consumer_redials_an_unheard_broker_that_restarts() {
    require_redis!();
    assert_redials(Duration::ZERO).await;
}

#[tokio::test]
async fn a_consumer_redials_an_unheard_broker_that_left_commands_unanswered() {
    require_redis!();
    assert_redials(Duration::from_secs(3)).await;
}

/// The broker is `frozen` for this long before it is killed.
async fn assert_redials(frozen: Duration) {
    let (mut server, port) = (Redis::with(&["--appendonly", "yes"]), free_udp_port());
    let client = connect(discovery(port)).await.unwrap();
    let announcer = Announcer::start(server.address, port, 1, INTERVAL);
    until_fleet(&client, &[(&server, false)]).await;
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    drop(announcer);
    until_fleet(&client, &[(&server, true)]).await;
    sleep(Duration::from_secs(18)).await;
    server.signal("STOP");
    sleep(frozen).await;
    server.kill();
    sleep(Duration::from_secs(3)).await;
    server.start_again();
    within(client_of(std::slice::from_ref(&server)).await.topic("t").send("job")).await.unwrap();
    assert_eq!(within(jobs.next()).await.unwrap().body(), b"job");
}

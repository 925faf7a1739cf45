//! `Client::health` against real servers: faults of brokers affect readiness, and only faults of the process liveness.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flota_tokio::{Client, Config, Health, HealthStatus, Job, Options, connect_with};

use crate::support::{Redis, client_of, eventually, eventually_async, require_redis, stream, within};

/// Waits for a status whose worst reason has this code, which is empty for no reason.
async fn expect(client: &Client, status: HealthStatus, code: &str) -> Health {
    let is_expected = |health: &Health| {
        (health.status(), health.reasons().first().map_or("", |reason| reason.code())) == (status, code)
    };
    eventually_async(|| client.health(), is_expected).await
}

async fn impatient_client(server: &Redis) -> Client {
    let options = Options::from(Config::brokers([server.address.to_string()]).unwrap());
    let client = connect_with(options.max_poll_interval(Duration::from_millis(50))).await.unwrap();
    within(client.ready()).await.unwrap();
    client
}

#[tokio::test]
async fn an_outage_makes_a_client_unready_but_not_dead() {
    require_redis!();
    let mut servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let _jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    expect(&client, HealthStatus::Healthy, "").await;
    servers[0].kill();
    assert!(expect(&client, HealthStatus::Degraded, "broker_unavailable").await.is_ready());
    servers[1].kill();
    let health = expect(&client, HealthStatus::NotReady, "no_broker").await;
    assert!(health.is_live() && !health.is_ready());
    within(client.clone().close(Duration::ZERO)).await.unwrap();
    assert!(!expect(&client, HealthStatus::Failed, "client_stopped").await.is_live());
}

#[tokio::test]
async fn a_connected_client_that_cannot_read_is_not_consuming() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    servers[0].ask(&["SET", &stream("t", 0), "not a stream"]);
    let _jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    assert!(expect(&client, HealthStatus::Degraded, "read_stalled").await.to_string().contains("WRONGTYPE"));
    servers[1].ask(&["ACL", "SETUSER", "default", "-xreadgroup", "-xread"]);
    assert!(expect(&client, HealthStatus::NotReady, "not_consuming").await.is_live());
    assert!(client.fleet().iter().all(|broker| broker.ready));
    servers[1].ask(&["ACL", "SETUSER", "default", "+@all"]);
    expect(&client, HealthStatus::Degraded, "read_stalled").await;
}

#[tokio::test]
async fn sends_are_blocked_only_while_one_waits() {
    require_redis!();
    let server = Redis::start();
    let mut config = Config::brokers([server.address.to_string()]).unwrap();
    config.timing.send_init = Duration::from_secs(2);
    let client = crate::support::client_with(config).await;
    within(client.topic("t").send("first")).await.unwrap();
    server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    let topic = client.topic("t");
    let (sent, health) = tokio::join!(topic.send("second"), expect(&client, HealthStatus::NotReady, "sends_blocked"));
    assert!(sent.is_err() && health.to_string().contains("OOM"), "{health}");
    assert!(client.health().await.is_ready());
}

#[tokio::test]
async fn a_loop_that_stops_taking_messages_has_failed() {
    require_redis!();
    let server = Redis::start();
    let client = impatient_client(&server).await;
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    within(client.topic("t").send("a")).await.unwrap();
    expect(&client, HealthStatus::Failed, "consumer_stuck").await;
    drop(within(jobs.next()).await.unwrap().done());
    assert_eq!(client.health().await.status(), HealthStatus::Healthy);
}

#[tokio::test]
async fn handlers_that_only_time_out_are_stuck_until_one_succeeds() {
    require_redis!();
    let server = Redis::start();
    let (client, hangs) = (impatient_client(&server).await, Arc::new(AtomicBool::new(true)));
    let (group, flag) = (client.topic("t").group("g").handler_timeout(Duration::from_millis(50)), Arc::clone(&hangs));
    let runner = group.run(move |_: Job| {
        let hangs = flag.load(Ordering::SeqCst);
        async move {
            if hangs {
                pending::<()>().await;
            }
        }
    });
    tokio::spawn(runner);
    for body in ["a", "b", "c"] {
        within(client.topic("t").send(body)).await.unwrap();
    }
    assert!(expect(&client, HealthStatus::NotReady, "handlers_stuck").await.is_live());
    hangs.store(false, Ordering::SeqCst);
    within(client.topic("t").send("d")).await.unwrap();
    eventually(|| crate::support::has_run(&server, "xack"), |has_run| *has_run).await;
    expect(&client, HealthStatus::Healthy, "").await;
}

#[tokio::test]
async fn consumers_with_nothing_to_do_are_healthy() {
    require_redis!();
    let server = Redis::start();
    let client = impatient_client(&server).await;
    let mut diagnostics = client.diagnostics();
    let mut until = async |code| while within(diagnostics.next()).await.unwrap().code() != code {};
    let _idle = within(client.topic("idle").group("g").subscribe()).await.unwrap();
    let exclusive = client.topic("exclusive").group("g").partitioned();
    let _owner_and_standby =
        [within(exclusive.subscribe()).await.unwrap(), within(exclusive.subscribe()).await.unwrap()];
    until("partition_acquired").await;
    let mut paused =
        within(client.topic("paused").group("g").claim_period(Duration::from_millis(50)).subscribe()).await.unwrap();
    within(client.topic("paused").send("a")).await.unwrap();
    within(within(paused.next()).await.unwrap().done()).await.unwrap();
    within(client.admin().pause_group("paused", "g")).await.unwrap();
    until("group_paused").await;
    // Several times the client's `max_poll_interval`.
    for _ in 0..10 {
        assert_eq!(client.health().await.to_string(), "healthy");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

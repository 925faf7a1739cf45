//! Threads that are held up, by a handler that computes or because the process is stopped: no connection is lost for it.

use std::process::{self, Command};
use std::thread;
use std::time::Duration;

use flota_test_support::is_own_process;
use flota_tokio::{Client, Subscription};
use tokio::task::spawn_blocking;

use crate::support::{Redis, client_of, require_redis, within};

/// A read that finds nothing is answered after two seconds, and given up after three.
const LONG: Duration = Duration::from_secs(4);

/// A subscription whose read is out.
async fn waiting(client: &Client) -> Subscription {
    let topic = client.topic("held-up");
    let mut jobs = topic.group("g").subscribe().await.unwrap();
    topic.send("x").await.unwrap();
    within(jobs.next().await.unwrap().done()).await.unwrap();
    jobs
}

/// How often it has dialled, when whatever was given up has been dialled again.
async fn dials(client: &Client) -> u64 {
    tokio::time::sleep(Duration::from_millis(500)).await;
    client.inspect().await.unwrap().stats.dials
}

#[tokio::test]
async fn input_that_arrives_while_the_thread_is_blocked_is_read_before_timers_fire() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let _jobs = waiting(&client).await;
    let before = dials(&client).await;
    thread::sleep(LONG);
    // This wakes the driver before the runtime has looked at its sockets.
    within(client.topic("held-up").send("y")).await.unwrap();
    assert_eq!(dials(&client).await, before, "dialled again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_process_reads_its_sockets_before_timers_fire() {
    require_redis!(is_own_process("held_up::a_suspended_process_reads_its_sockets_before_timers_fire"));
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let _jobs = waiting(&client).await;
    let before = dials(&client).await;
    let script = format!("kill -STOP {0}; sleep {1}; kill -CONT {0}", process::id(), LONG.as_secs());
    let stopped = spawn_blocking(move || Command::new("sh").args(["-c", &script]).status());
    assert!(within(stopped).await.unwrap().unwrap().success());
    assert_eq!(dials(&client).await, before, "dialled again");
}

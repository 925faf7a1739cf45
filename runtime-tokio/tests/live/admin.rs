//! What administration says and does, against real servers.

use std::slice::from_ref;
use std::time::Duration;

use flota_core::config::Endpoint;
use flota_core::driver::{Drain, LeftKind, Letters, Position};
use flota_tokio::op::Start;
use flota_tokio::{Client, Group, Message};

use crate::support::{Redis, assert_timing, client_of, eventually, require_redis, stream, until_counted, within};

const SECOND: Duration = Duration::from_secs(1);

async fn drain(client: &Client, server: &Redis) -> Drain {
    let address: Endpoint = server.address.to_string().parse().unwrap();
    within(client.admin().drain(&address)).await.unwrap()
}

/// What is left, and whether somebody consumes it.
async fn left(drain: &Drain) -> Vec<(LeftKind, u64, bool)> {
    let now = within(drain.look()).await.unwrap();
    now.left.iter().map(|left| (left.kind, left.messages, left.consumed)).collect()
}

/// Makes the group and leaves it again.
async fn visit(group: &Group) {
    within(within(group.subscribe()).await.unwrap().close(SECOND)).await.unwrap();
}

/// Handles one message.
async fn handle(group: &Group) {
    let mut jobs = within(group.subscribe()).await.unwrap();
    within(within(jobs.next()).await.unwrap().done()).await.unwrap();
    within(jobs.close(SECOND)).await.unwrap();
}

/// A dead letter of the group `billing`.
fn bury(server: &Redis, id: usize) {
    let id = id.to_string();
    let group = ["dead-group", "billing", "dead-partition", "0"];
    server.ask(&[&["XADD", "stream:topic:orders:dlq", "*", "payload", "x", "id", &id], &group[..]].concat());
}

#[tokio::test]
async fn drain_counts_a_consumer_that_waits_on_a_quiet_topic() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let jobs = within(client.topic("orders").group("billing").subscribe()).await.unwrap();
    eventually(|| servers[0].ask(&["CLIENT", "LIST"]).remove(0), |list| list.contains(":orders:billing")).await;
    let soon = Message::new("x").delay(Duration::from_secs(50));
    client_of(&servers[..1]).await.topic("orders").send(soon).await.unwrap();
    let drain = drain(&client, &servers[0]).await;
    assert_eq!(left(&drain).await, [(LeftKind::Scheduled, 1, true)]);
    drop(jobs);
}

#[tokio::test]
async fn concurrent_drains_leave_one_broker_in_use() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let admin = client.admin();
    let [one, other] = [0, 1].map(|n: usize| -> Endpoint { servers[n].address.to_string().parse().unwrap() });
    let _ = within(async { tokio::join!(admin.drain(&one), admin.drain(&other)) }).await;
    assert!(within(admin.draining()).await.unwrap().len() < 2);
}

#[tokio::test]
async fn drain_counts_a_consumer_that_has_only_retries_in_flight() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let (messages, retries) = (stream("orders", 0), format!("{}:retry:billing", stream("orders", 0)));
    for stream in [&messages, &retries] {
        servers[0].ask(&["XGROUP", "CREATE", stream, "billing", "0", "MKSTREAM"]);
        servers[0].ask(&["XADD", stream, "*", "payload", "x"]);
    }
    servers[0].ask(&["XREADGROUP", "GROUP", "billing", "somebody", "STREAMS", &retries, ">"]);
    let drain = drain(&client, &servers[0]).await;
    assert_eq!(left(&drain).await, [(LeftKind::Backlog, 2, true)]);
}

#[tokio::test]
async fn drain_does_not_move_the_backlog_of_a_group_without_retry_streams() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    servers[0].ask(&["XGROUP", "CREATE", &stream("orders", 0), "legacy", "0", "MKSTREAM"]);
    servers[0].ask(&["XADD", &stream("orders", 0), "*", "payload", "x"]);
    let drain = drain(&client, &servers[0]).await;
    assert_eq!(within(drain.move_idle()).await.unwrap(), 0);
    assert_eq!(left(&drain).await, [(LeftKind::Backlog, 1, false)]);
}

#[tokio::test]
async fn a_moved_duplicate_is_still_deduplicated() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let billing = |client: &Client| client.topic("orders").group("billing").dedupe(Duration::from_secs(60));
    visit(&billing(&client)).await;
    for server in &servers {
        let copy = Message::new("x").unique("order 1");
        client_of(from_ref(server)).await.topic("orders").send(copy).await.unwrap();
    }
    handle(&billing(&client_of(&servers[1..]).await)).await;
    assert_eq!(within(drain(&client, &servers[0]).await.move_idle()).await.unwrap(), 1);
    let mut jobs = within(billing(&client).subscribe()).await.unwrap();
    tokio::select! {
        biased;
        again = jobs.next() => panic!("the duplicate was delivered: {again:?}"),
        _ = async { tokio::join!(until_counted(&client, |stats| stats.duplicates, 1), tokio::time::sleep(3 * SECOND)) } => {}
    }
    assert_eq!(within(client.inspect()).await.unwrap().stats.duplicates, 1);
}

#[tokio::test]
async fn drain_moves_a_backlog_behind_trimmed_pending_entries() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (client, only) = (client_of(&servers).await, client_of(&servers[..1]).await);
    let orders = only.topic("orders");
    visit(&orders.group("billing")).await;
    orders.send_all((0..350).map(|n| n.to_string())).await;
    let messages = stream("orders", 0);
    servers[0].ask(&["XREADGROUP", "GROUP", "billing", "@free", "STREAMS", &messages, ">"]);
    servers[0].ask(&["XTRIM", &messages, "MAXLEN", "0"]);
    orders.send("x").await.unwrap();
    let drain = drain(&client, &servers[0]).await;
    assert_eq!(within(drain.move_idle()).await.unwrap(), 1);
    assert_eq!(left(&drain).await, []);
}

#[tokio::test]
async fn drain_carries_a_group_reset_to_every_partition_of_the_target() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let billing = |client: &Client| client.topic("orders").partitions(150).group("billing");
    // Each broker is reached on its own, so that only who moves knows both.
    for server in &servers {
        visit(&billing(&client_of(from_ref(server)).await)).await;
    }
    let begins = |partition| {
        let groups = servers[1].ask(&["XINFO", "GROUPS", &stream("orders", partition)]);
        groups[groups.iter().position(|word| word == "last-delivered-id").unwrap() + 1].clone()
    };
    for partition in [0, 149] {
        servers[1].ask(&["XADD", &stream("orders", partition), "*", "payload", "x"]);
        assert_eq!(begins(partition), "0-0");
    }
    let first = client_of(&servers[..1]).await;
    within(first.admin().reset_group("orders", "billing", Position::Now, true)).await.unwrap();
    bury(&servers[0], 0);
    assert_eq!(within(drain(&client, &servers[0]).await.move_idle()).await.unwrap(), 1);
    assert_ne!(begins(0), "0-0");
    assert_ne!(begins(149), "0-0");
}

#[cfg(feature = "lists")]
#[tokio::test]
async fn a_slow_drain_keeps_the_due_time_of_delayed_list_messages() {
    use flota_tokio::topic::When;
    require_redis!();
    let servers = Redis::several(2, &[]);
    let only = client_of(&servers[..1]).await;
    let letters = only.list("letters");
    letters.push_all(0..5_000, When::Now).await;
    within(letters.push_when(&0, When::After(3_600 * SECOND))).await.unwrap();
    let due = |server: &Redis| -> u64 {
        let first = server.ask(&["ZRANGE", "imq:letters:delayed", "0", "0", "WITHSCORES"]);
        first[1].parse().unwrap()
    };
    let before = due(&servers[0]);
    drop(only);
    let drain = drain(&client_of(&servers).await, &servers[0]).await;
    assert_eq!(within(drain.move_idle()).await.unwrap(), 5_001);
    let late = due(&servers[1]).abs_diff(before);
    assert!(late < 60_000, "the message lost its due time: {late} ms");
    assert_timing!(late < 200, "the message is due {late} ms later");
}

#[tokio::test]
async fn retries_dropped_by_a_reset_do_not_count_as_lag() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(from_ref(&server)).await;
    let (admin, billing) = (client.admin(), client.topic("orders").group("billing"));
    visit(&billing).await;
    (0..3).for_each(|n| bury(&server, n));
    let replay = async |id: &str| assert_eq!(within(admin.replay("orders", Letters::ids([id]))).await.unwrap().done, 1);
    replay("0").await;
    handle(&billing).await;
    replay("1").await;
    let reset = within(admin.reset_group("orders", "billing", Position::Now, true)).await.unwrap();
    assert_eq!(reset[0].retries, 1);
    replay("2").await;
    let mut jobs = within(billing.subscribe()).await.unwrap();
    within(within(jobs.next()).await.unwrap().done()).await.unwrap();
    let report = within(admin.topics(Some("orders"))).await.unwrap().remove(0);
    assert_eq!((report.pending, report.lag), (0, 0));
}

#[tokio::test]
async fn grow_overrides_the_partition_counts_declared_by_services() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    // Each was the first on one broker.
    for (server, partitions) in servers.iter().zip([4, 8]) {
        client_of(from_ref(server)).await.topic("orders").partitions(partitions).send("x").await.unwrap();
    }
    let grown = within(client.admin().grow("orders", 8)).await.unwrap();
    assert!(grown.brokers.iter().all(|(_, partitions)| *partitions == 8), "{grown:?}");

    // Nobody had stated anything.
    client.topic("log").send("x").await.unwrap();
    within(client.admin().grow("log", 4)).await.unwrap();
    let states_less = client_of(&servers).await.topic("log").partitions(2);
    within(states_less.send("x")).await.unwrap();
}

#[tokio::test]
async fn a_cancelled_tail_read_loses_no_message() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let mut tail = within(client.admin().tail("orders", Start::Now)).await.unwrap();
    client_of(&servers[..1]).await.topic("orders").send("x").await.unwrap();
    servers[1].signal("STOP");
    assert!(tokio::time::timeout(SECOND / 2, tail.next()).await.is_err());
    servers[1].signal("CONT");
    assert_eq!(within(tail.next()).await.unwrap().len(), 1);
}

#[tokio::test]
async fn dead_letter_paging_resumes_after_a_cancelled_read() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(from_ref(&server)).await;
    let admin = client.admin();
    (0..150).for_each(|n| bury(&server, n));
    let mut pages = admin.dead_letter_pages("orders", Letters::all()).unwrap();
    assert_eq!(within(pages.next()).await.unwrap().unwrap().len(), 100);
    server.signal("STOP");
    assert!(tokio::time::timeout(SECOND / 2, pages.next()).await.is_err());
    server.signal("CONT");
    assert_eq!(within(pages.next()).await.unwrap().unwrap().len(), 50);
}

#[tokio::test]
async fn a_failed_replay_resumes_with_the_refused_dead_letter() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(from_ref(&server)).await;
    bury(&server, 0);
    let retries = format!("{}:retry:billing", stream("orders", 0));
    server.ask(&["SET", &retries, "no stream"]);
    let mut sweep = within(client.admin().replaying("orders", Letters::all())).await.unwrap();
    within(sweep.step(100)).await.unwrap_err();
    server.ask(&["DEL", &retries]);
    assert_eq!(within(sweep.finish()).await.unwrap().done, 1);
}

#[tokio::test]
async fn a_key_of_the_wrong_type_does_not_hide_topics_from_the_report() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(from_ref(&server)).await;
    client.topic("orders").send("x").await.unwrap();
    client.topic("others").send("x").await.unwrap();
    server.ask(&["SET", "stream:topic:others:dlq", "no stream"]);
    let reports = within(client.admin().topics(None)).await.unwrap();
    assert_eq!(reports.iter().map(|report| report.length).collect::<Vec<_>>(), [1, 1]);
}

//! Commands on a server with many unrelated keys, counted with `INFO commandstats`.

use std::time::{Duration, Instant};

use flota_tokio::topic::{Message, When};

use crate::support::{Deadline, Redis, calls, client_of, eventually, has_run, require_redis, within};

const REGISTRY: &str = "streaming:mq:list:imq:q:consumers";
/// The most `SCAN` calls of one turn. A full scan of the server takes about 100.
const PAGES: u64 = 20;

fn crowded() -> [Redis; 1] {
    let server = Redis::start();
    let fill = "for i = ARGV[1] + 1, ARGV[1] + 10000 do redis.call('SET', 'other:' .. i, '') end return 1";
    (0..10).for_each(|n| _ = server.ask(&["EVAL", fill, "0", &(n * 10_000).to_string()]));
    [server]
}

fn scans(server: &Redis) -> u64 {
    if has_run(server, "scan") { calls(server, "scan").count } else { 0 }
}

fn now_ms(server: &Redis) -> u64 {
    server.ask(&["TIME"])[0].parse::<u64>().unwrap() * 1_000
}

/// Stores the messages 0 to `count` in lease keys with this deadline.
fn lease(server: &Redis, count: u32, deadline_ms: u64) {
    for n in 0..count {
        let message = format!(r#"{{"id":"{n}","message":{n},"from":"A"}}"#);
        server.ask(&["LPUSH", &format!("imq:q:worker:u{n}:pid:1:host:h:{deadline_ms}"), &message]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_share_a_bounded_scan_that_reaches_the_leases_of_other_clients() {
    require_redis!();
    let servers = crowded();
    let (server, client) = (&servers[0], client_of(&servers).await);
    lease(server, 30, 1);
    let turns = || calls(server, "hgetall").count;
    let mut received = 0;
    // Each consumer is short-lived, so the pass completes only if the broker keeps the cursor.
    for _ in 0..10 {
        let cursor = || server.ask(&["HGET", REGISTRY, "cursor"]);
        let before = cursor();
        let mut mails = within(client.list("q").subscribe()).await.unwrap();
        eventually(cursor, |cursor| *cursor != before).await;
        assert!(scans(server) <= PAGES * turns(), "{} scans in {} turns", scans(server), turns());
        while let Ok(Some(mail)) = tokio::time::timeout(Duration::from_millis(2_500), mails.next()).await {
            mail.done();
            received += 1;
        }
        within(mails.close(Duration::from_secs(5))).await.unwrap();
        assert!(server.count(&["HLEN", REGISTRY]) <= 1, "a consumer that stops leaves at most the cursor");
        if received == 30 {
            return;
        }
    }
    panic!("only {received} of 30 messages were recovered");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_consumer_causes_one_full_scan_even_if_memory_is_full() {
    require_redis!();
    let before_start = Instant::now();
    let servers = crowded();
    let (server, client) = (&servers[0], client_of(&servers).await);
    let deadline_ms = now_ms(server) + 3_000;
    lease(server, 30, deadline_ms);
    // The second entry was adopted by a consumer that has died too.
    server.ask(&["HSET", REGISTRY, "dead", "1 20", "adopted", "0 10 dead"]);
    server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    let mut first = within(client.list("q").subscribe()).await.unwrap();
    for _ in 0..30 {
        Deadline::after(Duration::from_secs(70)).run(first.next()).await.unwrap().done();
        assert!(now_ms(server) >= deadline_ms, "a valid lease was requeued");
        assert!(before_start.elapsed() > Duration::from_secs(30), "the owners had no time to renew after the start");
    }
    eventually(|| server.ask(&["HKEYS", REGISTRY]), |ids| !ids.iter().any(|id| id == "dead" || id == "adopted")).await;
    assert!(scans(server) <= 110 + PAGES * (calls(server, "hgetall").count - 1), "{} scans", scans(server));
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_on_one_name_do_not_scan_the_keyspace() {
    require_redis!();
    let servers = crowded();
    let (server, client) = (&servers[0], client_of(&servers).await);
    let admin = client.admin();
    within(client.topic("t").partitions(3).send_all(["a", "b", "c"])).await;
    within(client.topic("later").send(Message::new("x").delay(Duration::from_secs(3_600)))).await.unwrap();
    within(client.broadcast("c").publish("x")).await.unwrap();
    within(client.list("q").push_all(0..5, When::Now)).await;
    within(client.list("q").push_when(&5, When::After(Duration::from_secs(3_600)))).await.unwrap();
    // Another client may write partitions that the topic's settings do not mention.
    server.ask(&["XADD", "stream:topic:t:p:999", "*", "payload", "x"]);
    server.ask(&["SET", "stream:topic:t:p:500", "not a stream"]);
    server.ask(&["HSET", REGISTRY, "other", &format!("{} 7", now_ms(server) + 30_000), "cursor", "12", "turn", "34"]);

    let topic = within(admin.topics(Some("t"))).await.unwrap().remove(0);
    assert_eq!(topic.length, 4);
    assert!(topic.brokers[0].partitions.iter().all(|report| report.partition != 500));
    assert_eq!(within(admin.topics(Some("later"))).await.unwrap()[0].scheduled, 1);
    assert!(within(admin.topics(Some("unknown"))).await.unwrap().is_empty());
    assert_eq!(within(admin.channels(Some("c"))).await.unwrap()[0].length, 1);
    assert!(within(admin.groups("t")).await.unwrap().is_empty());
    assert_eq!(scans(server), 0);

    let queue = within(admin.queues("imq", Some("q"))).await.unwrap().remove(0);
    assert_eq!((queue.lag, queue.scheduled, queue.pending), (5, 1, 7));
    assert!(admin.take_coverage().pending_is_estimate("q"));
    assert_eq!(scans(server), PAGES);
}

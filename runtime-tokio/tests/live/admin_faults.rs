//! Admin calls with unavailable or full brokers, restricted users, and large data.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::{Duration, Instant};

use flota_tokio::config::Endpoint;
use flota_tokio::op::{NotSent, OpError, Order, Retention, Start};
use flota_tokio::topic::When;
use flota_tokio::{Client, Config, Drain, Error, Letters, Message, Position, connect};

use crate::support::{Redis, client_of, require_redis, stream, within};

const HOUR: Duration = Duration::from_secs(3_600);
const DEAD: &str = "stream:topic:t:dlq";
const RETRIES: &str = "stream:topic:t:p:0:retry:g";

fn address(server: &Redis) -> Endpoint {
    server.address.to_string().parse().unwrap()
}

/// Registers the group `g` of a topic.
fn add_group(server: &Redis, topic: &str) {
    server.ask(&["HSET", &format!("streaming:mq:topic:{topic}:groups"), "g", "1 live 0"]);
    server.ask(&["XGROUP", "CREATE", &stream(topic, 0), "g", "0", "MKSTREAM"]);
}

fn append(server: &Redis, key: &str, count: usize) {
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', i) end return 0";
    assert_eq!(server.count(&["EVAL", script, "1", key, &count.to_string()]), 0);
}

/// Appends an entry that is also a valid dead letter of `g`.
fn append_entry(server: &Redis, key: &str, body: &str, extra_fields: usize) {
    let mut command = vec!["XADD", key, "*", "payload", body, "dead-group", "g", "dead-partition", "0"];
    command.extend(["f", "v"].repeat(extra_fields));
    server.ask(&command);
}

fn fill(server: &Redis) {
    assert_eq!(server.ask(&["CONFIG", "SET", "maxmemory", "1"]), ["OK"]);
}

async fn drain_first(servers: &[Redis]) -> Drain {
    within(client_of(servers).await.admin().drain(&address(&servers[0]))).await.unwrap()
}

/// Runs the documented loop until nothing is left, and returns the number of messages moved.
async fn empty(drain: &Drain) -> u64 {
    let mut moved = 0;
    while !drain.look().await.unwrap().left.is_empty() {
        let step = drain.move_idle().await.unwrap();
        assert!(step > 0, "{:?}", drain.look().await);
        moved += step;
    }
    moved
}

/// The numeric bodies in a stream, by key.
fn by_key(server: &Redis, key: &str) -> BTreeMap<String, Vec<u32>> {
    let words = server.ask(&["XRANGE", key, "-", "+"]);
    let values = |name: &'static str| words.windows(2).filter(move |pair| pair[0] == name).map(|pair| pair[1].clone());
    let mut found: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    values("key")
        .zip(values("payload"))
        .for_each(|(key, body)| found.entry(key).or_default().push(body.parse().unwrap()));
    found
}

async fn send_keyed(client: &Client, bodies: std::ops::Range<u32>) {
    let messages = bodies.flat_map(|n| (0..8).map(move |key| Message::new(n.to_string()).key(format!("k{key}"))));
    assert!(within(client.topic("t").send_all(messages)).await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn every_call_waits_for_a_broker_and_then_fails() {
    require_redis!();
    let mut server = Redis::start();
    server.kill();
    let mut config = Config::brokers([server.address.to_string()]).unwrap();
    let patient = connect(config.clone()).await.unwrap().admin();
    config.timing.send_init = Duration::from_millis(200);
    let client = connect(config).await.unwrap();
    let (admin, list, broker, begun) = (client.admin(), client.list("q"), address(&server), Instant::now());
    macro_rules! all_fail {
        ($($call:expr),*) => { tokio::join!($(Box::pin(async {
            assert_eq!(within($call).await.err(), Some(Error::Op(OpError::NotSent(NotSent::NoBroker))), stringify!($call));
            assert!(begun.elapsed() >= Duration::from_millis(150), stringify!($call));
        })),*) };
    }
    all_fail!(
        admin.topics(None),
        admin.channels(None),
        admin.queues("imq", None),
        admin.groups("t"),
        admin.peek("t", 1),
        admin.tail("t", Start::Now),
        admin.dead_letters("t", Letters::all()),
        admin.replay("t", Letters::all()),
        admin.drop("t", Letters::all()),
        admin.cancel("t", &[]),
        admin.delete_topic("t", true),
        admin.grow("t", 2),
        admin.retention("t"),
        admin.retain("t", Retention::acked()),
        admin.pause_group("t", "g"),
        admin.resume_group("t", "g"),
        admin.reset_group("t", "g", Position::Now, true),
        admin.delete_group("t", "g", true),
        admin.draining(),
        admin.drain(&broker),
        admin.cancel_drain(&broker),
        list.length(),
        list.clear()
    );
    let (topics, ()) = tokio::join!(biased; patient.topics(None), async { server.start_again() });
    assert_eq!(topics, Ok(Vec::new()));
}

#[tokio::test]
async fn a_frozen_broker_is_left_out_and_marked() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let mut scheduled = Vec::new();
    for server in &servers {
        add_group(server, "t");
        append(server, &stream("t", 0), 3);
        append_entry(server, DEAD, "x", 0);
        scheduled
            .push(client_of(from_ref(server)).await.topic("t").send(Message::new("x").delay(HOUR)).await.unwrap().id);
    }
    let (admin, frozen, mut diagnostics) = (client.admin(), address(&servers[0]), client.diagnostics());
    admin.topics(None).await.unwrap();
    assert!(!admin.take_coverage().is_partial());

    servers[0].ask(&["CLIENT", "PAUSE", "600000"]);
    let (topics, groups, dead) =
        tokio::join!(admin.topics(None), admin.groups("t"), admin.dead_letters("t", Letters::all()));
    assert_eq!((topics.unwrap()[0].length, groups.unwrap()[0].lag, dead.unwrap().len()), (3, 3, 1));
    let coverage = admin.take_coverage();
    assert!(coverage.unavailable().map(|(broker, _)| broker).eq([&frozen]));
    assert!(coverage.lag_is_lower_bound("t", Some("g")));
    while within(diagnostics.next()).await.unwrap().code() != "partial_result" {}

    assert_eq!(admin.pause_group("t", "g").await, Ok(true));
    assert!(admin.take_coverage().is_partial());
    while within(diagnostics.next()).await.unwrap().code() != "partial_change" {}

    let missed = Some(Error::NoSuchBroker(frozen));
    assert_eq!(admin.cancel("t", &scheduled[1..]).await, Ok(1));
    assert_eq!(admin.cancel("t", &scheduled[..1]).await.err(), missed);
    assert_eq!(admin.replay("t", Letters::all()).await.err(), missed);
    assert_eq!(servers[1].count(&["XLEN", RETRIES]), 1);
    assert_eq!(client.list("q").clear().await.err(), missed);
    assert_eq!(admin.delete_topic("t", true).await.err(), missed);
    assert_eq!(servers[1].count(&["EXISTS", &stream("t", 0)]), 0);
    assert_eq!(admin.allow_partial().delete_topic("t", true).await.unwrap().len(), 1);
}

/// Spawned, which also checks that the futures are `Send`.
#[tokio::test]
async fn calls_work_on_a_full_broker() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let only = client_of(&servers[..1]).await;
    add_group(&servers[0], "t");
    append(&servers[0], &stream("t", 0), 150);
    let later = only.topic("t").send_all((0..2).map(|_| Message::new("x").delay(HOUR))).await.remove(0).unwrap();
    only.list("q").push(&1).await.unwrap();
    append_entry(&servers[0], DEAD, "x", 0);
    fill(&servers[0]);
    let (client, source) = (client_of(&servers).await, address(&servers[0]));
    let calls = tokio::spawn(async move {
        let admin = client.admin();
        assert_eq!((admin.topics(None).await?[0].lag, admin.groups("t").await?[0].lag), (150, 150));
        assert_eq!((admin.channels(None).await?.len(), admin.queues("imq", None).await?.len()), (0, 1));
        assert_eq!((admin.peek("t", 120).await?.len(), client.list("q").length().await?), (120, 1));
        assert_eq!(admin.tail("t", Start::Oldest).await?.next().await?.len(), 100);
        assert_eq!(admin.dead_letters("t", Letters::all()).await?.len(), 1);
        assert_eq!((admin.replay("t", Letters::all()).await?.done, admin.cancel("t", &[later.id]).await?), (1, 1));
        assert!(admin.pause_group("t", "g").await? && admin.resume_group("t", "g").await?);
        admin.grow("t", 2).await?;
        admin.retain("t", Retention::acked()).await?;
        assert!(admin.retention("t").await?[0].1.is_some());
        assert_eq!(empty(&admin.drain(&source).await?).await, 153);
        assert!(admin.draining().await?.contains(&source) && admin.cancel_drain(&source).await?);
        admin.reset_group("t", "g", Position::Now, false).await?;
        admin.delete_group("t", "g", false).await?;
        admin.delete_topic("t", false).await?;
        assert!(!admin.take_coverage().is_partial());
        client.list("q").clear().await
    });
    within(calls).await.unwrap().unwrap();
}

#[tokio::test]
async fn lag_is_exact_or_marked() {
    require_redis!();
    let (server, key) = (Redis::start(), stream("t", 0));
    append(&server, &key, 9_000);
    let entries = server.ask(&["XRANGE", &key, "-", "+"]);
    for (group, delivered) in [("early", 10), ("late", 8_990), ("middle", 4_000)] {
        server.ask(&["XGROUP", "CREATE", &key, group, &entries[3 * (delivered - 1)]]);
    }
    let admin = client_of(from_ref(&server)).await.admin();
    let lags = async || -> Vec<(u64, bool)> {
        let (groups, coverage) = (admin.groups("t").await.unwrap(), admin.take_coverage());
        groups.iter().map(|status| (status.lag, coverage.lag_is_lower_bound("t", Some(&status.group)))).collect()
    };
    assert!(matches!(lags().await[..], [(8_990, false), (10, false), (2_000..5_000, true)]));
    server.ask(&["ACL", "SETUSER", "default", "-@scripting"]);
    assert!(matches!(lags().await[..], [(1.., true), (10, false), (1.., true)]));
}

#[tokio::test]
async fn reads_are_paged_by_bytes() {
    require_redis!();
    let server = Redis::start();
    let admin = client_of(from_ref(&server)).await.admin();
    admin.grow("t", 2).await.unwrap();
    for key in [DEAD, &stream("t", 0), &stream("t", 1)].repeat(4) {
        append_entry(&server, key, &"x".repeat(600_000), 0);
    }
    let mut pages = admin.dead_letter_pages("t", Letters::all()).unwrap();
    for expected in [Some(2), Some(2), None] {
        assert_eq!(pages.next().await.unwrap().map(|page| page.len()), expected);
    }
    let mut tail = admin.tail("t", Start::Oldest).await.unwrap();
    for partition in [0, 1, 0, 1] {
        assert!(tail.next().await.unwrap().iter().map(|seen| seen.partition).eq([partition; 2]));
    }
    assert!(tail.next().await.unwrap().is_empty());
    assert_eq!(admin.peek("t", 3).await.unwrap().len(), 6);
    assert_eq!(admin.replay("t", Letters::all()).await.unwrap().done, 4);
    add_group(&server, "t");
    assert_eq!(admin.reset_group("t", "g", Position::Now, true).await.unwrap()[0].retries, 4);
}

#[tokio::test]
async fn drain_moves_queues_of_any_prefix_and_no_foreign_keys_as_a_restricted_user() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let only = client_of(&servers[..1]).await;
    let mail = only.list("mail").prefix("shop:eu");
    mail.push_all(0..250, When::Now).await;
    mail.push_when(&0, When::After(HOUR)).await.unwrap();
    only.list("zipped").prefix("shop").gzip().push(&1).await.unwrap();
    let pushed = servers[0].ask(&["LRANGE", "shop:eu:mail", "0", "-1"]);
    let reordered = r#"{"from": "node", "id": "3f0c2a52-4bb1-4b0c-8d5e-0f6d64b6a3a1", "message": null}"#;
    for command in [
        &["LMOVE", "shop:eu:mail", "shop:eu:mail:worker:a:pid:1:5", "RIGHT", "LEFT"][..],
        &["LPUSH", "shop:node", reordered],
        &["LPUSH", "shop:chat", r#"{"id":"7","message":"hello","from":"Ada"}"#],
        &["ZADD", "shop:jobs:delayed", "1", "17"],
        &["LPUSH", "raw:bytes", "x"],
        &["LPUSH", "secret:list", "x"],
    ] {
        servers[0].ask(command);
    }
    for server in &servers {
        server.ask(&[
            "ACL",
            "SETUSER",
            "default",
            "+@all",
            "-@dangerous",
            "resetkeys",
            "~stream*",
            "~shop:*",
            "~raw:*",
        ]);
    }
    let drain = drain_first(&servers).await;
    assert_eq!(drain.look().await.unwrap().left[0].topic, "shop:eu:mail");
    assert_eq!(empty(&drain).await, 253);
    assert_eq!(servers[1].ask(&["LRANGE", "shop:eu:mail", "0", "-1"]), pushed);
    assert_eq!(drain.unrecognized_keys(), ["shop:jobs:delayed", "raw:bytes", "secret:list", "shop:chat"]);
    assert_eq!(servers[1].count(&["EXISTS", "shop:jobs:delayed", "raw:bytes", "shop:chat"]), 0);
    assert_eq!(empty(&drain.with_prefix("raw")).await, 1);
}

#[tokio::test]
async fn drain_moves_each_key_in_order_to_its_new_home() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let only = client_of(&servers[..1]).await;
    add_group(&servers[0], "t");
    send_keyed(&only, 0..120).await;
    only.topic("t").send_all((0..250).map(|_| Message::new("x").key("k").delay(HOUR))).await;
    let scheduled = |server: &Redis| server.ask(&["ZRANGE", "streaming:mq:delay:t:0", "0", "-1", "WITHSCORES"]);
    let before = scheduled(&servers[0]);
    assert_eq!(empty(&drain_first(&servers).await).await, 8 * 120 + 250);
    assert!(servers[1..].iter().any(|server| scheduled(server) == before));

    send_keyed(&client_of(&servers[1..]).await, 120..125).await;
    for server in &servers[1..] {
        let moved = by_key(server, &stream("t", 0));
        assert!(moved.values().all(|bodies| bodies.iter().copied().eq(0..125)), "{moved:?}");
    }
    empty(&drain_first(&servers[1..]).await).await;
    let moved = by_key(&servers[2], &stream("t", 0));
    assert!(moved.len() == 8 && moved.values().all(|bodies| bodies.iter().copied().eq(0..125)), "{moved:?}");
}

#[tokio::test]
async fn an_ordered_consumer_handles_a_moved_backlog_before_newer_messages() {
    require_redis!();
    for in_flight in [1, 16] {
        let servers = Redis::several(2, &[]);
        let (old, new) = (client_of(&servers[..1]).await, client_of(&servers[1..]).await);
        add_group(&servers[0], "t");
        client_of(&servers).await.admin().grow("t", 3).await.unwrap();
        send_keyed(&old, 0..10).await;
        send_keyed(&new, 10..15).await;
        empty(&drain_first(&servers).await).await;
        let mut jobs =
            within(new.topic("t").group("g").order(Order::Key).in_flight(in_flight).subscribe()).await.unwrap();
        let mut next: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
        for _ in 0..8 * 15 {
            let job = within(jobs.next()).await.unwrap();
            let expected = next.entry(job.key().unwrap().to_vec()).or_default();
            assert_eq!(job.body(), expected.to_string().as_bytes());
            *expected += 1;
            job.done();
        }
    }
}

#[tokio::test]
async fn a_key_that_changed_its_broker_within_a_millisecond_keeps_its_order() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    add_group(&servers[0], "t");
    let seconds = &servers[0].ask(&["TIME"])[0];
    let (old, new) = (&servers[0], &servers[1]);
    let sends = [(old, 0, 7), (old, 1, 0), (old, 1, 1), (old, 1, 2), (new, 1, 0), (new, 1, 1), (new, 2, 0)];
    for (body, (server, ms, sequence)) in sends.into_iter().enumerate() {
        let id = format!("{seconds}00{ms}-{sequence}");
        server.ask(&["XADD", &stream("t", 0), &id, "payload", &body.to_string(), "key", "k"]);
    }
    assert_eq!(empty(&drain_first(&servers).await).await, 4);
    assert_eq!(by_key(new, &stream("t", 0)).into_values().collect::<Vec<_>>(), [[0, 1, 2, 3, 4, 5, 6]]);
}

#[tokio::test]
async fn drain_avoids_a_full_target_but_does_not_split_a_key() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    send_keyed(&client_of(&servers[..1]).await, 0..20).await;
    let drain = drain_first(&servers).await;
    fill(&servers[1]);
    assert_eq!(empty(&drain).await, 160);

    servers[1].ask(&["CONFIG", "SET", "maxmemory", "0"]);
    fill(&servers[2]);
    servers[0].ask(&["XADD", &stream("t", 0), "*", "payload", "20", "key", "k0"]);
    append(&servers[0], &stream("u", 0), 5);
    assert_eq!(drain.move_idle().await, Ok(5));
    assert_eq!(drain.move_idle().await, Err(Error::NoRoom("t".into())));
    assert_eq!(servers[1].count(&["XLEN", &stream("t", 0)]), 0);
}

#[tokio::test]
async fn wide_entries_are_moved_and_replayed() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    add_group(&servers[0], "t");
    for key in [DEAD, &stream("t", 0), &stream("u", 0)] {
        for fields in [0, 5_000, 0] {
            append_entry(&servers[0], key, "x", fields);
        }
    }
    let wide =
        "local f = {} for i = 1, 10000 do f[i] = 'v' end return redis.call('HSET', KEYS[1], '0:1-1', cmsgpack.pack(f))";
    servers[0].ask(&["EVAL", wide, "1", "streaming:mq:retry:t:g:0:body"]);
    servers[0].ask(&["ZADD", "streaming:mq:retry:t:g:0", "1", "0:1-1"]);
    assert_eq!(empty(&drain_first(&servers).await).await, 10);

    // A full server refuses the plain XADD of the wide dead letter, and only that.
    let admin = client_of(&servers[1..]).await.admin();
    fill(&servers[1]);
    admin.replay("t", Letters::all()).await.unwrap_err();
    assert_eq!(servers[1].count(&["XLEN", DEAD]), 1);
    servers[1].ask(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(admin.replay("t", Letters::all()).await.unwrap().done, 1);
    for key in [RETRIES, &stream("t", 0), &stream("u", 0)] {
        let fields = servers[1].ask(&["XRANGE", key, "-", "+"]).iter().filter(|word| *word == "f").count();
        assert_eq!((servers[1].count(&["XLEN", key]), fields), (3, 5_000), "{key}");
    }
}

#[tokio::test]
async fn a_body_that_fits_no_target_blocks_no_other_message() {
    require_redis!();
    for limit in [["--maxmemory", "6mb"], ["--proto-max-bulk-len", "1mb"]] {
        let servers = [Redis::start(), Redis::with(&limit)];
        add_group(&servers[0], "t");
        for body in ["before", &"x".repeat(8 << 20), "after"] {
            append_entry(&servers[0], &stream("t", 0), body, 0);
            servers[0].ask(&["LPUSH", "imq:q", body]);
        }
        let drain = drain_first(&servers).await;
        assert_eq!(drain.move_idle().await, Ok(4), "{limit:?}");
        drain.move_idle().await.unwrap_err();
        assert!(drain.look().await.unwrap().left.iter().map(|left| left.messages).eq([1, 1]));
    }
}

#[tokio::test]
async fn drain_needs_a_constant_number_of_commands_per_topic() {
    require_redis!();
    for topics in [20, 300] {
        let servers = Redis::several(2, &[]);
        for topic in (0..topics).map(|n| format!("t{n}")) {
            add_group(&servers[0], &topic);
            append(&servers[0], &stream(&topic, 0), 60);
        }
        let client = client_of(&servers).await;
        let drain = client.admin().drain(&address(&servers[0])).await.unwrap();
        assert_eq!(empty(&drain).await, topics * 60);
        let commands = client.inspect().await.unwrap().stats.ops;
        assert!(commands < 25 * topics + 100, "{commands} commands for {topics} topics");
        assert!(drain.disconnect_producers().await.unwrap() && drain.look().await.unwrap().is_empty());
        let commands = client.inspect().await.unwrap().stats.ops;
        drain.look().await.unwrap();
        let idle = client.inspect().await.unwrap().stats.ops - commands;
        // For each hundred topics: one command for the streams, and one for the settings on each broker.
        // A look at an empty broker makes two passes, and also reads the listings on each broker.
        assert!(idle < 22 + 6 * topics.div_ceil(100), "{idle} commands to look at {topics} finished topics");
    }
}

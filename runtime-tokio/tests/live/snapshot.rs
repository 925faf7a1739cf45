//! Fleet snapshots and the monitor, compared with data that the tests write directly to real servers.

use std::time::Duration;

use flota_tokio::{BrokerState, Config, GroupState, Monitor, Retention, Snapshot, TopicKind, connect};

use crate::support::{
    Announcer, Redis, calls, client_of, client_with, discovery, free_tcp_port, free_udp_port, require_redis, stream,
    within,
};

fn add_group(server: &Redis, topic: &str, partition: u32, group: &str) {
    server.ask(&["HSET", &format!("streaming:mq:topic:{topic}:groups"), group, "1 live 0"]);
    server.ask(&["XGROUP", "CREATE", &stream(topic, partition), group, "0", "MKSTREAM"]);
}

fn append(server: &Redis, key: &str, count: usize) {
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', i) end return 0";
    assert_eq!(server.count(&["EVAL", script, "1", key, &count.to_string()]), 0);
}

/// Delivers `count` messages of partition 0 to the consumer `c`, and acknowledges them if `settle` is set.
fn deliver(server: &Redis, topic: &str, group: &str, count: usize, settle: bool) {
    let (key, count) = (stream(topic, 0), count.to_string());
    let mut command = vec!["XREADGROUP", "GROUP", group, "c", "COUNT", &count];
    command.extend(settle.then_some("NOACK").into_iter().chain(["STREAMS", &key, ">"]));
    server.ask(&command);
}

/// Fills a bucket of scheduled messages or retries of partition 0.
fn add_waiting(server: &Redis, index: &str, overdue: usize, later: usize) {
    server.ask(&["ZADD", index, "1", "0"]);
    for n in 0..overdue + later {
        server.ask(&["ZADD", &format!("{index}:0"), if n < overdue { "1" } else { "9000000000000" }, &n.to_string()]);
    }
}

async fn refresh_until(monitor: &mut Monitor, wanted: impl Fn(&Snapshot) -> bool) -> Snapshot {
    within(async {
        loop {
            let snapshot = monitor.refresh().await.unwrap();
            if wanted(&snapshot) {
                return snapshot;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
}

fn states(snapshot: &Snapshot) -> Vec<BrokerState> {
    snapshot.brokers.iter().map(|broker| broker.state).collect()
}

#[tokio::test]
async fn a_snapshot_sums_the_brokers_counts() {
    require_redis!();
    let servers = Redis::several(2, &["--maxmemory", "100mb"]);
    for server in &servers {
        add_group(server, "t", 0, "fast");
        add_group(server, "t", 0, "slow");
        append(server, &stream("t", 0), 10);
        deliver(server, "t", "fast", 6, true);
        deliver(server, "t", "fast", 3, false);
        add_waiting(server, "streaming:mq:delay:t", 5, 3);
    }
    let server = &servers[0];
    server.ask(&["HSET", "streaming:mq:topic:t:groups", "slow", "1 live 0 1"]);
    server.ask(&["HSET", "streaming:mq:topic:t:meta", "retention", "2 0 500 -1"]);
    server.ask(&["HSET", "streaming:mq:lease:t:fast:own", "0", "7 c"]);
    add_waiting(server, "streaming:mq:retry:t:fast", 2, 1);
    append(server, "stream:topic:t:p:0:retry:fast", 4);
    append(server, "stream:topic:t:dlq", 2);
    append(server, "stream:topic:only-dead:dlq", 1);
    append(server, "stream:broadcast:news", 7);
    server.ask(&["LPUSH", "imq:mail", "a", "b"]);
    server.ask(&["ZADD", "imq:mail:delayed", "1", "due", "9000000000000", "later"]);

    let snapshot = within(client_of(&servers).await.admin().snapshot()).await.unwrap();
    let names: Vec<_> = snapshot.topics.iter().map(|topic| (topic.kind.as_str(), topic.name.as_str())).collect();
    assert_eq!(names, [("topic", "only-dead"), ("topic", "t"), ("channel", "news"), ("queue", "mail")]);
    let topic = snapshot.topic("t").unwrap();
    let counts = topic.counts;
    assert_eq!([counts.length, counts.lag, counts.pending, counts.retrying], [20, 26, 6, 3]);
    assert_eq!([counts.scheduled, counts.overdue, counts.dead], [16, 10, 2]);
    assert_eq!(counts.unprocessed, (1 + 3 + 4 + 3) + 10 + 16 + 2);
    assert_eq!(topic.retention, Some(Retention::max_len(500)));
    let [fast, slow] = &topic.groups[..] else { panic!("{topic:?}") };
    assert_eq!([fast.lag, fast.pending, fast.retrying, fast.overdue_retries, fast.backlog], [6, 6, 3, 2, 24]);
    assert_eq!((fast.state, fast.consumers[0].name.as_str(), fast.consumers[0].pending), (GroupState::Live, "c", 6));
    assert_eq!((slow.state, slow.lag, slow.backlog, slow.consumers.len()), (GroupState::Paused, 20, 30, 0));
    assert_eq!(topic.shards[0].partitions[0].groups[0].owner.as_deref(), Some("c"));
    let [channel, queue] = [2, 3].map(|at| snapshot.topics[at].counts);
    assert_eq!([channel.length, channel.unprocessed, queue.lag, queue.scheduled, queue.overdue], [7, 0, 2, 2, 1]);

    assert_eq!(states(&snapshot), [BrokerState::Ready; 2]);
    let broker = &snapshot.brokers[1];
    assert_eq!(broker.store_id, servers[1].ask(&["GET", "streaming:mq:store"]).pop());
    assert_eq!((broker.counts.length, broker.max_memory), (10, Some(100 << 20)));
    assert_eq!(broker.info["tcp_port"], servers[1].address.port().to_string());
    let skew = Duration::from_millis(broker.clock_offset_ms.unwrap().unsigned_abs());
    assert!(skew <= broker.latency.unwrap() + Duration::from_secs(1), "{broker:?}");
}

#[tokio::test]
async fn messages_on_a_broker_that_lacks_a_registered_group_are_its_lag() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    for (group, start) in [("from-start", "0"), ("from-earlier", "5-0"), ("from-later", "9000000000000-0")] {
        add_group(&servers[0], "t", 0, group);
        servers[0].ask(&["HSET", "streaming:mq:topic:t:groups", group, &format!("1 live {start}")]);
    }
    append(&servers[1], &stream("t", 0), 10);
    let topic = within(client_of(&servers).await.admin().snapshot()).await.unwrap().topics.remove(0);
    let figures =
        topic.groups.iter().map(|it| (it.name.as_str(), it.backlog, it.lag_is_lower_bound, it.oldest_ms.is_some()));
    assert_eq!(
        figures.collect::<Vec<_>>(),
        [("from-earlier", 10, false, true), ("from-later", 0, true, false), ("from-start", 10, false, true)]
    );
    assert_eq!([topic.counts.lag, topic.shards[1].counts.lag], [20, 20]);
}

#[tokio::test]
async fn rates_follow_sends_and_settlements_even_if_the_stream_is_trimmed() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    for server in &servers {
        add_group(server, "t", 0, "busy");
        add_group(server, "t", 0, "stalled");
    }
    add_group(&servers[0], "trimmed", 0, "g");
    let mut monitor = client_of(&servers).await.admin().monitor();
    assert_eq!(within(monitor.refresh()).await.unwrap().topic("t").unwrap().send_rate, None);

    append(&servers[0], &stream("t", 0), 400);
    deliver(&servers[0], "t", "busy", 100, true);
    deliver(&servers[0], "t", "busy", 50, false);
    append(&servers[0], &stream("trimmed", 0), 800);
    deliver(&servers[0], "trimmed", "g", 800, true);
    servers[0].ask(&["XTRIM", &stream("trimmed", 0), "MAXLEN", "0"]);
    let snapshot = within(monitor.refresh()).await.unwrap();

    // All rates of one broker share an interval, so their ratios are exact.
    let (topic, trimmed) = (snapshot.topic("t").unwrap(), snapshot.topic("trimmed").unwrap());
    let messages = |rate: Option<f64>| (rate.unwrap() / topic.send_rate.unwrap() * 400.0).round();
    assert_eq!([topic.groups[0].consume_rate, topic.groups[1].consume_rate].map(messages), [100.0, 0.0]);
    assert_eq!([trimmed.send_rate, trimmed.groups[0].consume_rate].map(messages), [800.0, 800.0]);
    assert_eq!([snapshot.brokers[0].send_rate, snapshot.brokers[1].send_rate].map(messages), [1_200.0, 0.0]);
}

#[tokio::test]
async fn a_broker_that_vanishes_with_messages_stays_listed_until_it_is_forgotten() {
    require_redis!();
    let (servers, port) = (Redis::several(2, &[]), free_udp_port());
    append(&servers[0], &stream("t", 0), 9);
    let announce = |at: usize| Announcer::start(servers[at].address, port, at as u32 + 1, Duration::from_millis(200));
    let announcers = [0, 1].map(announce);
    let mut monitor = client_with(discovery(port)).await.admin().monitor();
    refresh_until(&mut monitor, |snapshot| states(snapshot) == [BrokerState::Ready; 2]).await;

    drop(servers);
    announcers.into_iter().for_each(Announcer::down);
    let snapshot = refresh_until(&mut monitor, |snapshot| states(snapshot) == [BrokerState::Vanished]).await;
    assert!(snapshot.is_partial());
    assert_eq!(snapshot.brokers[0].counts.unprocessed, 9);
    assert_eq!(snapshot.topic("t").map(|topic| (topic.stranded, topic.counts.length)), Some((9, 0)));

    assert!(monitor.forget(&snapshot.brokers[0].address));
    let snapshot = within(monitor.refresh()).await.unwrap();
    assert!(snapshot.brokers.is_empty() && snapshot.topics.is_empty(), "{snapshot:?}");
}

#[tokio::test]
async fn an_unavailable_broker_keeps_its_figures_and_a_lost_store_is_reported() {
    require_redis!();
    let mut servers = Redis::several(2, &["--appendonly", "no"]);
    for server in &servers {
        add_group(server, "t", 0, "g");
        append(server, &stream("t", 0), 4);
    }
    let mut monitor = client_of(&servers).await.admin().monitor();
    within(monitor.refresh()).await.unwrap();

    servers[0].kill();
    let snapshot = within(monitor.refresh()).await.unwrap();
    assert_eq!(states(&snapshot), [BrokerState::Unavailable, BrokerState::Ready]);
    assert!(snapshot.brokers[0].cause.is_some());
    let topic = snapshot.topic("t").unwrap();
    assert_eq!((snapshot.brokers[0].counts.length, topic.counts.length, topic.stranded), (4, 4, 4));
    assert!(topic.groups[0].lag_is_lower_bound);

    servers[0].start_again();
    let snapshot = refresh_until(&mut monitor, |snapshot| snapshot.brokers[0].state.was_read()).await;
    assert_eq!(states(&snapshot), [BrokerState::Ready, BrokerState::Ready, BrokerState::Vanished]);
    assert_eq!(snapshot.brokers[2].address, snapshot.brokers[0].address);
    assert_eq!((snapshot.brokers[0].counts.length, snapshot.topic("t").unwrap().stranded), (0, 4));
}

#[tokio::test]
async fn a_fleet_without_a_reachable_broker_has_a_snapshot() {
    let client = connect(Config::brokers([format!("127.0.0.1:{}", free_tcp_port())]).unwrap()).await.unwrap();
    let snapshot = within(client.admin().snapshot()).await.unwrap();
    assert_eq!(states(&snapshot), [BrokerState::Unavailable]);
    assert!(snapshot.brokers[0].cause.as_ref().unwrap().starts_with("refused"), "{snapshot:?}");
}

#[tokio::test]
async fn full_and_restricted_brokers_are_read() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    for server in &servers {
        add_group(server, "t", 0, "g");
        append(server, &stream("t", 0), 4);
    }
    let mut monitor = client_of(&servers).await.admin().monitor();
    within(monitor.refresh()).await.unwrap();
    servers[0].ask(&["CONFIG", "SET", "maxmemory", "1"]);
    servers[1].ask(&["ACL", "SETUSER", "default", "-@dangerous", "-@scripting"]);
    servers[2].ask(&["ACL", "SETUSER", "default", "-scan"]);

    let snapshot = within(monitor.refresh()).await.unwrap();
    assert_eq!(states(&snapshot), [BrokerState::Full, BrokerState::Ready, BrokerState::Unavailable]);
    assert_eq!(snapshot.topic("t").unwrap().counts.lag, 8);
    assert_eq!(Vec::from_iter(&snapshot.brokers[1].denied), ["CLIENT LIST", "EVAL", "INFO"]);
    assert!(snapshot.brokers[2].cause.as_ref().unwrap().contains("scan"), "{snapshot:?}");
}

#[tokio::test]
async fn an_emptied_list_queue_is_reported_as_zero() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    servers[0].ask(&["LPUSH", "jobs:mail", "a"]);
    let mut monitor = client_of(&servers).await.admin().monitor().queue_prefix("jobs").unwrap();
    assert_eq!(within(monitor.refresh()).await.unwrap().topics[0].counts.lag, 1);
    servers[0].ask(&["DEL", "jobs:mail"]);
    let queue = within(monitor.refresh()).await.unwrap().topics.remove(0);
    assert_eq!((queue.kind, queue.name.as_str(), queue.groups[0].backlog), (TopicKind::Queue, "mail", 0));
}

#[tokio::test]
async fn a_slow_scan_is_reused_and_a_topic_deleted_meanwhile_disappears() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let server = &servers[0];
    for batch in 0..30 {
        let fill = "for i = 1, 20000 do redis.call('SET', ARGV[1] .. ':' .. i, '') end return 0";
        server.ask(&["EVAL", fill, "0", &batch.to_string()]);
    }
    append(server, &stream("deleted", 0), 1);
    append(server, &stream("kept", 0), 1);
    let mut monitor = client_of(&servers).await.admin().monitor();
    assert_eq!(within(monitor.refresh()).await.unwrap().topics.len(), 2);

    let scans = calls(server, "scan").count;
    server.ask(&["DEL", &stream("deleted", 0)]);
    append(server, &stream("kept", 0), 2);
    let snapshot = within(monitor.refresh()).await.unwrap();
    let lengths: Vec<_> = snapshot.topics.iter().map(|topic| (topic.name.as_str(), topic.counts.length)).collect();
    assert_eq!((lengths, calls(server, "scan").count), (vec![("kept", 3)], scans));
}

#[tokio::test]
async fn the_commands_of_many_topics_are_pipelined() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let server = &servers[0];
    let fill = "for t = 1, 100 do for p = 0, 7 do local key = 'stream:topic:t' .. t .. ':p:' .. p \
                redis.call('XADD', key, '*', 'payload', 1) redis.call('XGROUP', 'CREATE', key, 'g', '0') end end return 0";
    server.ask(&["EVAL", fill, "0"]);
    let client = client_of(&servers).await;
    let reads = server.info("stats", "total_reads_processed");
    let snapshot = within(client.admin().snapshot()).await.unwrap();
    let reads = server.info("stats", "total_reads_processed") - reads;
    assert_eq!(snapshot.topics.iter().map(|topic| topic.counts.lag).collect::<Vec<_>>(), [8; 100]);
    let commands = client.inspect().await.unwrap().stats.commands;
    assert!(reads * 5 < commands, "{commands} commands arrived in {reads} reads");
}

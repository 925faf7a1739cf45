//! A move is invisible to consumers, whatever the other brokers know about the topic.

mod on_stop;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use flota_tokio::op::{Order, Retention};
use flota_tokio::topic::When;
use flota_tokio::{Client, Config, Drain, Error, Letters, Message, Position};

use crate::support::{Redis, client_of, client_with, eventually, require_redis, stream, within};

const HOUR: Duration = Duration::from_secs(3_600);
const REGISTRY: &str = "streaming:mq:topic:t:groups";

fn add_group(server: &Redis, group: &str) {
    server.ask(&["HSET", REGISTRY, group, "1 live 0"]);
    server.ask(&["XGROUP", "CREATE", &stream("t", 0), group, "0", "MKSTREAM"]);
}

/// Sends the numbers to one server, spread over four keys.
async fn send(server: &Redis, numbers: Range<u32>) {
    let topic = client_of(std::slice::from_ref(server)).await.topic("t");
    let messages = numbers.map(|n| Message::new(n.to_string()).key_str(&format!("k{}", n % 4)));
    assert!(within(topic.send_all(messages)).await.iter().all(Result::is_ok));
}

/// Stores the numbers like [`send`], a millisecond apart, and changes to the next server after every `turn` of them.
fn store_in_turns(servers: &[Redis], numbers: Range<u32>, turn: u32) {
    let start_ms = servers[0].ask(&["TIME"])[0].parse::<u64>().unwrap() * 1_000 - u64::from(numbers.end);
    let mut connections: Vec<_> = servers.iter().map(Redis::connect).collect();
    for n in numbers {
        let (id, key) = (format!("{}-0", start_ms + u64::from(n)), format!("k{}", n % 4));
        let add = ["XADD", &stream("t", 0), &id, "payload", &n.to_string(), "key", &key];
        connections[(n / turn) as usize % servers.len()].ask(&add);
    }
}

async fn drain_first(servers: &[Redis]) -> Drain {
    within(client_of(servers).await.admin().drain(&servers[0].address.into())).await.unwrap()
}

/// Moves everything off the first server, as `flota drain --move` does.
async fn empty_first(servers: &[Redis]) {
    let drain = drain_first(servers).await;
    while within(drain.move_idle()).await.unwrap() > 0 {}
    assert_eq!(within(drain.look()).await.unwrap().left, []);
    within(drain.copy_topic_settings()).await.unwrap();
}

/// Asserts that a group gets exactly `numbers`, each key's in order.
async fn assert_in_order(client: &Client, group: &str, numbers: Range<u32>) {
    let mut jobs = within(client.topic("t").group(group).order(Order::Key).subscribe()).await.unwrap();
    let mut next: BTreeMap<u32, u32> = numbers.clone().take(4).map(|n| (n % 4, n)).collect();
    for _ in numbers {
        let job = within(jobs.next()).await.unwrap();
        let number: u32 = std::str::from_utf8(job.body()).unwrap().parse().unwrap();
        assert_eq!(next.insert(number % 4, number + 4), Some(number), "group {group}");
        job.done();
    }
    within(jobs.close(HOUR)).await.unwrap();
    let groups = within(client.admin().groups("t")).await.unwrap();
    assert_eq!(groups.iter().find(|status| status.group == group).unwrap().lag, 0);
}

#[tokio::test]
async fn a_group_that_only_another_broker_knows_gets_the_messages_that_other_groups_have_handled() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    add_group(&servers[0], "billing");
    send(&servers[0], 0..40).await;
    servers[0].ask(&["XGROUP", "SETID", &stream("t", 0), "billing", "$"]);
    add_group(&servers[1], "audit");

    let left = within(drain_first(&servers).await.look()).await.unwrap().left;
    assert_eq!((left.len(), left[0].group.as_deref(), left[0].messages), (1, Some("audit"), 40));
    empty_first(&servers).await;
    let client = client_of(&servers[1..]).await;
    assert_in_order(&client, "audit", 0..40).await;
    assert_in_order(&client, "billing", 0..0).await;
}

#[tokio::test]
async fn a_reset_that_the_source_missed_decides_what_is_moved() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    servers.iter().for_each(|server| add_group(server, "g"));
    send(&servers[0], 0..40).await;
    servers[0].ask(&["XGROUP", "SETID", &stream("t", 0), "g", "$"]);
    let client = client_of(&servers[1..]).await;
    within(client.admin().reset_group("t", "g", Position::Start, false)).await.unwrap();
    empty_first(&servers).await;
    assert_in_order(&client, "g", 0..40).await;
}

#[tokio::test]
async fn messages_go_to_the_partitions_of_the_target() {
    require_redis!();
    for (before, after) in [("8", "3"), ("2", "5")] {
        let servers = Redis::several(2, &[]);
        for (server, partitions) in servers.iter().zip([before, after]) {
            server.ask(&["HSET", "streaming:mq:topic:t:meta", "partitions", partitions]);
            server.ask(&["HSET", REGISTRY, "g", "1 live 0"]);
        }
        send(&servers[0], 0..40).await;
        send(&servers[1], 40..80).await;
        servers[0].ask(&["XADD", "stream:topic:t:dlq", "*", "payload", "80", "dead-group", "g", "dead-partition", "7"]);
        empty_first(&servers).await;

        let client = client_of(&servers[1..]).await;
        assert_in_order(&client, "g", 0..80).await;
        assert_eq!(within(client.admin().replay("t", Letters::all())).await.unwrap().done, 1);
        assert_in_order(&client, "g", 80..81).await;
    }
}

#[tokio::test]
async fn a_shared_backlog_is_stored_once_and_keeps_its_order_for_absent_and_future_groups() {
    require_redis!();
    for groups in [0, 8] {
        let servers = Redis::several(2, &[]);
        (0..groups).for_each(|n| add_group(&servers[0], &format!("g{n}")));
        send(&servers[0], 0..250).await;
        send(&servers[1], 250..500).await;
        empty_first(&servers).await;
        assert_eq!(servers[1].ask(&["KEYS", "stream:*"]), [stream("t", 0)]);
        let client = client_of(&servers[1..]).await;
        assert_in_order(&client, "future", 0..500).await;
        assert_in_order(&client, "g7", 0..500).await;
    }
}

#[tokio::test]
async fn a_key_whose_messages_alternate_between_the_brokers_is_merged_in_order() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    store_in_turns(&servers, 0..800, 20);
    empty_first(&servers).await;
    assert_in_order(&client_of(&servers[1..]).await, "g", 0..800).await;
}

#[tokio::test]
async fn drains_that_move_parts_of_one_key_take_turns_to_restore_its_order() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    store_in_turns(&servers, 0..3_000, 1_000);
    let (client, target) = (client_of(&servers).await, &servers[2]);
    let admin = client.admin();
    let first = within(admin.drain(&servers[0].address.into())).await.unwrap();
    let second = within(admin.drain(&servers[1].address.into())).await.unwrap();
    let empty = async |drain: &Drain| {
        while drain.move_idle().await.unwrap() > 0 {}
        drain.copy_topic_settings().await.unwrap();
    };
    within(async { tokio::join!(empty(&first), empty(&second)) }).await;

    // Each message is stored once, and each drain appends it again at most once.
    let appended = target.text(&["INFO", "commandstats"]);
    let appended = appended.split_once("cmdstat_xadd:calls=").unwrap().1.split(',').next().unwrap();
    assert!(appended.parse::<u32>().unwrap() <= 3 * 3_000, "{appended} entries were appended");
    assert_eq!(target.ask(&["KEYS", "*reordering*"]), [""; 0]);
    assert_in_order(&client_of(&servers[2..]).await, "g", 0..3_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_keep_their_order_while_a_producer_sends_to_the_target() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    send(&servers[0], 0..400).await;
    let topic = client_of(&servers[1..]).await.topic("t");
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let producer = tokio::spawn(async move {
        let mut next = 400;
        while next < 4_000 && stopped.try_recv().is_err() {
            topic.send(Message::new(next.to_string()).key_str(&format!("k{}", next % 4))).await.unwrap();
            next += 1;
        }
        next
    });
    eventually(|| servers[1].count(&["XLEN", &stream("t", 0)]), |length| *length > 300).await;
    empty_first(&servers).await;
    let _ = stop.send(());
    let sent = within(producer).await.unwrap();
    assert_in_order(&client_of(&servers[1..]).await, "g", 0..sent).await;
}

#[tokio::test]
async fn a_resumed_group_handles_its_moved_backlog_first() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (client, only) = (client_of(&servers).await, client_of(&servers[1..]).await);
    let mut jobs = within(only.topic("t").group("paused").order(Order::Key).subscribe()).await.unwrap();
    eventually(|| servers[1].text(&["HKEYS", "streaming:mq:lease:t:paused:own"]), |owned| owned == "0").await;
    let mut diagnostics = only.diagnostics();
    within(client.admin().pause_group("t", "paused")).await.unwrap();
    while within(diagnostics.next()).await.unwrap().code() != "group_paused" {}
    // Another group has handled the messages, so they go to a retry stream.
    add_group(&servers[0], "done");
    send(&servers[0], 0..100).await;
    servers[0].ask(&["XGROUP", "SETID", &stream("t", 0), "done", "$"]);
    send(&servers[1], 100..200).await;
    empty_first(&servers).await;

    within(client.admin().resume_group("t", "paused")).await.unwrap();
    let mut next = [0, 1, 2, 3];
    for _ in 0..200 {
        let job = within(jobs.next()).await.unwrap();
        let number: usize = std::str::from_utf8(job.body()).unwrap().parse().unwrap();
        assert_eq!(std::mem::replace(&mut next[number % 4], number + 4), number);
        job.done();
    }
}

#[tokio::test]
async fn a_resumed_group_without_a_moved_backlog_does_not_wait_for_a_lease_renewal() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    // No timer of the lease fires within the test's patience.
    let mut config = Config::brokers([servers[0].address()]).unwrap();
    config.timing.block = Duration::from_secs(600);
    let client = client_with(config).await;
    let group = client.topic("t").group("paused").order(Order::Key).claim_after(Duration::from_secs(600));
    let mut jobs = within(group.subscribe()).await.unwrap();
    eventually(|| servers[0].text(&["HKEYS", "streaming:mq:lease:t:paused:own"]), |owned| owned == "0").await;
    let mut diagnostics = client.diagnostics();
    within(client.admin().pause_group("t", "paused")).await.unwrap();
    while within(diagnostics.next()).await.unwrap().code() != "group_paused" {}
    send(&servers[0], 0..1).await;
    within(client.admin().resume_group("t", "paused")).await.unwrap();
    assert_eq!(within(jobs.next()).await.unwrap().body(), &b"0"[..]);
}

#[tokio::test]
async fn copies_for_single_groups_leave_the_target_room_for_other_topics() {
    require_redis!();
    let servers = [Redis::start(), Redis::with(&["--maxmemory", "12mb"])];
    (0..8).for_each(|n| add_group(&servers[0], &format!("g{n}")));
    let fill = "for _ = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', string.rep('x', 1000)) end return 0";
    servers[0].ask(&["EVAL", fill, "1", &stream("t", 0), "2000"]);
    servers[0].ask(&["XGROUP", "SETID", &stream("t", 0), "g0", "$"]);
    servers[0].ask(&["EVAL", fill, "1", &stream("u", 0), "10"]);

    let drain = drain_first(&servers).await;
    let mut result = Ok(1);
    while matches!(result, Ok(1..)) {
        result = within(drain.move_idle()).await;
    }
    assert_eq!(result, Err(Error::NoRoom("t".into())));
    assert_eq!(servers[1].count(&["XLEN", &stream("u", 0)]), 10);
    assert!(servers[1].info("memory", "used_memory") < 11 << 20);
}

#[tokio::test]
async fn a_length_limit_does_not_delete_a_moved_backlog() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    servers.iter().for_each(|server| add_group(server, "g"));
    send(&servers[0], 0..200).await;
    send(&servers[1], 200..400).await;
    let client = client_of(&servers[1..]).await;
    let admin = client.admin();
    let limit = || admin.retain("t", Retention::acked().and_max_len(200));
    within(limit()).await.unwrap();
    empty_first(&servers).await;
    within(limit()).await.unwrap();
    assert_in_order(&client, "g", 0..400).await;
}

#[tokio::test]
async fn a_moved_message_keeps_its_age_and_expiry() {
    require_redis!();
    for has_group in [false, true] {
        let servers = Redis::several(2, &[]);
        if has_group {
            add_group(&servers[0], "g");
        }
        let hour_ago = servers[0].count(&["TIME"]) * 1_000 - 3_600_000;
        for (seq, body, expires) in [(0, "expired", "+60000"), (1, "valid", "+7200000")] {
            servers[0].ask(&[
                "XADD",
                &stream("t", 0),
                &format!("{hour_ago}-{seq}"),
                "payload",
                body,
                "expires",
                expires,
            ]);
        }
        servers[0].ask(&["XADD", "stream:topic:t:dlq", &format!("{hour_ago}-0"), "payload", "x", "dead-group", "g"]);
        empty_first(&servers).await;
        add_group(&servers[1], "g");

        let client = client_of(&servers[1..]).await;
        let age_ms = within(client.admin().groups("t")).await.unwrap()[0].oldest_ms.unwrap();
        let dead_ms = within(client.admin().dead_letters("t", Letters::all())).await.unwrap()[0].dead_ms;
        assert!(age_ms >= 3_590_000 && dead_ms.abs_diff(hour_ago) < 10_000, "{age_ms} {dead_ms}");
        let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
        assert_eq!(within(jobs.next()).await.unwrap().body(), b"valid");
    }
}

#[tokio::test]
async fn only_deliveries_to_consumers_count_as_attempts() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    add_group(&servers[0], "g");
    send(&servers[0], 0..3).await;
    let first = servers[0].ask(&["XREADGROUP", "GROUP", "g", "dead", "COUNT", "1", "STREAMS", &stream("t", 0), ">"]);
    servers[0].ask(&["XCLAIM", &stream("t", 0), "g", "@free", "0", &first[1], "RETRYCOUNT", "3"]);
    servers[0].ask(&["XGROUP", "DELCONSUMER", &stream("t", 0), "g", "dead"]);

    servers[1].ask(&["CONFIG", "SET", "maxmemory", "1"]);
    for _ in 0..2 {
        within(drain_first(&servers).await.move_idle()).await.unwrap_err();
    }
    let pending = servers[0].ask(&["XPENDING", &stream("t", 0), "g", "-", "+", "9"]);
    let held: Vec<_> = pending.chunks(4).map(|entry| (entry[1].as_str(), entry[3].as_str())).collect();
    assert_eq!(held, [("@free", "3"), ("@free", "0"), ("@free", "0")]);

    servers[1].ask(&["CONFIG", "SET", "maxmemory", "0"]);
    empty_first(&servers).await;
    let mut jobs = within(client_of(&servers[1..]).await.topic("t").group("g").subscribe()).await.unwrap();
    let mut attempts = BTreeMap::new();
    for _ in 0..3 {
        let job = within(jobs.next()).await.unwrap();
        attempts.insert(job.body().to_vec(), job.attempt());
        job.done();
    }
    assert!(attempts.into_values().eq([4, 1, 1]));
}

#[tokio::test]
async fn handled_ids_are_remembered_after_two_brokers_have_left() {
    require_redis!();
    let servers = Redis::several(4, &[]);
    let handle = async |servers: &[Redis], last: &str| {
        let topic = client_of(servers).await.topic("t");
        for n in 0..40 {
            within(topic.send(Message::new("x").unique(n.to_string()))).await.unwrap();
        }
        let mut jobs = within(topic.group("g").dedupe(HOUR).in_flight(1).subscribe()).await.unwrap();
        for server in servers {
            server.ask(&["XADD", &stream("t", 0), "*", "payload", last]);
        }
        let (mut handled, mut ended) = (0, 0);
        while ended < servers.len() {
            let job = within(jobs.next()).await.unwrap();
            if job.body() == b"x" {
                handled += 1
            } else {
                ended += usize::from(job.body() == last.as_bytes())
            }
            job.done();
        }
        within(jobs.close(HOUR)).await.unwrap();
        handled
    };
    assert_eq!(handle(&servers, "first").await, 40);
    empty_first(&servers).await;
    empty_first(&servers[1..]).await;
    assert_eq!(handle(&servers[2..], "second").await, 0);
}

#[tokio::test]
async fn delayed_list_messages_move_while_a_consumer_runs() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let mail = client_of(&servers[..1]).await.list("mail");
    within(mail.push_when(&1, When::After(HOUR))).await.unwrap();
    let _consumer = within(mail.subscribe()).await.unwrap();
    eventually(|| servers[0].text(&["CLIENT", "LIST"]), |list| list.contains(":reader:")).await;
    empty_first(&servers).await;
    assert_eq!(servers[1].count(&["ZCARD", "imq:mail:delayed"]), 1);
}

#[tokio::test]
async fn a_silent_connection_is_no_list_consumer() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let mut vanished = servers[0].connect();
    vanished.ask(&["CLIENT", "SETNAME", "imq:mail:reader:pid:1:host:gone"]);
    servers[0].ask(&["LPUSH", "imq:mail", "x"]);
    let drain = drain_first(&servers).await;
    let idle = || {
        let list = servers[0].text(&["CLIENT", "LIST"]);
        let (_, rest) = list.split_once("host:gone").unwrap().1.split_once("idle=").unwrap();
        rest.split(' ').next().unwrap().parse::<u32>().unwrap()
    };
    tokio::time::sleep(Duration::from_secs(30)).await;
    eventually(idle, |idle_s| *idle_s > 30).await;
    assert_eq!(within(drain.move_idle()).await, Ok(1));
}

#[tokio::test]
async fn a_send_that_is_still_under_way_cannot_arrive_after_the_broker_was_found_empty() {
    use std::io::{Read, Write};
    require_redis!();
    let servers = Redis::several(2, &[]);
    let mut producer = std::net::TcpStream::connect(servers[0].address).unwrap();
    let start =
        format!("CLIENT SETNAME flota.shop.1\r\n*3\r\n$5\r\nLPUSH\r\n$5\r\nimq:q\r\n$20001\r\n{}", "x".repeat(20_000));
    producer.write_all(start.as_bytes()).unwrap();
    eventually(|| servers[0].text(&["CLIENT", "LIST"]), |list| list.contains("qbuf=20000")).await;
    servers[0].ask(&["SET", flota_core::key::DRAINING, "1"]);
    assert!(within(drain_first(&servers).await.look()).await.unwrap().is_empty());

    let _ = producer.write_all(b"x\r\nQUIT\r\n");
    let _ = producer.read_to_end(&mut Vec::new());
    assert_eq!(servers[0].count(&["LLEN", "imq:q"]), 0);
}

#[tokio::test]
async fn a_mark_from_the_future_does_not_stall_the_drain() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    servers[0].ask(&["SET", flota_core::key::DRAINING, "99999999999999"]);
    let drain = drain_first(&servers).await;
    let first = within(drain.look()).await.unwrap().unheard;
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(within(drain.look()).await.unwrap().unheard < first);
}

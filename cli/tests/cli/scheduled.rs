//! `flota scheduled` and `flota send --print-ids`.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::{Redis, Running, Said, eventually, flota, free_tcp_port, require_redis, run, stream_of};

fn on(brokers: &str, args: &[&str], input: &[u8]) -> Said {
    run(&[args, &["--broker", brokers]].concat(), input)
}

fn both(servers: &[Redis; 2]) -> String {
    format!("{},{}", servers[0].address(), servers[1].address())
}

fn numbers(count: usize) -> Vec<u8> {
    (0..count).flat_map(|n| format!("{n}\n").into_bytes()).collect()
}

/// Schedules one message in topic `t`, and returns its id.
fn schedule(brokers: &str, body: &[u8], flags: &[&str]) -> String {
    let said = on(brokers, &[&["send", "t", "-", "--print-ids"], flags].concat(), body).succeeded();
    said.text().trim_end().to_string()
}

fn list(brokers: &str, limit: &str) -> Said {
    on(brokers, &["scheduled", "list", "t", "--json", "--limit", limit], b"").succeeded()
}

fn ids(objects: &[Value]) -> Vec<&str> {
    objects.iter().filter_map(|object| object["id"].as_str()).collect()
}

#[test]
fn messages_are_listed_by_due_time_and_cancelled_by_id() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let (brokers, large) = (both(&servers), "x".repeat(3 << 20));
    let last = schedule(&servers[0].address(), large.as_bytes(), &["--delay", "3h"]);
    let first = schedule(&servers[0].address(), b"a\x1b[2J\nb", &["--delay", "1h", "--key", "k", "--header", "n=v"]);
    let second = schedule(&servers[1].address(), b"\xff", &["--delay", "2h"]);

    let listed = list(&brokers, "3");
    let all = listed.json();
    assert_eq!(ids(&all), [&first, &second, &last]);
    assert!(!listed.err.contains("list_truncated"), "{}", listed.err);
    assert_eq!(
        [&all[0]["key"], &all[0]["headers"], &all[0]["overdue"]],
        [&json!("k"), &json!({"n": "v"}), &json!(false)]
    );
    assert_eq!([&all[1]["body"], &all[1]["broker"]], [&json!({"base64": "/w=="}), &json!(servers[1].address())]);
    assert!(all[2]["body"] == *large);
    assert_eq!(all[0]["due_ms"].to_string(), servers[0].text(&["ZSCORE", "streaming:mq:delay:t:0", &first]));
    let table = on(&brokers, &["scheduled", "list", "t"], b"").succeeded().text();
    assert!(
        table.contains(r"a\u{1b}[2J\nb") && table.contains("... (3145728 bytes)") && table.len() < 1_000,
        "{table}"
    );

    let dry = on(&brokers, &["scheduled", "cancel", "t", &second, "--dry-run", "--json"], b"").succeeded();
    assert_eq!(dry.json(), [json!({"cancelled": 1, "gone": 0, "unknown": [], "dry_run": true})]);
    on(&brokers, &["scheduled", "cancel", "t", &second, &second], b"").succeeded();
    let said = on(&brokers, &["scheduled", "cancel", "t", &first, &second, "typo", "--json"], b"");
    assert_eq!(said.json(), [json!({"cancelled": 1, "gone": 0, "unknown": [second, "typo"]})]);
    assert!(said.code() == 1 && said.err.contains("not_found") && said.err.contains(&second), "{said:?}");
    assert_eq!(on(&brokers, &["scheduled", "cancel", "t"], b"").code(), 2);
    assert_eq!(ids(&list(&brokers, "3").json()), [&last]);
}

#[test]
fn a_limit_keeps_the_earliest_of_many_and_says_so() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let brokers = both(&servers);
    let send = ["send", "t", "--delay", "1h", "--partitions", "2", "--print-ids"];
    let sent = on(&brokers, &send, &numbers(4_500)).succeeded().text();
    // Release 0.1.0 gives messages of one millisecond equal scores, and these span a page.
    let bucket = "streaming:mq:delay:t:0";
    let (members, tie) = (servers[0].text(&["ZRANGE", bucket, "0", "-1"]), "4000000000000");
    let tied = members.split(' ').skip(10).flat_map(|id| [tie, id]);
    servers[0].text(&["ZADD", bucket].into_iter().chain(tied).collect::<Vec<_>>());

    let all = list(&brokers, "5000").json();
    assert!(all.is_sorted_by_key(|message| message["due_ms"].as_u64()));
    assert_eq!((all.len(), BTreeSet::from_iter(ids(&all))), (4_500, sent.lines().collect()));
    let few = list(&brokers, "70");
    let due = |messages: &[Value]| messages.iter().map(|message| message["due_ms"].clone()).collect::<Vec<_>>();
    assert_eq!(due(&few.json()), due(&all[..70]));
    assert!(few.err.contains("list_truncated") && few.err.contains("70 of 4500"), "{few:?}");

    let said = on(&brokers, &["scheduled", "cancel", "t", "--all"], b"").succeeded();
    assert_eq!(said.text(), "cancelled 4500 scheduled messages\n");
    assert!(servers.iter().all(|server| server.text(&["KEYS", "streaming:mq:delay:*"]).is_empty()));
}

#[test]
fn overdue_messages_and_missed_brokers_are_reported() {
    require_redis!();
    let redis = Redis::start();
    let brokers = format!("{},127.0.0.1:{}", redis.address(), free_tcp_port());
    let id = schedule(&redis.address(), b"x", &["--delay", "500ms"]);
    schedule(&redis.address(), b"y", &["--delay", "1h"]);
    eventually(|| list(&redis.address(), "1").json(), |listed| listed[0]["overdue"] == true);
    let table = on(&brokers, &["scheduled", "list", "t"], b"").succeeded().text();
    assert!(table.contains("1 listed message overdue") && table.contains("partial result: omits"), "{table}");

    on(&brokers, &["scheduled", "cancel", "t", &id], b"").succeeded();
    let said = on(&brokers, &["scheduled", "cancel", "t", "--all", "--json"], b"");
    assert_eq!((said.code(), &said.json()[0]["cancelled"], &said.json()[0]["partial"]), (1, &json!(1), &json!(true)));
}

#[test]
fn an_empty_listing_warns_if_the_topic_does_not_exist() {
    require_redis!();
    let redis = Redis::start();
    on(&redis.address(), &["send", "t", "x"], b"").succeeded();
    for command in ["dlq", "scheduled"] {
        let said = on(&redis.address(), &[command, "list", "typo", "--json"], b"").succeeded();
        assert!(said.out.is_empty() && said.err.contains("topic typo does not exist"), "{said:?}");
        assert!(!on(&redis.address(), &[command, "list", "t"], b"").succeeded().err.contains("does not exist"));
    }
}

#[test]
fn ids_are_printed_in_input_order_although_one_broker_is_slow() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let brokers = both(&servers);
    let command = flota(&["send", "t", "--print-ids", "--broker", &brokers]);
    let (input, mut writer) = std::io::pipe().unwrap();
    let sender = Running::reading(command, input);
    writer.write_all(b"a\nb\n").unwrap();
    // Ids appear before the input ends.
    eventually(|| sender.lines().len(), |printed| *printed == 2);
    servers[0].text(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
    writer.write_all(&numbers(300)).unwrap();
    drop(writer);
    // Later lines overtake those that the paused broker holds.
    eventually(|| servers[1].count(&["XLEN", &stream_of("t")]), |length| *length >= 50);
    servers[0].text(&["CLIENT", "UNPAUSE"]);
    let sent = sender.ended().succeeded();
    assert!(sent.err.contains("sent 302 messages"), "{sent:?}");

    let mut stored = on(&brokers, &["consume", "t", "-g", "g", "--max", "302", "--json"], b"").succeeded().json();
    stored.retain(|message| message["body"] != "a" && message["body"] != "b");
    stored.sort_by_key(|message| message["body"].as_str().unwrap().parse::<u32>().unwrap());
    assert_eq!(sent.text().lines().skip(2).collect::<Vec<_>>(), ids(&stored));
}

#[test]
fn failed_lines_print_no_id_and_json_gives_the_line_numbers() {
    require_redis!();
    let redis = Redis::start();
    let input = [b"one\n\n", &*vec![b'x'; 17 << 20], b"\nfour\n"].concat();
    let said = on(&redis.address(), &["send", "t", "--print-ids", "--skip-blank", "--json"], &input);
    let [one, four, summary] = &said.json()[..] else { panic!("{said:?}") };
    assert_eq!(said.code(), 1);
    assert_eq!([&one["line"], &four["line"], &summary["sent"], &summary["failed"]], [1, 4, 2, 1]);
    let stored = redis.text(&["XRANGE", &stream_of("t"), "-", "+"]);
    assert!(stored.contains(&format!("four id {}", four["id"].as_str().unwrap())), "{stored}");
}

#[test]
fn a_closed_output_does_not_stop_the_send() {
    require_redis!();
    let redis = Redis::start();
    let mut command = flota(&["send", "t", "--print-ids", "--broker", &redis.address()]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    drop(child.stdout.take());
    child.stdin.take().unwrap().write_all(&numbers(5_000)).unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(redis.text(&["XLEN", &stream_of("t")]), "5000");
}

#[test]
fn a_message_is_due_at_the_given_time_and_at_once_if_that_has_passed() {
    require_redis!();
    let redis = Redis::start();
    let broker = redis.address();
    for time in ["2100-01-01T01:00:00+01:00", "2100-01-01 00:00"] {
        schedule(&broker, b"later", &["--at", time]);
    }
    let listed = list(&broker, "10").json();
    let due: Vec<_> = listed.iter().filter_map(|message| message["due_ms"].as_u64()).collect();
    assert_eq!(due, [4_102_444_800_000; 2], "{listed:?}");

    let said = on(&broker, &["send", "t", "now", "--at", "2020-01-01T00:00:00Z"], b"").succeeded();
    assert!(said.err.contains("2020-01-01 00:00:00Z is in the past"), "{said:?}");
    assert_eq!(on(&broker, &["consume", "t", "-g", "g", "--max", "1"], b"").succeeded().text(), "now\n");
}

#[test]
fn a_retry_waits_for_the_delay_of_its_consumer() {
    require_redis!();
    let redis = Redis::start();
    let broker = redis.address();
    let fail = |topic, flags: &[&str]| {
        on(&broker, &["send", topic, "x"], b"").succeeded();
        on(&broker, &[&["consume", topic, "-g", "g", "--exec", "false"], flags].concat(), b"").succeeded();
    };
    // The default limit of 5 min gives way to a longer first delay.
    fail("slow", &["--retry-delay", "10h", "--max", "1"]);
    let table = on(&broker, &["jobs", "slow", "--state", "retrying"], b"").succeeded().text();
    assert!(regex::Regex::new(r"in [4-9]h").unwrap().is_match(&table), "{table}");

    // By default, these retries would take more than half an hour.
    fail("fast", &["--retry-max-delay", "1ms", "--max-deliveries", "25", "--max", "25"]);
    assert_eq!(on(&broker, &["dlq", "list", "fast", "--json"], b"").succeeded().json()[0]["attempts"], 25);
}

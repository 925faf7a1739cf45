//! `--stream`: existing streams of other programs.

use serde_json::{Value, json};

use crate::support::{Redis, Running, Said, eventually, require_redis, run};

/// Has a colon, a hash tag, a space and the part by which scripts find a namespace.
const KEY: &str = "app:stream:{new orders}";
const TOPIC: &str = "@app/stream/%7Bnew%20orders%7D";

fn with<T>(servers: &[&Redis], args: &[&str], run: impl FnOnce(&[&str]) -> T) -> T {
    let brokers = servers.iter().map(|server| server.address()).collect::<Vec<_>>().join(",");
    run(&[args, &["--broker", &brokers, "--namespace", "shop"]].concat())
}

fn flota(servers: &[&Redis], args: &[&str]) -> Said {
    with(servers, args, |args| run(args, b""))
}

fn consume(servers: &[&Redis], count: usize, more: &[&str]) -> Vec<Value> {
    let args = ["consume", "--stream", KEY, "-g", "workers", "--json", "--idle", "30", "--max", &count.to_string()];
    flota(servers, &[&args, more].concat()).succeeded().json()
}

/// Adds an entry with the fields that Flota interprets in its own streams, and returns its id and its body.
fn add(server: &Redis, number: u32) -> (String, Value) {
    let fields = ["n", &number.to_string(), "payload", "p", "attempt", "9", "expires", "1", "partitionId", "x"];
    let body = format!(r#"{{"n":"{number}","payload":"p","attempt":"9","expires":"1","partitionId":"x"}}"#);
    (server.text(&[&["XADD", KEY, "*"], &fields[..]].concat()), body.into())
}

fn bodies(messages: &[Value]) -> Vec<Value> {
    let mut bodies: Vec<Value> = messages.iter().map(|message| message["body"].clone()).collect();
    bodies.sort_by_key(Value::to_string);
    bodies
}

#[test]
fn a_group_is_taken_over_beside_its_old_worker() {
    require_redis!();
    let server = Redis::start();
    let (ids, all): (Vec<_>, Vec<_>) = (0..6).map(|number| add(&server, number)).unzip();
    server.ask(&["XGROUP", "CREATE", KEY, "workers", "0"]);
    server.ask(&["XREADGROUP", "GROUP", "workers", "old", "COUNT", "3", "STREAMS", KEY, ">"]);
    server.ask(&["XACK", KEY, "workers", &ids[0]]);
    server.ask(&["XCLAIM", KEY, "workers", "old", "0", &ids[1], "RETRYCOUNT", "50"]);
    // The old worker is alive, but will never acknowledge its two entries.
    let read_own = || drop(server.ask(&["XREADGROUP", "GROUP", "workers", "old", "STREAMS", KEY, "9999999999999-0"]));
    let got = std::thread::scope(|scope| {
        let consumer = scope.spawn(|| consume(&[&server], 5, &["--claim-after", "1s"]));
        while !consumer.is_finished() {
            read_own();
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        consumer.join().unwrap()
    });
    assert_eq!(bodies(&got), all[1..]);
    assert!(got.iter().all(|message| message["topic"] == TOPIC), "{got:?}");
    assert_eq!(server.ask(&["XPENDING", KEY, "workers"])[0], "0");
    let tail = flota(&[&server], &["tail", "--stream", KEY, "--from", "start", "--max", "6", "--json"]).succeeded();
    assert_eq!(bodies(&tail.json()), all);
    let outside: Vec<_> = server.ask(&["KEYS", "*"]).into_iter().filter(|key| !key.starts_with("shop:")).collect();
    assert_eq!(outside, [KEY]);
}

#[test]
fn retries_dead_letters_and_replays_keep_the_body_and_leave_the_stream_alone() {
    require_redis!();
    let server = Redis::start();
    let (_, body) = add(&server, 0);
    let failed = consume(&[&server], 2, &["--exec", "false", "--max-deliveries", "2"]);
    assert_eq!((bodies(&failed), &failed[1]["attempt"]), (vec![body.clone(); 2], &json!(2)));
    // Commands take the key itself after `@` too.
    let dead = flota(&[&server], &["dlq", "list", &format!("@{KEY}"), "--json"]).succeeded().json();
    assert_eq!(bodies(&dead), std::slice::from_ref(&body));
    flota(&[&server], &["dlq", "replay", TOPIC, "--all"]).succeeded();
    assert_eq!(bodies(&consume(&[&server], 1, &[])), [body]);
    assert_eq!(server.count(&["XLEN", KEY]), 1);
}

#[test]
fn the_stream_is_trimmed_only_on_request_and_outlives_its_topic() {
    require_redis!();
    let server = Redis::start();
    // Old enough to be trimmed, and more than a stream node.
    for number in 1..=300 {
        server.ask(&["XADD", KEY, &format!("{number}-0"), "n", "0"]);
    }
    assert_eq!(consume(&[&server], 300, &[]).len(), 300);
    let listed = flota(&[&server], &["topics", "--json"]).succeeded().json();
    assert_eq!((&listed[0]["topic"], &listed[0]["length"]), (&json!(TOPIC), &json!(300)), "{listed:?}");
    assert!(flota(&[&server], &["topic", "retain", TOPIC]).succeeded().text().contains("forever"));
    assert_eq!(flota(&[&server], &["topic", "grow", TOPIC, "--partitions", "2"]).code(), 2);
    flota(&[&server], &["topic", "retain", TOPIC, "--max-len", "7"]).succeeded();
    let deleted = flota(&[&server], &["topic", "delete", TOPIC, "--yes", "--force"]).succeeded().text();
    assert!(deleted.contains("keeps its entries and groups"), "{deleted}");
    assert_eq!(server.count(&["XLEN", KEY]), 7);
    assert!(server.ask(&["XINFO", "GROUPS", KEY]).contains(&"workers".into()));
    assert!(server.ask(&["KEYS", "*@*"]).iter().all(String::is_empty));
}

#[test]
fn a_drain_waits_for_the_entries_of_a_broker_that_no_consumer_has_met() {
    require_redis!();
    let (known, new) = (Redis::start(), Redis::start());
    add(&known, 0);
    consume(&[&known], 1, &[]);
    let (_, body) = add(&new, 1);
    let (fleet, address) = ([&known, &new], new.address());
    let stuck = flota(&fleet, &["drain", &address, "--move"]);
    assert!(stuck.code() == 1 && stuck.text().contains("adopted stream") && stuck.text().contains(TOPIC), "{stuck:?}");
    assert_eq!((known.count(&["XLEN", KEY]), new.count(&["XLEN", KEY])), (1, 1));

    // The dead letter is moved, and an entry after the mark shows a producer that ignores the drain.
    assert_eq!(bodies(&consume(&fleet, 1, &["--exec", "false", "--max-deliveries", "1"])), std::slice::from_ref(&body));
    add(&new, 2);
    consume(&fleet, 1, &[]);
    let drain = with(&fleet, &["drain", &address, "--move"], Running::start);
    drain.until_said("still adds entries");
    drain.ended_after(std::time::Duration::from_secs(20)).succeeded();
    assert_eq!(bodies(&flota(&[&known], &["dlq", "list", TOPIC, "--json"]).succeeded().json()), [body]);
}

#[test]
fn a_group_with_a_running_old_worker_is_in_use() {
    require_redis!();
    let server = Redis::start();
    add(&server, 0);
    server.ask(&["XGROUP", "CREATE", KEY, "audit", "0"]);
    server.ask(&["XREADGROUP", "GROUP", "audit", "old", "STREAMS", KEY, ">"]);
    let refused = flota(&[&server], &["groups", "delete", TOPIC, "audit", "--yes"]);
    assert!(refused.code() == 1 && refused.err.contains("--force"), "{refused:?}");
    assert!(!flota(&[&server], &["groups", TOPIC]).succeeded().text().contains("disconnected"));
}

#[test]
fn a_user_who_may_not_read_the_stream_gets_the_other_topics_and_a_warning() {
    require_redis!();
    let server = Redis::start();
    add(&server, 0);
    consume(&[&server], 1, &[]);
    flota(&[&server], &["send", "t", "x"]).succeeded();
    server.ask(&["ACL", "SETUSER", "ops", "on", ">secret", "~shop:*", "+@all"]);
    let url = format!("redis://ops:secret@{}", server.address());
    let listed = run(&["topics", "--json", "--namespace", "shop", "--broker", &url], b"").succeeded();
    assert!(listed.json().len() == 1 && listed.err.contains("stream_forbidden"), "{listed:?}");
}

#[test]
fn a_missing_or_unfit_key_is_reported() {
    require_redis!();
    let server = Redis::start();
    let start = |key| with(&[&server], &["consume", "--stream", key, "-g", "g"], Running::start);
    let waiting = start("ordres");
    waiting.until_said(r#"the stream "ordres" does not exist"#);
    server.ask(&["XADD", "ordres", "*", "n", "1"]);
    eventually(|| waiting.lines(), |lines| lines == &[r#"{"n":"1"}"#]);
    server.ask(&["SET", "text", "x"]);
    start("text").until_said(r#""text" is not a stream"#);
    for args in [&["--stream", "stream:topic:t:p:0"][..], &["--stream", ""], &["t", "--stream", "s"], &[]] {
        assert_eq!(flota(&[&server], &[&["consume", "-g", "g"], args].concat()).code(), 2, "{args:?}");
    }
}

#[test]
fn a_named_field_is_the_body_on_every_attempt() {
    require_redis!();
    let server = Redis::start();
    server.ask(&["XADD", KEY, "*", "other", "x"]);
    server.ask(&["EVAL", r"return redis.call('XADD', KEYS[1], '*', 'n', 1, 'payload', '\255\0\34')", "1", KEY]);
    let args = ["consume", "--stream", KEY, "-g", "workers", "--body-field", "payload", "--idle", "30", "--max", "2"];
    let said = flota(&[&server], &[&args[..], &["--max-deliveries", "2", "--exec", "od -An -tx1; false"]].concat());
    assert_eq!(said.text().split_whitespace().collect::<String>(), "ff0022ff0022", "{said:?}");
    assert!(said.err.contains(r#"lacks the body field "payload""#), "{said:?}");
    flota(&[&server], &["dlq", "replay", TOPIC, "--all"]).succeeded();
    assert_eq!(bodies(&consume(&[&server], 2, &[])), [r#"{"n":"1","payload":{"base64":"/wAi"}}"#, r#"{"other":"x"}"#]);
    assert_eq!(flota(&[&server], &["consume", "t", "-g", "g", "--body-field", "payload"]).code(), 2);
}

#[test]
fn a_misspelt_body_field_consumes_nothing() {
    require_redis!();
    let server = Redis::start();
    (0..10).for_each(|number| drop(add(&server, number)));
    let said =
        flota(&[&server], &["consume", "--stream", KEY, "-g", "workers", "--body-field", "Payload", "--idle", "1"]);
    assert!(said.code() == 2 && said.err.contains(r#""payload""#), "{said:?}");
    assert_eq!(consume(&[&server], 10, &[]).len(), 10);
}

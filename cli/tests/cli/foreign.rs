//! Entries that other programs write: those without `payload`, and the Java layout.

use serde_json::{Value, json};

use crate::support::{Redis, Said, create_group, require_redis, run, stream_of};

/// Has every name that Flota uses in its own entries, except `payload`.
const FIELDS: [(&str, &str); 9] = [
    ("order_id", "91204"),
    ("id", "7"),
    ("key", "k"),
    ("origin", "JFK"),
    ("attempt", "99"),
    ("expires", "1"),
    ("dead-reason", "none"),
    ("foreign:origin", "LHR"),
    ("total", "4900"),
];

fn add_order(server: &Redis) -> String {
    let stream = stream_of("t");
    let fields = FIELDS.iter().flat_map(|(name, value)| [*name, *value]);
    server.text(&["XADD", &stream, "*"].into_iter().chain(fields).collect::<Vec<_>>());
    format!("{{{}}}", FIELDS.map(|(name, value)| format!("{name:?}:{value:?}")).join(","))
}

fn flota(servers: &[&Redis], args: &[&str]) -> Said {
    let addresses: Vec<String> = servers.iter().map(|server| server.address()).collect();
    let brokers = addresses.iter().flat_map(|address| ["--broker", address]);
    run(&args.iter().copied().chain(brokers).collect::<Vec<_>>(), b"").succeeded()
}

fn consume(server: &Redis, group: &str, count: usize) -> Vec<Value> {
    flota(&[server], &["consume", "t", "-g", group, "--max", &count.to_string(), "--idle", "20", "--json"]).json()
}

#[test]
fn every_reader_gets_the_fields_as_json() {
    require_redis!();
    let server = Redis::start();
    let body = add_order(&server);
    let tail = flota(&[&server], &["tail", "t", "--from", "start", "--max", "1"]);
    assert_eq!(tail.text().trim_end(), body);
    let message = consume(&server, "g", 1).remove(0);
    assert_eq!((&message["body"], &message["attempt"]), (&json!(body), &json!(1)));
    add_order(&server);
    let executed = flota(&[&server], &["consume", "t", "-g", "g", "--max", "1", "--idle", "20", "--exec", "cat"]);
    assert_eq!(executed.text().trim_end(), body);
    // No environment variable can hold this id.
    server.text(&["XADD", &stream_of("t"), "*", "id", "a\0b"]);
    let executed = flota(&[&server], &["consume", "t", "-g", "g", "--max", "1", "--idle", "20", "--exec", "cat"]);
    assert_eq!(executed.text().trim_end(), r#"{"id":"a\u0000b"}"#);
}

#[test]
fn a_drain_moves_all_fields() {
    require_redis!();
    let (old, new) = (Redis::start(), Redis::start());
    create_group(&[&old, &new], "t", "g");
    let body = add_order(&old);
    flota(&[&old, &new], &["drain", &old.address(), "--move"]);
    let message = consume(&new, "g", 1).remove(0);
    assert_eq!((&message["body"], &message["attempt"]), (&json!(body), &json!(1)));
}

#[test]
fn the_java_layout_has_partitions_and_headers() {
    require_redis!();
    let server = Redis::start();
    server.text(&["HSET", "streaming:mq:topic:t:meta", "partitionCount", "4"]);
    let add = |partition: u32| {
        let stream = format!("stream:topic:t:p:{partition}");
        server.text(&["XADD", &stream, "*", "payload", "x", "retryCount", "0", "headers", r#"{"tenant":"acme"}"#]);
    };
    add(1);
    add(3);
    let topics = flota(&[&server], &["topics", "t", "--json"]).json();
    assert_eq!(topics[0]["brokers"][0]["partitions"].as_array().map(Vec::len), Some(4), "{topics:?}");

    // A producer that states no count uses all four.
    run(&["send", "t", "--broker", &server.address()], b"a\nb\nc\nd\n").succeeded();
    let lengths = [0, 1, 2, 3].map(|partition| server.text(&["XLEN", &format!("stream:topic:t:p:{partition}")]));
    assert_eq!(lengths, ["1", "2", "1", "2"]);
    let messages = consume(&server, "g", 6);
    assert_eq!(messages.iter().filter(|message| message["headers"] == json!({"tenant": "acme"})).count(), 2);

    // The Java side grows the topic.
    server.text(&["HSET", "streaming:mq:topic:t:meta", "partitionCount", "6"]);
    add(5);
    assert_eq!(consume(&server, "g", 1)[0]["partition"], 5);
    flota(&[&server], &["send", "t", "x", "--partitions", "4"]);
}

#[test]
fn a_dead_letter_has_the_fields_of_the_java_layout_until_it_is_replayed() {
    require_redis!();
    let server = Redis::start();
    let entry = server.text(&["XADD", &stream_of("t"), "*", "payload", "x"]);
    flota(&[&server], &["consume", "t", "-g", "g", "--max", "1", "--exec", "false", "--max-deliveries", "1"]);
    let letter = server.ask(&["XRANGE", "stream:topic:t:dlq", "-", "+"]);
    assert_eq!(letter[letter.len() - 6..], ["originalTopic", "t", "partitionId", "0", "originalMessageId", &entry]);
    flota(&[&server], &["dlq", "replay", "t", "--all"]);
    let replayed = server.ask(&["XRANGE", &format!("{}:retry:g", stream_of("t")), "-", "+"]);
    assert_eq!(replayed[1..], ["attempt", "1", "payload", "x", "origin", &entry]);
}

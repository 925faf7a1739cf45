//! `flota groups`: looked at, paused, reset, deleted.

use serde_json::Value;

use crate::support::{Redis, Running, Said, assert_timing, eventually, require_redis, run, stream_of};

fn at<'a>(redis: &'a str, args: &[&'a str]) -> Vec<&'a str> {
    [args, &["--broker", redis]].concat()
}

fn send(redis: &Redis, bodies: &str) {
    run(&at(&redis.address(), &["send", "t"]), bodies.as_bytes()).succeeded();
}

/// The bodies that the group receives: the `expected` number, and any that follow within two seconds.
fn consumed(redis: &Redis, expected: usize) -> Vec<Value> {
    let consume = |limit: &[&str]| {
        // A reset must also clear the deduplication records, or this consumer would skip the messages.
        let consume = [&["consume", "t", "-g", "g", "--dedupe", "600", "--json"], limit].concat();
        Running::start(&at(&redis.address(), &consume)).ended().succeeded().json()
    };
    let mut messages = if expected > 0 { consume(&["--max", &expected.to_string()]) } else { Vec::new() };
    messages.extend(consume(&["--idle", "2"]));
    messages.into_iter().map(|message| message["body"].clone()).collect()
}

fn groups(redis: &Redis, args: &[&str]) -> Said {
    run(&at(&redis.address(), &[&["groups"], args].concat()), b"")
}

#[test]
fn a_paused_group_reads_nothing_until_it_is_resumed() {
    require_redis!();
    let redis = Redis::start();
    let address = redis.address();
    send(&redis, "one\n");
    let consumer = Running::start(&at(&address, &["consume", "t", "-g", "g", "--json"]));
    consumer.until(|message| message["body"] == "one");

    let said = groups(&redis, &["pause", "t", "g", "--json"]).succeeded();
    assert_eq!(said.json()[0], serde_json::json!({"topic": "t", "group": "g", "state": "paused"}));
    let begun = std::time::Instant::now();
    consumer.until_said("group g is paused");
    assert_timing!(begun.elapsed().as_secs() < 10, "{:?}", begun.elapsed());
    send(&redis, "two\n");
    // One that starts now reads nothing, and the other one has had as much time.
    assert_eq!(consumed(&redis, 0), [Value::Null; 0]);
    assert_eq!(consumer.lines().len(), 1);
    let status = &groups(&redis, &["t", "--json"]).succeeded().json()[0];
    assert_eq!((&status["state"], &status["lag"], &status["pending"]), (&"paused".into(), &1.into(), &0.into()));
    let text = groups(&redis, &["t"]).succeeded().text();
    assert!(text.contains("paused") && text.contains("flota groups resume t"), "{text}");

    // A consumer copies the pause to a broker that joins later.
    let other = Redis::start();
    let both = Running::start(&at(&other.address(), &["consume", "t", "-g", "g", "--broker", &address]));
    eventually(|| other.text(&["HGET", "streaming:mq:topic:t:groups", "g"]), |state| state == "1 live 0 1");
    both.until_said("group g is paused");
    both.signal("TERM");
    assert_eq!(both.ended().succeeded().text(), "");

    assert!(groups(&redis, &["pause", "t", "g"]).succeeded().text().contains("already paused"));
    groups(&redis, &["resume", "t", "g"]).succeeded();
    consumer.until(|message| message["body"] == "two");
    let said = groups(&redis, &["pause", "t", "nobody"]);
    assert!(said.code() == 1 && said.err.contains("flota groups t"), "{said:?}");
}

#[test]
fn a_paused_owner_of_partitions_keeps_them() {
    require_redis!();
    let redis = Redis::start();
    send(&redis, "one\n");
    let consumer = Running::start(&at(&redis.address(), &["consume", "t", "-g", "g", "--partitioned", "--json"]));
    consumer.until(|message| message["body"] == "one");
    let owners = redis.text(&["HGETALL", "streaming:mq:lease:t:g:own"]);
    groups(&redis, &["pause", "t", "g"]).succeeded();
    consumer.until_said("group g is paused");
    send(&redis, "two\n");
    // For longer than a member may be deaf that has something to read.
    let clock = || redis.text(&["HGET", "streaming:mq:lease:t:g", "clock"]).parse::<u64>().unwrap();
    let paused = clock();
    eventually(clock, |now| *now > paused + 10_000);
    assert_eq!(redis.text(&["HGETALL", "streaming:mq:lease:t:g:own"]), owners);
    assert_eq!(consumer.lines().len(), 1);
    groups(&redis, &["resume", "t", "g"]).succeeded();
    consumer.until(|message| message["body"] == "two");
}

#[test]
fn reset_moves_a_group_to_the_given_position() {
    require_redis!();
    let redis = Redis::start();
    for body in ["one\n", "two\n", "three\n"] {
        // Entries of one millisecond would have one time.
        let now = redis.text(&["TIME"]);
        eventually(|| redis.text(&["TIME"]), |later| later[..later.len() - 3] != now[..now.len() - 3]);
        send(&redis, body);
    }
    assert_eq!(consumed(&redis, 3), ["one", "two", "three"]);
    assert_eq!(consumed(&redis, 0), [Value::Null; 0]);

    let said = groups(&redis, &["reset", "t", "g", "--to", "start", "--json"]).succeeded();
    let broker = serde_json::json!({"address": redis.address(), "partitions": 1, "pending": 0, "retries": 0});
    assert_eq!(said.json()[0]["brokers"][0], broker);
    assert_eq!(consumed(&redis, 3), ["one", "two", "three"]);
    let second = redis.text(&["XRANGE", &stream_of("t"), "-", "+", "COUNT", "2"]);
    let second = second.split(' ').filter(|word| word.contains('-') && word.len() == 15).nth(1).unwrap().to_string();
    groups(&redis, &["reset", "t", "g", "--to", &second]).succeeded();
    assert_eq!(consumed(&redis, 2), ["two", "three"]);

    // A reset also skips a scheduled retry. The consumer exits before the retry is due.
    send(&redis, "four\n");
    run(&at(&redis.address(), &["consume", "t", "-g", "g", "--max", "1", "--exec", "exit 1"]), b"").succeeded();
    assert_eq!(redis.text(&["ZCARD", "streaming:mq:retry:t:g:0"]), "1");
    let said = groups(&redis, &["reset", "t", "g", "--to", "now", "--json"]).succeeded();
    assert_eq!(said.json()[0]["brokers"][0]["retries"], 1);
    assert_eq!(redis.text(&["EXISTS", "streaming:mq:retry:t:g:0", "streaming:mq:retry:t:g"]), "0");
    send(&redis, "five\n");
    assert_eq!(consumed(&redis, 1), ["five"]);
}

#[test]
fn a_group_with_consumers_is_left_alone_unless_forced() {
    require_redis!();
    let redis = Redis::start();
    send(&redis, "one\ntwo\n");
    let consumer = Running::start(&at(&redis.address(), &["consume", "t", "-g", "g", "--json"]));
    consumer.until(|message| message["body"] == "two");
    for change in [&["reset", "t", "g", "--to", "start"][..], &["delete", "t", "g"]] {
        let said = groups(&redis, change);
        assert!(said.code() == 1 && said.err.contains("is being consumed by flota."), "{said:?}");
    }
    let status = &groups(&redis, &["t", "--json"]).succeeded().json()[0];
    assert_eq!((&status["consumers"][0]["connected"], &status["state"]), (&1.into(), &"live".into()), "{status}");

    groups(&redis, &["reset", "t", "g", "--to", "start", "--force"]).succeeded();
    eventually(|| consumer.lines().len(), |lines| *lines == 4);
    consumer.signal("TERM");
    consumer.ended().succeeded();
}

#[test]
fn a_deleted_group_leaves_nothing() {
    require_redis!();
    let redis = Redis::start();
    send(&redis, "one\n");
    let consumer = Running::start(&at(&redis.address(), &["consume", "t", "-g", "g", "--exec", "exit 1"]));
    // It has failed once, come back through the group's own stream, and waits again.
    let again = format!("{}:retry:g", stream_of("t"));
    eventually(|| redis.text(&["EXISTS", &again, "streaming:mq:retry:t:g:0"]), |there| there == "2");
    consumer.signal("KILL");
    consumer.ended();
    redis.text(&["HSET", "streaming:mq:lease:t:g:own", "0", "7 flota.x.1"]);
    let topic = &run(&at(&redis.address(), &["topics", "t", "--json"]), b"").succeeded().json()[0];
    assert_eq!(topic["brokers"][0]["partitions"][0]["groups"][0]["owner"], "flota.x.1", "{topic}");

    eventually(|| groups(&redis, &["delete", "t", "g"]), |said| said.code() == 0);
    let left = redis.text(&["KEYS", "*"]);
    assert!(!left.split(' ').any(|key| key.ends_with(":g") || key.contains(":g:")), "{left}");
    assert_eq!(redis.text(&["XINFO", "GROUPS", &stream_of("t")]), "");
    assert_eq!(groups(&redis, &["t", "--json"]).succeeded().text(), "");
    // One of the same name is a new one.
    assert_eq!(consumed(&redis, 1), ["one"]);
}

#[test]
fn the_table_explains_released_messages_and_names_the_position_as_reset_does() {
    require_redis!();
    let redis = Redis::start();
    assert_eq!(consumed(&redis, 0), [Value::Null; 0]);
    send(&redis, "one\n");
    redis.text(&["XREADGROUP", "GROUP", "g", "@free", "STREAMS", &stream_of("t"), ">"]);
    let text = groups(&redis, &["t"]).succeeded().text();
    assert!(text.contains("(released): returned unprocessed") && !text.contains("@free"), "{text}");
    assert!(text.lines().nth(1).unwrap().contains(" start "), "{text}");
    assert!(groups(&redis, &["t", "--json"]).succeeded().text().contains(r#""name":"@free""#));

    assert_eq!(consumed(&redis, 1).len(), 1);
    let text = groups(&redis, &["t"]).succeeded().text();
    assert!(!text.contains("released") && !text.contains("@free"), "{text}");
}

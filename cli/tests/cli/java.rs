//! The Java library redis-streaming: its separate payloads, retries and dead letters.

mod format;
mod switch;

use serde_json::{Value, json};

use self::format::{Writer, body, number_in, payload};
use crate::support::{Redis, Said, require_redis, run};

fn writer(server: &Redis) -> Writer {
    Writer { connection: server.connect(), prefix: "shop:" }
}

fn flota(servers: &[&Redis], line: &str) -> Said {
    let brokers = servers.iter().map(|server| server.address()).collect::<Vec<_>>().join(",");
    run(&line.split_whitespace().chain(["--broker", &brokers, "--namespace", "shop"]).collect::<Vec<_>>(), b"")
}

/// The sorted numbers of messages, whose bodies must be exact.
fn numbers(messages: &[Value]) -> Vec<u32> {
    let texts = messages.iter().map(|message| message["body"].as_str().unwrap());
    let exact = texts.inspect(|text| assert!(**text == body(number_in(text)), "changed: {text:.80}"));
    let mut numbers: Vec<u32> = exact.map(number_in).collect();
    numbers.sort_unstable();
    numbers
}

fn consume(server: &Redis, count: usize, more: &str) -> Vec<u32> {
    numbers(&flota(&[server], &format!("consume t --json --idle 30 --max {count} {more}")).succeeded().json())
}

#[test]
fn every_group_and_every_kind_of_read_gets_the_payloads() {
    require_redis!();
    let server = Redis::start();
    // One partition has more than a page.
    let all: Vec<u32> = (0..20).chain((1..=40).map(|n| 170 * n)).collect();
    all.iter().for_each(|number| writer(&server).send(*number, &payload(*number)));
    server.ask(&["XGROUP", "CREATE", "shop:stream:topic:t:p:0", "claims", "0"]);
    server.ask(&["XREADGROUP", "GROUP", "claims", "java", "STREAMS", "shop:stream:topic:t:p:0", ">"]);
    flota(&[&server], "topic retain t --max-len 1000").succeeded();
    for group in ["plain", "claims --claim-after 1s", "ordered --order key --dedupe 1m", "fair --fair key --track 1m"] {
        assert_eq!(consume(&server, all.len(), &format!("-g {group}")), all, "{group}");
    }
    assert_eq!(numbers(&flota(&[&server], "tail t --from start --max 60 --json").succeeded().json()), all);
}

#[test]
fn a_payload_is_deleted_with_its_entry_and_a_dead_letter_has_a_copy() {
    require_redis!();
    let server = Redis::start();
    writer(&server).send(0, &payload(0));
    flota(&[&server], "consume t -g g --max 1 --exec false --max-deliveries 1").succeeded();
    writer(&server).send(170, &payload(170));
    flota(&[&server], "topic retain t --max-len 1 --yes").succeeded();
    let left = ["shop:streaming:mq:payload:t:p:0:170"];
    assert_eq!(server.ask(&["KEYS", "*:payload:t:*"]), left);
    assert_eq!(server.ask(&["SMEMBERS", "shop:streaming:mq:payload:idx:t"]), left);
    assert_eq!(server.ask(&["ZRANGE", "shop:streaming:mq:payload:ts", "0", "-1"]), left);
    flota(&[&server], "dlq replay t --all").succeeded();
    assert_eq!(consume(&server, 2, "-g g"), [0, 170]);
}

#[test]
fn an_unreadable_payload_reaches_no_handler() {
    require_redis!();
    let server = Redis::start();
    let key = |name| format!("shop:streaming:mq:payload:{name}");
    server.ask(&["MSET", &key("other:p:0:1"), "secret", &key("t:p:0:cut"), "\"abc"]);
    server.ask(&["LPUSH", &key("t:p:0:list"), "x"]);
    for name in ["t:p:0:missing", "t:p:0:cut", "t:p:0:list", "other:p:0:1"] {
        let headers = json!({"x-payload-hash-ref": key(name)}).to_string();
        server.ask(&["XADD", "shop:stream:topic:t:p:0", "*", "payload", "", "headers", &headers]);
    }
    writer(&server).send(0, &payload(0));
    let said = flota(&[&server], "consume t -g g --json --idle 30 --max 1").succeeded();
    assert_eq!(numbers(&said.json()), [0]);
    assert!(said.err.contains("t:p:0:missing"), "{said:?}");
    assert_eq!(server.count(&["XLEN", "shop:stream:topic:t:dlq"]), 4);
}

#[test]
fn a_drain_moves_the_payloads_of_entries_and_dead_letters() {
    require_redis!();
    for has_group in [false, true] {
        let (old, new) = (Redis::start(), Redis::start());
        if has_group {
            writer(&old).send(1, &payload(1));
            consume(&old, 1, "-g g");
        }
        writer(&old).send(10, &payload(10));
        writer(&old).dead_letter(20, &payload(20), 0);
        flota(&[&old, &new], &format!("drain {} --move", old.address())).succeeded();
        assert_eq!(old.count(&["ZCARD", "shop:streaming:mq:payload:ts"]), 0);
        flota(&[&new], "dlq replay t --all").succeeded();
        assert_eq!(consume(&new, 2, "-g g"), [10, 20]);
    }
}

#[test]
fn a_broker_is_not_empty_while_java_retries_wait() {
    require_redis!();
    let (old, new) = (Redis::start(), Redis::start());
    old.ask(&["ZADD", "shop:streaming:mq:retry:t", "1", "shop:streaming:mq:retry:item:t:1"]);
    let said = flota(&[&old, &new], &format!("drain {} --move", old.address()));
    assert!(said.code() == 1 && said.text().contains("only its consumers deliver"), "{said:?}");
}

#[test]
fn a_replay_leaves_and_names_an_entry_in_another_codec() {
    require_redis!();
    let server = Redis::start();
    let binary = server.text(&["XADD", "shop:stream:topic:t:dlq", "*", "\u{3}payloaä", "x"]);
    writer(&server).dead_letter(3, &json!(json!(body(3)).to_string()), 1);
    server.ask(&["XADD", "shop:stream:topic:t:dlq", "*", "payload", &body(4), "partitionId", "9"]);
    let said = flota(&[&server], "dlq replay t --all");
    assert!(said.code() == 1 && said.err.contains(&format!("entry {binary} stays")), "{said:?}");
    assert_eq!(["dlq", "p:3"].map(|stream| server.count(&["XLEN", &format!("shop:stream:topic:t:{stream}")])), [1, 1]);
    assert_eq!(consume(&server, 2, "-g g"), [3, 4]);
}

#[test]
fn a_payload_outlives_its_entry_if_a_dead_letter_has_no_copy() {
    require_redis!();
    let (server, key) = (Redis::start(), "shop:streaming:mq:payload:t:p:0:0");
    writer(&server).send(0, &payload(0));
    writer(&server).send(17, &payload(17));
    server.ask(&["RENAME", key, "unreadable"]);
    assert_eq!(consume(&server, 1, "-g g"), [17]);
    server.ask(&["RENAME", "unreadable", key]);
    flota(&[&server], "topic retain t --max-len 1 --yes").succeeded();
    flota(&[&server], "dlq replay t --all").succeeded();
    assert_eq!(consume(&server, 1, "-g g"), [0]);

    writer(&server).dead_letter(20, &payload(20), 0);
    flota(&[&server], "dlq drop t --all --yes").succeeded();
    assert_eq!(server.ask(&["KEYS", "*:payload:*:p:*"]), [key]);
    flota(&[&server], "topic delete t --yes --force").succeeded();
    assert_eq!(server.count(&["EXISTS", key, "shop:streaming:mq:payload:idx:t"]), 0);
}

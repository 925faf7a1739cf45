//! `flota recur --list`.

use serde_json::{Value, json};

use crate::support::{Redis, Running, Said, eventually, free_tcp_port, require_redis, run};

fn list(brokers: &str, flags: &[&str]) -> Said {
    run(&[&["recur", "--list", "--broker", brokers], flags].concat(), b"").succeeded()
}

fn column(schedules: &[Value], name: &str) -> Value {
    schedules.iter().map(|schedule| schedule[name].clone()).collect()
}

#[test]
fn schedules_are_listed_once_with_their_next_tick() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let brokers = &servers.iter().map(Redis::address).collect::<Vec<_>>().join(",");
    assert_eq!(list(brokers, &[]).text(), "the fleet has no schedules\n");
    let start = |flags: &[&str]| Running::start(&[&["recur", "--broker", brokers], flags].concat());
    let _schedulers = [
        start(&["t", "x", "--name", "yearly", "--cron", "30 3 1 1 *", "--zone", "Asia/Tokyo"]),
        start(&["t", "x", "--name", "often", "--every", "500ms"]),
        start(&["t2", "x", "--name", "rare", "--every", "366d"]),
    ];
    let is_complete = |all: &Vec<Value>| all.len() == 3 && all[0]["last_ms"].as_u64() < all[0]["next_ms"].as_u64();
    let all = eventually(|| list(brokers, &["--json"]).json(), |all| is_complete(all) && all[0]["last_ms"].is_u64());
    assert_eq!(column(&all, "schedule"), json!(["every 500ms", "30 3 1 1 * Asia/Tokyo", "every 366d"]));
    let rare = json!({
        "topic": "t2", "name": "rare", "schedule": "every 366d", "state": "running",
        "next_ms": all[2]["next_ms"], "last_ms": null,
    });
    assert_eq!(all[2], rare);
    assert_eq!(all[2]["next_ms"].as_u64().unwrap() % (366 * 86_400_000), 0);
    assert_eq!(column(&list(brokers, &["t", "--json"]).json(), "name"), json!(["often", "yearly"]));
    let table = list(brokers, &["t"]).text();
    assert!(table.lines().count() == 3 && table.contains("-12-31 18:30:00Z  in "), "{table}");

    let said = list(brokers, &["typo"]);
    assert!(said.text() == "topic typo has no schedules\n" && said.err.contains("does not exist"), "{said:?}");
    let with_dead = format!("{brokers},127.0.0.1:{}", free_tcp_port());
    assert_eq!(column(&list(&with_dead, &["--json"]).json(), "partial"), json!([true, true, true]));
}

#[test]
fn the_newest_record_and_the_latest_heartbeat_give_the_state() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (past, future) = ("1000", "4102444800000");
    for (server, name, seen, last, next) in [
        (0, "a-moved", past, "1000", "2000"),
        (1, "a-moved", future, "2000", future),
        (0, "b-late", future, "1000", "2000"),
        (1, "c-\x1b[2J", past, "1000", future),
    ] {
        servers[server].text(&["ZADD", "streaming:mq:schedules", seen, &format!("t:{name}")]);
        servers[server].text(&["HSET", &format!("streaming:mq:recur:t:{name}"), "last", last, "next", next]);
    }
    servers[0].text(&["ZADD", "streaming:mq:schedules", past, "t:without-record"]);
    let brokers = &format!("{},{}", servers[0].address(), servers[1].address());
    let all = list(brokers, &["--json"]).json();
    assert_eq!(column(&all, "state"), json!(["running", "overdue", "stopped"]));
    assert_eq!(column(&all, "next_ms"), json!([4_102_444_800_000_u64, 2_000, 4_102_444_800_000_u64]));
    assert!(list(brokers, &[]).text().contains(r"c-\u{1b}[2J"));
}

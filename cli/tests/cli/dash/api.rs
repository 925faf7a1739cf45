//! The views: their figures, their size limits and their cost on the brokers.

use std::thread;
use std::time::Instant;

use serde_json::{Value, json};

use super::http::Dash;
use super::{add_dead_letters, create_group, send};
use crate::support::{Redis, Running, require_redis};

#[test]
fn a_group_without_consumers_waits_until_one_starts() {
    require_redis!();
    let redis = Redis::start();
    create_group(&redis, "orders", "billing");
    send(&redis, "orders", "a\nb\nc\n", &[]);
    let dash = Dash::start(&redis.address(), &[]);
    let overview = dash.until("/api/overview", |view| view["counts"]["lag"] == 3);
    assert_ne!(overview["verdict"]["headline"], "Messages are flowing");
    let group = &overview["waiting"][0];
    assert_eq!([&group["topic"], &group["name"], &group["flow"]], ["orders", "billing", "no_consumers"]);
    assert_eq!([&overview["counts"]["lag"], &overview["counts"]["length"]], [3, 4]);
    let metrics = dash.get("/metrics").body;
    assert!(metrics.contains("\nflota_group_lag{topic=\"orders\",group=\"billing\"} 3\n"), "{metrics}");

    let _consumer = Running::start(&["consume", "orders", "-g", "billing", "--broker", &redis.address()]);
    let topic = dash.until("/api/topic?name=orders", |view| view["counts"]["lag"] == 0);
    assert!(topic["history"]["lag"].as_array().unwrap().contains(&3.into()), "{topic}");
    assert_eq!(dash.get("/api/overview").json()["waiting"], json!([]));
}

#[test]
fn dead_letters_of_all_brokers_are_searched_newest_first_in_windows() {
    require_redis!();
    // Three brokers with the same entry ids, so that a window's limit of 2,000 falls between equal ids.
    let brokers = [Redis::start(), Redis::start(), Redis::start()];
    for redis in &brokers {
        send(redis, "t", "a\n", &[]);
        add_dead_letters(redis, "t", 700);
    }
    let dash = Dash::start(&brokers.each_ref().map(Redis::address).join(","), &[]);
    dash.until("/api/overview", |view| view["counts"]["dead"] == 2_100);
    let list = |query: &str| dash.get(&format!("/api/dead-letters?topic=t&{query}")).json();

    let newest = list("");
    assert_eq!([&newest["total"], &newest["searched"], &newest["pages"]], [2_100, 2_001, 41]);
    let entries: Vec<&Value> = newest["letters"].as_array().unwrap().iter().map(|letter| &letter["entry"]).collect();
    assert_eq!(entries[..4], ["700-0", "700-0", "700-0", "699-0"]);
    let older = list(&format!("before={}", newest["older"].as_str().unwrap()));
    assert_eq!((&older["searched"], &older["older"]), (&99.into(), &Value::Null));

    assert_eq!(list("q=TIMEOUT+order-456")["matches"], 3);
    assert_eq!(list("q=timeout&group=other")["matches"], 0);
    let oldest = dash.get(&format!("/api/dead-letter?topic=t&broker={}&entry=1-0", brokers[1].address())).json();
    assert_eq!(oldest["body"]["text"], "order-1");
    assert_eq!(dash.get("/api/dead-letters?topic=t&before=x").refusal(), "400 bad_request");
    assert_eq!(dash.get("/api/dead-letters?topic=unknown").refusal(), "404 not_found");
}

#[test]
fn a_traceback_is_whole_in_an_opened_dead_letter_and_absent_from_the_list() {
    require_redis!();
    let redis = Redis::start();
    send(&redis, "t", "a\n", &[]);
    let reason = format!("KeyError: 7{}", "\n  File \"billing.py\", line 12, in bill".repeat(300));
    redis.text(&["XADD", "stream:topic:t:dlq", "1-0", "payload", "a", "dead-group", "g", "dead-reason", &reason]);
    let dash = Dash::start(&redis.address(), &[]);
    dash.until("/api/overview", |view| view["counts"]["dead"] == 1);
    let list = dash.get("/api/dead-letters?topic=t&q=billing.py").json();
    assert_eq!([&list["letters"][0]["reason"], &list["reasons"][0]["text"]], ["KeyError: 7"; 2]);
    let opened = dash.get(&format!("/api/dead-letter?topic=t&broker={}&entry=1-0", redis.address())).json();
    assert_eq!(opened["reason"], reason);
}

#[test]
fn responses_stay_small_with_many_topics_and_huge_messages() {
    require_redis!();
    let redis = Redis::start();
    let topics = "for t = 1, 1000 do for p = 0, 7 do local key = 'stream:topic:t' .. t .. ':p:' .. p \
                  redis.call('XADD', key, '*', 'payload', 'x') redis.call('XGROUP', 'CREATE', key, 'g', '$') end end";
    assert_eq!(redis.text(&["EVAL", topics, "0"]), "");
    let huge = "x".repeat(300_000);
    let fields = ["id", &huge, "payload", &huge, "key", &huge, "dead-group", &huge, "dead-reason", &huge];
    redis.text(&[&["XADD", "stream:topic:t7:dlq", "1-0"], &fields[..]].concat());
    let dash = Dash::start(&redis.address(), &[]);
    dash.until("/api/brokers", |view| view["status"]["topics"] == 1_000);

    let letter = format!("/api/dead-letter?topic=t7&broker={}&entry=1-0", redis.address());
    for path in ["/api/overview", "/api/topics", "/api/topic?name=t7", "/api/dead-letters?topic=t7", &letter] {
        let response = dash.get(path);
        assert!(response.status == 200 && response.body.len() < 100_000, "{path}: {} bytes", response.body.len());
    }
    let body = &dash.get(&letter).json()["body"];
    assert_eq!((&body["size"], &body["truncated"]), (&300_000.into(), &true.into()));
    let list = |query: &str| dash.get(&format!("/api/topics?{query}")).json();
    assert_eq!(list("sort=dead")["topics"][0]["name"], "t7");
    assert_eq!(list("q=T99")["matches"], 11);
    assert_eq!(list("sort=name&page=99")["topics"][49]["name"], "t999");
}

/// The commands that the broker has run, without `INFO` from this function and the client's periodic `PING`.
fn commands(redis: &Redis) -> u64 {
    let stats = redis.text(&["INFO", "commandstats"]);
    let calls = stats.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(":calls="));
    let counted = calls.filter(|(name, _)| !["info", "ping"].contains(name));
    counted.map(|(_, figures)| figures.split(',').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[test]
fn broker_load_does_not_grow_with_the_number_of_viewers() {
    require_redis!();
    let redis = Redis::start();
    for topic in ["a", "b"] {
        create_group(&redis, topic, "g");
        send(&redis, topic, "later\n", &["--delay", "1d"]);
        add_dead_letters(&redis, topic, 200);
    }
    // With no second reading, every further command is caused by a viewer.
    let dash = Dash::start(&redis.address(), &["--interval", "1h"]);
    dash.until("/api/overview", |view| view["counts"]["dead"] == 400);
    let view = |topic: &str, viewer: usize| {
        let own = [
            format!("/api/topic?name={topic}"),
            format!("/api/dead-letters?topic={topic}&q=order-{viewer}"),
            format!("/api/dead-letter?topic={topic}&broker={}&entry={viewer}-0", redis.address()),
            format!("/api/scheduled?topic={topic}"),
        ];
        for path in own.iter().map(String::as_str).chain(["/api/overview", "/api/brokers", "/api/topics", "/metrics"]) {
            assert_eq!(dash.get(path).status, 200, "{path}");
        }
    };
    let start = commands(&redis);
    view("a", 1);
    let one_viewer = commands(&redis) - start;

    let began = Instant::now();
    thread::scope(|scope| (1..=50).for_each(|viewer| drop(scope.spawn(move || view("b", viewer)))));
    let fifty_viewers = commands(&redis) - start - one_viewer;
    // Listings expire after 15 s, which a loaded machine may need for this test.
    let listings = 1 + began.elapsed().as_secs() / 15;
    println!("commands for one viewer: {one_viewer}; for fifty: {fifty_viewers}");
    assert!(one_viewer > 0 && fifty_viewers <= one_viewer * listings, "{one_viewer} and {fifty_viewers}");
}

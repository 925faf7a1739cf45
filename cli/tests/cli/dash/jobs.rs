//! The listing of jobs, running one now, and replaying all matching dead letters.

use serde_json::json;

use super::http::Dash;
use super::{add_dead_letters, create_group, send};
use crate::jobs::add_retries;
use crate::support::{Redis, Running, eventually, require_redis};

#[test]
fn jobs_are_paged_shared_by_viewers_and_run_now() {
    require_redis!();
    let (redis, other) = (Redis::start(), Redis::start());
    create_group(&redis, "t", "g");
    add_retries(&redis, 600);
    send(&redis, "t", &"x".repeat(100_000), &[]);
    send(&redis, "t", "later\n", &["--delay", "1d"]);
    let brokers = format!("{},{}", redis.address(), other.address());
    let dash = Dash::start(&brokers, &["--allow-changes", "--interval", "1h"]);
    let last = dash.until("/api/jobs?topic=t&state=retrying&page=99", |view| view["listed"] == 500);
    assert_eq!([&last["page"], &last["has_more"]], [&json!(10), &json!(true)]);
    assert_eq!(last["counts"], json!({"waiting": 1, "running": 0, "retrying": 600}));
    let before = redis.info("stats", "total_commands_processed");
    (1..=50).for_each(|page| drop(dash.get(&format!("/api/jobs?topic=t&state=retrying&page={page}")).json()));
    assert!(redis.info("stats", "total_commands_processed") - before < 5_000, "one listing takes 1,000 commands");
    let waiting = dash.get("/api/jobs?topic=t");
    assert!(waiting.body.len() < 2_000 && waiting.json()["jobs"][0]["body"]["size"] == 100_000, "{waiting:?}");
    for (query, refusal) in [("x", "404 not_found"), ("t&group=x", "404 not_found"), ("t&state=x", "400 bad_request")] {
        assert_eq!(dash.get(&format!("/api/jobs?topic={query}")).refusal(), refusal);
    }

    let retry = json!({ "topic": "t", "group": "g", "id": last["jobs"][0]["id"] });
    assert_eq!(dash.post("/api/jobs/run", &retry).json(), json!({ "run": 1, "missed": [] }));
    assert!(dash.process.until_said("dashboard_change").contains("of group g of topic t now"));
    assert_eq!(dash.get("/api/jobs?topic=t&state=retrying").json()["jobs"][0]["id"], retry["id"]);
    let scheduled = json!({ "topic": "t", "id": dash.get("/api/scheduled?topic=t").json()["messages"][0]["id"] });
    assert_eq!([(); 2].map(|()| dash.post("/api/scheduled/run", &scheduled).json()["run"].clone()), [1, 0]);

    let address = other.address();
    drop(other);
    dash.until("/api/jobs?topic=t", |view| view["missed"] == json!([address]) && view["listed"] == 2);
}

#[test]
fn replay_all_covers_the_counted_matches_of_every_window_once() {
    require_redis!();
    let (redis, other) = (Redis::start(), Redis::start());
    for (server, count) in [(&redis, 2_500), (&other, 30)] {
        create_group(server, "t", "g");
        add_dead_letters(server, "t", count);
    }
    let brokers = format!("{},{}", redis.address(), other.address());
    let dash = Dash::start(&brokers, &["--allow-changes"]);
    dash.until("/api/dead-letters?topic=t", |view| view["total"] == 2_530);
    let count = |filter| dash.post("/api/dead-letters/count", &filter).json();
    assert_eq!(count(json!({ "topic": "t" }))["matches"], 2_530);
    assert_eq!(count(json!({ "topic": "t", "group": "audit" }))["matches"], 0);
    let mut request = json!({ "topic": "t", "group": "g", "q": "ORDER-24" });
    let counted = count(request.clone());
    assert_eq!(counted["matches"], 112);
    assert_eq!(dash.post("/api/dead-letters/replay-all", &request).refusal(), "400 bad_request");

    let args = ["consume", "t", "-g", "g", "--max-deliveries", "1", "--exec", "exit 1", "--broker", &redis.address()];
    let _failing = Running::start(&args);
    let missed = json!([other.address()]);
    drop(other);
    request["until"] = counted["until"].clone();
    let replay = || dash.post("/api/dead-letters/replay-all", &request).json();
    assert_eq!(replay(), json!({ "replayed": 111, "missed": missed }));
    assert!(dash.process.until_said("dashboard_change").contains("replay all dead letters of topic t and group g"));
    eventually(|| redis.count(&["XLEN", "stream:topic:t:dlq"]), |length| *length == 2_500);
    assert_eq!(replay()["replayed"], 0, "the messages that failed again were not confirmed");
    assert_eq!(count(json!({ "topic": "t" }))["missed"], missed);
}

#[test]
fn a_retry_beyond_the_first_listing_is_found_by_its_task_and_run() {
    require_redis!();
    let redis = Redis::start();
    create_group(&redis, "t", "g");
    add_retries(&redis, 600);
    let add = "redis.call('HSET', KEYS[1] .. ':body', '0:9999-0', cmsgpack.pack(ARGV)) \
               redis.call('ZADD', KEYS[1], 4102444800001, '0:9999-0')";
    let fields = ["payload", "{}", "id", "last", "h:flota-task", "mail", "attempt", "2", "origin", "9999-0"];
    assert_eq!(redis.text(&[&["EVAL", add, "1", "streaming:mq:retry:t:g:0"], &fields[..]].concat()), "");
    let dash = Dash::start(&redis.address(), &["--allow-changes"]);
    dash.until("/api/jobs?topic=t&state=retrying", |view| view["listed"] == 500 && view["tasks"] == json!([]));
    let view = dash.get("/api/jobs?topic=t&state=retrying&task=mail").json();
    assert_eq!([&view["listed"], &view["has_more"], &view["tasks"]], [&json!(1), &json!(false), &json!(["mail"])]);
    let retry = json!({ "topic": "t", "group": "g", "id": "last", "task": "mail" });
    assert_eq!(dash.post("/api/jobs/run", &retry).json()["run"], 1);
}

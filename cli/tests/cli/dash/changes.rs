//! Replay, drop, pause, resume and cancel, checked on the brokers.

use serde_json::{Value, json};

use super::http::Dash;
use super::{add_dead_letters, create_group, send};
use crate::support::{Redis, require_redis, run, stream_of};

fn selection(letters: &[(&Redis, &str)]) -> Value {
    let key = |(redis, entry): &(&Redis, &str)| json!({ "broker": redis.address(), "entry": entry });
    json!({ "topic": "t", "letters": letters.iter().map(key).collect::<Value>() })
}

fn dead_entries(redis: &Redis) -> Vec<String> {
    let all = redis.text(&["XRANGE", "stream:topic:t:dlq", "-", "+"]);
    all.split(' ').filter(|word| word.ends_with("-0")).map(String::from).collect()
}

#[test]
fn replay_and_drop_affect_only_the_selected_dead_letters() {
    require_redis!();
    // Both brokers have the same message ids and entry ids, and the first has `id-2` for a second group too.
    let (first, second) = (Redis::start(), Redis::start());
    for redis in [&first, &second] {
        create_group(redis, "t", "g");
        add_dead_letters(redis, "t", 3);
    }
    let other_group = ["id", "id-2", "payload", "order-2", "dead-group", "audit", "dead-partition", "0"];
    first.text(&[&["XADD", "stream:topic:t:dlq", "4-0"], &other_group[..]].concat());
    let dash = Dash::start(&format!("{},{}", first.address(), second.address()), &["--allow-changes"]);
    dash.until("/api/dead-letters?topic=t", |view| view["matches"] == 7);

    let replayed = dash.post("/api/dead-letters/replay", &selection(&[(&first, "2-0"), (&first, "2-0")]));
    assert_eq!(replayed.json(), json!({ "replayed": 1, "gone": 0 }));
    assert_eq!(dead_entries(&first), ["1-0", "3-0", "4-0"]);
    assert!(first.text(&["XRANGE", &format!("{}:retry:g", stream_of("t")), "-", "+"]).contains("order-2"));
    let log = dash.process.until_said("dashboard_change");
    assert!(log.contains(&format!("replay 1 dead letter of topic t ({}/2-0)", first.address())), "{log}");

    let dropped =
        dash.post("/api/dead-letters/drop", &selection(&[(&second, "1-0"), (&second, "3-0"), (&first, "2-0")]));
    assert_eq!(dropped.json(), json!({ "dropped": 2, "gone": 1 }));
    assert_eq!([dead_entries(&first).len(), dead_entries(&second).len()], [3, 1]);
    assert_eq!(dash.get("/api/dead-letters?topic=t").json()["matches"], 4, "the cached listing is discarded");

    let with_outage = selection(&[(&first, "1-0"), (&second, "2-0")]);
    drop(second);
    dash.until("/api/brokers", |view| view["status"]["unread_brokers"] == 1);
    assert_eq!(dash.post("/api/dead-letters/drop", &with_outage).refusal(), "503 broker");
    for invalid in [selection(&[]), selection(&[(&first, "-")])] {
        assert_eq!(dash.post("/api/dead-letters/drop", &invalid).refusal(), "400 bad_request", "{invalid}");
    }
    assert_eq!(dead_entries(&first), ["1-0", "3-0", "4-0"]);
}

#[test]
fn groups_are_paused_and_resumed_and_scheduled_messages_are_cancelled() {
    require_redis!();
    let redis = Redis::start();
    create_group(&redis, "t", "g");
    send(&redis, "t", "second\n", &["--delay", "2d"]);
    send(&redis, "t", "first\n", &["--delay", "1d"]);
    let dash = Dash::start(&redis.address(), &["--allow-changes"]);
    let scheduled = dash.until("/api/scheduled?topic=t", |view| view["listed"] == 2);
    assert_eq!(scheduled["messages"][0]["body"]["text"], "first");

    let cancel = json!({ "topic": "t", "id": scheduled["messages"][0]["id"] });
    assert_eq!(dash.post("/api/scheduled/cancel", &cancel).json()["cancelled"], 1);
    assert_eq!(dash.post("/api/scheduled/cancel", &cancel).json()["cancelled"], 0);
    assert_eq!(dash.get("/api/scheduled?topic=t").json()["messages"][0]["body"]["text"], "second");

    let state =
        || run(&["groups", "t", "--json", "--broker", &redis.address()], b"").succeeded().json()[0]["state"].clone();
    let group = json!({ "topic": "t", "group": "g" });
    assert_eq!(dash.post("/api/groups/pause", &group).json()["changed"], true);
    assert_eq!(state(), "paused");
    assert_eq!(dash.post("/api/groups/resume", &group).json()["changed"], true);
    assert_eq!(state(), "live");
    assert_eq!(dash.post("/api/groups/pause", &json!({ "topic": "t", "group": "none" })).refusal(), "404 not_found");
    dash.process.until_said("pause group none of topic t: failed");
}

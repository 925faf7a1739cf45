//! `flota dash`: its HTTP API, its guards and its load on the brokers. The page itself is tested in `tests/browser`.

mod api;
mod changes;
mod guards;
pub(crate) mod http;
mod jobs;

use self::http::Dash;
use crate::support::{Redis, Running, eventually, require_redis, run};

/// Sends one message for each line.
fn send(redis: &Redis, topic: &str, lines: &str, flags: &[&str]) {
    run(&[&["send", topic, "--broker", &redis.address()], flags].concat(), lines.as_bytes()).succeeded();
}

/// Creates a group that has consumed one message.
fn create_group(redis: &Redis, topic: &str, group: &str) {
    send(redis, topic, "first\n", &[]);
    run(&["consume", topic, "-g", group, "--max", "1", "--broker", &redis.address()], b"").succeeded();
}

/// Adds dead letters with the entry ids `1-0` to `COUNT-0`, and the bodies `order-1` to `order-COUNT`.
fn add_dead_letters(redis: &Redis, topic: &str, count: usize) {
    let script = "for n = 1, ARGV[1] do redis.call('XADD', KEYS[1], n .. '-0', 'id', 'id-' .. n, 'payload', 'order-' .. n, \
                  'dead-group', 'g', 'dead-partition', 0, 'dead-reason', 'Timeout') end";
    let key = format!("stream:topic:{topic}:dlq");
    assert_eq!(redis.text(&["EVAL", script, "1", &key, &count.to_string()]), "");
}

/// Starts a dashboard, and returns `/metrics` once it has read the broker.
fn first_metrics(redis: &Redis, flags: &[&str]) -> String {
    let dash = Dash::start(&redis.address(), flags);
    eventually(|| dash.get("/readyz").status, |status| *status == 200);
    dash.get("/metrics").body
}

#[test]
fn the_dashboard_and_the_doctor_read_list_queues_under_another_prefix() {
    require_redis!();
    let redis = Redis::start();
    redis.text(&["LPUSH", "jobs:mail", "a", "b"]);
    let metrics = first_metrics(&redis, &["--prefix", "jobs"]);
    assert!(metrics.contains(r#"flota_group_lag{topic="list:mail",group=""} 2"#), "{metrics}");
    let doctor = |prefix| run(&["doctor", "--json", "--prefix", prefix, "--broker", &redis.address()], b"");
    assert!(doctor("jobs").json().iter().any(|finding| finding["code"] == "no_consumers"));
    assert!(doctor("imq").json().iter().all(|finding| finding["code"] != "no_consumers"));
    assert_eq!(doctor("").code(), 2);
}

#[test]
fn labels_have_no_control_characters_and_keep_names_apart() {
    require_redis!();
    let redis = Redis::start();
    send(&redis, "t", "x\n", &[]);
    for group in ["a\u{1b}\u{202e}", r"a\u{1b}\u{202e}"] {
        redis.text(&["XGROUP", "CREATE", "stream:topic:t:p:0", group, "0"]);
    }
    let metrics = first_metrics(&redis, &[]);
    assert!(!metrics.contains(['\u{1b}', '\u{202e}']), "{metrics:?}");
    for label in [r"a\\u{1b}\\u{202e}", r"a\\u{5c}u{1b}\\u{5c}u{202e}"] {
        assert_eq!(
            metrics.matches(&format!("flota_group_lag{{topic=\"t\",group=\"{label}\"}} 1")).count(),
            1,
            "{metrics}"
        );
    }
}

#[test]
fn fewer_brokers_than_expected_are_an_error() {
    require_redis!();
    let redis = Redis::start();
    let has_error = |expected| {
        let metrics = first_metrics(&redis, &["--expect-brokers", expected]);
        metrics.contains(r#"flota_doctor_findings{code="brokers_missing",level="error"} 1"#)
    };
    assert_eq!(["1", "2"].map(has_error), [false, true]);
}

#[test]
fn the_demo_starts_when_its_page_is_opened_and_keeps_the_page_up() {
    let process = Running::start(&["demo", "--dash", "--calm", "--embedded", "--messages", "200", "--json"]);
    let invitation = process.until_said("to start the demo");
    let address = invitation.split('/').nth(2).unwrap().to_string();
    let dash = Dash { process, address };
    assert_eq!(dash.until("/api/overview", |view| view["status"].is_object())["status"]["allow_changes"], false);
    assert_eq!(dash.process.until(|report| report["sent"].is_number())["handled"], 200);
    dash.process.until_said("press Ctrl-C");
    let topic = dash.until("/api/topic?name=demo", |view| view["counts"]["length"] == 200);
    assert_eq!(topic["status"]["brokers"], 3);
    dash.process.signal("INT");
    dash.process.ended().succeeded();
}

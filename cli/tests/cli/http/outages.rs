//! `--post` with an application that is down, restarts or crashes. With `--max-deliveries 1`, a used attempt is a dead letter.

use std::collections::BTreeSet;

use super::application::{Action, Application, respond};
use super::wire::get;
use super::{at, consume, dead_letters, send};
use crate::support::{Redis, Running, eventually, require_redis, stream_of};

const ONE_ATTEMPT: &str = "--max-deliveries=1";

pub(super) fn readiness(process: &Running) -> String {
    let line = process.until_said("serving /metrics");
    get(line.split("http://").nth(1).unwrap().trim_end_matches(['"', '}']), "/readyz").text().into()
}

/// Waits until the worker has printed a success for `count` different bodies, each in its first attempt.
pub(super) fn until_done(worker: &Running, count: usize) {
    let body = |line: String| {
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert!(line["status"] != 200 || line["attempt"] == 1, "{line}");
        (line["status"] == 200).then(|| line["body"].to_string())
    };
    eventually(|| worker.lines().into_iter().filter_map(body).collect::<BTreeSet<_>>(), |done| done.len() == count);
}

#[test]
fn messages_wait_in_order_and_the_worker_is_ready_only_while_the_application_is_up() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::stopped(|_, _| respond("200 OK")));
    send(&redis, "1\n2\n3\n");
    let worker = consume(&redis, &app.url(), &[ONE_ATTEMPT, "--order=partition", "--metrics=127.0.0.1:0"]);
    eventually(|| readiness(&worker), |text| text.starts_with("not ready\napplication_down: cannot reach"));
    until_read(&redis);
    app.listen();
    assert_eq!(app.until_requests(3).iter().map(|it| it.text()).collect::<Vec<_>>(), ["1", "2", "3"]);
    until_done(&worker, 3);
    eventually(|| readiness(&worker), |text| text == "healthy\n");
    app.kill();
    eventually(|| readiness(&worker), |text| text.contains("application_down"));
}

#[test]
fn a_worker_without_its_application_leaves_messages_and_partitions_to_others() {
    require_redis!();
    for mode in ["--concurrency=4", "--order=key"] {
        let (redis, app) = (Redis::start(), Application::start(|_, _| respond("200 OK")));
        let stopped = Application::stopped(|_, _| respond("200 OK"));
        send(&redis, "1\n2\n3\n4\n5\n6\n");
        let _unable = consume(&redis, &stopped.url(), &[ONE_ATTEMPT, mode, "--claim-after=10m"]);
        until_read(&redis);
        until_done(&consume(&redis, &app.url(), &[ONE_ATTEMPT, mode, "--claim-after=10m"]), 6);
    }
}

#[test]
fn idle_fails_without_the_application_and_logs_no_secret() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::stopped(|_, _| respond("200 OK")));
    let url = app.url().replace("://", "://app:s3cret@") + "/s3cret?key=s3cret";
    for lines in ["", "x\n"] {
        send(&redis, lines);
        let said = consume(&redis, &url, &[ONE_ATTEMPT, "--idle=2s", "-vvv"]).ended();
        assert!(said.code() == 1 && said.err.contains(r#"{"error":{"code":"application_down""#), "{said:?}");
        assert!(said.out.is_empty() && !said.err.contains("s3cret"), "{said:?}");
    }
    app.listen();
    assert_eq!(consume(&redis, &url, &["--max=1"]).ended().succeeded().json()[0]["attempt"], 1);
}

#[test]
fn restarts_in_the_middle_of_requests_use_no_attempt() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::start(|_, earlier| match earlier.len() {
        3 | 7 => Action::Crash,
        ..7 => Action::Hang,
        _ => respond("200 OK"),
    });
    send(&redis, "1\n2\n3\n4\n5\n6\n");
    until_done(&consume(&redis, &app.url(), &["--concurrency=4", "--handler-timeout=1h"]), 6);
    assert_eq!(dead_letters(&redis).len(), 0);
}

#[test]
fn a_connection_that_closes_when_it_is_reused_costs_no_attempt() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::start(|_, earlier| if earlier.len() % 3 == 1 { Action::Close } else { respond("200 OK") });
    send(&redis, &(0..20).map(|n| format!("{n}\n")).collect::<String>());
    until_done(&consume(&redis, &app.url(), &[]), 20);
}

#[test]
fn a_tcp_proxy_without_its_application_counts_as_down() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::start(|_, _| respond("200 OK")));
    app.close_at_once(true);
    send(&redis, "1\n2\n3\n");
    let worker = consume(&redis, &app.url(), &[]);
    worker.until_said("connections are closed as soon as they open");
    app.close_at_once(false);
    until_done(&worker, 3);
}

#[test]
fn only_the_message_that_crashes_the_application_becomes_a_dead_letter() {
    require_redis!();
    for flags in [&["--concurrency=4"][..], &["--order=partition", "--block-retries"]] {
        let redis = Redis::start();
        let app =
            Application::start(|request, _| if request.text() == "poison" { Action::Crash } else { respond("200 OK") });
        send(&redis, "1\npoison\n2\n3\n4\n5\n");
        let worker = consume(&redis, &app.url(), &[flags, &["--max-deliveries=2"]].concat());
        until_done(&worker, 5);
        let dead = eventually(|| dead_letters(&redis), |dead| !dead.is_empty());
        assert!(dead.len() == 1 && dead[0]["body"] == "poison", "{dead:?}");
        assert!(dead[0]["reason"].as_str().unwrap().contains("keeps closing the connection"), "{dead:?}");
        assert!(app.requests().iter().all(|it| it.text() == "poison" || it.header("flota-attempt") == Some("1")));
    }
}

#[test]
fn a_call_waits_for_an_application_that_starts_late_and_restarts() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::stopped(|request, earlier| match earlier {
        [] => Action::Crash,
        _ => Action::Respond("200 OK", request.body.clone()),
    });
    let server = Running::start(&["serve", "s", "--post", &app.url(), "--broker", &redis.address()]);
    server.until_said("application_down");
    let caller = Running::start(&["call", "s", "hello", "--timeout", "1m", "--broker", &redis.address()]);
    eventually(|| redis.text(&["KEYS", "req:s:[0-9]*"]), |keys| !keys.is_empty());
    app.listen();
    assert_eq!(caller.ended().succeeded().text(), "hello\n");
    assert_eq!(at(&redis, &["call", "s", "again", "--timeout", "1m"], b"").succeeded().text(), "again\n");
    app.kill();
    server.signal("TERM");
    server.ended().succeeded();
}

/// Waits until the group has read a message.
fn until_read(redis: &Redis) {
    let has_read = |info: &Vec<String>| info.windows(2).any(|it| it[0] == "last-delivered-id" && it[1] != "0-0");
    eventually(|| redis.ask(&["XINFO", "GROUPS", &stream_of("t")]), has_read);
}

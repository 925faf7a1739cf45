//! `consume --post` and `serve --post` with an application that is up.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use serde_json::json;

use super::application::{Action, Application, respond};
use super::{at, consume, dead_letters, send};
use crate::support::{Redis, Running, eventually, flota, free_tcp_port, require_redis};

#[test]
fn the_response_is_the_verdict() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::start(|request, earlier| match request.text() {
        "busy" | "away" if earlier.iter().any(|it| it.body == request.body) => respond("200 OK"),
        "busy" => respond("429 Busy\r\nRetry-After: 1"),
        "away" => respond("503 Away\r\nRetry-After: Sun, 06 Nov 1994 08:49:37 GMT"),
        "bad" => Action::Respond("422 Bad", b"no such\r\norder".into()),
        "moved" => respond("307 Moved\r\nLocation: /elsewhere"),
        "proxy" => respond("503 Unavailable"),
        "endless" => Action::Flood(200),
        _ => respond("202 Accepted"),
    });
    send(&redis, "good\nbusy\naway\nbad\nmoved\nproxy\nendless\n");
    let said = consume(&redis, &app.url(), &["--max", "11", "--max-deliveries", "2"]).ended().succeeded();
    let mut lines: Vec<_> = said.json().iter().map(|it| json!([it["body"], it["attempt"], it["status"]])).collect();
    lines.sort_by_key(ToString::to_string);
    let expected = r#"[["away",1,200],["away",1,503],["bad",1,422],["busy",1,200],["busy",1,429],["endless",1,200],
        ["good",1,202],["moved",1,307],["moved",2,307],["proxy",1,503],["proxy",2,503]]"#;
    assert_eq!(json!(lines).to_string(), expected.split_whitespace().collect::<String>());
    let dead = dead_letters(&redis);
    assert_eq!((dead.len(), &dead[0]["reason"]), (3, &json!("HTTP 422: no such order")));
    assert!(app.requests().iter().all(|request| request.head.starts_with("POST /jobs ")));
}

#[test]
fn connections_are_kept_alive_and_ignore_proxy_variables() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::start(|_, _| respond("200 OK")));
    send(&redis, &"x\n".repeat(100));
    let url = app.url().replace("://", "://app:s3cret@");
    let mut command = flota(&["consume", "t", "-g", "g", "--max", "100", "--post", &url, "--broker", &redis.address()]);
    let proxy = format!("http://127.0.0.1:{}", free_tcp_port());
    command.envs(["http_proxy", "HTTP_PROXY", "ALL_PROXY"].map(|name| (name, &proxy))).env_remove("NO_PROXY");
    assert_eq!(Running::of(command).ended().succeeded().text(), "");
    assert!(app.used_connections() < 50, "{}", app.used_connections());
    assert_eq!(app.until_requests(100)[0].header("authorization"), Some("Basic YXBwOnMzY3JldA=="));
    assert_eq!(redis.pending("t", "g"), 0);
}

#[test]
fn a_timeout_aborts_the_request_and_uses_an_attempt() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::start(|_, _| Action::Hang));
    send(&redis, "slow\n");
    let _worker = consume(&redis, &app.url(), &["--handler-timeout", "1s", "--max-deliveries", "1"]);
    let dead = eventually(|| dead_letters(&redis), |dead| !dead.is_empty());
    assert_eq!(dead[0]["reason"], "no complete response after 1 s");
    eventually(|| app.aborted(), |aborted| *aborted == 1);
}

#[test]
fn a_tracked_job_has_the_response_as_its_result_and_a_cancel_aborts_its_request() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::start(|request, _| match request.text() {
        "quick" => Action::Respond("200 OK", b"42\n".into()),
        _ => Action::Hang,
    });
    let ids = at(&redis, &["send", "t", "--print-ids"], b"quick\nslow\n").succeeded().text();
    let (quick, slow) = ids.trim().split_once('\n').unwrap();
    let _worker = consume(&redis, &app.url(), &["--track", "1h", "--handler-timeout", "1h"]);
    app.until_requests(2);
    assert_eq!(at(&redis, &["job", "wait", "t", quick, "--json"], b"").succeeded().json()[0]["result"], "42\n");
    at(&redis, &["job", "cancel", "t", slow], b"").succeeded();
    eventually(|| (app.aborted(), redis.pending("t", "g")), |state| *state == (1, 0));
    assert_eq!(app.requests().len(), 2);
}

#[test]
fn concurrency_bounds_the_requests_and_a_stop_waits_for_them() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::start(|_, _| Action::Hang));
    send(&redis, &"x\n".repeat(10));
    let flags = ["--concurrency", "3", "--handler-timeout", "1h", "--metrics", "127.0.0.1:0"];
    let worker = consume(&redis, &app.url(), &flags);
    app.until_requests(3);
    worker.signal("TERM");
    eventually(|| super::outages::readiness(&worker), |text| text.contains("shutting_down"));
    assert_eq!((app.requests().len(), app.aborted()), (3, 0));
    // In a pod, the application gets its signal too.
    app.kill();
    worker.ended().succeeded();
    let rest = at(&redis, &["consume", "t", "-g", "g", "--max", "10", "--json"], b"").succeeded().json();
    assert!(rest.iter().all(|line| line["attempt"] == 1), "{rest:?}");
}

#[test]
fn flags_that_do_not_fit_are_usage_errors_without_the_url() {
    require_redis!();
    let redis = Redis::start();
    for flags in [
        "--post=app:s3cret@localhost",
        "--post=http://a/s3cret --exec=cat",
        "--post=http://a --reject-exit=3",
        "--exec=cat --content-type=auto",
        "--content-type=auto",
    ] {
        let args: Vec<_> = ["consume", "t", "-g", "g"].into_iter().chain(flags.split(' ')).collect();
        let said = at(&redis, &args, b"");
        assert!(said.code() == 2 && !said.err.contains("s3cret"), "{said:?}");
    }
    assert_eq!(at(&redis, &["serve", "s"], b"").code(), 2);
}

#[test]
fn serve_returns_other_statuses_and_endless_replies_as_errors() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::start(|request, _| match request.text() {
        "endless" => Action::Flood(200),
        _ => Action::Respond("404 Not Found", b"no such cart".into()),
    });
    let _server = Running::start(&["serve", "s", "--post", &app.url(), "--broker", &redis.address()]);
    for (body, error) in [("cart", "HTTP 404: no such cart"), ("endless", "the reply is larger than")] {
        let said = at(&redis, &["call", "s", body, "--timeout", "1m"], b"");
        assert!(said.code() == 1 && said.err.contains(error), "{said:?}");
    }
}

#[test]
fn content_type_labels_only_unlabelled_messages_and_json_as_binary_warns_once() {
    require_redis!();
    let binary = "application/octet-stream";
    for (flags, json, text) in [
        (&[][..], binary, binary),
        (&["--content-type=auto"], "application/json", binary),
        (&["--content-type=a/b; c=d"], "a/b; c=d", "a/b; c=d"),
    ] {
        let (redis, app) = (Redis::start(), Application::start(|_, _| respond("200 OK")));
        send(&redis, "{}\n[1]\ntext\n");
        at(&redis, &["send", "t", "{}", "--header=Content-Type=own/type"], b"").succeeded();
        let said = consume(&redis, &app.url(), &[flags, &["--max=4"]].concat()).ended().succeeded();
        assert_eq!(said.err.matches("--content-type auto").count(), usize::from(flags.is_empty()), "{said:?}");
        let _server =
            Running::start(&[&["serve", "s", "--post", &app.url(), "--broker", &redis.address()], flags].concat());
        at(&redis, &["call", "s", "{}", "--timeout=1m"], b"").succeeded();
        let requests = app.requests();
        let types: Vec<_> = requests.iter().filter_map(|it| it.header("content-type")).collect();
        assert_eq!(types, [json, json, text, "own/type", json]);
    }
}

#[test]
fn a_name_with_an_underscore_is_posted_in_both_spellings() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::start(|_, _| respond("200 OK")));
    at(&redis, &["send", "t", "x", "--header=tenant_id=4"], b"").succeeded();
    consume(&redis, &app.url(), &["--max=1"]).ended().succeeded();
    let request = app.requests().remove(0);
    assert_eq!(["flota-header-tenant_id", "flota-header-tenant%5Fid"].map(|it| request.header(it)), [Some("4"); 2]);
}

#[test]
fn a_response_counts_although_the_body_was_not_read() {
    require_redis!();
    let (redis, listener) = (Redis::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let heads = ["429 Busy\r\nRetry-After: 600\r\nContent-Length: 0", "202 Unframed", "422 Cut\r\nContent-Length: 9"];
    std::thread::spawn(move || {
        let is_request = |stream: &_| BufReader::new(stream).fill_buf().is_ok_and(|start| !start.is_empty());
        for (head, mut stream) in heads.repeat(3).into_iter().zip(listener.incoming().flatten().filter(is_request)) {
            stream.write_all(format!("HTTP/1.1 {head}\r\nConnection: close\r\n\r\n").as_bytes()).unwrap();
        }
    });
    send(&redis, &("x".repeat(5 << 20) + "\n").repeat(9));
    let lines = consume(&redis, &url, &["--max=9", "--max-deliveries=1"]).ended().succeeded().json();
    assert_eq!(lines.iter().map(|line| line["status"].clone()).collect::<Vec<_>>(), [429, 202, 422].repeat(3));
}

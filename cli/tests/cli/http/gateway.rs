//! `flota gateway`.

mod forms;
mod jobs;
#[cfg(target_os = "linux")]
mod memory;
mod readiness;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use serde_json::{Value, json};

use super::application::{Action, Application, respond};
use super::wire::{Http, begin, get, response};
use super::{at, consume};
use crate::support::{Folder, Redis, Running, eventually, free_tcp_port, require_redis, run, stream_of};

const TRACE: &str = "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

struct Gateway {
    process: Running,
    address: String,
}

impl Gateway {
    fn start(brokers: &str, flags: &[&str]) -> Self {
        let process =
            Running::start(&[&["gateway", "--json", "--listen=127.0.0.1:0", "--broker", brokers], flags].concat());
        let address = process.until(|line| line["event"] == "listening")["address"].as_str().unwrap().into();
        Self { process, address }
    }

    fn begin(&self, path: &str, headers: &[&str], body: &[u8]) -> TcpStream {
        begin(&self.address, &format!("POST {path}"), headers, body)
    }

    fn post(&self, path: &str, headers: &[&str], body: &[u8]) -> Http {
        response(&self.begin(path, headers, body))
    }

    /// The status of the response, and its results.
    fn batch(&self, path: &str, batch: &Value) -> (u16, Vec<Value>) {
        let response = self.post(path, &[TRACE], batch.to_string().as_bytes());
        (response.status(), response.json()["results"].as_array().unwrap().clone())
    }
}

fn stored(redis: &Redis) -> u64 {
    redis.count(&["XLEN", &stream_of("t")])
}

/// Sends one message, so that the topic is registered, and then makes the broker hold back writes.
fn stall(redis: &Redis, gateway: &Gateway) {
    assert_eq!(gateway.post("/topics/t", &[], b"first").status(), 200);
    redis.text(&["CLIENT", "PAUSE", "600000", "WRITE"]);
}

#[test]
fn the_body_key_headers_and_trace_reach_an_application_unchanged() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::start(|_, _| respond("200 OK")));
    let gateway = Gateway::start(&redis.address(), &["--namespace=eu"]);
    let headers = [
        "Content-Type: image/png; a=100%",
        TRACE,
        "tracestate: a=b",
        "Flota-Key: %20a%0D%0AHost: b%FF",
        "Flota-Header-Host: elsewhere",
        "Flota-Header-Content-Length: 1",
        "Flota-Header-gr%C3%B6%C3%9Fe: %25",
        "Flota-Names: Host",
    ];
    let id = gateway.post("/topics/t", &headers, b"\xff\0\r\n").json()["id"].clone();
    let line = consume(&redis, &app.url(), &["--max=1", "--namespace=eu"]).ended().succeeded().json().remove(0);
    assert_eq!(
        [&line["id"], &line["headers"]["Host"], &line["headers"]["größe"]],
        [&id, &json!("elsewhere"), &json!("%")]
    );
    let request = app.requests().remove(0);
    assert_eq!(request.body, b"\xff\0\r\n");
    let own = [("flota-id", id.as_str().unwrap()), ("flota-topic", "t"), ("flota-attempt", "1")];
    for (name, value) in headers.iter().map(|header| header.split_once(": ").unwrap()).chain(own) {
        assert_eq!(request.header(name), Some(value), "{request:?}");
    }
    assert_eq!(stored(&redis), 0, "the topic outside the namespace");
}

#[test]
fn options_apply_and_bad_input_stores_nothing() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &["--max-body=1000", "--max-names=2"]);
    for (path, header) in [
        ("/topics/a:b", "A: b"),
        ("/topics/t", "Flota-Delay: soon"),
        ("/topics/t?delay=1h", "A: b"),
        ("/topics/t", "Content-Encoding: gzip"),
        ("/topics/t", "Flota-Dealy: 1s"),
        ("/topics/t", "Flota-Key: a\r\nFlota-Key: b"),
        ("/topics/t", "Flota-Header-: x"),
        ("/topics/t", "Flota-Debounce: 1s"),
        ("/topics/t", "Flota-Key: a\r\nFlota-Debounce: 0"),
        ("/topics/t", "Flota-Key: a\r\nFlota-Debounce: 1s\r\nFlota-Delay: 1s"),
        ("/channels/c", "Flota-Key: a\r\nFlota-Debounce: 1s"),
        ("/services/s", "Flota-Debounce: 1s"),
        ("/channels/c", "Flota-Delay: 1s"),
        ("/services/s", "Flota-Key: a"),
        ("/services/s", "Flota-Timeout: 1h"),
        ("/topics/t/batch", "Flota-Key: a"),
    ] {
        assert_eq!(gateway.post(path, &[header], b"[]").refusal(), "400 bad_request", "{path} {header}");
    }
    assert_eq!(gateway.post("/topics/third", &[], b"").refusal(), "503 too_many_names");
    assert_eq!(get(&gateway.address, "/topics/t").refusal(), "405 method");
    // This client writes its whole body before it reads.
    assert_eq!(gateway.post("/topics/t", &[], &vec![0; 20 << 20]).refusal(), "413 too_large");
    assert_eq!(gateway.post("/topics/t", &["Content-Length: 99999999999"], b"").refusal(), "413 too_large");
    let mut chunked = TcpStream::connect(&gateway.address).unwrap();
    let chunks = format!("200\r\n{}\r\n", "x".repeat(512)).repeat(2);
    write!(chunked, "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}")
        .unwrap();
    assert_eq!(response(&chunked).refusal(), "413 too_large");
    let mut cut = gateway.begin("/topics/t", &["Content-Length: 10"], b"half");
    cut.shutdown(Shutdown::Write).unwrap();
    cut.read_to_end(&mut Vec::new()).unwrap();

    let later = gateway.post("/topics/t", &["Flota-Delay: 1h"], &[b'x'; 1_000]).json();
    assert_eq!(at(&redis, &["scheduled", "list", "t", "--json"], b"").succeeded().json()[0]["id"], later["id"]);
    assert_eq!(stored(&redis), 0);
    let unique = || gateway.post("/topics/t", &["Flota-Unique: order-7"], b"x").json();
    assert_eq!((unique(), stored(&redis)), (unique(), 1));
}

#[test]
fn a_batch_keeps_its_order_and_has_a_result_for_each_message() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &[]);
    let binary = json!({ "body": { "base64": "/wA=" }, "key": "k", "headers": { "A": "b" }, "content_type": "c/d" });
    let batch =
        json!([{ "body": "a" }, { "body": {} }, binary, { "body": "", "headers": { "": "" } }, { "body": "z" }]);
    let (status, results) = gateway.batch("/topics/t/batch", &batch);
    assert_eq!(
        (status, results.iter().map(|it| it["status"].clone()).collect()),
        (409, json!([200, 400, 200, 400, 200]))
    );
    let lines = at(&redis, &["consume", "t", "-g", "g", "--max=3", "--json"], b"").succeeded().json();
    assert_eq!([0, 1, 2].map(|at| &lines[at]["id"]), [0, 2, 4].map(|at| &results[at]["id"]));
    assert_eq!((&lines[1]["body"], &lines[1]["key"]), (&binary["body"], &binary["key"]));
    assert_eq!(lines[1]["headers"], json!({ "A": "b", "content-type": "c/d", "traceparent": &TRACE[13..] }));
    let too_many = json!(vec![json!({ "body": "" }); 1_001]).to_string();
    assert_eq!(gateway.post("/topics/t/batch", &[], too_many.as_bytes()).refusal(), "400 bad_request");

    let subscriber = Running::start(&["subscribe", "c", "--json", "--broker", &redis.address()]);
    let publish = || assert_eq!(gateway.post("/channels/c", &[], b"probe").status(), 200);
    crate::support::repeating(publish, || subscriber.until(|line| line["body"] == "probe"));
    assert_eq!(gateway.batch("/channels/c/batch", &json!([{ "body": "news" }])).0, 200);
    subscriber.until(|line| line["body"] == "news");
}

#[test]
fn calls_carry_bytes_and_headers_both_ways() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::start(|request, _| match &request.body[..] {
        b"fail" => respond("500 Oops"),
        body => Action::Respond("200 OK\r\nContent-Type: image/png\r\nFlota-Header-Size: %C3%A4%0A", body.into()),
    });
    let _server = Running::start(&["serve", "shop:s", "--post", &app.url(), "--broker", &redis.address()]);
    let gateway = Gateway::start(&redis.address(), &["--call-timeout=1m"]);
    let reply = gateway.post("/services/shop%3As", &["Content-Type: a/b", "Flota-Header-Width: 64", TRACE], b"\xff\n");
    assert_eq!((reply.status(), &reply.body[..]), (200, &b"\xff\n"[..]));
    assert_eq!(["content-type", "flota-header-size"].map(|it| reply.header(it).unwrap()), ["image/png", "%C3%A4%0A"]);
    let request = app.requests().remove(0);
    let headers = ["flota-service", "content-type", "flota-header-width", "traceparent"];
    assert_eq!(headers.map(|it| request.header(it).unwrap()), ["shop:s", "a/b", "64", &TRACE[13..]]);

    let (status, results) = gateway.batch("/services/shop:s/batch", &json!([{ "body": "a" }, { "body": "fail" }]));
    assert_eq!(
        results[0],
        json!({ "status": 200, "body": "a", "content_type": "image/png", "headers": { "size": "ä\n" } })
    );
    assert_eq!((status, &results[1]["status"]), (409, &json!(502)));
    assert_eq!(gateway.post("/services/nobody", &["Flota-Timeout: 1s"], b"").refusal(), "504 no_answer");
}

#[test]
fn not_sent_is_503_and_an_unconfirmed_write_is_504() {
    require_redis!();
    let port = free_tcp_port();
    let gateway = Gateway::start(&format!("127.0.0.1:{port}"), &["--wait=2s", "--replicas=1"]);
    let refused = gateway.post("/topics/t", &[], b"x");
    assert_eq!((&*refused.refusal(), refused.header("retry-after")), ("503 not_sent", Some("1")));
    assert_eq!(gateway.batch("/topics/t/batch", &json!([{ "body": "x" }])).0, 503);
    assert_eq!(["/healthz", "/readyz"].map(|path| get(&gateway.address, path).status()), [200, 503]);

    let primary = Redis::on_port(port, &["--repl-diskless-sync-delay", "0"]);
    let replica = Redis::with(&["--replicaof", "127.0.0.1", &port.to_string()]);
    eventually(|| primary.text(&["INFO", "replication"]), |info| info.contains("state=online"));
    eventually(|| get(&gateway.address, "/readyz").status(), |status| *status == 200);
    assert_eq!(stored(&primary), 0);
    eventually(|| gateway.post("/topics/t", &[], b"x").status(), |status| *status == 200);
    let before = stored(&replica);
    assert!(before > 0);
    drop(replica);
    assert_eq!(gateway.post("/topics/t", &[], b"x").refusal(), "504 ambiguous");
    assert_eq!(stored(&primary), before + 1);
}

#[test]
fn a_draining_broker_gets_no_messages() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let brokers = format!("{},{}", servers[0].address(), servers[1].address());
    let gateway = Gateway::start(&brokers, &[]);
    run(&["drain", &servers[0].address(), "--broker", &brokers], b"").succeeded();
    assert_eq!(gateway.batch("/topics/t/batch", &json!(vec![json!({ "body": "x" }); 50])).0, 200);
    assert_eq!((stored(&servers[0]), stored(&servers[1])), (0, 50));
}

#[test]
fn a_stop_finishes_accepted_requests_and_does_not_wait_for_idle_clients() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &[]);
    let mut stalled = TcpStream::connect(&gateway.address).unwrap();
    stalled.write_all(b"POST /topics/t HTTP/1.1\r\nHo").unwrap();
    let mut accepted = gateway.begin("/topics/t", &["Content-Length: 4", "Expect: 100-continue"], b"");
    accepted.read_exact(&mut [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
    gateway.process.signal("TERM");
    eventually(|| TcpStream::connect(&gateway.address).is_err(), |is_closed| *is_closed);
    // The stalled connection ends first, which shows that the accepted one outlasts the wait for idle clients.
    drop(stalled.read(&mut [0]));
    accepted.write_all(b"last").unwrap();
    assert_eq!((response(&accepted).status(), stored(&redis)), (200, 1));
    gateway.process.ended().succeeded();
}

#[test]
fn a_stalled_broker_causes_backpressure_until_it_resumes() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &["--wait=10m"]);
    stall(&redis, &gateway);
    // Four such bodies exceed the budget. A malformed batch shows whether there is room, and sends nothing.
    let large = vec![b'x'; 16 << 20];
    let probe = || gateway.post("/topics/t/batch", &[], &large).refusal();
    assert_eq!(probe(), "400 bad_request");
    let waiting = [(); 3].map(|()| gateway.begin("/topics/t", &[], &large));
    eventually(probe, |refusal| refusal == "503 overloaded");
    assert_eq!(get(&gateway.address, "/healthz").status(), 200);
    drop(waiting);
    redis.text(&["CLIENT", "UNPAUSE"]);
    eventually(probe, |refusal| refusal == "400 bad_request");
    assert_eq!(gateway.post("/topics/t", &[], b"x").status(), 200);
}

#[test]
fn the_guards_refuse_other_hosts_origins_and_tokens() {
    require_redis!();
    let (redis, folder) = (Redis::start(), Folder::new());
    let said = at(&redis, &["gateway", "--listen=0.0.0.0:0"], b"");
    assert!(said.code() == 2 && said.err.contains("requires --token-file"), "{said:?}");
    let (file, token) = (folder.path().join("token"), "Authorization: Bearer 0123456789abcdef");
    std::fs::write(&file, "0123456789abcdef\n").unwrap();
    let gateway =
        Gateway::start(&redis.address(), &["--token-file", file.to_str().unwrap(), "--allow-host=flota.test"]);
    for (headers, refusal) in [
        (&[][..], "401 unauthorized"),
        (&["Authorization: Bearer 0123456789abcdeg"], "401 unauthorized"),
        (&[token, "Host: other.test"], "403 host"),
        (&[token, "Origin: http://other.test"], "403 origin"),
    ] {
        for line in ["POST /topics/t", "GET /topics/t/jobs/1", "POST /topics/t/jobs/1/cancel"] {
            assert_eq!(response(&begin(&gateway.address, line, headers, b"x")).refusal(), refusal);
        }
    }
    assert_eq!(gateway.post("/topics/t", &[token, "Host: flota.test"], b"x").status(), 200);
    assert_eq!(stored(&redis), 1);
    drop(redis);
    eventually(|| get(&gateway.address, "/readyz").text().to_string(), |text| text == "not ready\n");
    assert!(response(&begin(&gateway.address, "GET /readyz", &[token], b"")).text().contains("no_broker"));
}

//! The server's answers to unusual peers, and the sums of children. The tests of the packages use real workers.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::json;

use super::{Child, Children, MetricsServer};

fn ask(server: &MetricsServer, request: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(server.address()).expect("a connection"), String::new());
    stream.write_all(request.as_bytes()).expect("a request");
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

fn get(server: &MetricsServer, path: &str) -> String {
    ask(server, &format!("GET {path} HTTP/1.1\r\nhost: worker\r\n\r\n"))
}

fn wait_until(is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_so() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn report(child: &Child, prefix: &str, count: u32, reasons: &[&str]) {
    let metric = |kind| json!({ "kind": kind, "help": "", "values": { "topic=\"t\"": [count] } });
    let grace = Duration::ZERO;
    let line = json!({
        "status": { "reports": 0, "is_stuck": false, "attempts": count, "memory_bytes": 0, "grace": grace },
        "process_id": 7,
        "is_ready": reasons.is_empty(),
        "reasons": reasons,
        "series": { "jobs_total": metric("Counter"), "running": metric("Gauge") },
    });
    let mut pipe =
        std::fs::OpenOptions::new().write(true).open(format!("/dev/fd/{}", child.descriptor())).expect("a pipe");
    writeln!(pipe, "{prefix}\n{line}").expect("a report");
    wait_until(|| child.status().attempts == u64::from(count));
}

#[test]
fn counters_keep_the_share_of_an_ended_child_and_gauges_do_not() {
    let children = Children::default();
    let server = MetricsServer::start("127.0.0.1:0", Some(&children)).expect("a server");
    let [first, second] = [children.add().expect("a child"), children.add().expect("a child")];
    let values = || {
        let text = get(&server, "/metrics");
        let value = |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse::<u32>().ok());
        (value("jobs_total{topic=\"t\"} "), value("running{topic=\"t\"} "))
    };
    report(&first, "", 1, &[]);
    report(&first, r#"{"status": {"cut short"#, 2, &[]);
    report(&second, "", 10, &["starting: soon"]);
    assert_eq!((values(), first.status().reports), ((Some(12), Some(12)), 2));
    assert!(get(&server, "/readyz").ends_with("\r\n\r\nhealthy\n"));

    drop(first);
    assert_eq!(values(), (Some(12), Some(10)));
    assert!(get(&server, "/readyz").ends_with("not ready\nstarting: soon (process 7)\n"));
    drop(second);
    assert_eq!(values(), (Some(12), None));
    assert!(
        get(&server, "/healthz").starts_with("HTTP/1.1 200") && get(&server, "/readyz").starts_with("HTTP/1.1 503")
    );
}

#[test]
fn idle_and_malformed_peers_do_not_keep_a_probe_from_its_answer() {
    let server = MetricsServer::start("127.0.0.1:0", Some(&Children::default())).expect("a server");
    let _idle: Vec<_> = (0..100).map(|_| TcpStream::connect(server.address()).expect("a connection")).collect();
    let status = |answer: String| answer[9..12].to_string();
    assert_eq!(status(get(&server, "/healthz?verbose")), "200");
    assert_eq!(status(get(&server, "/")), "404");
    assert_eq!(status(ask(&server, "DELETE /metrics HTTP/1.1\r\n\r\n")), "405");
    assert_eq!(status(ask(&server, "\x16\x03\x01 hello\r\n\r\n")), "400");
    assert!(ask(&server, "HEAD /healthz HTTP/1.0\r\n\r\n").ends_with("\r\n\r\n"));
}

#[test]
fn an_address_is_taken_until_its_server_closes() {
    // No other test could take the freed port on this address.
    let server = MetricsServer::start("127.0.0.94:0", None).expect("a server");
    let error = |address: &str| MetricsServer::start(address, None).err().map(|failure| failure.to_json());
    assert!(error(&server.address()).is_some_and(|error| error.contains(&server.address())));
    assert!(error("9464").is_some_and(|error| error.contains("IP:PORT")));
    server.close();
    assert!(TcpStream::connect(server.address()).is_err());
}

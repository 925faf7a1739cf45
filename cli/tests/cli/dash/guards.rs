//! The token, `Host`, `Origin`, read-only mode and security headers. These tests need no broker.

use serde_json::json;

use super::http::Dash;
use crate::support::{Folder, eventually, free_tcp_port, run};

const TOKEN: &str = "0123456789abcdef0123";
const JSON: (&str, &str) = ("Content-Type", "application/json");
const CHANGES: [&str; 10] = [
    "dead-letters/replay",
    "dead-letters/drop",
    "dead-letters/count",
    "dead-letters/replay-all",
    "jobs/run",
    "scheduled/run",
    "groups/pause",
    "groups/resume",
    "scheduled/cancel",
    "brokers/dismiss",
];
const READS: [&str; 9] =
    ["overview", "brokers", "topics", "topic", "dead-letters", "dead-letter", "scheduled", "schedules", "jobs"];

fn absent_broker() -> String {
    format!("127.0.0.1:{}", free_tcp_port())
}

fn token_file(folder: &Folder, contents: &str) -> String {
    let path = folder.path().join("token");
    std::fs::write(&path, contents).unwrap();
    path.to_str().unwrap().into()
}

fn start(flags: &[&str]) -> Dash {
    let dash = Dash::start(&absent_broker(), flags);
    eventually(|| dash.get("/readyz").status, |status| *status == 200);
    dash
}

#[test]
fn the_dashboard_stays_up_without_brokers_and_stops_on_sigterm() {
    let dash = start(&[]);
    let overview = dash.get("/api/overview").json();
    assert_eq!(overview["verdict"]["headline"], "No broker is reachable");
    assert_eq!(overview["brokers"][0]["state"], "unavailable");
    assert_eq!(["/", "/healthz", "/metrics", "/nothing"].map(|path| dash.get(path).status), [200, 200, 200, 404]);
    dash.process.signal("TERM");
    dash.process.ended().succeeded();
}

#[test]
fn a_public_address_without_a_token_and_a_weak_token_are_refused() {
    let (folder, broker) = (Folder::new(), absent_broker());
    let said = run(&["dash", "--listen", "0.0.0.0:0", "--broker", &broker], b"");
    assert!(said.code() == 2 && said.err.contains("requires --token-file"), "{said:?}");
    for token in ["", "\n", "short\n", "two lines of a\ntoken file", &"U\0".repeat(16)] {
        let file = token_file(&folder, token);
        let said = run(&["dash", "--listen", "127.0.0.1:0", "--broker", &broker, "--token-file", &file], b"");
        assert!(said.code() == 2 && said.err.contains("cannot use the token file"), "{said:?}");
    }
}

#[test]
fn a_port_in_use_is_reported() {
    let dash = start(&[]);
    let said = run(&["dash", "--listen", &dash.address, "--broker", &absent_broker()], b"");
    assert!(said.code() == 1 && said.err.contains("cannot listen on") && said.err.contains("--listen"), "{said:?}");
}

#[test]
fn data_and_changes_need_the_token_or_a_session() {
    let folder = Folder::new();
    let dash = start(&["--token-file", &token_file(&folder, &format!("\u{feff}{TOKEN}\r\n")), "--allow-changes"]);
    for path in READS.map(|name| format!("/api/{name}")).iter().map(String::as_str).chain(["/metrics"]) {
        assert_eq!(dash.get(path).refusal(), "401 unauthorized", "{path}");
    }
    for name in CHANGES {
        assert_eq!(dash.post(&format!("/api/{name}"), &json!({})).refusal(), "401 unauthorized", "{name}");
    }
    let with = |name, value: &str| dash.request("GET", "/metrics", &[(name, value)], "").status;
    assert_eq!(with("Authorization", &format!("Bearer {TOKEN}")), 200);
    for wrong in ["Bearer", &format!("Bearer {}", &TOKEN[..19]), &format!("Bearer {TOKEN}4"), &format!("Basic {TOKEN}")]
    {
        assert_eq!(with("Authorization", wrong), 401, "{wrong}");
    }

    assert_eq!(dash.post("/session", &json!({ "token": "wrong" })).refusal(), "401 wrong_token");
    let session = dash.post("/session", &json!({ "token": TOKEN }));
    let (cookie, attributes) = session.header("set-cookie").split_once(';').unwrap();
    assert!(!cookie.contains(TOKEN) && attributes.contains("HttpOnly; SameSite=Strict"), "{session:?}");
    assert_eq!([with("Cookie", cookie), with("Cookie", "flota_session_0=")], [200, 401]);
    dash.request("DELETE", "/session", &[("Cookie", cookie)], "");
    assert_eq!(with("Cookie", cookie), 401);

    // Prometheus scrapes a pod by its IP address.
    let by_host = |host| dash.request("GET", "/", &[("Host", host)], "").status;
    assert_eq!([by_host("192.0.2.7:8630"), by_host("other.example")], [200, 403]);
}

#[test]
fn unknown_hosts_and_foreign_origins_are_refused() {
    let dash = start(&["--allow-host", "Flota.example", "--allow-changes"]);
    let by_host = |path, host| dash.request("GET", path, &[("Host", host)], "").status;
    for path in ["/", "/api/overview", "/metrics"] {
        for host in ["localhost:1234", "127.0.0.1", "[::1]:80", "flota.example", "FLOTA.example:8443"] {
            assert_eq!(by_host(path, host), 200, "{host}{path}");
        }
        for host in ["other.example", "localhost.other.example", "127.0.0.1.example", "x@localhost", "192.0.2.7", ""] {
            assert_eq!(by_host(path, host), 403, "{host}{path}");
        }
    }
    assert_eq!(by_host("/healthz", "other.example"), 200);

    let body = json!({ "broker": "127.0.0.1:1" }).to_string();
    let dismiss = |headers: &[_]| dash.request("POST", "/api/brokers/dismiss", headers, &body).refusal();
    for origin in ["http://other.example", "null", "http://127.0.0.1:1", "https://flota.example:8443"] {
        assert_eq!(dismiss(&[JSON, ("Origin", origin)]), "403 origin", "{origin}");
    }
    // These reach the handler, which finds no such broker.
    let own = format!("http://{}", dash.address);
    for origin in [own.as_str(), "https://flota.example"] {
        assert_eq!(dismiss(&[JSON, ("Origin", origin)]), "404 not_found", "{origin}");
    }
    assert_eq!(dismiss(&[("Content-Type", "text/plain")]), "415 bad_request");
}

#[test]
fn changes_are_refused_by_default() {
    let dash = start(&[]);
    for name in CHANGES {
        assert_eq!(dash.post(&format!("/api/{name}"), &json!({})).refusal(), "403 read_only", "{name}");
    }
}

#[test]
fn every_response_has_a_strict_content_security_policy() {
    let dash = start(&[]);
    for path in ["/", "/assets/app.js", "/api/overview", "/nothing"] {
        let response = dash.get(path);
        let policy = response.header("content-security-policy");
        assert!(policy.starts_with("default-src 'none'; script-src 'self';") && !policy.contains("unsafe"), "{policy}");
        assert_eq!(response.header("x-content-type-options"), "nosniff");
    }
}

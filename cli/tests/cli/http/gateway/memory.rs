//! The gateway's peak memory for batches that grow when they are parsed, sent or answered.

use super::*;

fn peak_mib(gateway: &Gateway) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.process.id())).unwrap();
    status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap().parse::<usize>().unwrap() >> 10
}

fn assert_bounded(redis: &Redis, path: &str, (element, count): (&str, usize), status: u16) {
    let gateway = Gateway::start(&redis.address(), &["--call-timeout=1m"]);
    assert_eq!(gateway.post("/topics/t", &[], b"").status(), 200);
    let before = peak_mib(&gateway);
    let response = gateway.post(path, &[], format!("[{}]", vec![element; count].join(",")).as_bytes());
    let growth = peak_mib(&gateway) - before;
    assert!(response.status() == status && growth <= 64, "{element:.40}: {growth} MiB, {:.300}", response.text());
}

fn with_headers(count: usize, value: &str) -> String {
    json!({ "body": "", "headers": Value::from_iter((0..count).map(|name| (format!("{name:x}"), value))) }).to_string()
}

#[test]
fn no_shape_of_messages_exceeds_the_budget() {
    require_redis!();
    let (redis, long) = (Redis::start(), "\x7f".repeat(7 << 20));
    for (element, count, status) in
        [(with_headers(800, ""), 1_000, 400), (with_headers(100, "x"), 1_000, 200), (format!(r#""{long}""#), 1, 400)]
    {
        assert_bounded(&redis, "/topics/t/batch", (&element, count), status);
    }
}

#[test]
fn no_shape_of_calls_or_replies_exceeds_the_budget() {
    require_redis!();
    let (redis, app) = (Redis::start(), Application::start(|_, _| Action::Respond("200 OK", vec![1; 100_000])));
    let _server = Running::start(&["serve", "s", "--post", &app.url(), "--broker", &redis.address()]);
    assert_bounded(&redis, "/services/s/batch", (&with_headers(400, ""), 1_000), 413);
    assert_bounded(&redis, "/services/s/batch", (r#"{"body": ""}"#, 80), 409);
}

#[test]
fn waiting_calls_count_with_their_copies() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &["--call-timeout=10m"]);
    let body = vec![b'x'; 12 << 20];
    let _waiting = gateway.begin("/services/s", &[], &body);
    eventually(|| redis.text(&["KEYS", "req:s:[0-9]*"]), |keys| !keys.is_empty());
    assert_eq!(gateway.post("/services/s", &[], &body).refusal(), "503 overloaded");
}

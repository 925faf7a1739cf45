//! Job status, waiting, cancelling and debouncing.

use super::*;
use crate::support::create_group;

impl Gateway {
    /// Sends a job to the topic `t`, and returns its path.
    fn job(&self, headers: &[&str], body: &str) -> String {
        format!("/topics/t/jobs/{}", self.post("/topics/t", headers, body.as_bytes()).json()["id"].as_str().unwrap())
    }

    fn show(&self, job: &str, query: &str) -> Http {
        get(&self.address, &format!("{job}?{query}"))
    }

    fn cancel(&self, job: &str, query: &str) -> String {
        self.post(&format!("{job}/cancel?{query}"), &[], b"").refusal()
    }
}

#[test]
fn a_job_is_awaited_shown_and_cancelled_in_a_namespace() {
    require_redis!();
    let redis = Redis::start();
    let app = Application::start(|request, _| match request.text() {
        "quick" => Action::Respond("200 OK", b"42".into()),
        _ => Action::Hang,
    });
    let gateway = Gateway::start(&redis.address(), &["--namespace=eu"]);
    let [quick, slow] = ["quick", "slow"].map(|body| gateway.job(&[], body));
    let waiting = begin(&gateway.address, &format!("GET {quick}?wait=1m"), &[], b"");
    assert_eq!(gateway.show(&quick, "").json()["state"], "waiting");
    let _worker = consume(&redis, &app.url(), &["--track=1h", "--handler-timeout=1h", "--namespace=eu"]);
    let done = response(&waiting).json();
    let show = ["job", "show", "t", done["id"].as_str().unwrap(), "--json", "--namespace=eu"];
    let mut line = at(&redis, &show, b"").succeeded().json().remove(0);
    (line["final"], line["partial"]) = (true.into(), false.into());
    assert_eq!((&done, &done["result"]), (&line, &json!("42")));
    eventually(|| gateway.show(&slow, "").json(), |job| job["state"] == "running");
    assert_eq!(gateway.show(&slow, "wait=300ms").json()["final"], false);
    assert_eq!([&quick, &slow].map(|job| gateway.cancel(job, "")), ["409 finished", "200 "]);
    assert_eq!(gateway.show(&slow, "wait=1m&group=g").json()["state"], "cancelled");
    eventually(|| app.aborted(), |aborted| *aborted == 1);
}

#[test]
fn wrong_requests_cancel_nothing_and_a_stop_ends_a_wait() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &[]);
    ["a", "b"].iter().for_each(|group| create_group(&[&redis], "t", group));
    let job = gateway.job(&["Flota-Delay: 1h"], "x");
    let waiting = begin(&gateway.address, &format!("GET {job}?wait=1m&group=a"), &[], b"");
    for query in ["", "gruop=a", "group=a:b", "group=a&wait=soon", "group=a&wait=1h"] {
        assert_eq!(gateway.show(&job, query).refusal(), "400 bad_request", "{query}");
    }
    assert_eq!(gateway.cancel("/topics/t/jobs/7", ""), "400 bad_request");
    assert_eq!([gateway.cancel(&job.replace("/t/", "/u/"), ""), gateway.cancel(&job, "group=c")], ["404 not_found"; 2]);
    assert_eq!(gateway.show(&format!("{job}/cancel"), "").refusal(), "405 method");
    gateway.process.signal("TERM");
    gateway.process.ended().succeeded();
    assert_eq!(response(&waiting).json()["state"], "scheduled");
}

#[test]
fn a_missing_broker_makes_a_status_partial_and_a_cancellation_ambiguous() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&format!("{},127.0.0.1:{}", redis.address(), free_tcp_port()), &[]);
    let job = gateway.job(&[], "x");
    assert_eq!(gateway.show(&job, "").json()["partial"], true);
    assert_eq!(gateway.cancel(&job, ""), "504 ambiguous");
}

#[test]
fn debouncing_keeps_the_last_message_of_each_key_and_the_order_of_a_batch() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &[]);
    let first = gateway.job(&["Flota-Key: k0", "Flota-Debounce: 1h"], "first");
    let message = |n: u32| json!({ "body": n.to_string(), "key": format!("k{}", n % 3), "debounce": (n % 3 < 2).then_some(9_000 - n) });
    assert_eq!(gateway.batch("/topics/t/batch", &(0..999).map(message).collect()).0, 200);
    assert_eq!(gateway.show(&first, "wait=1m").json()["state"], "replaced");
    let scheduled = at(&redis, &["scheduled", "list", "t", "--json"], b"").succeeded().json();
    let mut bodies: Vec<_> = scheduled.iter().filter_map(|line| line["body"].as_str()).collect();
    bodies.sort_unstable();
    assert_eq!(bodies, ["996", "997"]);
    let plain = at(&redis, &["consume", "t", "-g", "g", "--max=333"], b"").succeeded().text();
    assert!(plain.lines().eq((2..999).step_by(3).map(|n| n.to_string())), "{plain}");
}

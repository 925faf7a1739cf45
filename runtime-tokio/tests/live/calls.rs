//! Requests and replies over real servers, with callers and servers of other systems on the other side.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flota_tokio::{CallError, Client, Content, Error, Payload, Request};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};

use crate::support::{Redis, assert_timing, client_of, eventually, require_redis, until_counted, within};

/// Answers in capitals, until the test ends.
fn serve_capitals(client: &Client, service: &str) -> JoinHandle<Result<(), Error>> {
    let capitals = |request: Request| async move {
        match request.body() {
            "" => Err("nothing to say"),
            body => {
                let content_type = request.content_type().map(String::from);
                Ok(Content { body: body.to_uppercase(), content_type })
            }
        }
    };
    tokio::spawn(client.service(service).serve(capitals))
}

/// A caller or server in another language. Without it the test says so and passes, unless `FLOTA_REQUIRE_REDIS` is set.
fn outsider(mode: &str, server: &Redis, service: &str, rest: &str) -> Command {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/live/calls.py");
    let mut command = Command::new("python3");
    command.arg(script).args([mode, &server.address.port().to_string(), service, rest]);
    command
}

fn has_python() -> bool {
    flota_test_support::has_program("python3", "FLOTA_REQUIRE_REDIS")
}

/// Every key that is there, with its time to live in milliseconds; below zero if it has none.
fn keys(server: &Redis) -> Vec<(String, i64)> {
    let keys = server.ask(&["KEYS", "*"]).into_iter().filter(|key| !key.starts_with("streaming:mq:"));
    keys.map(|key| (key.clone(), server.ask(&["PTTL", &key])[0].parse().unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_share_calls_and_failures_reach_the_caller() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (caller, first, second) = (client_of(&servers).await, client_of(&servers).await, client_of(&servers).await);
    let _serving = [serve_capitals(&first, "capitals"), serve_capitals(&second, "capitals")];
    let mut calls = JoinSet::new();
    for n in 0..400 {
        let caller = caller.clone();
        calls.spawn(async move { (n, caller.call("capitals", format!("call {n} größer")).await.unwrap()) });
    }
    let answers = within(calls.join_all()).await;
    for (n, answer) in &answers {
        assert_eq!(answer.content.body, format!("CALL {n} GRÖSSER"));
        assert!(answer.think_time.is_some());
    }
    let by: BTreeSet<&str> = answers.iter().map(|(_, answer)| &*answer.server).collect();
    assert_eq!(by.len(), 2, "{by:?}");

    let html = Content { body: "<p>".into(), content_type: Some("text/html".into()) };
    let answer = within(caller.call("capitals", html)).await.unwrap();
    assert_eq!(answer.content, Content { body: "<P>".into(), content_type: Some("text/html".into()) });

    let failed = within(caller.call("capitals", "")).await.unwrap_err();
    assert!(matches!(&failed, Error::Call(CallError::Failed(why)) if why.error == "nothing to say"), "{failed}");

    let nobody = caller.service("nobody").timeout(Duration::from_millis(300));
    let error = within(nobody.call("hello")).await.unwrap_err();
    assert!(matches!(error, Error::Call(CallError::Timeout(_))), "{error}");
    assert!(matches!(caller.call("no name", "").await.unwrap_err(), Error::ServiceName(_)));
    for server in &servers {
        assert!(keys(server).iter().all(|(_, ttl)| (0..=86_400_000).contains(ttl)), "{:?}", keys(server));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_carry_bytes_and_headers_and_text_peers_get_an_error() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let invert = |request: Request| async move {
        let inverted: Vec<u8> = request.bytes().iter().map(|byte| !byte).collect();
        Payload::new(inverted).with_content_type("a/b").with_header("seen", request.header("width").unwrap_or("none"))
    };
    let service = client.service("invert").accept_binary();
    let _serving = (tokio::spawn(service.serve(invert)), serve_capitals(&client, "capitals"));
    let reply = within(service.call_bytes(Payload::new(vec![0, 0xff, 0x80]).with_header("width", "64"))).await.unwrap();
    assert_eq!((reply.body(), reply.content_type()), (&[0xff, 0, 0x7f][..], Some("a/b")));
    assert_eq!(reply.headers().collect::<Vec<_>>(), [("seen", "64")]);

    let capitals = client.service("capitals");
    assert_eq!(within(capitals.call_bytes("text")).await.unwrap().body(), b"TEXT");
    assert_eq!(within(capitals.call(Payload::new("text"))).await.unwrap().content, "TEXT".into());
    let errors = [within(service.call("text")).await.err(), within(capitals.call_bytes(vec![0xff])).await.err()];
    for error in errors {
        assert!(
            matches!(&error, Some(Error::Call(CallError::Failed(why))) if why.error.contains("only text")),
            "{error:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_of_another_system_is_answered() {
    require_redis!(has_python());
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let _serving = serve_capitals(&client, "capitals");
    for (body, clock_ahead) in [("hello", "0"), ("größer \"than\"\n", "0"), ("early", "60"), ("late", "-60")] {
        let mut command = outsider("call", &servers[0], "capitals", body);
        command.env("CLOCK_AHEAD", clock_ahead);
        let output = within(tokio::task::spawn_blocking(move || command.output())).await.unwrap().unwrap();
        assert!(output.status.success(), "{output:?}");
        let reply: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(reply["body"], body.to_uppercase());
        assert_eq!(reply["content_type"], "text/plain");
        assert!(reply["date"].is_number() && reply["think_time"].is_number() && reply["server_id"].is_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_another_system_answers() {
    require_redis!(has_python());
    const CALLS: usize = 50;
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    // Right clocks and wrong ones: whoever asks and who answers may be in different minutes.
    let mut peer = outsider("serve", &servers[0], "python", &CALLS.to_string());
    let mut peer = peer.env("CLOCK_AHEAD", "-59").spawn().unwrap();
    let service = client.service("python").compatible();
    let mut calls = JoinSet::new();
    for n in 0..CALLS {
        let service = service.clone();
        calls.spawn(async move { (n, service.call(format!("call {n}")).await.unwrap()) });
    }
    for (n, answer) in within(calls.join_all()).await {
        assert_eq!((&*answer.content.body, &*answer.server), (&*format!("CALL {n}"), "python"));
    }
    assert!(within(tokio::task::spawn_blocking(move || peer.wait())).await.unwrap().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn five_thousand_calls_are_under_way_at_once() {
    require_redis!();
    const CALLS: usize = 5_000;
    let servers = Redis::several(2, &[]);
    let (caller, server) = (client_of(&servers).await, client_of(&servers).await);
    let gate = Arc::new(Semaphore::new(0));
    let wait = {
        let gate = Arc::clone(&gate);
        move |request: Request| {
            let gate = Arc::clone(&gate);
            async move { gate.acquire().await.map(|_| request.body().to_string()) }
        }
    };
    let _serving = tokio::spawn(
        server.service("slow").handler_timeout(Duration::from_secs(600)).in_flight(CALLS as u32).serve(wait),
    );
    let service = caller.service("slow").timeout(Duration::from_secs(600));
    let mut calls = JoinSet::new();
    for n in 0..CALLS {
        let service = service.clone();
        calls.spawn(async move { (n, service.call(n.to_string()).await) });
    }
    // All of them are in the hands of handlers.
    until_counted(&server, |stats| stats.delivered, CALLS as u64).await;
    let stats = caller.inspect().await.unwrap().stats;
    assert_eq!((stats.calls, stats.calls_ended), (CALLS as u64, 0));
    for server in &servers {
        // Of each client one for commands and one for answers or requests; and this one.
        assert!(server.info("clients", "connected_clients") <= 5);
    }
    gate.add_permits(CALLS);
    for (n, answer) in within(calls.join_all()).await {
        assert_eq!(answer.unwrap().content.body, n.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_broker_ends_its_calls_at_once_and_the_next_goes_elsewhere() {
    require_redis!();
    let mut servers = Redis::several(2, &[]);
    let (caller, server) = (client_of(&servers).await, client_of(&servers).await);
    let _serving = serve_capitals(&server, "capitals");
    let mut calls = JoinSet::new();
    for n in 0..10 {
        let nobody = caller.service("nobody");
        calls.spawn(async move { (n, nobody.call("hello").await, Instant::now()) });
    }
    let requests = |server: &Redis| {
        server.ask(&["KEYS", "req:nobody:*"]).iter().map(|key| server.count(&["LLEN", key])).sum::<u64>()
    };
    let stored = || [requests(&servers[0]), requests(&servers[1])];
    let [lost, kept] = eventually(stored, |[lost, kept]| lost + kept == 10).await;
    assert!(lost > 0 && kept > 0, "{lost} and {kept} requests");
    assert_timing!(lost == 5, "{lost} of 10 requests");
    let killed = Instant::now();
    servers[0].kill();
    for _ in 0..lost {
        let (_, result, at) = within(calls.join_next()).await.unwrap().unwrap();
        assert!(matches!(result, Err(Error::Call(CallError::Ambiguous(_)))), "{result:?}");
        assert_timing!(at - killed < Duration::from_secs(2), "after {:?}", at - killed);
    }
    for _ in 0..10 {
        assert_eq!(within(caller.call("capitals", "x")).await.unwrap().content.body, "X");
    }
    let late = within(calls.join_next()).await.unwrap().unwrap().1;
    assert!(matches!(late, Err(Error::Call(CallError::Timeout(_)))), "{late:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_server_releases_unstarted_requests_to_other_servers() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let (caller, first, second) = (client_of(&servers).await, client_of(&servers).await, client_of(&servers).await);
    // One handler at a time, and it does not end: the other requests lie in the hands of the first server.
    let stuck = |_: Request| std::future::pending::<String>();
    let run = first.service("capitals").in_flight(10).concurrency(1).grace(Duration::ZERO).serve(stuck);
    let (stopper, running) = (run.stopper(), tokio::spawn(run));
    let mut calls = JoinSet::new();
    for n in 0..10 {
        let caller = caller.clone();
        calls.spawn(async move { caller.call("capitals", format!("x{n}")).await });
    }
    until_counted(&first, |stats| stats.delivered, 10).await;
    let _serving = serve_capitals(&second, "capitals");
    stopper.stop();
    within(running).await.unwrap().unwrap();
    for answer in within(calls.join_all()).await {
        assert!(answer.unwrap().content.body.starts_with('X'));
    }
}

//! Real servers whose memory is full: consuming goes on, the overshoot is bounded, and memory is freed.

use std::time::Duration;

use flota_tokio::op::{Retention, Settled};
use flota_tokio::{Client, Message};

use crate::support::{Redis, client_of, eventually, require_redis, stream, within};

const WITHOUT_INFO: &[&str] = &["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-info"];
const BODY_BYTES: usize = 50_000;
const GRACE: Duration = Duration::from_secs(5);

async fn fleet(options: &[&str]) -> (Redis, Client) {
    let server = Redis::with(options);
    let client = client_of(std::slice::from_ref(&server)).await;
    (server, client)
}

/// With a limit of one byte, the server stays full whatever is removed.
fn limit_memory(server: &Redis, bytes: u64) {
    assert_eq!(server.ask(&["CONFIG", "SET", "maxmemory", &bytes.to_string()]), ["OK"]);
}

async fn send_large(client: &Client, topic: &str, count: usize) {
    for _ in 0..count {
        within(client.topic(topic).send(Message::new("x".repeat(BODY_BYTES)))).await.unwrap();
    }
}

/// Leaves a stream as a consumer does that handled all of it and was then killed.
fn mark_handled(server: &Redis, stream: &str) {
    assert_eq!(server.ask(&["XGROUP", "CREATE", stream, "g", "$"]), ["OK"]);
}

#[tokio::test]
async fn a_restarted_consumer_trims_a_quiet_topic_and_its_retry_stream() {
    require_redis!();
    let (server, client) = fleet(WITHOUT_INFO).await;
    let streams = [stream("t", 0), stream("t", 0) + ":retry:g"];
    for stream in &streams {
        server.ask(&["XADD", stream, "1-1", "payload", "old"]);
        mark_handled(&server, stream);
    }
    let _jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    eventually(|| streams.each_ref().map(|stream| server.count(&["XLEN", stream])), |left| *left == [0, 0]).await;
}

#[tokio::test]
async fn a_refused_sender_trims_other_topics_by_their_retention() {
    require_redis!();
    let (server, client) = fleet(WITHOUT_INFO).await;
    send_large(&client, "handled", 200).await;
    send_large(&client, "unread", 1).await;
    within(client.topic("kept").retention(Retention::forever()).send(Message::new("x"))).await.unwrap();
    mark_handled(&server, &stream("handled", 0));
    mark_handled(&server, &stream("kept", 0));
    limit_memory(&server, 8 << 20);

    let sender = client_of(std::slice::from_ref(&server)).await;
    send_large(&sender, "new", 20).await;
    assert_eq!(["handled", "unread", "kept"].map(|topic| server.count(&["XLEN", &stream(topic, 0)])), [0, 1, 1]);
}

#[tokio::test]
async fn a_new_consumer_retries_deduplicates_and_trims_on_a_full_broker() {
    require_redis!();
    let (server, sender) = fleet(WITHOUT_INFO).await;
    let topic = sender.topic("t");
    let id = within(topic.send(Message::new("twice"))).await.unwrap().id;
    within(topic.send(Message::new("twice").id(id))).await.unwrap();
    within(topic.send(Message::new("scheduled").delay(Duration::from_millis(1)))).await.unwrap();
    limit_memory(&server, 1);

    let client = client_of(std::slice::from_ref(&server)).await;
    let group = client.topic("t").group("g").in_flight(1).dedupe(Duration::from_secs(600));
    let mut jobs = within(group.subscribe()).await.unwrap();
    within(within(jobs.next()).await.unwrap().done()).await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    assert_eq!(job.body(), b"scheduled");
    assert_eq!(within(job.retry_after("no", Duration::ZERO)).await, Ok(Settled::Ok));
    let job = within(jobs.next()).await.unwrap();
    assert_eq!((job.attempt(), job.is_retry()), (2, true));
    assert_eq!(within(job.reject("no")).await, Ok(Settled::Ok));
    eventually(|| server.count(&["XLEN", &stream("t", 0)]), |left| *left == 0).await;
}

#[tokio::test]
async fn retries_beyond_the_overdraft_are_delivered_without_a_copy() {
    require_redis!();
    const COUNT: usize = 60;
    for partitioned in [false, true] {
        let (server, client) = fleet(&[]).await;
        send_large(&client, "t", COUNT).await;
        limit_memory(&server, 1);
        let group = client.topic("t").group("g").in_flight(64);
        let group = if partitioned { group.partitioned() } else { group };
        let mut jobs = within(group.subscribe()).await.unwrap();
        let mut copied = 0;
        for _ in 0..2 * COUNT {
            let job = within(jobs.next()).await.unwrap();
            copied += usize::from(job.is_retry());
            match job.attempt() {
                1 => drop(job.retry_after("no", Duration::from_millis(10))),
                2 => drop(job.done()),
                attempt => panic!("attempt {attempt}"),
            }
        }
        assert!(copied > 0 && copied * BODY_BYTES <= 2 << 20, "{copied} copies");
        eventually(|| server.count(&["XLEN", &stream("t", 0)]), |left| *left == 0).await;

        limit_memory(&server, 0);
        within(jobs.close(GRACE)).await.unwrap();
        within(client.admin().retain("t", Retention::acked())).await.unwrap();
        assert_eq!(server.count(&["EXISTS", "streaming:mq:overdraft"]), 0);
    }
}

#[tokio::test]
async fn deduplication_beyond_the_overdraft_warns_and_delivers() {
    require_redis!();
    let (server, client) = fleet(&[]).await;
    let mut diagnostics = client.diagnostics();
    send_large(&client, "t", 1).await;
    server.ask(&["HSET", "streaming:mq:overdraft", "dedupe", "4194304"]);
    limit_memory(&server, 1);
    let mut jobs = within(client.topic("t").group("g").dedupe(Duration::from_secs(600)).subscribe()).await.unwrap();
    within(within(jobs.next()).await.unwrap().done()).await.unwrap();
    while within(diagnostics.next()).await.unwrap().code() != "dedupe_degraded" {}
    assert!(server.ask(&["KEYS", "streaming:mq:once:*"]).is_empty());
}

#[cfg(feature = "lists")]
#[tokio::test]
async fn list_messages_are_retried_released_and_rejected_on_a_full_broker() {
    require_redis!();
    let (server, client) = fleet(WITHOUT_INFO).await;
    let list = client.list("Q").retry_after(Duration::from_millis(10));
    within(list.push(&1)).await.unwrap();
    limit_memory(&server, 1);
    let mut mails = within(list.subscribe()).await.unwrap();
    assert_eq!(within(within(mails.next()).await.unwrap().retry()).await, Ok(Settled::Ok));
    assert_eq!(within(within(mails.next()).await.unwrap().release()).await, Ok(Settled::Ok));
    assert_eq!(within(within(mails.next()).await.unwrap().reject()).await, Ok(Settled::Ok));
    assert_eq!(server.count(&["LLEN", list.rejected().unwrap().as_str()]), 1);
}

#[tokio::test]
async fn a_stored_request_is_answered_on_a_full_broker() {
    require_redis!();
    let (server, client) = fleet(WITHOUT_INFO).await;
    let service = client.service("echo").timeout(crate::support::PATIENCE);
    let call = tokio::spawn(async move { service.call("hello").await });
    eventually(|| server.ask(&["KEYS", "req:echo:*"]), |keys| !keys.is_empty()).await;
    limit_memory(&server, 1);
    let echo = |request: flota_tokio::Request| async move { Ok::<_, &str>(request.body().to_string()) };
    let _serving = tokio::spawn(client.service("echo").serve(echo));
    within(call).await.unwrap().unwrap();
}

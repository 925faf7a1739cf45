//! Streams whose entry ids are ahead of the server's clock, as they are after that clock was corrected.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flota_core::driver::{Letters, Moment, Position};
use flota_core::time::Wall;
use flota_tokio::op::{Retention, Start};
use flota_tokio::{Client, Message, Subscription, connect};

use crate::support::{
    Redis, announce, client_of, discovery, eventually, free_udp_port, require_redis, stream, until_counted, within,
};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// Leaves an empty stream whose next ids are a day ahead.
fn set_ahead(server: &Redis, key: &str) {
    server.ask(&["XADD", key, "MAXLEN", "0", &format!("{}-0", now_ms() + 24 * HOUR_MS), "a", "b"]);
}

async fn ahead() -> (Redis, Client) {
    let server = Redis::start();
    set_ahead(&server, &stream("t", 0));
    let client = client_of(std::slice::from_ref(&server)).await;
    (server, client)
}

/// Adds entries as an older release did `age_ms` ago: only the message id has the time.
fn add_old(server: &Redis, key: &str, age_ms: u64, body: &str, count: u32) {
    let (sent, mut connection) = (now_ms() - age_ms, server.connect());
    for n in 0..count {
        let id = format!("{:08x}-{:04x}-7000-8000-{n:012x}", sent >> 16, sent & 0xffff);
        connection.ask(&["XADD", key, "*", "payload", body, "id", &id]);
    }
}

async fn next_body(jobs: &mut Subscription) -> String {
    let job = within(jobs.next()).await.unwrap();
    let body = String::from_utf8(job.body().to_vec()).unwrap();
    within(job.done()).await.unwrap();
    body
}

async fn oldest_ms(client: &Client) -> u64 {
    within(client.admin().groups("t")).await.unwrap()[0].oldest_ms.unwrap()
}

#[tokio::test]
async fn a_group_from_now_and_resets_start_by_the_true_time() {
    require_redis!();
    let (server, client) = ahead().await;
    add_old(&server, &stream("t", 0), HOUR_MS, "hour", 150);
    add_old(&server, &stream("t", 0), MINUTE_MS, "minute", 150);
    server.ask(&["XADD", &stream("t", 0), "*", "foreign", "entry"]);
    server.ask(&["XGROUP", "CREATE", &stream("t", 0), "prevents-trimming", "0"]);
    let (topic, admin) = (client.topic("t"), client.admin());
    let mut jobs = within(topic.group("g").start(Start::Now).subscribe()).await.unwrap();
    within(topic.send("new")).await.unwrap();
    assert_eq!(next_body(&mut jobs).await, "new");
    within(jobs.close(Duration::from_secs(5))).await.unwrap();

    let half_hour = Position::At(Moment::Ago(Duration::from_millis(HOUR_MS / 2)));
    within(admin.reset_group("t", "g", Position::Start, true)).await.unwrap();
    assert!((HOUR_MS..2 * HOUR_MS).contains(&oldest_ms(&client).await));
    assert_eq!(within(admin.preview_reset("t", "g", half_hour)).await.unwrap().messages, 150);
    for (to, lag) in [(half_hour, 152), (Position::Now, 0)] {
        within(admin.reset_group("t", "g", to, true)).await.unwrap();
        assert_eq!(within(admin.groups("t")).await.unwrap()[0].lag, lag, "{to:?}");
    }
}

#[tokio::test]
async fn messages_with_chosen_ids_expire_also_after_a_delay_or_a_retry() {
    require_redis!();
    let (server, client) = ahead().await;
    let (topic, life) = (client.topic("t"), Duration::from_millis(300));
    let message = |name: &str| Message::new(name.to_owned()).unique(name);
    within(topic.send(message("plain").expires(life))).await.unwrap();
    tokio::time::sleep(2 * life).await;
    let mut jobs = within(topic.group("g").subscribe()).await.unwrap();
    until_counted(&client, |stats| stats.expired, 1).await;

    let life = Duration::from_secs(3);
    within(topic.send(message("scheduled").delay(Duration::from_millis(50)).expires(life))).await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    within(job.retry_after("later", life)).await.unwrap();
    until_counted(&client, |stats| stats.expired, 2).await;
    eventually(|| server.pending("t", "g"), |pending| *pending == 0).await;
}

#[tokio::test]
async fn a_reset_to_now_discards_retries() {
    require_redis!();
    let (_server, client) = ahead().await;
    within(client.topic("t").send("a")).await.unwrap();
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    within(within(jobs.next()).await.unwrap().retry_after("later", Duration::from_secs(3_600))).await.unwrap();
    let admin = client.admin();
    assert_eq!(within(admin.preview_reset("t", "g", Position::Now)).await.unwrap().messages, 1);
    assert_eq!(within(admin.reset_group("t", "g", Position::Now, true)).await.unwrap()[0].retries, 1);
}

#[tokio::test]
async fn dead_letters_and_tails_have_true_times_and_the_doctor_names_the_cause() {
    require_redis!();
    let (server, client) = ahead().await;
    set_ahead(&server, "stream:topic:t:dlq");
    let began = now_ms();
    add_old(&server, &stream("t", 0), HOUR_MS, "a", 1);
    let mut jobs = within(client.topic("t").group("g").subscribe()).await.unwrap();
    within(within(jobs.next()).await.unwrap().reject("no")).await.unwrap();
    tokio::time::sleep(Duration::from_millis(5)).await;
    let (admin, ended) = (client.admin(), now_ms());
    let end = Moment::At(Wall(ended.try_into().unwrap()));
    let letters = async |filter| within(admin.dead_letters("t", filter)).await.unwrap();
    assert_eq!(letters(Letters::all().since(end)).await, []);
    let letter = letters(Letters::all().before(end)).await.remove(0);
    assert!((began..ended).contains(&letter.dead_ms), "{letter:?}");
    assert!((began..ended).contains(&(letter.first_ms + HOUR_MS)), "{letter:?}");

    let mut tail = within(admin.tail("t", Start::Oldest)).await.unwrap();
    assert_eq!(within(tail.next_with_times()).await.unwrap()[0].0.0.unsigned_abs(), letter.first_ms);

    let findings = within(admin.doctor().examine(&within(admin.snapshot()).await.unwrap())).await;
    let finding = findings.iter().find(|finding| finding.code() == "clock_was_ahead").unwrap();
    assert!(finding.to_string().contains("2 streams"), "{finding}");
}

#[tokio::test]
async fn acknowledged_and_old_entries_are_trimmed_and_young_ones_stay() {
    require_redis!();
    let (server, client) = ahead().await;
    let (key, admin) = (stream("t", 0), client.admin());
    server.ask(&["CONFIG", "SET", "stream-node-max-entries", "10"]);
    for (age_ms, count) in [(HOUR_MS, 100), (10 * MINUTE_MS, 50)] {
        add_old(&server, &key, age_ms, "old", count);
    }
    let half_hour = Retention::max_age(Duration::from_millis(HOUR_MS / 2));
    assert_eq!(within(admin.preview_retain("t", half_hour)).await.unwrap().messages, 100);
    assert_eq!(within(admin.retain("t", half_hour)).await.unwrap().removed, 100);
    add_old(&server, &key, 0, "young", 20);
    server.ask(&["XGROUP", "CREATE", &key, "g", "$"]);
    let removed = within(admin.retain("t", Retention::acked())).await.unwrap().removed;
    assert!(removed >= 50, "{removed}");
    crate::support::assert_timing!(removed == 50, "{removed}");
}

#[tokio::test]
async fn a_moved_message_is_as_old_as_its_origin() {
    require_redis!();
    let server = Redis::with(&["--stream-node-max-entries", "1"]);
    let client = client_of(std::slice::from_ref(&server)).await;
    let (key, origin) = (stream("t", 0), format!("{}-0", now_ms() - HOUR_MS));
    server.ask(&["XADD", &key, "*", "payload", "moved", "origin", &origin]);
    within(client.topic("t").send("young")).await.unwrap();
    assert!(!server.text(&["XRANGE", &key, "-", "+"]).contains("stored-ms"), "the clock was always right");
    server.ask(&["XADD", &key, "*", "payload", "moved", "origin", &origin]);
    server.ask(&["XGROUP", "CREATE", &key, "g", "0"]);
    let half_hour = Retention::max_age(Duration::from_millis(HOUR_MS / 2));
    assert_eq!(within(client.admin().retain("t", half_hour)).await.unwrap().removed, 1);
    assert!(oldest_ms(&client).await >= HOUR_MS);
}

#[tokio::test]
async fn a_subscriber_gets_no_history_from_a_broker_that_it_finds_later() {
    require_redis!();
    let (server, key, port) = (Redis::start(), "stream:broadcast:news", free_udp_port());
    set_ahead(&server, key);
    add_old(&server, key, MINUTE_MS, "history", 5);
    let client = connect(discovery(port)).await.unwrap();
    let subscriber = client.clone();
    let first = tokio::spawn(async move { subscriber.subscribe("news").await.unwrap().next().await.unwrap() });
    let members = || {
        announce(server.address, port);
        client.fleet().len()
    };
    eventually(members, |count| *count == 1).await;
    let news = client.broadcast("news");
    while !first.is_finished() {
        within(news.publish("new")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(first.await.unwrap().body(), b"new");
    for _ in 0..3 {
        within(news.publish("more")).await.unwrap();
    }
    assert!(server.text(&["XREVRANGE", key, "+", "-", "COUNT", "1"]).contains("stored-ms"));
}

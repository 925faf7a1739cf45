//! What is kept of messages, against real servers.

use std::time::Duration;

use flota_core::output::Warning;
use flota_tokio::op::Retention;
use flota_tokio::{Client, FleetEvent, FleetEvents, Message};

use crate::support::{Redis, assert_timing, client_of, require_redis, stream, within};

async fn send(client: &Client, topic: &str, retention: Option<Retention>, count: usize) {
    let topic = client.topic(topic);
    let topic = retention.map_or(topic.clone(), |retention| topic.retention(retention));
    let sent = topic.send_all((0..count).map(|n| Message::new(n.to_string()))).await;
    assert!(sent.iter().all(Result::is_ok), "{sent:?}");
}

async fn dropped(events: &mut FleetEvents) -> (String, u64) {
    loop {
        if let Some(FleetEvent::Warning(warning)) = within(events.next()).await
            && let Warning::Dropped { group, count, .. } = &*warning
        {
            return (group.clone(), *count);
        }
    }
}

#[tokio::test]
async fn producers_trim_an_unconsumed_topic_to_its_cap() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(std::slice::from_ref(&server)).await;
    send(&client, "log", Some(Retention::max_len(100)), 5_500).await;
    // The last trim was after the 5,000th.
    assert_eq!(server.count(&["XLEN", &stream("log", 0)]), 600);
    assert_eq!(within(client.inspect()).await.unwrap().stats.dropped, 0, "there is nobody who could have handled them");
    send(&client, "other", None, 3_000).await;
    assert_eq!(server.count(&["XLEN", &stream("other", 0)]), 3_000, "nobody asked for a cap");
}

#[tokio::test]
async fn a_burst_is_trimmed_to_a_cap_that_its_producer_did_not_know() {
    require_redis!();
    let server = Redis::start();
    let operator = client_of(std::slice::from_ref(&server)).await;
    let producer = client_of(std::slice::from_ref(&server)).await;
    send(&producer, "log", None, 1).await;
    within(operator.admin().retain("log", Retention::max_len(100))).await.unwrap();
    send(&producer, "log", None, 3_000).await;
    // The broker answers this send after any trim that came before it.
    send(&producer, "log", None, 1).await;
    let length = server.count(&["XLEN", &stream("log", 0)]);
    assert!(length <= 1_100, "{length}");
}

#[tokio::test]
async fn a_cap_trims_handled_messages_first_and_reports_drops_per_group() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(std::slice::from_ref(&server)).await;
    let mut events = client.events();
    let orders = client.topic("orders").retention(Retention::acked().and_max_len(300));
    // Consumers trim with their claim scans, and after five seconds. Until then, only the thousandth send causes a trim.
    let group = |name| orders.group(name).claim_period(Duration::from_secs(3_600));
    let jobs = within(group("slow").subscribe()).await.unwrap();
    let mut quick = within(group("quick").in_flight(256).subscribe()).await.unwrap();
    // The slow group fetches messages, and acknowledges none.
    send(&client, "orders", Some(Retention::acked().and_max_len(300)), 999).await;
    for _ in 0..998 {
        within(quick.next()).await.unwrap().done();
    }
    within(within(quick.next()).await.unwrap().done()).await.unwrap();
    assert_timing!(server.count(&["XLEN", &stream("orders", 0)]) == 999, "it is not yet time");
    send(&client, "orders", None, 1).await;
    let mut total = 0;
    while total < 700 {
        let (group, count) = dropped(&mut events).await;
        assert_eq!(group, "slow");
        total += count;
    }
    assert_eq!(server.count(&["XLEN", &stream("orders", 0)]), 300);
    assert_eq!(within(client.inspect()).await.unwrap().stats.dropped, 700);
    drop(jobs);
}

#[tokio::test]
async fn operator_retention_overrides_services_and_among_services_the_longer_wins() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(std::slice::from_ref(&server)).await;
    let (few, many) = (Retention::max_len(10), Retention::max_len(500));
    let admin = client.admin();
    let rule = || async { within(admin.retention("orders")).await.unwrap().remove(0).1 };
    assert_eq!(rule().await, None);
    send(&client, "orders", Some(few), 1_000).await;
    assert_eq!(rule().await, Some(few));
    let other = client_of(std::slice::from_ref(&server)).await;
    send(&other, "orders", Some(many), 1_000).await;
    assert_eq!(rule().await, Some(many));

    let hour = Retention::max_age(Duration::from_secs(3_600));
    let retained = within(admin.retain("orders", hour)).await.unwrap();
    assert_eq!((retained.brokers.len(), retained.removed), (1, 0));
    send(&other, "orders", Some(many), 1_000).await;
    assert_eq!(rule().await, Some(hour));
    let length = server.count(&["XLEN", &stream("orders", 0)]);
    assert!(length > 1_000, "{length}");
    let retained = within(admin.retain("orders", few)).await.unwrap();
    assert_eq!((retained.removed, retained.dropped), (length - 10, 0));
}

#[tokio::test]
async fn messages_trimmed_unread_do_not_count_as_lag() {
    require_redis!();
    let server = Redis::start();
    let client = client_of(std::slice::from_ref(&server)).await;
    let group = client.topic("orders").group("billing");
    for (sent, kept) in [(1, 1), (1_500, 10)] {
        send(&client, "orders", None, sent).await;
        server.count(&["XTRIM", &stream("orders", 0), "MAXLEN", &kept.to_string()]);
        let mut jobs = within(group.subscribe()).await.unwrap();
        for _ in 0..kept {
            within(within(jobs.next()).await.unwrap().done()).await.unwrap();
        }
        within(jobs.close(Duration::from_secs(1))).await.unwrap();
    }
    let report = within(client.admin().topics(Some("orders"))).await.unwrap().remove(0);
    assert_eq!((report.pending, report.lag), (0, 0));
}

//! Quotas, lost confirmations and crashes.

use std::time::{Duration, Instant};

use super::{Kafka, open_patiently};
use crate::recorder::{Recorder, Seen};
use crate::rig::{Rig, blocking, open, unique_name};

/// Over its quota, Kafka stores the record, confirms it with a throttle time, and ignores the connection for that long.
#[tokio::test(flavor = "multi_thread")]
async fn throttled_messages_are_stored_and_delivered_once() {
    let (rig, name) = (Kafka::start().await, unique_name());
    set_quota(&rig, "throttled", "producer_byte_rate=10000,consumer_byte_rate=10000");
    rig.allow("throttled", &name, &["All"]);
    let channel = open_patiently(&rig.url_of("throttled"), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    // Kafka allows a burst of 11 s of the quota.
    let bodies = (0..16).map(|number| vec![number; 10_000]);
    let began = Instant::now();
    for body in bodies.clone() {
        channel.publish(body).await.unwrap();
    }
    assert!(began.elapsed() > Duration::from_secs(3), "Kafka did not throttle the publisher");
    recorder.expect(bodies).await;
    assert_eq!(rig.tool("GetOffsetShell", &format!("--topic {name}")), format!("{name}:0:16\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_over_its_quota_loses_nothing() {
    let (rig, name) = (Kafka::start().await, unique_name());
    set_quota(&rig, "starved", "consumer_byte_rate=10000");
    rig.allow("starved", &name, &["All"]);
    let publisher = open_patiently(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&open(&rig.url_of("starved"), &name).await).await;
    let bodies = (0..30).map(|number| vec![number; 9_800]);
    let began = Instant::now();
    for body in bodies.clone() {
        publisher.publish(body).await.unwrap();
    }
    recorder.expect(bodies).await;
    assert!(began.elapsed() > Duration::from_secs(10), "Kafka did not throttle the subscriber");
    recorder.until_connected(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_confirmation_is_lost_is_stored_once() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open_patiently(&rig.url(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("before").await.unwrap();
    let requests = rig.gateway.produce_requests();
    rig.gateway.lose_next_confirmation();
    channel.publish("once").await.unwrap();
    assert_eq!(rig.gateway.produce_requests(), requests + 2);
    channel.publish("after").await.unwrap();
    recorder.expect(["before", "once", "after"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_with_the_data_is_a_gap_and_replays_nothing() {
    let (rig, name) = (Kafka::start_unshared().await, unique_name());
    let channel = open(&rig.direct_url().unwrap(), &name).await;
    let mut recorder = Recorder::subscribe(&channel).await;
    channel.publish("before").await.unwrap();
    recorder.expect(["before"]).await;

    blocking(|| rig.node.crash_and_recover());
    assert_eq!(recorder.next().await, Seen::Gap);
    channel.publish("after").await.unwrap();
    recorder.expect(["after"]).await;
    assert_eq!(rig.tool("GetOffsetShell", &format!("--topic {name}")), format!("{name}:0:2\n"));
}

fn set_quota(rig: &Kafka, user: &str, quota: &str) {
    rig.tool("ConfigCommand", &format!("--alter --user {user} --add-config {quota}"));
}

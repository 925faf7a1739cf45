//! Load-aware routing with a real broker whose replies are delayed.

use std::time::Duration;

use flota_tokio::topic::Message;
use flota_tokio::{BrokerId, Config, Diagnostics, Topic};

use crate::support::{Proxy, Redis, assert_timing, client_with, eventually_async, require_redis, within};

/// Sends one message after another until a diagnostic with `code` about `broker` arrives.
async fn send_until(topic: &Topic, diagnostics: &mut Diagnostics, code: &str, broker: &str) {
    let sending = async {
        loop {
            topic.send("x").await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let reported = async {
        loop {
            let diagnostic = diagnostics.next().await.unwrap();
            let is_false_alarm =
                diagnostic.code() == "broker_slow" && diagnostic.broker().unwrap().to_string() != broker;
            assert_timing!(!is_false_alarm, "{diagnostic}");
            if diagnostic.code() == code && diagnostic.broker().is_some_and(|named| named.to_string() == broker) {
                return;
            }
        }
    };
    within(async {
        tokio::select! {
            never = sending => never,
            () = reported => {}
        }
    })
    .await;
}

/// How many of 60 sequential sends go to `broker`.
async fn share(topic: &Topic, broker: BrokerId) -> usize {
    let mut count = 0;
    for _ in 0..60 {
        count += usize::from(within(topic.send("x")).await.unwrap().broker == broker);
    }
    count
}

async fn homes(topic: &Topic) -> Vec<BrokerId> {
    let results = within(topic.send_all((0..60).map(|key| Message::new("x").key(key.to_string())))).await;
    results.into_iter().map(|stored| stored.unwrap().broker).collect()
}

#[tokio::test]
async fn a_slow_broker_is_reported_keeps_its_keys_and_regains_its_share() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let proxy = Proxy::to(servers[0].address);
    let addresses = [proxy.address, servers[1].address, servers[2].address].map(|address| address.to_string());
    let client = client_with(Config::brokers(addresses.clone()).unwrap()).await;
    let slow = client.fleet().iter().find(|broker| broker.address.to_string() == addresses[0]).unwrap().id;
    let (topic, mut diagnostics) = (client.topic("t"), client.diagnostics());
    let fair = share(&topic, slow).await;
    assert_timing!(fair == 20, "{fair}");
    let before = homes(&topic).await;
    assert!(before.contains(&slow));

    proxy.delay_replies(Duration::from_millis(250));
    send_until(&topic, &mut diagnostics, "broker_slow", &addresses[0]).await;
    let probes = share(&topic, slow).await;
    assert!(probes < 20, "the slow broker kept its share: {probes}");
    assert_timing!(probes <= 2, "only probes go to the slow broker: {probes}");
    assert_eq!(homes(&topic).await, before);

    proxy.delay_replies(Duration::ZERO);
    send_until(&topic, &mut diagnostics, "broker_fast_again", &addresses[0]).await;
    let regained = share(&topic, slow).await;
    // The last send of `send_until` may still be unconfirmed, which can cost its broker a turn.
    assert_timing!(regained.abs_diff(20) <= 1, "{regained}");
    eventually_async(|| share(&topic, slow), |share| *share > 2).await;
}
